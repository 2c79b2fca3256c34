package server

import (
	"bytes"
	"slices"
	"strings"

	"google.golang.org/grpc"
	"google.golang.org/protobuf/proto"

	pb "github.com/stavedb/stave/api/stave/v1"
	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/catalog/state"
	"github.com/stavedb/stave/internal/protocol/wire"
)

// Limits on the partitions included in a CreatePartitions response. If a response exceeded the
// client's receive limit (4 MiB by default), gRPC would report an error, and a successful write
// would appear to have been rejected.
const (
	maxResponsePartitions     = 1024
	maxResponsePartitionBytes = 2 << 20
)

// createdPartitions builds the CreatePartitions response. It includes as many of the resulting
// partitions as the size limits allow.
func (w writeResult) createdPartitions(r *pb.CreatePartitionsRequest) *pb.PartitionsResponse {
	out := &pb.PartitionsResponse{Header: w.header, Result: w.result}
	t, err := findTable(w.State, r.GetTable(), r.TableId)
	if err != nil {
		return out // the write took effect, but the table has since been dropped
	}

	out.Table = withoutHistory(t, false)
	size := 0
	for _, run := range w.result.GetPartitionIds() {
		for i := uint64(0); i < run.GetCount() && len(out.Partitions) < maxResponsePartitions; i++ {
			p, ok := w.PartitionByID(catalog.PartitionID(run.GetFirst() + i))
			if !ok || p.Table != t.ID {
				continue
			}
			if err := w.call.ChargeResponse(partitionBytes(p)); err != nil {
				return out // the result still lists all IDs
			}

			row := wire.PartitionToProto(t, p)
			size += proto.Size(row)
			if size > maxResponsePartitionBytes {
				return out
			}
			out.Partitions = append(out.Partitions, row)
		}
	}
	return out
}

// partitionBytes estimates the memory that a partition's message uses, both as Go objects and in
// encoded form.
func partitionBytes(p *catalog.Partition) int64 {
	n := int64(2*ValueBytes + Copies*len(p.Name))
	if p.Placement != nil {
		n += ValueBytes * int64(p.Placement.Len())
	}
	if p.Origin != nil {
		for _, h := range p.Origin.Handovers {
			n += ValueBytes * int64(1+len(h.Ends)+len(h.Servers)+len(h.Starts))
		}
	}
	return n
}

func checkPartition(r *pb.GetPartitionRequest) error {
	if r.PartitionId == nil && r.GetName() == "" && r.Spec == nil {
		return Reject(catalog.ErrInvalidArgument, "one of partition_id, name or spec is required")
	}
	return checkTable(r.GetTable(), r.TableId)
}

func getPartition(v view, r *pb.GetPartitionRequest) (*pb.PartitionResponse, error) {
	t, err := findTable(v.State, r.GetTable(), r.TableId)
	if err != nil {
		return nil, err
	}
	p, err := findPartition(v.State, t, r)
	if err != nil {
		return nil, err
	}
	if err := v.paceRead(p.Placement.Len()); err != nil {
		return nil, err
	}
	return &pb.PartitionResponse{
		Header: v.header, Table: withoutHistory(t, r.GetCompactSchemas()), Partition: wire.PartitionToProto(t, p),
	}, nil
}

// findPartition looks up a partition by ID, name or spec, in that order of precedence.
func findPartition(st *state.State, t *catalog.Table, r *pb.GetPartitionRequest) (*catalog.Partition, error) {
	if !t.Partitioned() {
		return nil, Reject(catalog.ErrTableNotPartitioned, "table %s is not partitioned", t.Path)
	}

	name := r.GetName()
	switch {
	case r.PartitionId != nil:
		p, ok := st.PartitionByID(catalog.PartitionID(r.GetPartitionId()))
		if !ok || p.Table != t.ID || p.Origin.IsPending() {
			return nil, Reject(catalog.ErrPartitionNotExists, "table %s has no partition with ID %d", t.Path, r.GetPartitionId())
		}
		return p, nil
	case name == "":
		var err error
		name, err = catalog.PartitionName(t, wire.PropertiesFromProto(r.Spec), false)
		if err != nil {
			return nil, err
		}
	}

	p, ok := partitionNamed(st, t, name)
	if !ok {
		return nil, Reject(catalog.ErrPartitionNotExists, "table %s has no partition %s", t.Path, name)
	}
	return p, nil
}

// partitionNamed looks up a partition by its name (2026-11-30$11) or by its spec in command-line
// form (dt=2026-11-30/hour=11). The forms are unambiguous, because a name cannot contain an equals
// sign.
func partitionNamed(st *state.State, t *catalog.Table, name string) (*catalog.Partition, bool) {
	if p, ok := st.Partition(t.ID, name); ok || !strings.Contains(name, "=") {
		return p, ok
	}
	name, err := catalog.PartitionName(t, parseQualifiedName(name), false)
	if err != nil {
		return nil, false
	}
	return st.Partition(t.ID, name)
}

