package gateway_test

import (
	"crypto/tls"
	"errors"
	"io"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/stavedb/stave/api"
	pb "github.com/stavedb/stave/api/stave/v1"
	"github.com/stavedb/stave/certs"
	"github.com/stavedb/stave/internal/server/gateway"
	"github.com/stavedb/stave/internal/testing/memnet"
	"github.com/stavedb/stave/internal/testing/testkit"
	"github.com/stavedb/stave/internal/testing/testserver"
)

// Decoding a JSON body that contains many small values must not allocate hundreds of times the
// body's size.
func TestLimits_DecodedJSON(t *testing.T) {
	testkit.Slow(t)
	w, _ := newWeb(t)
	for path, body := range map[string][3]string{
		"/v1/kv:txn":                {`{"ops":[`, `{}`, `]}`},
		"/v1/tables/a.b/partitions": {`{"partitions":[{"a":[`, `0`, `]}]}`},
		"/v1/tables/a.b:route":      {`{"rows":[`, `0`, `]}`},
	} {
		var code int
		var text string
		took := testserver.Allocated(func() {
			code, text, _ = w.do("POST", path, body[0]+strings.Repeat(body[1]+",", 1_300_000)+body[1]+body[2])
		})
		if code != 413 || !strings.Contains(text, "TOO_LARGE") {
			t.Errorf("%s: %d %s", path, code, text)
		}
		if took > 64<<20 {
			t.Errorf("%s: decoding 4 MB allocated %d MB, want at most 64", path, took>>20)
		}
	}

	offsets := strings.Repeat(`{"bucket":1,"log_offset":"0"},`, 130_000) // any other offset needs an epoch
	if code, text, _ := w.do("POST", "/v1/tables/a.b/lake-snapshot",
		`{"snapshot_id":"1","offsets":[{"buckets":[`+offsets+`{}]}]}`); code != 404 {
		t.Errorf("a large valid message returned %d %s, want 404", code, text)
	}
	if code, text, _ := w.do("PUT", "/v1/kv/k", `{"text":"\"`+strings.Repeat("{", 300_000)+`"}`); code != 200 {
		t.Errorf("a string that contains brackets returned %d %s, want 200", code, text)
	}
}

// An HTTP connection that has no credentials is closed after one response.
func TestLimits_UnauthenticatedHTTP(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		s := testserver.Start(t, testserver.Options{TLS: true})
		n := s.Nodes[0]
		network := memnet.New()
		l := testkit.Must(network.Host("n1").Listen("n1:7501"))(t)
		go func() { _ = n.Srv.Front.Serve(l) }() // returns when the server closes
		ann := s.At(n, "ann")
		text, hash := api.NewToken("ann")
		s.OK(ann.Grant("ann operator"))
		testkit.Must(ann.Access.AddToken(s.Ctx(), &pb.AddTokenRequest{Principal: "ann", Hash: hash, TtlMs: 600_000}))(t)

		creds := testkit.Must(certs.Open(certs.Files{CA: filepath.Join(s.CA.Dir, certs.CAFile)}))(t)
		dial := func() *tls.Conn {
			conf := creds.Client()
			conf.ServerName = "localhost"
			return tls.Client(testkit.Must(network.Host("client").Dial(t.Context(), "n1:7501"))(t), conf)
		}

		for name, tt := range map[string]struct {
			request string
			closed  bool
		}{
			"probe":       {"GET /livez HTTP/1.1\r\nHost: a\r\n\r\n", true},
			"no token":    {"GET /v1/databases HTTP/1.1\r\nHost: a\r\n\r\n", true},
			"wrong token": {"GET /v1/databases HTTP/1.1\r\nHost: a\r\nAuthorization: Bearer " + text + "x\r\n\r\n", true},
			"no body":     {"POST /v1/databases HTTP/1.1\r\nHost: a\r\nContent-Length: 10\r\n\r\n", true},
			"silence":     {"", true},
			"half a line": {"GET /livez HT", true},
			"token":       {"GET /v1/databases HTTP/1.1\r\nHost: a\r\nAuthorization: Bearer " + text + "\r\n\r\n", false},
		} {
			c := dial()
			s.OK(func() error { _, err := c.Write([]byte(tt.request)); return err }(),
				c.SetReadDeadline(time.Now().Add(2*gateway.HeaderTimeout)))
			text, err := io.ReadAll(c)
			if closed := !errors.Is(err, os.ErrDeadlineExceeded); closed != tt.closed {
				t.Errorf("%s: connection closed = %v, want %v (error %v after reading %q)", name, closed, tt.closed, err, text)
			}
			_ = c.Close()
		}
	})
}

func TestHTTP_NestingDepth(t *testing.T) {
	w, _ := newWeb(t)
	for objects, want := range map[int]int{30: http.StatusBadRequest, 31: http.StatusRequestEntityTooLarge} {
		body := `{"partitions":[` + strings.Repeat(`{"a":`, objects) + "0" + strings.Repeat("}", objects) + "]}"
		if code, text, _ := w.do("POST", "/v1/tables/a.b/partitions", body); code != want {
			t.Errorf("a request with %d objects returned %d %s, want status %d", objects, code, text, want)
		}
	}
}
