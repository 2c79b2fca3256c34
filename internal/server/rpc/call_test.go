package rpc_test

import (
	"bufio"
	"errors"
	"io"
	"net"
	"net/http"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/test/bufconn"

	pb "github.com/stavedb/stave/api/stave/v1"
	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/internal/server/rpc"
	"github.com/stavedb/stave/internal/testing/testkit"
	"github.com/stavedb/stave/internal/testing/testserver"
)

// outgoing returns the number of streams on which the server is sending.
func outgoing(s *testserver.Node) int {
	return len(s.Srv.API.Calls())
}

// keysOf returns a function that receives the next message from stream s and returns the number of
// keys in that message.
func keysOf[M any](s grpc.ServerStreamingClient[M], count func(*M) int) func() (int, error) {
	return func() (int, error) {
		m, err := s.Recv()
		if err != nil {
			return 0, err
		}
		return count(m), nil
	}
}

// unreadStreams opens one stream of each kind without reading from it. Every stream returns the
// keys that were written by testNode.fill.
func unreadStreams(t *testing.T, conn *grpc.ClientConn, from uint64) map[string]func() (int, error) {
	t.Helper()
	ctx := t.Context()
	return map[string]func() (int, error){
		"list": keysOf(testkit.Must(pb.NewKVClient(conn).List(ctx, &pb.ListRequest{}))(t), func(m *pb.ListResponse) int {
			return len(m.GetKeyValues())
		}),
		"export": keysOf(testkit.Must(pb.NewCatalogClient(conn).Export(ctx, &pb.ExportRequest{}))(t),
			func(m *pb.ExportResponse) (n int) {
				for _, r := range m.GetRows() {
					if r.GetKeyValue() != nil {
						n++
					}
				}
				return n
			}),
		"watch": keysOf(testkit.Must(pb.NewWatchClient(conn).Watch(ctx, &pb.WatchRequest{FromRevision: &from}))(t),
			func(m *pb.WatchResponse) int {
				return len(m.GetBatch().GetChanges())
			}),
	}
}

// A stream that is not being read is closed after stallTimeout. The client receives the messages in
// flight and then an error that explains how to continue.
func TestOutgoing_Unread(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		s := testserver.NewNode(t, nil)
		from := s.Put("k")
		s.Fill(20)
		streams := unreadStreams(t, s.DialFixed(), from)
		time.Sleep(rpc.StallTimeout - time.Second)
		if n := outgoing(s); n != len(streams) {
			t.Errorf("%d streams are open before the timeout, want %d", n, len(streams))
		}

		time.Sleep(3 * time.Second)
		if n := outgoing(s); n != 0 {
			t.Errorf("%d streams are still open, want 0", n)
		}

		for name, next := range streams {
			var err error
			for err == nil {
				_, err = next()
			}
			want := catalog.ErrRequestTimeOut
			if name == "watch" {
				want = catalog.ErrBusy
			}
			if err = wantCode(t, err, want); !strings.Contains(err.Error(), "stopped reading for 60 s") {
				t.Errorf("%s: %v", name, err)
			}
		}
	})
}

// A slow reader receives everything, even if that takes much longer than stallTimeout.
func TestOutgoing_SlowReader(t *testing.T) {
	testkit.Slow(t)
	inBubble(t, func(t *testing.T) {
		s := testserver.NewNode(t, nil)
		from := s.Put("k")
		s.Fill(20)
		streams := unreadStreams(t, s.DialFixed(), from)
		got := map[string]int{}
		if _, err := streams["watch"](); err != nil { // skip the small hello message
			t.Fatal(err)
		}

		for len(streams) > 0 {
			time.Sleep(rpc.StallTimeout * 2 / 3)
			for name, next := range streams {
				n, err := next()
				for n == 0 && err == nil { // a bookmark is too small to count as progress
					n, err = next()
				}
				got[name] += n
				if err != nil {
					t.Fatalf("stream %s failed after %d keys: %v", name, got[name], err)
				}
				if got[name] >= 20 {
					delete(streams, name)
				}
			}
		}
	})
}

// The stall timeout also applies to HTTP. If the peer reads nothing, the connection fails and the
// request's memory is released. A peer that reads a little at a time receives the whole response.
func TestOutgoing_HTTP(t *testing.T) {
	testkit.Slow(t)
	inBubble(t, func(t *testing.T) {
		s := testserver.NewNode(t, nil)
		s.Fill(20)
		l := bufconn.Listen(1 << 10)
		go func() { _ = s.Srv.Front.Serve(l) }() // returns when the server closes
		get := func() (net.Conn, *bufio.Reader) {
			c := testkit.Must(l.DialContext(t.Context()))(t)
			if _, err := io.WriteString(c, "GET /v1/export HTTP/1.1\r\nHost: n1\r\nConnection: close\r\n\r\n"); err != nil {
				t.Fatal(err)
			}
			return c, bufio.NewReaderSize(c, 16)
		}

		read := func(r *bufio.Reader, pause time.Duration) (int, error) {
			res, err := http.ReadResponse(r, nil)
			if err != nil {
				return 0, err
			}
			defer res.Body.Close() // the connection is in memory

			for n := 0; ; time.Sleep(pause) {
				k, err := io.CopyN(io.Discard, res.Body, 200_000)
				n += int(k)
				if errors.Is(err, io.EOF) { // any other error means that the response was truncated
					return n, nil
				} else if err != nil {
					return n, err
				}
			}
		}

		c, r := get()
		time.Sleep(2*rpc.StallTimeout + time.Second)
		synctest.Wait()
		if n := outgoing(s); n != 0 {
			t.Errorf("%d streams are still open, want 0", n)
		}
		if n, err := read(r, 0); err == nil {
			t.Errorf("a stalled connection received the complete response (%d bytes), want it truncated", n)
		}

		_ = c.Close()
		c, r = get()
		if n, err := read(r, rpc.StallTimeout*2/3); err != nil {
			t.Errorf("a slow reader failed after %d bytes: %v", n, err)
		}
		_ = c.Close()
	})
}
