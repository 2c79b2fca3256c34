package rpc_test

import (
	"context"
	"fmt"
	"io"
	"math"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/stavedb/stave/api"
	pb "github.com/stavedb/stave/api/stave/v1"
	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/internal/server/rpc"
	"github.com/stavedb/stave/internal/testing/testkit"
	"github.com/stavedb/stave/internal/testing/testserver"
)

// muxClient is a client of a Watches stream that sorts the outputs by watch.
type muxClient struct {
	t        *testing.T
	stream   pb.Watch_WatchesClient
	outputs  map[uint64][]*pb.WatchOutput // received but not yet returned by next
	messages int
}

func newMuxClient(ctx context.Context, t *testing.T, c pb.WatchClient) *muxClient {
	return &muxClient{t: t, stream: testkit.Must(c.Watches(ctx))(t), outputs: map[uint64][]*pb.WatchOutput{}}
}

func (c *muxClient) send(controls ...*pb.WatchControl) {
	c.t.Helper()
	if err := c.stream.Send(&pb.WatchesRequest{Controls: controls}); err != nil {
		c.t.Fatal(err)
	}
}

// start starts a watch with unlimited credit, and returns its first output.
func (c *muxClient) start(id uint64, r *pb.WatchRequest) *pb.WatchOutput {
	c.t.Helper()
	c.send(&pb.WatchControl{Id: id, Start: r, Credit: math.MaxUint32})
	return c.next(id)
}

func (c *muxClient) next(id uint64) *pb.WatchOutput {
	c.t.Helper()
	for len(c.outputs[id]) == 0 {
		c.messages++
		for _, o := range testkit.Must(c.stream.Recv())(c.t).GetOutputs() {
			c.outputs[o.GetId()] = append(c.outputs[o.GetId()], o)
		}
	}
	o := c.outputs[id][0]
	c.outputs[id] = c.outputs[id][1:]
	return o
}

// event returns the next event of a watch, which must not be closed first.
func (c *muxClient) event(id uint64) *pb.EventBatch {
	c.t.Helper()
	for {
		o := c.next(id)
		r := &pb.WatchResponse{}
		if err := proto.Unmarshal(o.GetResponse(), r); err != nil || o.GetClosed() {
			c.t.Fatalf("watch %d: got output %v and error %v, want a response", id, o, err)
		}
		if r.GetBatch() != nil {
			return r.GetBatch()
		}
	}
}

// wantClosed skips the responses of a watch, and checks the reason why it was closed.
func (c *muxClient) wantClosed(id uint64, want catalog.Code) {
	c.t.Helper()
	o := c.next(id)
	for !o.GetClosed() {
		o = c.next(id)
	}
	if closeCode(o) != want {
		c.t.Errorf("watch %d was closed with %v, want %s", id, o.GetError(), want)
	}
}

func closeCode(o *pb.WatchOutput) catalog.Code {
	if o.GetError() == nil {
		return catalog.Done
	}
	return api.CodeOf(api.ErrorFromProto(o.GetError()))
}

func TestWatches_CloseIndividually(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		s := testserver.NewNode(t, nil)
		from := s.Put("a")
		until := s.Put("b")
		c := newMuxClient(s.Ctx(), t, s.Watch)
		c.start(1, &pb.WatchRequest{})
		time.Sleep(time.Second)
		idle := s.Srv.API.Limits().Memory.Used()
		for id, tt := range map[uint64]struct {
			request *pb.WatchRequest
			want    catalog.Code
		}{
			2: {&pb.WatchRequest{FromRevision: &from, UntilRevision: &until}, catalog.Done},
			3: {&pb.WatchRequest{FromRevision: &until, UntilRevision: &from}, catalog.ErrInvalidArgument},
			4: {&pb.WatchRequest{FromRevision: &from, Incarnation: &pb.Incarnation{Number: 9}}, catalog.ErrRestored},
		} {
			c.send(&pb.WatchControl{Id: id, Start: tt.request, Credit: 1000})
			c.wantClosed(id, tt.want)
		}

		c.start(2, &pb.WatchRequest{Snapshot: true}) // the ID of a closed watch can be used again
		c.send(&pb.WatchControl{Id: 2, Cancel: true}, &pb.WatchControl{Id: 99, Credit: 1})
		c.wantClosed(2, catalog.ErrRequestTimeOut)
		if want, got := s.Put("c"), c.event(1).GetRevision(); got != want {
			t.Errorf("the remaining watch received revision %d, want %d", got, want)
		}

		time.Sleep(time.Second)
		if used := s.Srv.API.Limits().Memory.Used(); used != idle {
			t.Errorf("%d bytes are charged, want the %d bytes that one watch needed", used, idle)
		}
	})
}

