package server_test

import (
	"context"
	"errors"
	"io"
	"math"
	"math/rand/v2"
	"strings"
	"testing"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"
	"google.golang.org/protobuf/reflect/protoregistry"

	"github.com/stavedb/stave/api"
	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/internal/testing/testkit"
	"github.com/stavedb/stave/internal/testing/testserver"
	"github.com/stavedb/stave/raftnode"
)

// methods returns all methods of the API.
func methods(tb testing.TB) []protoreflect.MethodDescriptor {
	tb.Helper()
	var out []protoreflect.MethodDescriptor
	for _, name := range []string{"Catalog", "Placement", "KV", "Watch", "Cluster", "Access", "Storage"} {
		d, err := protoregistry.GlobalFiles.FindDescriptorByName(protoreflect.FullName("stave.v1." + name))
		if err != nil {
			tb.Fatal(err)
		}
		list := d.(protoreflect.ServiceDescriptor).Methods()
		for i := range list.Len() {
			out = append(out, list.Get(i))
		}
	}
	return out
}

// FuzzHandlers sends random messages to all methods of a running node. It checks that no handler
// panics, that every error has a Stave error code, and that the node keeps working.
func FuzzHandlers(f *testing.F) {
	list := methods(f)
	for i := range list {
		for seed := range testkit.QuickOrFull[uint64](1, 20) {
			f.Add(uint8(i), seed, []byte(nil))
		}
	}

	shortTimeout := func(c *testserver.Config) { c.RequestTimeout = 5 * time.Second }
	s := testserver.Start(f, testserver.Options{Loopback: true, Tune: shortTimeout}).Nodes[0]
	n := s.Node
	conn := s.Conn
	f.Fuzz(func(t *testing.T, method uint8, seed uint64, data []byte) {
		m := list[int(method)%len(list)]
		req := randomMessage(t, m.Input(), rand.New(rand.NewPCG(seed, 1)), 4)
		// The fields that were decoded are used.
		_ = proto.UnmarshalOptions{Merge: true}.Unmarshal(data, req)
		err := invoke(t, conn, m, req)
		st := status.Convert(err)
		lacksHandler := st.Code() == codes.Unimplemented && !strings.Contains(string(m.FullName()), "Import")
		if st.Code() == codes.Internal || lacksHandler {
			t.Fatalf("%s(%v) returned an unexpected status: %v", m.FullName(), req, err)
		}
		if api.CodeOf(api.ErrorFromStatus(st)) == catalog.ErrUnknownServerError ||
			strings.Contains(st.Message(), "internal error in") {
			t.Fatalf("%s(%v) returned an error without a code: %v", m.FullName(), req, err)
		}

		if err := n.Err(); err != nil {
			t.Fatalf("%s(%v) stopped the node: %v", m.FullName(), req, err)
		}
		if seed%64 != 0 {
			return
		}

		st2, err := n.Read(t.Context(), raftnode.Stale)
		if err == nil {
			err = st2.Check()
		}
		if err != nil {
			t.Fatalf("the node no longer works after %s(%v): %v", m.FullName(), req, err)
		}
	})
}

// invoke calls a method. For a stream, it reads at most a few messages.
func invoke(t *testing.T, conn *grpc.ClientConn, m protoreflect.MethodDescriptor, req proto.Message) error {
	t.Helper()
	name := "/" + string(m.Parent().FullName()) + "/" + string(m.Name())
	timeout := 2 * time.Second
	if m.IsStreamingServer() {
		timeout = 200 * time.Millisecond // an idle watch or feed lasts until the deadline
	}

	ctx, cancel := context.WithTimeout(t.Context(), timeout)
	defer cancel()

	res := newMessage(t, m.Output())
	if !m.IsStreamingClient() && !m.IsStreamingServer() {
		return conn.Invoke(ctx, name, req, res)
	}

	s, err := conn.NewStream(ctx, &grpc.StreamDesc{
		ClientStreams: m.IsStreamingClient(), ServerStreams: m.IsStreamingServer(),
	}, name)
	if err != nil {
		return err
	}
	if err := s.SendMsg(req); err != nil {
		return err
	}

	if err := s.CloseSend(); err != nil {
		return err
	}

	short, stop := context.WithTimeout(t.Context(), 20*time.Millisecond)
	defer stop()

	context.AfterFunc(short, cancel) // a watch never finishes on its own
	for range 100 {
		if err := s.RecvMsg(res); err != nil {
			canceledByTest := short.Err() != nil && status.Code(err) == codes.Canceled
			if errors.Is(err, io.EOF) || canceledByTest {
				return nil
			}
			return err
		}
	}
	return nil
}

