package rpc_test

import (
	"bytes"
	"context"
	"encoding/binary"
	"errors"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"runtime"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"golang.org/x/net/http2"
	"golang.org/x/net/http2/hpack"
	"google.golang.org/grpc"
	healthpb "google.golang.org/grpc/health/grpc_health_v1"
	"google.golang.org/grpc/status"
	"google.golang.org/grpc/test/bufconn"
	"google.golang.org/protobuf/proto"

	"github.com/stavedb/stave/api"
	pb "github.com/stavedb/stave/api/stave/v1"
	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/internal/base/admission"
	"github.com/stavedb/stave/internal/server/gateway"
	"github.com/stavedb/stave/internal/server/rpc"
	"github.com/stavedb/stave/internal/testing/testkit"
	"github.com/stavedb/stave/internal/testing/testserver"
	"github.com/stavedb/stave/internal/testing/testwire"
)

const testBudget = 16 << 20

func smallBudget(c *testserver.Config) { c.RequestBytes = testBudget }

func codeOf(err error) catalog.Code { return api.CodeOf(api.ErrorFromStatus(status.Convert(err))) }

// liveMemory returns the number of bytes that the process uses for its live heap and stacks.
func liveMemory() int64 {
	runtime.GC()
	runtime.GC() // a second collection empties the buffer pools
	var m runtime.MemStats
	runtime.ReadMemStats(&m)
	return int64(m.HeapAlloc + m.StackInuse)
}

// hostile is a misbehaving HTTP/2 client. It grants the server no flow control window, so
// the server can never send it a response.
type hostile struct {
	t      testing.TB
	framer *http2.Framer
	next   uint32
	// credit is the flow control credit that the server has granted for the connection.
	credit atomic.Int64
}

func newHostile(s *testserver.Node) *hostile {
	c := testkit.Must(s.Dial(s.T.Context()))(s.T)
	s.T.Cleanup(func() { _ = c.Close() })
	h := &hostile{t: s.T, framer: http2.NewFramer(c, nil), next: 1}
	go func() {
		for in := http2.NewFramer(nil, c); ; {
			f, err := in.ReadFrame()
			if err != nil {
				return
			}
			if update, ok := f.(*http2.WindowUpdateFrame); ok && update.StreamID == 0 {
				h.credit.Add(int64(update.Increment))
			}
		}
	}()

	testkit.Must(io.WriteString(c, http2.ClientPreface))(s.T)
	h.check(h.framer.WriteSettings(http2.Setting{ID: http2.SettingInitialWindowSize}))
	return h
}

func (h *hostile) check(err error) {
	h.t.Helper()
	if err != nil {
		h.t.Fatal(err)
	}
}

// call starts a call that announces a message of the given size, and sends data as the start of
// that message.
func (h *hostile) call(method string, size int, data []byte) {
	var block bytes.Buffer
	e := hpack.NewEncoder(&block)
	for _, f := range [][2]string{{":method", "POST"}, {":scheme", "http"}, {":authority", "n1"}, {":path", method}, {
		"content-type", "application/grpc",
	}} {
		h.check(e.WriteField(hpack.HeaderField{Name: f[0], Value: f[1]}))
	}

	id := h.next
	h.next += 2
	h.check(h.framer.WriteHeaders(http2.HeadersFrameParam{StreamID: id, BlockFragment: block.Bytes(), EndHeaders: true}))
	complete := len(data) == size
	h.check(h.framer.WriteDataPadded(id, false, []byte{0, byte(size >> 24)}, make([]byte, 3))) // a prefix may span frames
	h.check(h.framer.WriteData(id, complete && size == 0, binary.BigEndian.AppendUint32(nil, uint32(size))[1:]))
	for len(data) > 0 {
		n := min(len(data), rpc.MaxFrameBytes)
		h.check(h.framer.WriteData(id, complete && n == len(data), data[:n]))
		data = data[n:]
	}
}

