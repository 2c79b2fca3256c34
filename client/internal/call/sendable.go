package call

import (
	"fmt"
	"strings"
	"sync"
	"unicode/utf8"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protopath"
	"google.golang.org/protobuf/reflect/protorange"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/client/internal/connection"
)

// CheckSendable returns an error if m is too large or contains invalid UTF-8. gRPC would
// report such a message as a transport failure, which would be retried forever.
func CheckSendable(m proto.Message) error {
	if size := proto.Size(m); size > connection.MaxMessageBytes {
		return &catalog.Error{
			Code: catalog.ErrTooLarge, Limit: connection.MaxMessageBytes, Size: uint64(size),
			Message: fmt.Sprintf("message of %d bytes exceeds the limit of %d", size, connection.MaxMessageBytes),
		}
	}

	buf := scratch.Get().(*[]byte) // the pool only contains *[]byte
	out, err := proto.MarshalOptions{UseCachedSize: true}.MarshalAppend((*buf)[:0], m)
	if err != nil {
		return &catalog.Error{Code: catalog.ErrInvalidArgument, Message: describeEncodingError(m, err)}
	}
	if cap(out) <= maxBatchBytes.Get() { // do not keep a large buffer
		*buf = out
		scratch.Put(buf)
	}
	return nil
}

// scratch holds buffers for the trial encoding in CheckSendable.
var scratch = sync.Pool{New: func() any { return new([]byte) }}

// describeEncodingError explains why m cannot be encoded, and identifies any field with invalid
// UTF-8.
func describeEncodingError(m proto.Message, err error) string {
	why := "the message cannot be encoded: " + err.Error()
	// Range only returns the callback's error.
	_ = protorange.Range(m.ProtoReflect(), func(p protopath.Values) error {
		last := p.Index(-1)
		if s, ok := last.Value.Interface().(string); ok && !utf8.ValidString(s) {
			why = fmt.Sprintf("%s is %.64q, want UTF-8", strings.TrimPrefix(p.Path[1:].String(), "."), s)
			return protorange.Terminate
		}
		return nil
	})
	return why
}