func newMessage(t *testing.T, d protoreflect.MessageDescriptor) proto.Message {
	t.Helper()
	mt, err := protoregistry.GlobalTypes.FindMessageByName(d.FullName())
	if err != nil {
		t.Fatal(err)
	}
	return mt.New().Interface()
}

// words is a short list of names, so that random commands often refer to the same objects. Some of
// the names are invalid.
var words = []string{
	"shop", "shop.orders", "orders", "dt", "a", "b", "INT", "STRING", "table.replication.factor", "1", "x", "", "k/1",
	"n1", "n2:1", "h:9123",
	"__x", "a.b.c", "$", "a$b", "\x00", "é", strings.Repeat("y", 300), "DECIMAL(99,99)",
	"table.auto-partition.enabled", "true",
}

func randomMessage(t *testing.T, d protoreflect.MessageDescriptor, r *rand.Rand, depth int) proto.Message {
	t.Helper()
	msg := newMessage(t, d)
	m := msg.ProtoReflect()
	fields := d.Fields()
	for i := range fields.Len() {
		fd := fields.Get(i)
		tooDeep := depth == 0 && fd.Message() != nil
		if r.IntN(4) == 0 || tooDeep {
			continue
		}
		if fd.ContainingOneof() != nil && !fd.HasOptionalKeyword() && r.IntN(fd.ContainingOneof().Fields().Len()) != 0 {
			continue
		}
		if fd.IsMap() {
			for range r.IntN(4) {
				m.Mutable(fd).Map().Set(randomValue(t, fd.MapKey(), r, depth).MapKey(), randomValue(t, fd.MapValue(), r, depth))
			}
			continue
		}
		if !fd.IsList() {
			m.Set(fd, randomValue(t, fd, r, depth))
			continue
		}

		l := m.Mutable(fd).List()
		for range r.IntN(4) {
			l.Append(randomValue(t, fd, r, depth))
		}
	}
	return msg
}

func randomValue(t *testing.T, fd protoreflect.FieldDescriptor, r *rand.Rand, depth int) protoreflect.Value {
	t.Helper()
	n := []uint64{
		0, 1, 2, 3, 4, 8, 1000, 100_000, math.MaxInt32, math.MaxUint32, math.MaxInt64, math.MaxUint64, r.Uint64(),
	}[r.IntN(13)]
	switch fd.Kind() {
	case protoreflect.BoolKind:
		return protoreflect.ValueOfBool(n%2 == 0)
	case protoreflect.EnumKind:
		return protoreflect.ValueOfEnum(protoreflect.EnumNumber(int32(n)))
	case protoreflect.Int32Kind:
		return protoreflect.ValueOfInt32(int32(n))
	case protoreflect.Int64Kind:
		return protoreflect.ValueOfInt64(int64(n))
	case protoreflect.Uint32Kind:
		return protoreflect.ValueOfUint32(uint32(n))
	case protoreflect.Uint64Kind:
		return protoreflect.ValueOfUint64(n)
	case protoreflect.DoubleKind:
		return protoreflect.ValueOfFloat64(float64(n))
	case protoreflect.StringKind:
		return protoreflect.ValueOfString(words[r.IntN(len(words))])
	case protoreflect.BytesKind:
		return protoreflect.ValueOfBytes([]byte(words[r.IntN(len(words))]))
	case protoreflect.MessageKind:
		return protoreflect.ValueOfMessage(randomMessage(t, fd.Message(), r, depth-1).ProtoReflect())
	default:
		t.Fatalf("field %s has unsupported kind %s", fd.FullName(), fd.Kind())
		return protoreflect.Value{}
	}
}
