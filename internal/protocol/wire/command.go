package wire

import (
	"fmt"

	"google.golang.org/protobuf/proto"

	pb "github.com/stavedb/stave/api/stave/v1"
	"github.com/stavedb/stave/catalog"
)

// Request is a write request message, that is, one of the members of pb.Command.
type Request interface {
	proto.Message
	// GetClient returns the client reference that is used to deduplicate the write.
	GetClient() *pb.ClientRef
}

// CommandFromRequest converts a unary write request to a command. It validates the client reference
// and returns the reference separately. An oversized request is rejected with ErrTooLarge.
func CommandFromRequest(req Request) (catalog.Command, Ref, error) {
	ref, err := refFromProto(req.GetClient())
	if err != nil {
		return nil, Ref{}, err
	}
	cmd, err := commandFromProto(req)
	return cmd, ref, err
}

// CommandOf converts the result of RequestOf to a command. It ignores the request's client reference,
// if any. A nil request is rejected.
func CommandOf(req Request) (catalog.Command, error) {
	if req == nil {
		return nil, invalid("command", "not set", "one of the known commands")
	}
	return commandFromProto(req)
}

// checkSize rejects a request that is too large for a log entry.
func checkSize(req Request) error {
	limit := MaxCommandBytes
	what := "command"
	if r, ok := req.(*pb.ImportRequest); ok && importRows(r) > 1 {
		limit = MaxImportBytes
		what = "import batch"
	}
	if n := proto.Size(req); n > limit {
		return &catalog.Error{
			Code: catalog.ErrTooLarge, Limit: uint64(limit), Size: uint64(n),
			Message: fmt.Sprintf("%s of %d bytes exceeds the limit of %d", what, n, limit),
		}
	}
	return nil
}

func importRows(r *pb.ImportRequest) int {
	return len(r.GetDatabases()) + len(r.GetTables()) + len(r.GetPartitions()) + len(r.GetKeyValues()) +
		len(r.GetIdCounters())
}

// commandOneof describes the oneof in pb.Command.
var commandOneof = (&pb.Command{}).ProtoReflect().Descriptor().Oneofs().ByName("command")

// RequestOf returns the message inside c, or nil if none is set.
func RequestOf(c *pb.Command) Request {
	m := c.ProtoReflect()
	member := m.WhichOneof(commandOneof)
	if member == nil {
		return nil
	}
	req, _ := m.Get(member).Message().Interface().(Request)
	return req
}