// trickle starts a large message and sends the first bytes one at a time, each in a padded frame.
func (h *hostile) trickle(method string, n int) {
	h.call(method, 1_000_000, nil)
	padding := make([]byte, 255)
	for i := range n {
		h.check(h.framer.WriteDataPadded(h.next-2, false, []byte{0}, padding))
		if i%500 == 0 {
			synctest.Wait() // gRPC would compact frames that the handler has not read yet
		}
	}
}

func (h *hostile) request(method string, m proto.Message) {
	data := testkit.Must(proto.Marshal(m))(h.t)
	h.call(method, len(data), data)
}

// Without the memory budget, each of these attacks would make the server retain several times the
// budget. The test measures the whole process, so it does not run in parallel with other tests.
func TestAdmission_LimitsMemory(t *testing.T) {
	testkit.Slow(t)
	filler := make([]byte, 500_000)
	unknownField := append([]byte{0xfa, 0x07, 0xa0, 0xc2, 0x1e}, filler...) // field 127
	forever := testkit.Must(proto.Marshal(&pb.StatusRequest{
		Consistency: &pb.Consistency{Level: pb.ConsistencyLevel_CONSISTENCY_LEVEL_AT_LEAST, MinRevision: 1 << 60},
	}))(t)

	for name, tt := range map[string]struct {
		calls  int
		attack func(*hostile)
	}{
		"incomplete requests": {250, func(h *hostile) { h.call(pb.KV_Put_FullMethodName, 600_000, filler) }},
		"waiting calls": {250, func(h *hostile) {
			h.call(pb.Cluster_Status_FullMethodName, len(forever)+len(unknownField), append(forever, unknownField...))
		}},
		"calls without message": {12_000, func(h *hostile) { h.call(pb.Watch_Watch_FullMethodName, 1, nil) }},
		"tiny frames":           {4, func(h *hostile) { h.trickle(pb.KV_List_FullMethodName, 25_000) }},
		"unread responses":      {1200, func(h *hostile) { h.request(pb.KV_Get_FullMethodName, &pb.GetRequest{Key: "k00"}) }},
		"unread lists":          {1000, func(h *hostile) { h.request(pb.KV_List_FullMethodName, &pb.ListRequest{}) }},
		"unread watches": {1000, func(h *hostile) {
			h.request(pb.Watch_Watch_FullMethodName, &pb.WatchRequest{FromRevision: proto.Uint64(1), BeforeValues: true})
		}},
		"unread reads": {200, func(h *hostile) {
			m := &pb.ReadsRequest{}
			for range 20 {
				m.Reads = append(m.Reads, &pb.Read{Read: &pb.Read_Get{Get: &pb.GetRequest{Key: "k00"}}})
			}
			h.request(pb.Cluster_Reads_FullMethodName, m)
		}},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				s := testserver.NewNode(t, smallBudget)
				s.Fill(3)
				h := newHostile(s)
				before := liveMemory()
				for range tt.calls {
					tt.attack(h)
					synctest.Wait()
				}

				time.Sleep(time.Second)
				if grown := liveMemory() - before; grown > testBudget || s.Srv.API.Limits().Memory.Used() < testBudget/4 {
					t.Errorf("memory growth = %d bytes, charged = %d bytes; "+
						"want growth within the budget (%d) and a quarter of it charged", grown, s.Srv.API.Limits().Memory.Used(), testBudget)
				}
			})
		})
	}
}

// newBudgetedCluster returns a node with a small budget, and the principals op, tablets, ann and
// bob.
func newBudgetedCluster(t *testing.T) (*testserver.Cluster, *testserver.Node) {
	s := testserver.Start(t, testserver.Options{TLS: true, Operators: []string{"op"}, Tune: smallBudget})
	op := s.At(s.Nodes[0], "op")
	s.OK(op.Grant("op operator"), op.Grant("tablets tablet"), op.Grant("ann writer"), op.Grant("bob writer"))
	return s, s.Nodes[0]
}

