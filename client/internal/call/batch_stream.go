package call

import (
	"context"
	"time"

	"google.golang.org/grpc"
	grpcproto "google.golang.org/grpc/encoding/proto"
	"google.golang.org/grpc/mem"
	"google.golang.org/grpc/metadata"
	"google.golang.org/protobuf/encoding/protowire"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"

	"github.com/stavedb/stave/api"
	pb "github.com/stavedb/stave/api/stave/v1"
	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/client/internal/connection"
	"github.com/stavedb/stave/internal/protocol/deadline"
	"github.com/stavedb/stave/internal/protocol/wire"
)

// Two kinds of calls are batched: commands passed to Do, and reads of a single object.
// Each caller encodes its own request, and a batch concatenates the encodings. A request that cannot
// be encoded therefore never joins a batch, and a queued call shares no memory with its caller.
type (
	commandBatcher = batcher[sequencedCommand, *pb.CommandOutcome]
	readBatcher    = batcher[encodedRead, *pb.ReadOutcome]

	// encodedRead is an encoded pb.Read.
	encodedRead []byte
)

// sequencedCommand is a pb.SequencedCommand whose command is already encoded.
type sequencedCommand struct {
	sequence uint64
	command  []byte
}

// Field numbers of the messages that are assembled from encoded parts.
const (
	// pb.CommandsRequest
	fieldClientID = 1
	fieldAck      = 2
	fieldCommands = 3

	// pb.SequencedCommand
	fieldSequence       = 1
	fieldCommand        = 2
	fieldCommandTimeout = 3

	// pb.ReadsRequest
	fieldReads = 1

	// pb.Read
	fieldReadTimeout = 15
)

// commandFields and readFields map each member of the oneof in pb.Command and pb.Read to its field
// number.
var (
	commandFields = fieldsByType(&pb.Command{})
	readFields    = fieldsByType(&pb.Read{})
)

func fieldsByType(m proto.Message) map[protoreflect.MessageDescriptor]protowire.Number {
	out := map[protoreflect.MessageDescriptor]protowire.Number{}
	fields := m.ProtoReflect().Descriptor().Oneofs().Get(0).Fields()
	for i := range fields.Len() {
		out[fields.Get(i).Message()] = fields.Get(i).Number()
	}
	return out
}

// encodeMember returns the encoding of a message whose only field is req. It returns nil if req is
// not one of the given fields, cannot be encoded or exceeds maxBatchBytes. Such a request takes the
// unary path, so that its failure cannot close a stream that other calls share.
func encodeMember(fields map[protoreflect.MessageDescriptor]protowire.Number, req proto.Message) []byte {
	number, ok := fields[req.ProtoReflect().Descriptor()]
	if !ok {
		return nil
	}

	size := proto.Size(req)
	if size > maxBatchBytes.Get() {
		return nil
	}

	b := make([]byte, 0, protowire.SizeTag(number)+protowire.SizeBytes(size))
	b = appendLength(b, number, size)
	b, err := proto.MarshalOptions{UseCachedSize: true}.MarshalAppend(b, req)
	if err != nil {
		return nil
	}
	return b
}

// appendLength appends the tag and length of a length-delimited field.
func appendLength(b []byte, number protowire.Number, size int) []byte {
	return protowire.AppendVarint(protowire.AppendTag(b, number, protowire.BytesType), uint64(size))
}

func appendVarint(b []byte, number protowire.Number, v uint64) []byte {
	return protowire.AppendVarint(protowire.AppendTag(b, number, protowire.VarintType), v)
}

// batchCodec sends messages that are already encoded, and decodes responses. Unlike gRPC's codec, it
// does not use gRPC's buffer pool, which clears a 1 MiB buffer for every message above 32 KiB.
type batchCodec struct{}

// Marshal implements encoding.CodecV2.
func (batchCodec) Marshal(v any) (mem.BufferSlice, error) {
	return mem.BufferSlice{mem.SliceBuffer(v.([]byte))}, nil
}

