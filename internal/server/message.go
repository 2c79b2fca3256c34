package server

import (
	"google.golang.org/grpc/mem"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"
)

// frame is an encoded message, split into buffers. The buffers must not be modified, because any
// number of blocked streams may share them.
type frame mem.BufferSlice

func (f frame) size() int { return mem.BufferSlice(f).Len() }

// sharedFrame is a frame whose memory belongs to the watch history.
type sharedFrame frame

// batch is a message on a shared stream. Its items may come from different callers, so an item that
// is invalid or exceeds the budget fails without affecting the others.
type batch struct {
	message proto.Message
	// items is the name of the repeated field that holds the batch's items, and limit is the
	// maximum number of items.
	items protoreflect.Name
	limit int

	// The failed map holds the error for each item that could not be decoded, keyed by item index.
	// Such an item has only its numeric fields set.
	failed map[int]error
	// The charged field is the memory charged for the items. It must be released after the
	// responses for those items have been sent.
	charged int64
}