// checkOthersAreServed checks that every kind of principal can still make calls over a new
// connection.
func checkOthersAreServed(t *testing.T, s *testserver.Cluster, n *testserver.Node) {
	t.Helper()
	testkit.Must(s.At(n, "bob").KV.Put(s.Ctx(), &pb.PutRequest{Key: "k", Value: make([]byte, 100_000)}))(t)
	tablets := s.At(n, "tablets")
	row := testkit.Must(tablets.Servers.RegisterServer(s.Ctx(), &pb.RegisterServerRequest{
		ServerId: 1, DirectoryId: "d", Listeners: []string{"h:1"}, TtlMs: 10_000,
	}))(t).GetServer()
	feedReq := &pb.FeedRequest{ServerId: 1, Incarnation: row.GetIncarnation()}
	feed := testkit.Must(tablets.Servers.Feed(s.Ctx(), feedReq))(t)
	testkit.Must(feed.Recv())(t)
	testkit.Must(healthpb.NewHealthClient(s.Conn(n, "")).Check(s.Ctx(), &healthpb.HealthCheckRequest{}))(t)
	testkit.Must(s.At(n, "op").Cluster.Status(s.Ctx(), &pb.StatusRequest{}))(t)
}

// untilBusy repeats a call until it fails with BUSY, and returns that error.
func untilBusy(t *testing.T, call func() error) error {
	t.Helper()
	for range 2000 {
		if err := call(); err != nil {
			return wantCode(t, err, catalog.ErrBusy)
		}
	}
	t.Fatal("no call was rejected")
	return nil
}

func TestAdmission_WatchesDoNotLockOthersOut(t *testing.T) {
	testkit.Slow(t)
	inBubble(t, func(t *testing.T) {
		s, n := newBudgetedCluster(t)
		ann := s.At(n, "ann")
		ctx, cancel := context.WithCancel(t.Context())
		watch := func() error {
			_, err := testkit.Must(ann.Watch.Watch(ctx, &pb.WatchRequest{Filter: &pb.WatchFilter{Database: "d"}}))(t).Recv()
			return err
		}

		if err := untilBusy(t, watch); !strings.Contains(err.Error(), "calls of ann need") {
			t.Error(err)
		}

		checkOthersAreServed(t, s, n)
		testkit.Must(ann.KV.Put(s.Ctx(), &pb.PutRequest{Key: "k"}))(t)
		conditions := func() string {
			return testserver.ConditionsText(
				testkit.Must(s.At(n, "op").Cluster.Status(s.Ctx(), &pb.StatusRequest{}))(t).GetConditions(),
			)
		}
		if c := conditions(); !strings.Contains(c, "OVERLOADED: ann") {
			t.Errorf("unexpected conditions: %s", c)
		}

		cancel()
		time.Sleep(time.Minute + time.Second)
		ctx = s.Ctx()
		s.OK(watch())
		if c := conditions(); strings.Contains(c, "OVERLOADED") {
			t.Errorf("unexpected conditions: %s", c)
		}
	})
}

func TestAdmission_ConnectionsDoNotLockOthersOut(t *testing.T) {
	testkit.Slow(t)
	for resource, want := range map[string]string{"memory": "bytes of memory", "files": "ann has 11 connections"} {
		t.Run(resource, func(t *testing.T) {
			inBubble(t, func(t *testing.T) {
				s, n := newBudgetedCluster(t)
				if resource == "files" {
					n.Srv.API.SetMaxConnections(16)
				}

				err := untilBusy(t, func() error {
					_, err := s.At(n, "ann").Cluster.Status(s.Ctx(), &pb.StatusRequest{})
					return err
				})
				if !strings.Contains(err.Error(), want) {
					t.Errorf("error = %v, want it to contain %q", err, want)
				}

				for range rpc.MaxPending() + 10 { // connections that never start a handshake
					c := testkit.Must(n.Dial(t.Context()))(t)
					t.Cleanup(func() { _ = c.Close() })
				}
				checkOthersAreServed(t, s, n)
			})
		})
	}
}

