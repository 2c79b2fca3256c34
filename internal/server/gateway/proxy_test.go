package gateway_test

import (
	"bufio"
	"io"
	"net/http"
	"strings"
	"testing"
	"time"

	pb "github.com/stavedb/stave/api/stave/v1"
	"github.com/stavedb/stave/internal/testing/memnet"
	"github.com/stavedb/stave/internal/testing/testkit"
	"github.com/stavedb/stave/internal/testing/testserver"
)

// With default settings, nginx sends HTTP/1.0 requests, buffers responses unless they opt out, and
// closes a response after a minute of silence. Changes that the filter drops must not delay the
// heartbeats.
func TestHTTP_WatchBehindProxy(t *testing.T) {
	testkit.Slow(t)
	inBubble(t, func(t *testing.T) {
		s := testserver.NewNode(t, nil)
		network := memnet.New()
		l := testkit.Must(network.Host("n1").Listen("n1:7501"))(t)
		go func() { _ = s.Srv.Front.Serve(l) }() // returns when the server closes
		c := testkit.Must(network.Host("proxy").Dial(t.Context(), "n1:7501"))(t)
		defer c.Close()

		const request = "GET /v1/watch?filter.key_prefix=a HTTP/1.0\r\nHost: n1\r\nConnection: close\r\n\r\n"
		testkit.Must(io.WriteString(c, request))(t)
		res := testkit.Must(http.ReadResponse(bufio.NewReader(c), nil))(t)
		if res.Header.Get("X-Accel-Buffering") != "no" {
			t.Errorf("header = %v, want X-Accel-Buffering: no", res.Header)
		}

		lines := make(chan string, 100)
		go func() {
			for in := bufio.NewScanner(res.Body); in.Scan(); {
				lines <- in.Text()
			}
		}()

		<-lines // the hello
		for minute := range 3 {
			for range 6 {
				time.Sleep(10 * time.Second)
				testkit.Must(s.KV.Put(s.Ctx(), &pb.PutRequest{Key: "b"}))(t)
			}
			if n := len(lines); n < 2 || n > 4 {
				t.Fatalf("the watch sent %d messages in minute %d, want about 3", n, minute)
			}
			for len(lines) > 0 {
				if line := <-lines; !strings.Contains(line, `"bookmark":{`) {
					t.Errorf("the watch sent %s, want a bookmark", line)
				}
			}
		}
	})
}

// A proxy replaces the Host header, so it differs from the Origin header of the proxy's own pages.
func TestHTTP_OriginBehindProxy(t *testing.T) {
	w, _ := newWeb(t, "ops.example.com")
	for _, tt := range []struct {
		name, method, origin, requestedWith, site string
		code                                      int
	}{
		{"configured name", "POST", "http://ops.example.com", "console", "", 200},
		{"address", "POST", "http://10.0.0.9:8080", "console", "", 200},
		{"form on another port", "POST", "http://ops.example.com:8080", "", "", 403},
		{"form at another address", "POST", "http://10.0.0.9:8080", "", "", 403},
		{"preflight", "OPTIONS", "http://10.0.0.9:8080", "", "", 0},
		{"DNS rebinding", "POST", "http://evil.example", "console", "", 403},
		{"opaque origin", "POST", "null", "console", "", 403},
		{"marked by the browser", "POST", "http://ops.example.com", "console", "cross-site", 403},
	} {
		req := testkit.Must(http.NewRequestWithContext(testkit.Context(t), tt.method, w.base+"/v1/databases",
			strings.NewReader(`{"name":"shop","if_not_exists":true}`)))(t)
		req.Header = http.Header{"Origin": {tt.origin}, "X-Requested-With": {tt.requestedWith}, "Sec-Fetch-Site": {tt.site}}
		res, err := http.DefaultClient.Do(req)
		if err != nil {
			t.Fatal(err)
		}

		_ = res.Body.Close()
		if tt.code != 0 && res.StatusCode != tt.code {
			t.Errorf("%s: status = %d, want %d", tt.name, res.StatusCode, tt.code)
		}
		if allowed := res.Header.Get("Access-Control-Allow-Origin"); allowed != "" {
			t.Errorf("%s: the response allows the origin %s", tt.name, allowed)
		}
	}
}
