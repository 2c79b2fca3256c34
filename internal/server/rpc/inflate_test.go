package rpc_test

import (
	"context"
	"flag"
	"testing"
	"testing/synctest"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/internal/protocol/wire"
	"github.com/stavedb/stave/internal/server/rpc"
	"github.com/stavedb/stave/internal/testing/testinflate"
	"github.com/stavedb/stave/internal/testing/testkit"
	"github.com/stavedb/stave/internal/testing/testserver"
)

var inflateBytes = flag.Int("inflate", 32<<10, "size of inflated requests; the limit of a message is 4194304")

// The test enlarges each field of each request type in turn. Decoding must not allocate more memory
// than the request is charged for, apart from the garbage left by growing slices. The whole call
// must not allocate more than the request budget of the smallest supported node. The test measures
// the whole process, so it does not run in parallel with other tests.
func TestAdmission_InflatedRequests(t *testing.T) {
	testkit.Slow(t)
	const budget, quota = 64 << 20, 16 << 20
	limits := catalog.SetLimits{Limits: catalog.Limits{Bytes: quota}}
	synctest.Test(t, func(t *testing.T) {
		s := testserver.NewNode(t, func(c *testserver.Config) { c.RequestBytes = budget })
		for _, cmd := range append(testinflate.Setup(), limits) {
			testkit.Must(s.Node.Propose(s.Ctx(), cmd))(t)
		}

		variants := 0
		for _, r := range testserver.AllRPCs(t, s.Node.State()) {
			for name, m := range testinflate.Variants(r.Base, *inflateBytes) {
				variants++
				data := testkit.Must(proto.Marshal(m))(t)
				charged, rejected := rpc.Measure(m.ProtoReflect().Descriptor(), data)
				if rejected == nil {
					if n := testserver.Allocated(func() { decodeToCommand(data, m) }); int64(n) > 2*charged+rpc.CallBytes {
						t.Errorf("%s %s: decoding %d bytes allocated %d bytes, but was charged only %d", r.Method, name,
							len(data), n, charged)
					}
				}

				var err error
				n := testserver.Allocated(func() { err = callOnce(s, r.Method, data) })
				if n > budget+4*uint64(min(charged, budget)) {
					t.Errorf("%s %s: a request of %d bytes allocated %d bytes, which exceeds the budget", r.Method, name, len(data), n)
				}

				if st := status.Convert(err); st.Code() == codes.Internal || len(st.Message()) > 4<<10 {
					t.Errorf("%s %s: %.300v", r.Method, name, err)
				}

				synctest.Wait()
				st := s.Node.State()
				if used := s.Srv.API.Limits().Memory.Used(); used > rpc.ConnectionBytes || st.Usage().Data > quota {
					t.Fatalf("%s %s: %d bytes remain charged, and the state has %d bytes", r.Method, name, used, st.Usage().Data)
				}
				if st.Quota() != quota { // the request has changed the state
					testkit.Must(s.Node.Propose(s.Ctx(), limits))(t)
				}
			}
		}
		t.Logf("tested %d variants", variants)
	})
}

func decodeToCommand(data []byte, like proto.Message) {
	m := like.ProtoReflect().New().Interface()
	if r, ok := m.(wire.Request); rpc.Unmarshal(data, m) == nil && ok {
		_, _, _ = wire.CommandFromRequest(r)
	}
}

// callOnce sends one encoded message to a method of any kind, and receives the first response.
func callOnce(s *testserver.Node, method string, data []byte) error {
	ctx, cancel := context.WithTimeout(s.T.Context(), 10*time.Millisecond)
	defer cancel()
	stream, err := s.Conn.NewStream(ctx, &grpc.StreamDesc{ClientStreams: true, ServerStreams: true}, method,
		grpc.ForceCodecV2(rawCodec{}))
	if err != nil {
		return err
	}
	// RecvMsg returns the errors of these two calls.
	_ = stream.SendMsg(raw(data))
	_ = stream.CloseSend()
	return stream.RecvMsg(new(rpc.Undecoded))
}