func TestAdmission_UnauthenticatedCallsDoNotLockOthersOut(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		s, n := newBudgetedCluster(t)
		health := healthpb.NewHealthClient(s.Conn(n, ""))
		_ = untilBusy(t, func() error {
			_, err := testkit.Must(health.Watch(t.Context(), &healthpb.HealthCheckRequest{}))(t).Recv()
			return err
		})
		conn := s.Conn(n, "")
		for range 1000 { // health checks whose request never arrives
			desc := &grpc.StreamDesc{ClientStreams: true}
			testkit.Must(conn.NewStream(t.Context(), desc, healthpb.Health_Check_FullMethodName))(t)
		}
		synctest.Wait()
		checkOthersAreServed(t, s, n)
	})
}

// While several large messages are partly received, the server must keep reading the connection.
// Otherwise, those messages could never be completed.
func TestAdmission_InterleavedLargeMessages(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		s := testserver.NewNode(t, smallBudget)
		h := newHostile(s)
		start := time.Now()
		for range 5 {
			h.call(pb.Cluster_Commands_FullMethodName, 3_500_000, make([]byte, 100_000))
		}
		for range 200 { // more data than the connection's buffers can hold
			h.check(h.framer.WriteData(1, false, make([]byte, rpc.MaxFrameBytes)))
		}
		if time.Since(start) > 0 {
			t.Errorf("the connection was paused for %s", time.Since(start))
		}
	})
}

// hog reserves all memory that is available to callers, except for the given number of bytes. TLS
// must be off on the node.
func hog(s *testserver.Node, spare int64) *admission.Reservation {
	b := s.Srv.API.Limits().Memory
	r := testkit.Must(b.Reserve(admission.Principal{Name: "bufconn", Privileged: true}, 0, admission.High, nil))(s.T)
	r.Force(b.Capacity()*4/5 - b.Used() - spare)
	s.T.Cleanup(r.Release)
	return r
}

func sizedPut(key string, size int) *pb.SequencedCommand {
	return &pb.SequencedCommand{Command: testwire.Command(&pb.PutRequest{Key: key, Value: make([]byte, size)})}
}

func TestAdmission_SharedStreamSurvives(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		s := testserver.NewNode(t, smallBudget)
		s.Fill(1)
		commands := testkit.Must(s.Cluster.Commands(t.Context()))(t)
		reads := testkit.Must(s.Cluster.Reads(t.Context()))(t)
		send := func(want string, list ...*pb.SequencedCommand) {
			t.Helper()
			if err := commands.Send(&pb.CommandsRequest{Commands: list}); err != nil {
				t.Fatal(err)
			}

			var got []string
			for len(got) < len(list) {
				for _, o := range testkit.Must(commands.Recv())(t).GetOutcomes() {
					code := "ok"
					if o.GetError() != nil {
						code = api.CodeOf(api.ErrorFromProto(o.GetError())).String()
					}
					got = append(got, code)
				}
			}

			if strings.Join(got, " ") != want {
				t.Errorf("got %v, want %s", got, want)
			}
		}

		many := &pb.TxnRequest{}
		for range rpc.MessageValues + 1 {
			many.Ops = append(many.Ops, &pb.TxnOp{})
		}

		send("ok TOO_LARGE ok", sizedPut("a", 1), &pb.SequencedCommand{Command: testwire.Command(many)}, sizedPut("b", 1))

		hog := hog(s, 30_000)
		send("ok BUSY ok", sizedPut("a", 1), sizedPut("large", 10_000), sizedPut("b", 1))
		get := func(key string) *pb.Read { return &pb.Read{Read: &pb.Read_Get{Get: &pb.GetRequest{Key: key}}} }
		if err := reads.Send(&pb.ReadsRequest{Reads: []*pb.Read{get("k00"), get("a")}}); err != nil {
			t.Fatal(err)
		}
		if o := testkit.Must(reads.Recv())(t).GetOutcomes(); o[0].GetError() == nil ||
			!errors.Is(api.ErrorFromProto(o[0].GetError()), catalog.ErrBusy) || o[1].GetGet() == nil {
			t.Errorf("read outcomes = %.200v, want BUSY for the first and success for the second", o)
		}

		time.AfterFunc(rpc.SharedWait/2, hog.Release) // a large message waits for memory
		send("ok", sizedPut("large", 500_000))
	})
}