// Unmarshal implements encoding.CodecV2.
func (batchCodec) Unmarshal(data mem.BufferSlice, v any) error {
	return proto.Unmarshal(data.Materialize(), v.(proto.Message))
}

// Name implements encoding.CodecV2.
func (batchCodec) Name() string { return grpcproto.Name }

// framingBytes is enough for the tags, lengths and numbers around one request in a batch.
const framingBytes = 32

type commandStream struct {
	pb.Cluster_CommandsClient
	reg *registration
}

func (s commandStream) send(list []*batchedCall[sequencedCommand, *pb.CommandOutcome], size int) error {
	b := make([]byte, 0, size+(len(list)+2)*framingBytes)
	b = appendVarint(b, fieldClientID, uint64(s.reg.id))
	b = appendVarint(b, fieldAck, s.reg.watermark())

	now := time.Now()
	var scratch [framingBytes]byte
	for _, queued := range list {
		c := queued.msg
		head := appendVarint(scratch[:0], fieldSequence, c.sequence)
		head = appendVarint(head, fieldCommandTimeout, uint64(deadline.ToMillis(queued.deadline, now)))
		head = appendLength(head, fieldCommand, len(c.command))

		b = appendLength(b, fieldCommands, len(head)+len(c.command))
		b = append(b, head...)
		b = append(b, c.command...)
	}
	return s.SendMsg(b)
}

func (s commandStream) receive() (*pb.ResponseHeader, []*pb.CommandOutcome, error) {
	m, err := s.Recv()
	return m.GetHeader(), m.GetOutcomes(), err
}

type readStream struct{ pb.Cluster_ReadsClient }

func (s readStream) send(list []*batchedCall[encodedRead, *pb.ReadOutcome], size int) error {
	b := make([]byte, 0, size+len(list)*framingBytes)
	now := time.Now()
	var scratch [framingBytes]byte
	for _, read := range list {
		head := appendVarint(scratch[:0], fieldReadTimeout, uint64(deadline.ToMillis(read.deadline, now)))

		b = appendLength(b, fieldReads, len(head)+len(read.msg))
		b = append(b, head...)
		b = append(b, read.msg...)
	}
	return s.SendMsg(b)
}

func (s readStream) receive() (*pb.ResponseHeader, []*pb.ReadOutcome, error) {
	m, err := s.Recv()
	return m.GetHeader(), m.GetOutcomes(), err
}

// batchers are attached to each link.
type batchers struct {
	// Cancellations have their own batcher, because only a batch without other commands overtakes the leader's queue.
	commands, cancellations *commandBatcher
	// Stale reads have their own batcher, so that they never wait for a leader behind a linearizable
	// read or a read with a maximum age.
	reads, staleReads, maxAgeReads *readBatcher
}

func batchersOf(l *connection.Link) *batchers { return l.Attachment.(*batchers) }

func (c *Caller) newBatchers(l *connection.Link) *batchers {
	b := &batchers{}
	node := pb.NewClusterClient(l.Conn)
	codec := grpc.ForceCodecV2(batchCodec{})
	commands := func(ctx context.Context, reg *registration) (batchStream[sequencedCommand, *pb.CommandOutcome], error) {
		s, err := node.Commands(ctx, codec)
		return commandStream{s, reg}, err
	}
	b.commands = &commandBatcher{pool: c.pool, link: l, load: &c.commands, open: commands, pipelined: true}
	b.cancellations = &commandBatcher{pool: c.pool, link: l, load: &c.commands, open: commands, pipelined: true}

	reads := func(ctx context.Context, _ *registration) (batchStream[encodedRead, *pb.ReadOutcome], error) {
		s, err := node.Reads(ctx, codec)
		return readStream{s}, err
	}
	b.reads = &readBatcher{pool: c.pool, link: l, load: &c.reads, open: reads}
	b.staleReads = &readBatcher{pool: c.pool, link: l, load: &c.reads, open: reads}
	b.maxAgeReads = &readBatcher{pool: c.pool, link: l, load: &c.reads, open: reads}
	return b
}