func TestWatches_CloseStream(t *testing.T) {
	for name, tt := range map[string]struct {
		act  func(*testserver.Node, *muxClient)
		want catalog.Code
	}{
		"duplicate ID": {func(_ *testserver.Node, c *muxClient) {
			c.send(&pb.WatchControl{Id: 1, Start: &pb.WatchRequest{}})
		}, catalog.ErrInvalidArgument},
		"too many controls": {func(_ *testserver.Node, c *muxClient) {
			c.send(make([]*pb.WatchControl, rpc.MaxWatchControls+1)...)
		}, catalog.ErrTooLarge},
		"server closed": {func(s *testserver.Node, _ *muxClient) { _ = s.Srv.Close(s.Ctx()) }, catalog.ErrUnavailable},
		"client closed": {func(_ *testserver.Node, c *muxClient) { _ = c.stream.CloseSend() }, catalog.Done},
	} {
		t.Run(name, func(t *testing.T) {
			inBubble(t, func(t *testing.T) {
				s := testserver.NewNode(t, nil)
				c := newMuxClient(s.Ctx(), t, s.Watch)
				c.start(1, &pb.WatchRequest{})
				tt.act(s, c)
				var err error
				for err == nil {
					_, err = c.stream.Recv()
				}

				if tt.want != catalog.Done || err != io.EOF { // gRPC returns io.EOF itself
					wantCode(t, err, tt.want)
				}

				synctest.Wait()
				if used := s.Srv.API.Limits().Memory.Used(); used > rpc.ConnectionBytes {
					t.Errorf("%d bytes are charged, want only the connection", used)
				}
			})
		})
	}
}

// A watch without credit sends nothing and does not delay other watches. It is closed if it gets no
// credit for a long time, like a Watch call that is not read.
func TestWatches_FlowControl(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		s := testserver.NewNode(t, nil)
		from := s.Put("k")
		c := newMuxClient(timeout(t, time.Hour), t, s.Watch)
		c.send(&pb.WatchControl{Id: 1, Start: &pb.WatchRequest{FromRevision: &from}, Credit: 1})
		hello := c.next(1)
		if !hello.GetExhausted() || c.start(2, &pb.WatchRequest{}).GetExhausted() {
			t.Error("want only the first watch to report that its credit is exhausted")
		}

		for range 10 {
			if want, got := s.Put("k"), c.event(2).GetRevision(); got != want {
				t.Fatalf("got revision %d, want %d", got, want)
			}
		}

		c.send(&pb.WatchControl{Id: 1, Credit: uint32(len(hello.GetResponse()))}) // the credit is now 1
		if o := c.next(1); o.GetClosed() || !o.GetExhausted() {
			t.Errorf("got %v, want one response that exhausts the credit", o)
		}
		if o := c.next(1); closeCode(o) != catalog.ErrBusy {
			t.Errorf("got %v, want the watch to be closed with BUSY", o)
		}
		if want, got := s.Put("k"), c.event(2).GetRevision(); got != want {
			t.Errorf("got revision %d, want %d", got, want)
		}
	})
}

func TestWatches_ShareMessages(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		s := testserver.NewNode(t, nil)
		c := newMuxClient(s.Ctx(), t, s.Watch)
		const watches, puts = 100, 10
		for id := range uint64(watches) {
			c.start(id, &pb.WatchRequest{})
		}

		c.messages = 0
		for range puts {
			want := s.Put("k")
			for id := range uint64(watches) {
				if got := c.event(id).GetRevision(); got != want {
					t.Fatalf("watch %d received revision %d, want %d", id, got, want)
				}
			}
		}

		if c.messages >= watches*puts {
			t.Errorf("%d events arrived in %d messages, want fewer messages", watches*puts, c.messages)
		}
	})
}

func TestWatches_AuthorizeIndividually(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		s := testserver.Start(t, testserver.Options{TLS: true})
		ann := s.At(s.Nodes[0], "ann")
		bob := s.At(s.Nodes[0], "bob")
		s.OK(ann.Grant("bob reader shop"), ann.Grant("bob reader lake"))
		c := newMuxClient(s.Ctx(), t, bob.Watch)
		for id, database := range []string{"shop", "lake", "", "secret"} {
			o := c.start(uint64(id), &pb.WatchRequest{Filter: &pb.WatchFilter{Database: database}})
			if denied := closeCode(o) == catalog.ErrAuthorization; denied != (database == "secret") {
				t.Errorf("watch of database %q: got %v", database, o)
			}
		}

		s.OK(ann.CreateDatabase("secret"), ann.CreateDatabase("lake"))
		if e := c.event(2).String(); !strings.Contains(e, "lake") {
			t.Errorf("got %s, want only events that bob may read", e)
		}

		s.OK(ann.Revoke("bob reader lake"))
		c.wantClosed(1, catalog.ErrAuthorization)
		c.wantClosed(2, catalog.ErrAuthorization)
		s.OK(ann.CreateDatabase("shop"))
		c.event(0)
	})
}