// A write must not fail with BUSY after it was applied, because BUSY guarantees that it had no
// effect.
func TestAdmission_LargeResponseOfWrite(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		s := testserver.NewNode(t, smallBudget)
		memory := testkit.Must(s.Srv.API.Limits().Memory.Reserve(admission.Principal{Name: "bufconn", Privileged: true}, 0,
			admission.High, nil))(t)
		defer memory.Release()

		hog(s, 0)
		response := &pb.DatabaseResponse{Database: &pb.Database{Comment: strings.Repeat("x", rpc.SmallResponse)}}
		for req, want := range map[proto.Message]catalog.Code{
			&pb.AlterDatabaseRequest{}: catalog.ErrOutcomeUnknown, &pb.GetDatabaseRequest{}: catalog.ErrBusy,
		} {
			if _, err := s.Srv.API.Respond(memory, req, response); api.CodeOf(err) != want {
				t.Errorf("responding to %T returned %v, want %s", req, err, want)
			}
		}
	})
}

// A list has no effect, so its outcome is never unknown.
func TestAdmission_LargeResponseOfHTTPList(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		s := testserver.NewNode(t, smallBudget)
		for _, key := range strings.Split("abcdefgh", "") {
			testkit.Must(s.KV.Put(s.Ctx(), &pb.PutRequest{Key: key, Value: make([]byte, 256<<10)}))(t)
		}

		other := admission.Principal{Name: "other"}
		memory := testkit.Must(s.Srv.API.Limits().Memory.Reserve(other, 0, admission.High, nil))(t)
		defer memory.Release()

		for code := http.StatusOK; code != http.StatusTooManyRequests; memory.Force(1 << 20) {
			w := httptest.NewRecorder()
			s.Srv.Front.Mounted(gateway.Mount{Anonymous: true}).ServeHTTP(w,
				httptest.NewRequestWithContext(t.Context(), "GET", "http://127.0.0.1/v1/kv", nil))
			code = w.Code
			if code != http.StatusOK && code != http.StatusTooManyRequests {
				t.Fatalf("the list returned %d %s, want BUSY", code, w.Body)
			}
		}
	})
}

// A long-lived stream must release the memory that it reserves for each message.
func TestAdmission_StreamsReleaseMemory(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		s := testserver.NewNode(t, nil)
		commands := testkit.Must(s.Cluster.Commands(t.Context()))(t)
		reads := testkit.Must(s.Cluster.Reads(t.Context()))(t)
		for _, before := range []bool{false, true} {
			w := testkit.Must(s.Watch.Watch(t.Context(), &pb.WatchRequest{BeforeValues: before, Snapshot: true}))(t)
			go func() {
				for _, err := w.Recv(); err == nil; {
					_, err = w.Recv()
				}
			}()
		}

		time.Sleep(time.Second)
		idle := s.Srv.API.Limits().Memory.Used()
		for size := range 20 {
			get := &pb.Read{Read: &pb.Read_Get{Get: &pb.GetRequest{Key: "k"}}}
			for _, err := range []error{
				commands.Send(&pb.CommandsRequest{}),
				commands.Send(&pb.CommandsRequest{Commands: []*pb.SequencedCommand{sizedPut("k", size*size*size*50)}}),
				commands.RecvMsg(&pb.CommandsResponse{}),
				reads.Send(&pb.ReadsRequest{}), reads.Send(&pb.ReadsRequest{Reads: []*pb.Read{get}}),
				reads.RecvMsg(&pb.ReadsResponse{}),
			} {
				if err != nil {
					t.Fatal(err)
				}
			}
			testkit.Must(s.KV.Get(s.Ctx(), get.GetGet()))(t)
		}

		time.Sleep(time.Second)
		if used := s.Srv.API.Limits().Memory.Used(); used != idle {
			t.Errorf("%d bytes are charged, want the idle amount of %d", used, idle)
		}
	})
}