func (b *batchers) forCommand(req wire.Request) *commandBatcher {
	if _, cancels := req.(*pb.CancelWriteRequest); cancels {
		return b.cancellations
	}
	return b.commands
}

// encodeBatchedRead converts req to a message for the read stream. It returns nil if req cannot be
// batched, which also depends on the request's type, size and consistency level.
func (c *Caller) encodeBatchedRead(
	ctx context.Context, class callClass, req proto.Message, opts []grpc.CallOption,
) encodedRead {
	isWindowedRead := class.kind == kindRepeatable && class.size > 0
	if !isWindowedRead || !c.isBatchable(ctx, opts) {
		return nil
	}
	return encodeMember(readFields, req)
}

// isBatchable reports whether a read can do without an RPC of its own, which options, metadata and a sampled
// trace need.
func (c *Caller) isBatchable(ctx context.Context, opts []grpc.CallOption) bool {
	return c.isPlain(ctx, opts) && !c.isTraced(ctx)
}

// isPlain is like isBatchable, but ignores a trace, which reaches a node in this process through the context.
func (c *Caller) isPlain(ctx context.Context, opts []grpc.CallOption) bool {
	for _, o := range opts {
		if _, ok := o.(grpc.StaticMethodCallOption); !ok { // generated stubs add this option to every call
			return false
		}
	}
	_, more := metadata.FromOutgoingContext(ctx)
	return !more && c.cfg.Batching
}

// batchedRead returns the attempt function for a batched read.
func (c *call) batchedRead(m encodedRead, req, reply proto.Message) attemptFunc {
	return func(ctx context.Context, l *connection.Link) error {
		all := batchersOf(l)
		reads := all.reads
		if r, ok := req.(wire.Read); ok && r.GetConsistency().GetMaxAgeMs() > 0 { // it may wait for the leader
			reads = all.maxAgeReads
		} else if c.class.needs == needsAnyNode {
			reads = all.staleReads
		}

		pending := reads.do(ctx, c, m, len(m))
		if pending.err != nil {
			return pending.err
		}
		return fillReply(reply, pending.header, pending.response)
	}
}

// errWrongResponse means that a response has the wrong type for its request.
var errWrongResponse = &catalog.Error{
	Code: catalog.ErrUnavailable, Message: "the response type does not match the read request",
}

// fillReply copies the result of a batched read into reply. It sets the fields explicitly, because
// reflection would take 20% of the time that this package spends on each read.
func fillReply(reply proto.Message, h *pb.ResponseHeader, o *pb.ReadOutcome) error {
	proto.Reset(reply)
	switch to := reply.(type) {
	case *pb.GetResponse:
		if from := o.GetGet(); from != nil {
			to.Header = h
			to.KeyValue = from.GetKeyValue()
			return nil
		}
	case *pb.DatabaseResponse:
		if from := o.GetDatabase(); from != nil {
			to.Header = h
			to.Database = from.GetDatabase()
			return nil
		}
	case *pb.TableResponse:
		if from := o.GetTable(); from != nil {
			to.Header = h
			to.Table = from.GetTable()
			to.LegacyPartitions = from.GetLegacyPartitions()
			return nil
		}
	case *pb.PartitionResponse:
		if from := o.GetPartition(); from != nil {
			to.Header = h
			to.Table = from.GetTable()
			to.Partition = from.GetPartition()
			return nil
		}
	case *pb.GetLayoutResponse:
		if from := o.GetLayout(); from != nil {
			to.Header = h
			to.Table = from.GetTable()
			to.Partitions = from.GetPartitions()
			to.Servers = from.GetServers()
			to.PastPartitions = from.GetPastPartitions()
			return nil
		}
	}

	if o.GetError() != nil {
		return api.ErrorFromProto(o.GetError())
	}
	return errWrongResponse
}
