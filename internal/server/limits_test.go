package server

import (
	"bytes"
	"crypto/tls"
	"errors"
	"io"
	"os"
	"path/filepath"
	"runtime"
	"strconv"
	"strings"
	"testing"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/mem"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"

	"github.com/stavedb/stave/api"
	pb "github.com/stavedb/stave/api/stave/v1"
	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/certs"
	"github.com/stavedb/stave/internal/memnet"
	"github.com/stavedb/stave/internal/testing/testwire"
)

// raw is an already encoded message that is sent unchanged.
type raw []byte

type rawCodec struct{ codec }

func (rawCodec) Marshal(v any) (mem.BufferSlice, error) {
	return mem.BufferSlice{mem.SliceBuffer(v.(raw))}, nil
}

// The allocated function returns how much memory the whole process allocates while f runs.
func allocated(f func()) uint64 {
	var before, after runtime.MemStats
	runtime.ReadMemStats(&before)
	f()
	runtime.ReadMemStats(&after)
	return after.TotalAlloc - before.TotalAlloc
}

// Decoding a message that contains many small values must not allocate hundreds of times the
// message's size.
func TestLimits_DecodedSize(t *testing.T) {
	s := newTestNode(t, nil)
	for name, tt := range map[string]struct {
		method string
		field  string // the encoding of one empty list element
		stream bool
	}{
		"commands":     {pb.Cluster_Commands_FullMethodName, "\x1a\x00", true},
		"reads":        {pb.Cluster_Reads_FullMethodName, "\x0a\x00", true},
		"transactions": {pb.KV_Txn_FullMethodName, "\x1a\x00", false},
	} {
		message := raw(bytes.Repeat([]byte(tt.field), 2_000_000))
		var err error
		took := allocated(func() {
			if !tt.stream {
				err = s.conn.Invoke(s.ctx(), tt.method, message, &pb.WriteResponse{}, grpc.ForceCodecV2(rawCodec{}))
				return
			}
			stream := must(s.conn.NewStream(s.ctx(), &grpc.StreamDesc{ClientStreams: true, ServerStreams: true}, tt.method,
				grpc.ForceCodecV2(rawCodec{})))(t)
			if err = stream.SendMsg(message); err == nil {
				err = stream.RecvMsg(&pb.CommandsResponse{})
			}
		})
		if api.CodeOf(api.ErrorFromStatus(status.Convert(err))) != catalog.ErrTooLarge {
			t.Errorf("%s: %v", name, err)
		}
		if took > 64<<20 {
			t.Errorf("%s: decoding 4 MB allocated %d MB, want at most 64", name, took>>20)
		}
	}
}

// Decoding a JSON body that contains many small values must not allocate hundreds of times the
// body's size.
func TestLimits_DecodedJSON(t *testing.T) {
	w, _ := newWeb(t)
	for path, body := range map[string][3]string{
		"/v1/kv:txn":                {`{"ops":[`, `{}`, `]}`},
		"/v1/tables/a.b/partitions": {`{"partitions":[{"a":[`, `0`, `]}]}`},
		"/v1/tables/a.b:route":      {`{"rows":[`, `0`, `]}`},
	} {
		var code int
		var text string
		took := allocated(func() {
			code, text, _ = w.do("POST", path, body[0]+strings.Repeat(body[1]+",", 1_300_000)+body[1]+body[2])
		})
		if code != 413 || !strings.Contains(text, "TOO_LARGE") {
			t.Errorf("%s: %d %s", path, code, text)
		}
		if took > 64<<20 {
			t.Errorf("%s: decoding 4 MB allocated %d MB, want at most 64", path, took>>20)
		}
	}
	offsets := strings.Repeat(`{"bucket":1,"log_offset":"5"},`, 130_000)
	if code, text, _ := w.do("POST", "/v1/tables/a.b/lake-snapshot",
		`{"snapshot_id":"1","offsets":[{"buckets":[`+offsets+`{}]}]}`); code != 404 {
		t.Errorf("a large valid message returned %d %s, want 404", code, text)
	}
	if code, text, _ := w.do("PUT", "/v1/kv/k", `{"text":"\"`+strings.Repeat("{", 300_000)+`"}`); code != 200 {
		t.Errorf("a string that contains brackets returned %d %s, want 200", code, text)
	}
}

// Headers are decoded before the call is authenticated, so their size must be limited.
func TestLimits_Headers(t *testing.T) {
	s := newTestNode(t, nil)
	ctx := metadata.AppendToOutgoingContext(s.ctx(), "x-long", strings.Repeat("a", headerBytes))
	if _, err := s.cluster.Status(ctx, &pb.StatusRequest{}); err == nil ||
		!strings.Contains(err.Error(), "header list size") {
		t.Errorf("a call with oversized headers returned %v, want a header size error", err)
	}
}