// Every limit on Watch calls also applies to the watches on one stream.
func TestWatches_Limits(t *testing.T) {
	request := &pb.WatchRequest{Filter: &pb.WatchFilter{KeyPrefix: strings.Repeat("k", 10_000)}}
	const memory, rate = "bytes of memory", "requests per second"
	count := fmt.Sprint(rpc.MaxStreams, " watches")
	for _, want := range []string{memory, rate, count} {
		t.Run(want, func(t *testing.T) {
			inBubble(t, func(t *testing.T) {
				s := testserver.NewNode(t, func(c *testserver.Config) {
					smallBudget(c)
					if want == rate {
						c.MaxRequestsPerSecond = 10
					}
				})

				c := newMuxClient(timeout(t, time.Hour), t, s.Watch)
				synctest.Wait()
				if want == count {
					s.Srv.API.Calls()[0].Watches().Store(rpc.MaxStreams - 10)
				}

				ctx, cancel := context.WithCancel(t.Context())
				separate := -1
				untilBusy(t, func() error {
					separate++
					_, err := testkit.Must(s.Watch.Watch(ctx, request))(t).Recv()
					return err
				})

				cancel()
				time.Sleep(2 * time.Second)
				shared := 0
				o := c.start(0, request)
				for ; !o.GetClosed() && shared <= separate; o = c.start(uint64(shared), request) {
					shared++
				}

				if shared > separate || shared < separate*3/4 || !strings.Contains(o.GetError().GetMessage(), want) {
					t.Errorf("started %d watches and then got %v, want about %d and then BUSY", shared, o.GetError(), separate)
				}

				c.send(&pb.WatchControl{Id: 0, Cancel: true}) // the rejection did not affect the stream
				c.wantClosed(0, catalog.ErrRequestTimeOut)
			})
		})
	}
}

// A client that grants credit but does not read the stream must not make the server buffer events
// or errors. The test measures the whole process, so it does not run in parallel with other tests.
func TestWatches_UnreadStream(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := testserver.NewNode(t, smallBudget)
		s.Fill(20)
		c := newMuxClient(t.Context(), t, pb.NewWatchClient(s.DialFixed()))
		before := liveMemory()
		request := &pb.WatchRequest{FromRevision: proto.Uint64(1), BeforeValues: true}
		go func() {
			for id := uint64(0); id < 400_000; {
				r := &pb.WatchesRequest{}
				for ; len(r.Controls) < rpc.MaxWatchControls; id++ {
					r.Controls = append(r.Controls, &pb.WatchControl{Id: id, Start: request, Credit: math.MaxUint32})
				}
				if c.stream.Send(r) != nil {
					return
				}
			}
		}()

		time.Sleep(time.Second)
		if grown := liveMemory() - before; grown > testBudget || s.Srv.API.Limits().Memory.Used() < testBudget/4 {
			t.Errorf("memory growth = %d bytes, charged = %d bytes; "+
				"want growth within the budget (%d) and a quarter of it charged", grown, s.Srv.API.Limits().Memory.Used(), testBudget)
		}

		time.Sleep(2 * rpc.StallTimeout)
		if n := len(s.Srv.API.Calls()); n > 0 {
			t.Errorf("%d calls are open, want the unread stream and its watches to be closed", n)
		}
	})
}

// A watch that the server closes during its snapshot must stop, and thereby release the old rows,
// although its stream stays open and blocked.
func TestWatches_ReleasePinnedState(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		s := testserver.NewNode(t, nil)
		testkit.Must(s.Cluster.SetLimits(s.Ctx(), &pb.SetLimitsRequest{Limits: &pb.Limits{Bytes: 16 << 20}}))(t)
		unread := pb.NewWatchClient(s.DialFixed())
		for range 4 {
			s.Fill(70) // 7 MB
			newMuxClient(t.Context(), t, unread).start(1, &pb.WatchRequest{Snapshot: true})
			time.Sleep(2 * rpc.PollInterval)
		}
		if n := s.Srv.API.Calls()[0].Watches().Load(); n > 3 {
			t.Errorf("%d watches are running, want at least the oldest of 4 to have stopped", n)
		}
	})
}