// A list stream that is not being read keeps an old version of every key in memory. The server must
// limit that memory.
func TestAdmission_LimitsPinnedStates(t *testing.T) {
	testkit.Slow(t)
	inBubble(t, func(t *testing.T) {
		s := testserver.NewNode(t, nil)
		testkit.Must(s.Cluster.SetLimits(s.Ctx(), &pb.SetLimitsRequest{Limits: &pb.Limits{Bytes: 16 << 20}}))(t)
		kv := pb.NewKVClient(s.DialFixed())
		var lists []grpc.ServerStreamingClient[pb.ListResponse]
		for range 4 {
			s.Fill(70) // 7 MB
			lists = append(lists, testkit.Must(kv.List(t.Context(), &pb.ListRequest{}))(t))
			time.Sleep(2 * rpc.PollInterval)
		}

		for i, want := range []bool{false, true, true, true} {
			var err error
			for err == nil {
				_, err = lists[i].Recv()
			}
			complete := err == io.EOF // gRPC returns io.EOF itself
			wrongError := !complete && codeOf(err) != catalog.ErrBusy
			if complete != want || wrongError {
				t.Errorf("list %d finished with unexpected result %v", i, err)
			}
		}
	})
}

func TestAdmission_HTTP(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		s := testserver.NewNode(t, smallBudget)
		s.Fill(10)
		l := bufconn.Listen(64 << 10)
		go func() { _ = s.Srv.Front.Serve(l) }() // returns when the server closes
		for name, request := range map[string]string{
			"incomplete bodies": "POST /v1/kv:txn HTTP/1.1\r\nHost: n1\r\nContent-Length: 4000000\r\n\r\n" +
				strings.Repeat(" ", 1_000_000),
			"unread pages": "GET /v1/kv HTTP/1.1\r\nHost: n1\r\n\r\n",
		} {
			var conns []net.Conn
			var writers sync.WaitGroup
			for range 20 {
				c := testkit.Must(l.Dial())(t)
				conns = append(conns, c)
				writers.Go(func() { _, _ = io.WriteString(c, request) })
				time.Sleep(10 * time.Millisecond)
			}

			if used := s.Srv.API.Limits().Memory.Used(); used < testBudget/3 || used > testBudget*4/5 {
				t.Errorf("%s: %d bytes are charged, want between 1/3 and 4/5 of the budget", name, used)
			}

			for _, c := range conns {
				_ = c.Close()
			}

			writers.Wait()
			time.Sleep(time.Second)
			if used := s.Srv.API.Limits().Memory.Used(); used > rpc.ConnectionBytes {
				t.Errorf("%s: %d bytes are still charged after the connections were closed", name, used)
			}
		}
	})
}

// A client can retry a list that was rejected, but one that is cut off has wasted its work.
func TestAdmission_ListsFailAtTheirStart(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		s := testserver.NewNode(t, smallBudget)
		s.Fill(20)
		kv := pb.NewKVClient(s.DialFixed())
		var complete, rejected, cut atomic.Int32
		var readers sync.WaitGroup
		for range 40 {
			list := testkit.Must(kv.List(s.Ctx(), &pb.ListRequest{}))(t)
			readers.Go(func() {
				_, err := list.Recv()
				if err != nil {
					rejected.Add(1)
					return
				}
				for err == nil {
					time.Sleep(10 * time.Millisecond)
					_, err = list.Recv()
				}
				if errors.Is(err, io.EOF) {
					complete.Add(1)
				} else {
					cut.Add(1)
				}
			})
		}

		readers.Wait()
		if complete.Load() == 0 || rejected.Load() == 0 || cut.Load() > 0 {
			t.Errorf("%d lists completed, %d were rejected and %d were cut off; want none to be cut off",
				complete.Load(), rejected.Load(), cut.Load())
		}
	})
}