// A principal cannot exceed its request rate limit through any API. A caller also cannot exhaust
// another principal's limit, even by sending an invalid token in that principal's name.
func TestLimits_RequestRate(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		s := newTLSCluster(t, 1)
		srv := s.nodes[0].srv
		srv.cfg.MaxRequests, srv.requests = 10, newRateLimiter(10)
		ann, bob, anonymous := s.at(s.nodes[0], "ann"), s.at(s.nodes[0], "bob"), s.at(s.nodes[0], "")
		list := func(p *principal) error {
			l, err := p.catalog.ListDatabases(s.ctx(), &pb.ListDatabasesRequest{})
			if err == nil {
				_, err = l.Recv()
			}
			return err
		}
		get := func(p *principal) error {
			_, err := p.kv.Get(s.ctx(), &pb.GetRequest{Key: "k"})
			if api.CodeOf(api.ErrorFromStatus(status.Convert(err))) == catalog.ErrKeyNotExist {
				return nil
			}
			return err
		}
		for range 5 {
			s.ok(list(ann), get(ann))
		}
		wantCode(t, get(ann), catalog.ErrBusy)
		wantCode(t, list(ann), catalog.ErrBusy)
		_, err := ann.cluster.Status(s.ctx(), &pb.StatusRequest{})
		s.ok(err)
		commands, reads := must(ann.cluster.Commands(s.ctx()))(t), must(ann.cluster.Reads(s.ctx()))(t)
		time.Sleep(time.Second)
		m, r := &pb.CommandsRequest{}, &pb.ReadsRequest{}
		for range 8 {
			m.Commands = append(m.Commands, &pb.SequencedCommand{Command: testwire.Command(&pb.PutRequest{Key: "k"})})
			r.Reads = append(r.Reads, &pb.Read{Read: &pb.Read_Get{Get: &pb.GetRequest{Key: "k"}}})
		}
		s.ok(commands.Send(m))
		busy := 0
		for _, o := range must(commands.Recv())(t).GetOutcomes() {
			busy += strings.Count(o.GetError().GetMessage(), "requests per second")
		}
		s.ok(reads.Send(r))
		for _, o := range must(reads.Recv())(t).GetOutcomes() {
			busy += strings.Count(o.GetError().GetMessage(), "requests per second")
		}
		if busy != 6 {
			t.Errorf("%d of 16 commands and reads were rejected, want 6", busy)
		}
		forged, _ := api.NewToken("bob")
		for range 20 {
			_, err := anonymous.kv.Get(metadata.AppendToOutgoingContext(s.ctx(), "authorization", "Bearer "+forged),
				&pb.GetRequest{Key: "k"})
			wantCode(t, err, catalog.ErrAuthenticate)
		}
		s.ok(get(bob))
	})
}

// The number of tracked callers is limited, and idle callers are removed.
func TestRateLimiter(t *testing.T) {
	r, now := newRateLimiter(1), time.Now()
	for i := range maxRates {
		if !r.allow(strconv.Itoa(i), now) {
			t.Fatalf("allow() for caller %d = false, want true", i)
		}
	}
	if r.allow("more", now) || len(r.of) != maxRates {
		t.Errorf("the full limiter tracks %d callers; want maxRates callers, and any further caller rejected", len(r.of))
	}
	if now = now.Add(time.Second); !r.allow("more", now) || len(r.of) != 1 {
		t.Errorf("the limiter tracks %d callers after a second, want only the new one", len(r.of))
	}
}

// An HTTP connection that has no credentials is closed after one response.
func TestLimits_UnauthenticatedHTTP(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		s := newTLSCluster(t, 1)
		n := s.nodes[0]
		network := memnet.New()
		l := must(network.Host("n1").Listen("n1:7501"))(t)
		go func() { _ = n.srv.front.Serve(l) }() //nolint:errcheck // returns when the server closes
		ann := s.at(n, "ann")
		text, hash := api.NewToken("ann")
		s.ok(ann.grant("ann operator"))
		must(ann.access.AddToken(s.ctx(), &pb.AddTokenRequest{Principal: "ann", Hash: hash, TtlMs: 600_000}))(t)

		creds := must(certs.Open(certs.Files{CA: filepath.Join(s.ca.Dir, certs.CAFile)}))(t)
		dial := func() *tls.Conn {
			conf := creds.Client()
			conf.ServerName = "localhost"
			return tls.Client(must(network.Host("client").Dial(t.Context(), "n1:7501"))(t), conf)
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
			s.ok(func() error { _, err := c.Write([]byte(tt.request)); return err }(),
				c.SetReadDeadline(time.Now().Add(2*headerTimeout)))
			text, err := io.ReadAll(c)
			if closed := !errors.Is(err, os.ErrDeadlineExceeded); closed != tt.closed {
				t.Errorf("%s: connection closed = %v, want %v (error %v after reading %q)", name, closed, tt.closed, err, text)
			}
			_ = c.Close()
		}
	})
}

// If a client sends large read requests but does not read the responses, the node stops receiving
// from that client. Otherwise, a single stream could exhaust the node's memory.
func TestReads_Backpressure(t *testing.T) {
	_, conn := loopbackNode(t)
	s := must(pb.NewClusterClient(conn).Reads(t.Context()))(t)
	small := &pb.ReadsRequest{}
	for range maxReadsPerMessage {
		small.Reads = append(small.Reads, &pb.Read{Read: &pb.Read_Get{Get: &pb.GetRequest{Key: strings.Repeat("k", 900)}}})
	}
	for range 2 { // the responses to these commands fill the flow control window
		if err := s.Send(small); err != nil {
			t.Fatal(err)
		}
	}
	large := &pb.ReadsRequest{
		Reads: []*pb.Read{{Read: &pb.Read_Get{Get: &pb.GetRequest{Key: strings.Repeat("k", 4<<20-100)}}}},
	}
	const most = 20
	sent := make(chan error, most)
	go func() {
		for range most {
			sent <- s.Send(large)
		}
	}()
	for n := range most {
		select {
		case err := <-sent:
			if err != nil {
				t.Fatal(err)
			}
		case <-time.After(2 * time.Second):
			return // the node has buffered n messages
		}
		if n == most-1 {
			t.Errorf("the node accepted %d messages of 4 MiB without applying backpressure", most)
		}
	}
}
