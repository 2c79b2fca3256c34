package rpc

import (
	"context"
	"fmt"
	"sync"

	"google.golang.org/grpc/encoding"
	grpcproto "google.golang.org/grpc/encoding/proto"
	"google.golang.org/grpc/mem"
	"google.golang.org/protobuf/encoding/protowire"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/internal/base/admission"
	"github.com/stavedb/stave/internal/server"
)

// encode marshals m. It does not use gRPC's buffer pool, because the pool returns a 1 MiB buffer
// for any message larger than 32 KiB.
func encode(m any) (server.Frame, error) {
	switch m := m.(type) {
	case server.Frame:
		return m, nil
	case proto.Message:
		b, err := proto.Marshal(m)
		return server.Frame{mem.SliceBuffer(b)}, err
	}
	return nil, fmt.Errorf("unsupported message type %T", m)
}

// Undecoded holds a received message as raw bytes, so that the call can be charged before
// the message is decoded. The codec itself cannot charge the call, because an error from the codec
// would close the stream with the gRPC code Internal.
type Undecoded []byte

// codec is gRPC's protobuf codec, except that it passes two types through unchanged: server.Frame
// and Undecoded.
type codec struct{}

// Marshal implements encoding.CodecV2.
func (codec) Marshal(v any) (mem.BufferSlice, error) {
	if f, ok := v.(server.Frame); ok {
		return mem.BufferSlice(f), nil
	}
	return encoding.GetCodecV2(grpcproto.Name).Marshal(v)
}

// Unmarshal implements encoding.CodecV2.
func (codec) Unmarshal(data mem.BufferSlice, v any) error {
	if u, ok := v.(*Undecoded); ok {
		*u = data.Materialize()
		return nil
	}
	return encoding.GetCodecV2(grpcproto.Name).Unmarshal(data, v)
}

// Name implements encoding.CodecV2.
func (codec) Name() string { return grpcproto.Name }

const (
	// Each nested message is charged fieldBytes per field, and at least server.ValueBytes in total.
	fieldBytes = 48
	// numberBytes is the additional memory that is charged for each encoded byte of a packed
	// numeric list.
	numberBytes = 16
	// uncountedBytes is the maximum size of a message that needs no separate charge. The fixed
	// charge for the call or item covers such a message.
	uncountedBytes = 64
)

// footprint estimates the memory that a message needs once it is decoded.
type footprint struct {
	values, depth int
	bytes         int64
	// malformed is set if part of the message could not be measured. The decoder might still accept
	// the message.
	malformed bool
}

// measure returns the footprint of an encoded message. It does not descend deeper than
// messageDepth.
func measure(m protoreflect.MessageDescriptor, b []byte) (f footprint) {
	if len(b) > uncountedBytes {
		f.add(shapeOf(m), b, 1)
		f.bytes += server.Copies * int64(len(b))
	}
	return f
}

func (f *footprint) add(m *shape, b []byte, depth int) {
	f.depth = max(f.depth, depth)
	if depth > messageDepth {
		return
	}

	for len(b) > 0 {
		number, _, whole, value := firstField(b)
		if whole == nil {
			f.malformed = true
			return
		}

		b = b[len(whole):]
		if int(number) >= len(m.fields) {
			continue
		}

		field := &m.fields[number]
		f.bytes += field.perElement + field.perByte*int64(len(whole))
		if field.message != nil {
			f.values++
			f.add(field.message, value, depth+1)
		}
	}
}

// shape stores the precomputed memory costs of a message type. Looking the costs up in the
// descriptor would take as long as decoding the message.
type shape struct {
	fields []fieldShape // indexed by field number
}

type fieldShape struct {
	perElement, perByte int64
	message             *shape
}

// shapes caches the results of shapeOf by message type.
var shapes sync.Map

func shapeOf(m protoreflect.MessageDescriptor) *shape {
	s, ok := shapes.Load(m)
	if !ok {
		s, _ = shapes.LoadOrStore(m, newShape(m, map[protoreflect.FullName]*shape{}))
	}
	return s.(*shape)
}

func newShape(m protoreflect.MessageDescriptor, seen map[protoreflect.FullName]*shape) *shape {
	if s := seen[m.FullName()]; s != nil {
		return s
	}

	s := &shape{}
	seen[m.FullName()] = s
	for i := range m.Fields().Len() {
		var cost fieldShape
		f := m.Fields().Get(i)
		switch {
		case f.Message() != nil:
			cost = fieldShape{perElement: emptyBytes(f.Message()), message: newShape(f.Message(), seen)}
		case !f.IsList():
			cost = fieldShape{} // the cost of the enclosing message covers a scalar
		case f.Kind() == protoreflect.StringKind, f.Kind() == protoreflect.BytesKind:
			cost.perElement = 4 * numberBytes
		default:
			cost.perByte = numberBytes
		}

		for len(s.fields) <= int(f.Number()) {
			s.fields = append(s.fields, fieldShape{})
		}
		s.fields[f.Number()] = cost
	}
	return s
}

// emptyBytes estimates the memory used by an empty message of type m. It also counts the fields of
// singular nested messages, because the corresponding catalog struct may embed them by value.
func emptyBytes(m protoreflect.MessageDescriptor) int64 {
	fields := m.Fields().Len()
	for i := range m.Fields().Len() {
		f := m.Fields().Get(i)
		singular := f.Cardinality() != protoreflect.Repeated && f.ContainingOneof() == nil
		if f.Message() != nil && singular {
			fields += f.Message().Fields().Len()
		}
	}
	return int64(max(server.ValueBytes, fieldBytes*fields))
}

