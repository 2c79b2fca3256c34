package server

import (
	"context"

	pb "github.com/stavedb/stave/api/stave/v1"
	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/catalog/state"
	"github.com/stavedb/stave/internal/base/healthcode"
	"github.com/stavedb/stave/internal/protocol/sizing"
	"github.com/stavedb/stave/internal/syscmd"
	"github.com/stavedb/stave/raftnode"
)

// sizeReportOf returns the sizes of a keepalive, which may be none.
func sizeReportOf(r *pb.KeepAliveRequest, leases []catalog.Lease) (sizing.Report, error) {
	report := sizing.Report{Lease: leases[0], Sequence: r.GetSizeSequence()}
	sizes := r.GetSizes()
	if len(sizes) > syscmd.MaxReportedSizes {
		return report, Reject(catalog.ErrInvalidArgument, "sizes has %d entries, must have at most %d",
			len(sizes), syscmd.MaxReportedSizes)
	}
	if len(sizes) > 0 && len(leases) != 1 {
		return report, Reject(catalog.ErrInvalidArgument, "leases has %d entries, must have 1 if sizes is set", len(leases))
	}

	for i, size := range sizes {
		if size.GetBytes() < 0 {
			return report, Reject(catalog.ErrInvalidArgument, "sizes[%d].bytes is %d, must be 0 or more, or unset",
				i, size.GetBytes())
		}

		b := sizing.BucketSize{
			Bucket:      objectRef(size.GetTableId(), size.PartitionId).Bucket(catalog.BucketID(size.GetBucket())),
			LeaderEpoch: catalog.LeaderEpoch(size.GetLeaderEpoch()),
			Bytes:       sizing.Unknown,
		}
		if size.Bytes != nil {
			b.Bytes = size.GetBytes()
		}
		report.Buckets = append(report.Buckets, b)
	}
	return report, nil
}

func objectRef(table uint64, partition *uint64) catalog.ObjectRef {
	ref := catalog.ObjectRef{Table: catalog.TableID(table)}
	if partition != nil {
		ref.Partition = catalog.Some(catalog.PartitionID(*partition))
	}
	return ref
}

// knownBytes returns nil for an unknown size.
func knownBytes(bytes int64) *int64 {
	if bytes == sizing.Unknown {
		return nil
	}
	return &bytes
}

// withKnownBytes adds the reported sizes to a request for a reshard, because they are not part of the state.
func (s *Server) withKnownBytes(ctx context.Context, cmd catalog.ReshardTable) catalog.ReshardTable {
	st := s.node.State()
	t, exists := st.Table(cmd.Table)
	if !exists || cmd.Cancel || cmd.Adopt {
		return cmd
	}

	source := catalog.ObjectRef{Table: t.ID}
	if t.Partitioned() {
		name, _ := catalog.PartitionName(t, cmd.Partition, false) // the state machine reports an error
		p, exists := st.Partition(t.ID, name)
		if !exists {
			return cmd
		}
		source.Partition = catalog.Some(p.ID)
	}

	results, err := s.node.Sizes().Query(ctx, []raftnode.SizeQuery{{Object: source, PerBucket: true}})
	if err != nil {
		return cmd // the reshard still gives up before it fills a disk
	}

	var known int64
	for _, bytes := range results[0].Buckets {
		known += max(bytes, 0)
	}
	if cmd.Bytes >= 0 {
		cmd.Bytes = max(cmd.Bytes, known)
	}
	return cmd
}

// sizeReader reads the sizes for the chunks of one list. A list does not depend on the leader, so after a failure, the
// remaining sizes are unknown.
type sizeReader struct {
	node      *raftnode.Node
	hasFailed bool
}

func (r *sizeReader) read(ctx context.Context, queries []raftnode.SizeQuery) []raftnode.SizeResult {
	if !r.hasFailed && len(queries) > 0 {
		CallOf(ctx).Meter.Idle() // other scans must not wait for the leader too
		results, err := r.node.Sizes().Query(ctx, queries)
		if err == nil {
			return results
		}
		r.hasFailed = true
	}

	results := make([]raftnode.SizeResult, len(queries))
	for i := range results {
		results[i].Bytes = sizing.Unknown
	}
	return results
}

