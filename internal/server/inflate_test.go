package server

import (
	"context"
	"flag"
	"reflect"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"
	"google.golang.org/protobuf/reflect/protoregistry"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/catalog/state"
	"github.com/stavedb/stave/internal/testing/testinflate"
	"github.com/stavedb/stave/internal/wire"
)

var inflateBytes = flag.Int("inflate", 32<<10, "size of inflated requests; the limit of a message is 4194304")

// rpc pairs an API method with a valid request for that method.
type rpc struct {
	method string
	base   proto.Message
}

// allRPCs returns every method of every service. Reads come first, because some writes drop the
// objects that the reads need.
func allRPCs(t *testing.T, st *state.State) (out []rpc) {
	writes := map[reflect.Type]proto.Message{}
	for _, r := range testinflate.Requests(st) {
		writes[reflect.TypeOf(r)] = r
	}
	names := map[protoreflect.Name]string{
		"table": testinflate.WideTable, "database": testinflate.Database, "key": testinflate.Key, "name": "a",
	}
	for _, s := range services {
		methods := must(protoregistry.GlobalFiles.FindDescriptorByName(protoreflect.FullName(s.ServiceName)))(t).(protoreflect.ServiceDescriptor).Methods()
		for i := range methods.Len() {
			m := methods.Get(i)
			r := rpc{
				"/" + s.ServiceName + "/" + string(m.Name()),
				must(protoregistry.GlobalTypes.FindMessageByName(m.Input().FullName()))(t).New().Interface(),
			}
			if w, ok := writes[reflect.TypeOf(r.base)]; ok {
				out = append(out, rpc{r.method, w})
				continue
			}
			for name, value := range names {
				if f := m.Input().Fields().ByName(name); f != nil && f.Kind() == protoreflect.StringKind {
					r.base.ProtoReflect().Set(f, protoreflect.ValueOfString(value))
				}
			}
			if wire.Mutates(r.base) {
				out = append(out, r)
			} else {
				out = slices.Insert(out, 0, r)
			}
		}
	}
	return out
}

// The test enlarges each field of each request type in turn. Decoding must not allocate more memory
// than the request is charged for, apart from the garbage left by growing slices. The whole call
// must not allocate more than the request budget of the smallest supported node. The test measures
// the whole process, so it does not run in parallel with other tests.
func TestAdmission_InflatedRequests(t *testing.T) {
	if testing.Short() {
		t.Skip("too slow with the race detector")
	}
	const budget, quota = 64 << 20, 16 << 20
	limits := catalog.SetLimits{Limits: catalog.Limits{Bytes: quota}}
	synctest.Test(t, func(t *testing.T) {
		s := newTestNode(t, func(c *Config) { c.RequestBytes = budget })
		for _, cmd := range append(testinflate.Setup(), limits) {
			must(s.node.Propose(s.ctx(), cmd))(t)
		}
		variants := 0
		for _, r := range allRPCs(t, s.node.State()) {
			for name, m := range testinflate.Variants(r.base, *inflateBytes) {
				variants++
				data := must(proto.Marshal(m))(t)
				f := measure(m.ProtoReflect().Descriptor(), data)
				if f.check() == nil {
					if n := allocated(func() { decodeToCommand(data, m) }); int64(n) > 2*f.bytes+callBytes {
						t.Errorf("%s %s: decoding %d bytes allocated %d bytes, but was charged only %d", r.method, name,
							len(data), n, f.bytes)
					}
				}
				var err error
				if n := allocated(func() { err = s.callOnce(r.method, data) }); n > budget+4*uint64(min(f.bytes, budget)) {
					t.Errorf("%s %s: a request of %d bytes allocated %d bytes, which exceeds the budget", r.method, name, len(data), n)
				}
				if st := status.Convert(err); st.Code() == codes.Internal || len(st.Message()) > 4<<10 {
					t.Errorf("%s %s: %.300v", r.method, name, err)
				}
				synctest.Wait()
				st := s.node.State()
				if used := s.srv.budgets.memory.Used(); used > connectionBytes || st.Usage().Data > quota {
					t.Fatalf("%s %s: %d bytes remain charged, and the state has %d bytes", r.method, name, used, st.Usage().Data)
				}
				if st.Quota() != quota { // the request has changed the state
					must(s.node.Propose(s.ctx(), limits))(t)
				}
			}
		}
		t.Logf("tested %d variants", variants)
	})
}

func decodeToCommand(data []byte, like proto.Message) {
	m := like.ProtoReflect().New().Interface()
	if r, ok := m.(wire.Request); unmarshal(data, m) == nil && ok {
		_, _, _ = wire.CommandFromRequest(r)
	}
}

// callOnce sends one encoded message to a method of any kind, and receives the first response.
func (s *testNode) callOnce(method string, data []byte) error {
	ctx, cancel := context.WithTimeout(s.t.Context(), 10*time.Millisecond)
	defer cancel()
	stream, err := s.conn.NewStream(ctx, &grpc.StreamDesc{ClientStreams: true, ServerStreams: true}, method,
		grpc.ForceCodecV2(rawCodec{}))
	if err != nil {
		return err
	}
	_, _ = stream.SendMsg(raw(data)), stream.CloseSend() // RecvMsg returns their errors
	return stream.RecvMsg(new(undecoded))
}