// firstField parses the first field of an encoded message. It returns the field's number, wire type
// and complete encoding, and the payload if the field is length-delimited. If b is malformed, the
// returned encoding is nil.
func firstField(b []byte) (number protowire.Number, kind protowire.Type, whole, value []byte) {
	number, kind, tag := protowire.ConsumeTag(b)
	var n int
	switch {
	case tag < 0, kind == protowire.StartGroupType: // proto3 has no groups, and skipping one would need recursion
		return 0, 0, nil, nil
	case kind == protowire.BytesType:
		value, n = protowire.ConsumeBytes(b[tag:])
	default:
		n = protowire.ConsumeFieldValue(number, kind, b[tag:])
	}

	if n < 0 {
		return 0, 0, nil, nil
	}
	return number, kind, b[:tag+n], value
}

// check returns an error if the request is malformed or exceeds the fixed limits.
func (f footprint) check() error {
	switch {
	case f.malformed:
		return server.Reject(catalog.ErrInvalidArgument, "the request is not a valid proto3 message")
	case f.depth > messageDepth:
		return server.TooLarge(messageDepth, f.depth, "the request has more than %d levels of nesting", messageDepth)
	case f.values > messageValues:
		return server.TooLarge(messageValues, f.values,
			"the request has %d nested messages, above the limit of %d", f.values, messageValues)
	}
	return nil
}

// decode charges the call for a request and decodes the request. It returns the number of bytes
// charged, even if it also returns an error.
func (c *Call) decode(b []byte, into proto.Message, priority admission.Priority) (int64, error) {
	f := measure(into.ProtoReflect().Descriptor(), b)
	if err := f.check(); err != nil {
		c.server.handlers.Rejected("request_size")()
		return 0, err
	}
	if f.bytes > 0 {
		if err := c.charge(f.bytes, priority); err != nil {
			return 0, err
		}
	}
	err := unmarshal(b, into)
	return f.bytes, err
}

func unmarshal(b []byte, into proto.Message) error {
	options := proto.UnmarshalOptions{RecursionLimit: messageDepth, DiscardUnknown: true}
	if err := options.Unmarshal(b, into); err != nil {
		return server.Reject(catalog.ErrInvalidArgument, "invalid %s: %s", into.ProtoReflect().Descriptor().Name(), err)
	}
	return nil
}

// decodeBatch is like decode, but for a batch. An error closes the stream.
func (c *Call) decodeBatch(ctx context.Context, b []byte, into *server.Batch) error {
	field := into.Message.ProtoReflect().Descriptor().Fields().ByName(into.Items)
	n, err := countItems(b, field)
	if err != nil {
		return err
	}
	if n > into.Limit {
		return server.TooLarge(into.Limit, n, "a message has %d %s, above the limit of %d", n, into.Items, into.Limit)
	}
	if err := unmarshal(numericFields(b), into.Message); err != nil || n == 0 {
		return err
	}

	into.Charged = int64(n) * server.ItemBytes
	if !c.tryCharge(into.Charged, admission.High) {
		// Limit the wait, because the principal's streams may be waiting for each other's memory.
		ctx, cancel := context.WithTimeout(ctx, sharedWait)
		defer cancel()
		if err := c.awaitCharge(ctx, into.Charged, admission.High); err != nil {
			return err
		}
	}

	c.decodeItems(b, field, into)
	return nil
}

// countItems returns the number of elements of a repeated field in an encoded message.
func countItems(b []byte, field protoreflect.FieldDescriptor) (int, error) {
	n := 0
	for rest := b; len(rest) > 0; {
		number, _, whole, _ := firstField(rest)
		if whole == nil {
			return 0, server.Reject(catalog.ErrInvalidArgument, "invalid %s: malformed field at byte %d",
				field.ContainingMessage().Name(), len(b)-len(rest))
		}
		rest = rest[len(whole):]
		if number == field.Number() {
			n++
		}
	}
	return n, nil
}

// decodeItems charges for and decodes the items of a batch separately, so that one item cannot fail
// the others. countItems must have accepted b.
func (c *Call) decodeItems(b []byte, field protoreflect.FieldDescriptor, into *server.Batch) {
	list := into.Message.ProtoReflect().Mutable(field).List()
	for len(b) > 0 {
		number, _, whole, value := firstField(b)
		b = b[len(whole):]
		if number != field.Number() {
			continue
		}
		item := list.AppendMutable().Message().Interface()
		charged, err := c.decode(value, item, admission.High)
		into.Charged += charged
		if err != nil {
			if into.Failed == nil {
				into.Failed = map[int]error{}
			}
			into.Failed[list.Len()-1] = err
			_ = unmarshal(numericFields(value), item) // the item has already failed
		}
	}
}

// numericFields returns the varint fields of an encoded message.
func numericFields(b []byte) (out []byte) {
	for len(b) > 0 {
		_, kind, whole, _ := firstField(b)
		if whole == nil {
			break
		}
		b = b[len(whole):]
		if kind == protowire.VarintType {
			out = append(out, whole...)
		}
	}
	return out
}

// receive reads the RPC's next request using recv, and decodes it into m, which must be a proto.Message
// or a *server.Batch. For a proto.Message, it returns the number of bytes charged to the memory budget.
func (c *Call) receive(ctx context.Context, recv func(any) error, m any) (int64, error) {
	var raw Undecoded
	if err := recv(&raw); err != nil {
		return 0, err
	}
	if !c.isUnary() { // the memory of a unary call is released all at once
		encodedBytes := c.in.takeCharge(len(raw))
		defer c.memory.Shrink(encodedBytes)
	}

	switch m := m.(type) {
	case *server.Batch:
		err := c.decodeBatch(ctx, raw, m)
		return 0, err
	case proto.Message:
		return c.decode(raw, m, c.requestPriority())
	}
	return 0, fmt.Errorf("unsupported message type %T", m)
}
