package server

import (
	"encoding/binary"
	"slices"

	"google.golang.org/grpc/mem"
	"google.golang.org/protobuf/encoding/protowire"
	"google.golang.org/protobuf/proto"

	pb "github.com/stavedb/stave/api/stave/v1"
	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/internal/protocol/feed"
)

// A failover sends each changed bucket to all of its replicas. Building seven objects for each of those activations
// would cost more than the failover itself, so this file writes their wire format directly. The numbers are those of
// the fields in api/stave/v1, and a test compares the result with the generated code.

// usualActivationBytes is enough for most activations.
const usualActivationBytes = 80

// encodeFeed encodes a message that has no activations, together with the given ones.
func encodeFeed(msg *pb.FeedResponse, activations []feed.Activation) (Frame, error) {
	buf, err := proto.MarshalOptions{}.MarshalAppend(make([]byte, 0, usualActivationBytes*len(activations)), msg)
	if err != nil {
		return nil, err
	}

	w := wireWriter{buf: buf}
	for i := range activations {
		w.activation(5, &activations[i])
	}
	return Frame{mem.SliceBuffer(w.buf)}, nil
}

// wireWriter appends protobuf fields.
type wireWriter struct{ buf []byte }

func (w *wireWriter) activation(field protowire.Number, a *feed.Activation) {
	start := w.begin(field)

	ref := w.begin(1)
	w.objectFields(a.Bucket.Object())
	w.number(3, int64(a.Bucket.Bucket))
	w.end(ref)

	w.text(2, a.Table)
	w.text(3, a.Partition)
	w.number(4, int64(a.Count))
	w.bucketState(5, &a.State, a.Replicas)
	w.number(6, int64(a.Seal))
	w.number(7, int64(a.Creation))
	if a.Successor.Set {
		successor := w.begin(8)
		w.objectFields(a.Successor.V)
		w.end(successor)
	}
	w.flag(9, a.Pending || a.Kept != feed.NotKept)
	w.number(10, int64(a.Kept))
	w.end(start)
}

// objectFields appends the fields that pb.ObjectRef and pb.BucketRef share.
func (w *wireWriter) objectFields(r catalog.ObjectRef) {
	w.number(1, int64(r.Table))
	if r.Partition.Set {
		w.present(2, int64(r.Partition.V))
	}
}

func (w *wireWriter) bucketState(field protowire.Number, s *catalog.BucketState, replicas []catalog.ServerID) {
	start := w.begin(field)
	w.servers(1, replicas)
	if s.Leader != catalog.NoServer {
		w.present(2, int64(s.Leader))
	}
	w.number(3, int64(s.LeaderEpoch))
	w.number(4, int64(s.BucketEpoch))
	w.number(5, int64(s.CoordinatorEpoch))
	w.flag(6, s.Ready)
	w.servers(7, s.ISR)
	w.number(9, int64(s.MinISR))
	w.number(10, int64(s.AssignmentEpoch))
	w.flag(11, s.Yield)
	w.servers(12, s.Eligible)
	w.servers(13, s.Suspect)
	w.number(14, int64(s.Recovery))
	for _, l := range s.Logs {
		log := w.begin(15)
		w.number(1, int64(l.Server))
		w.number(2, int64(l.Epoch))
		w.number(3, int64(l.Offset))
		w.end(log)
	}
	w.flag(16, s.Degraded)
	w.number(17, int64(s.LossEpoch))
	w.end(start)
}

func (w *wireWriter) servers(field protowire.Number, ids []catalog.ServerID) {
	if len(ids) == 0 {
		return
	}
	start := w.begin(field)
	for _, id := range ids {
		w.varint(uint64(id))
	}
	w.end(start)
}

func (w *wireWriter) text(field protowire.Number, s string) {
	if s != "" {
		w.varint(protowire.EncodeTag(field, protowire.BytesType))
		w.buf = protowire.AppendString(w.buf, s)
	}
}

func (w *wireWriter) flag(field protowire.Number, isSet bool) {
	if isSet {
		w.present(field, 1)
	}
}

// number appends an integer of any protobuf type that is a plain varint, unless it is zero.
func (w *wireWriter) number(field protowire.Number, n int64) {
	if n != 0 {
		w.present(field, n)
	}
}

// present is like number for an optional field, which may be zero.
func (w *wireWriter) present(field protowire.Number, n int64) {
	w.varint(protowire.EncodeTag(field, protowire.VarintType))
	w.varint(uint64(n))
}

func (w *wireWriter) varint(n uint64) { w.buf = binary.AppendUvarint(w.buf, n) }

// begin starts a field that has a length, for which it reserves one byte. It returns the argument for end.
func (w *wireWriter) begin(field protowire.Number) (start int) {
	w.varint(protowire.EncodeTag(field, protowire.BytesType))
	w.buf = append(w.buf, 0)
	return len(w.buf)
}

func (w *wireWriter) end(start int) {
	size := uint64(len(w.buf) - start)
	if extra := protowire.SizeVarint(size) - 1; extra > 0 {
		w.buf = slices.Insert(w.buf, start, make([]byte, extra)...)
	}
	binary.PutUvarint(w.buf[start-1:], size)
}
