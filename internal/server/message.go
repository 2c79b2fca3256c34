package server

import (
	"google.golang.org/grpc/mem"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"
)

// Frame is an encoded message, split into buffers. The buffers must not be modified, because any
// number of blocked streams may share them.
type Frame mem.BufferSlice

// Size returns the size of the message in bytes.
func (f Frame) Size() int { return mem.BufferSlice(f).Len() }

// SharedFrame is a Frame whose memory belongs to the watch history.
type SharedFrame Frame

// Batch is a message on a shared stream. Its items may come from different callers, so an item that
// is invalid or exceeds the budget fails without affecting the others.
type Batch struct {
	Message proto.Message
	// Items is the name of the repeated field that holds the batch's items, and Limit is the
	// maximum number of items.
	Items protoreflect.Name
	Limit int

	// Failed holds the error for each item that could not be decoded, keyed by item index.
	// Such an item has only its numeric fields set.
	Failed map[int]error
	// Charged is the memory charged for the items. The handler must release it with Meter.Release
	// after it has sent the responses for those items.
	Charged int64
}
