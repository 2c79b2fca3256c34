// Package testwire builds protobuf messages for tests that use the gRPC API directly.
package testwire

import (
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"

	pb "github.com/stavedb/stave/api/stave/v1"
)

// Command wraps a write request in a Command without copying it. It panics if a Command cannot hold
// the request.
func Command(req proto.Message) *pb.Command {
	out := &pb.Command{}
	m := req.ProtoReflect()
	fields := out.ProtoReflect().Descriptor().Fields()
	for i := range fields.Len() {
		if field := fields.Get(i); field.Message() == m.Descriptor() {
			out.ProtoReflect().Set(field, protoreflect.ValueOfMessage(m))
			return out
		}
	}
	panic(string(m.Descriptor().Name()) + " is not a command")
}
