package server

import (
	"fmt"

	"google.golang.org/grpc/encoding"
	"google.golang.org/grpc/encoding/proto"
	"google.golang.org/grpc/mem"
	protobuf "google.golang.org/protobuf/proto"
)

// frame is an encoded message, in pieces. Pieces may be shared and must not be changed. So a
// thousand streams that wait for their peers hold each piece once.
type frame mem.BufferSlice

// codec is that of grpc, except that it sends frames as they are, and refuses messages that would
// take far more memory than their size.
type codec struct{ refused func() }

// Marshal implements encoding.CodecV2.
func (codec) Marshal(v any) (mem.BufferSlice, error) {
	if f, ok := v.(frame); ok {
		return mem.BufferSlice(f), nil
	}
	return encoding.GetCodecV2(proto.Name).Marshal(v)
}

// Unmarshal implements encoding.CodecV2.
func (c codec) Unmarshal(data mem.BufferSlice, v any) error {
	m, ok := v.(protobuf.Message)
	if !ok {
		return fmt.Errorf("unsupported message type %T", v)
	}
	whole := data.MaterializeToBuffer(mem.DefaultBufferPool())
	defer whole.Free()
	if err := checkValues(m.ProtoReflect().Descriptor(), whole.ReadOnlyData()); err != nil {
		c.refused()
		return err
	}
	return protobuf.UnmarshalOptions{RecursionLimit: messageDepth}.Unmarshal(whole.ReadOnlyData(), m)
}

// Name implements encoding.CodecV2.
func (codec) Name() string { return proto.Name }