// parseQualifiedName parses a partition name of the form "k1=v1/k2=v2".
func parseQualifiedName(name string) (spec catalog.PartitionSpec) {
	for part := range strings.SplitSeq(name, "/") {
		key, value, _ := strings.Cut(part, "=")
		spec = append(spec, catalog.Property{Key: key, Value: value})
	}
	return spec
}

// ListPartitions implements pb.CatalogServer.
func (s *service) ListPartitions(
	r *pb.ListPartitionsRequest, out grpc.ServerStreamingServer[pb.ListPartitionsResponse],
) error {
	if err := checkTable(r.GetTable(), r.TableId); err != nil {
		return err
	}

	v, err := s.readForList(out.Context(), r.GetConsistency())
	if err != nil {
		return err
	}

	t, err := findTable(v.State, r.GetTable(), r.TableId)
	if err != nil {
		return err
	}

	filter := wire.PropertiesFromProto(r.GetFilter())
	if err := checkFilter(t, filter); err != nil {
		return err
	}

	// These are sent only in the first chunk.
	table := tableToProto(t, r.GetCompactSchemas())
	var kept *pb.KeptObjects
	if r.GetKept() {
		kept = returnablesToProto(v.State, t)
	}

	sizes := sizeReader{node: s.node}
	list := chunker[*pb.Partition]{limit: r.GetLimit(), send: func(rows []*pb.Partition, next string) error {
		msg := &pb.ListPartitionsResponse{Header: v.header, Table: table, Partitions: rows, Next: next, Kept: kept}
		table = nil
		kept = nil
		if r.GetSizes() {
			msg.Sizes = sizes.ofPartitions(out.Context(), rows)
		}
		return out.Send(msg)
	}}

	for p := range v.Partitions(t.ID, r.GetFrom()) {
		if err := v.call.Meter.Pace(out.Context(), 1); err != nil {
			return err
		}
		if !matchesSpec(t, p, filter) {
			continue
		}
		if !list.add(p.Name, partitionRow(v.State, r, t, p)) {
			break
		}
	}
	return list.finish()
}

// partitionRow converts a partition to its row in a list response.
func partitionRow(st *state.State, r *pb.ListPartitionsRequest, t *catalog.Table, p *catalog.Partition) *pb.Partition {
	listed := *p
	if r.GetOmitAssignment() || r.GetSummarizeAssignment() {
		listed.Placement = nil
	}

	var row *pb.Partition
	if r.GetCompact() {
		row = wire.PartitionToProto(nil, &listed)
		row.BucketCount = nil
	} else {
		row = wire.PartitionToProto(t, &listed)
	}

	if r.GetSummarizeAssignment() && p.Placement != nil {
		row.Assignment = &pb.Assignment{Health: healthOfBuckets(st, t, p)}
	}
	return row
}

// healthOfBuckets returns the pb.BucketHealth of each bucket of an assigned partition, or nil if all are healthy.
func healthOfBuckets(st *state.State, t *catalog.Table, p *catalog.Partition) (health []byte) {
	for i := range p.Placement.Len() {
		h := p.Placement.Health(i, t.Replication)
		if st.FailingOver() { // the failover may not have reached the bucket yet
			h, _ = st.BucketHealth(catalog.BucketRef{Table: t.ID, Partition: catalog.Some(p.ID), Bucket: catalog.BucketID(i)})
		}
		if h == catalog.BucketHealthy {
			continue
		}

		if health == nil {
			health = bytes.Repeat([]byte{byte(pb.BucketHealth_BUCKET_HEALTH_HEALTHY)}, p.Placement.Len())
		}
		health[i] = byte(wire.BucketHealthToProto(h))
	}
	return health
}

// checkFilter checks that the filter uses only partition keys of the table.
func checkFilter(t *catalog.Table, filter catalog.PartitionSpec) error {
	if len(filter) > 0 && !t.Partitioned() {
		return Reject(catalog.ErrTableNotPartitioned, "table %s is not partitioned", t.Path)
	}
	for _, f := range filter {
		if !slices.Contains(t.PartitionKeys, f.Key) {
			return Reject(catalog.ErrPartitionSpecInvalid, "filter: %q is not a partition key of table %s", f.Key, t.Path)
		}
	}
	return nil
}

func matchesSpec(t *catalog.Table, p *catalog.Partition, filter catalog.PartitionSpec) bool {
	if len(filter) == 0 {
		return true
	}
	spec := t.Spec(p)
	for _, f := range filter {
		if v, ok := catalog.PropertyValue(spec, f.Key); !ok || v != f.Value {
			return false
		}
	}
	return true
}
