package testserver

import (
	"reflect"
	"slices"
	"testing"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"
	"google.golang.org/protobuf/reflect/protoregistry"

	"github.com/stavedb/stave/catalog/state"
	"github.com/stavedb/stave/internal/protocol/wire"
	"github.com/stavedb/stave/internal/server"
	"github.com/stavedb/stave/internal/testing/testinflate"
	"github.com/stavedb/stave/internal/testing/testkit"
)

// RPC pairs an API method with a valid request for that method.
type RPC struct {
	Method string
	Base   proto.Message
}

// AllRPCs returns every method of every service. Reads come first, because some writes drop the
// objects that the reads need.
func AllRPCs(t *testing.T, st *state.State) (out []RPC) {
	writes := map[reflect.Type]proto.Message{}
	for _, r := range testinflate.Requests(st) {
		writes[reflect.TypeOf(r)] = r
	}

	names := map[protoreflect.Name]string{
		"table": testinflate.WideTable, "database": testinflate.Database, "key": testinflate.Key, "name": "a",
	}
	for _, s := range server.Services {
		service := testkit.Must(protoregistry.GlobalFiles.FindDescriptorByName(protoreflect.FullName(s.ServiceName)))(t)
		methods := service.(protoreflect.ServiceDescriptor).Methods()
		for i := range methods.Len() {
			m := methods.Get(i)
			input := testkit.Must(protoregistry.GlobalTypes.FindMessageByName(m.Input().FullName()))(t)
			r := RPC{Method: "/" + s.ServiceName + "/" + string(m.Name()), Base: input.New().Interface()}
			if w, ok := writes[reflect.TypeOf(r.Base)]; ok {
				out = append(out, RPC{Method: r.Method, Base: w})
				continue
			}

			for name, value := range names {
				if f := m.Input().Fields().ByName(name); f != nil && f.Kind() == protoreflect.StringKind {
					r.Base.ProtoReflect().Set(f, protoreflect.ValueOfString(value))
				}
			}

			if wire.Mutates(r.Base) {
				out = append(out, r)
			} else {
				out = slices.Insert(out, 0, r)
			}
		}
	}
	return out
}