// addToBuckets sets the size of each row.
func (r *sizeReader) addToBuckets(ctx context.Context, rows []*pb.Bucket) {
	var queries []raftnode.SizeQuery
	for _, b := range rows {
		queries = append(queries, raftnode.SizeQuery{
			Object: objectRef(b.GetTableId(), b.PartitionId), Bucket: catalog.Some(catalog.BucketID(b.GetBucket())),
		})
	}
	for i, result := range r.read(ctx, queries) {
		rows[i].SizeBytes = knownBytes(result.Bytes)
	}
}

// ofPartitions returns the size of each row. It lists the buckets of the rows that do so too, which keeps the result in
// proportion to the chunk.
func (r *sizeReader) ofPartitions(ctx context.Context, rows []*pb.Partition) (sizes []*pb.PartitionSize) {
	var queries []raftnode.SizeQuery
	for _, p := range rows {
		queries = append(queries, raftnode.SizeQuery{
			Object: objectRef(p.GetTableId(), &p.PartitionId), PerBucket: len(p.GetAssignment().GetBuckets()) > 0,
		})
	}
	for _, result := range r.read(ctx, queries) {
		sizes = append(sizes, &pb.PartitionSize{Bytes: knownBytes(result.Bytes), BucketBytes: result.Buckets})
	}
	return sizes
}

// serverSizes returns the bytes of the tablet servers for which any are known. Without a leader, there are none.
func (s *service) serverSizes(ctx context.Context) map[catalog.ServerID]*int64 {
	CallOf(ctx).Meter.Idle() // other scans must not wait for the leader too
	list, err := s.node.Sizes().Servers(ctx)
	if err != nil {
		return nil
	}

	sizes := map[catalog.ServerID]*int64{}
	for _, size := range list {
		sizes[size.Server] = &size.Bytes
	}
	return sizes
}

// GetTableSize implements pb.CatalogServer.
func (s *service) GetTableSize(ctx context.Context, r *pb.GetTableSizeRequest) (*pb.TableSizeResponse, error) {
	if err := checkTable(r.GetTable(), r.TableId); err != nil {
		return nil, err
	}
	v, err := s.read(ctx, r.GetConsistency())
	if err != nil {
		return nil, err
	}
	t, err := findTable(v.State, r.GetTable(), r.TableId)
	if err != nil {
		return nil, err
	}

	size, err := s.node.Sizes().Table(ctx, t.ID)
	if err != nil {
		return nil, err
	}

	totals := size.Totals
	out := &pb.TableSizeResponse{
		Header: v.header, KnownBuckets: totals.KnownBuckets, UnknownBuckets: totals.UnknownBuckets,
		Decision: size.Review.Decision, LastRescale: size.Review.LastRescale, Advice: size.Review.Advice,
	}
	if totals.KnownBuckets > 0 {
		out.KnownBytes = &totals.KnownBytes
		out.LargestBucketBytes = &totals.LargestBytes
	}
	return out, nil
}

// sizeConditions returns the advice for the tables that the caller can read. Without a leader, there is none.
func (s *service) sizeConditions(ctx context.Context, st *state.State) (out []*pb.Condition) {
	permissions := CallerPermissions(ctx)
	var tables []catalog.TableID
	for t := range st.Tables("") {
		hasTarget := t.Property(catalog.PropTargetSize) != ""
		if hasTarget && permissions.Allows(catalog.Reader, t.Database()) {
			tables = append(tables, t.ID)
		}
	}
	if len(tables) == 0 {
		return nil
	}

	list, err := s.node.Sizes().Advice(ctx, tables)
	if err != nil {
		return nil
	}

	for _, advice := range list {
		out = append(out, newCondition(healthcode.BucketSize, advice))
	}
	return out
}
