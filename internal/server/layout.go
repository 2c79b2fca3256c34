package server

import (
	"context"
	"maps"
	"slices"

	pb "github.com/stavedb/stave/api/stave/v1"
	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/catalog/state"
	"github.com/stavedb/stave/internal/protocol/wire"
)

// maxLayout limits the number of partitions in one GetLayout request.
const maxLayout = 4096

// maxLayoutBuckets limits the total number of buckets across the partitions in one GetLayout
// request. The response takes about 35 bytes per bucket and is built in memory. Clients accept
// responses of at most 64 MiB.
const maxLayoutBuckets = 1 << 20

// GetLayout implements pb.CatalogServer.
func (s *service) GetLayout(ctx context.Context, r *pb.GetLayoutRequest) (*pb.GetLayoutResponse, error) {
	return serveRead(ctx, s.Server, r, checkLayout, getLayout)
}

func checkLayout(r *pb.GetLayoutRequest) error {
	if n := len(r.GetNames()) + len(r.GetPartitionIds()); n > maxLayout {
		return TooLarge(maxLayout, n, "names and partition_ids together exceed the limit of 4096 entries")
	}
	return checkTable(r.GetTable(), r.TableId)
}

func getLayout(v view, r *pb.GetLayoutRequest) (*pb.GetLayoutResponse, error) {
	t, err := findTable(v.State, r.GetTable(), r.TableId)
	if err != nil {
		return nil, err
	}
	if t.Importing() {
		return nil, Reject(catalog.ErrTableImporting, "table %s cannot be routed to until its import has finished", t.Path)
	}

	partitions := requestedPartitions(v.State, t, r)
	if err := checkBuckets(t, partitions); err != nil {
		return nil, err
	}

	var size int64
	rows := t.Placement.Len()
	for _, p := range partitions {
		size += partitionBytes(p)
		rows += 1 + p.Placement.Len()
	}

	if err := v.call.ChargeResponse(size); err != nil {
		return nil, err
	}
	if err := v.paceRead(rows); err != nil {
		return nil, err
	}

	out := &pb.GetLayoutResponse{Header: v.header, Table: withoutHistory(t)}
	leaders := map[catalog.ServerID]bool{}
	addLeaders(leaders, t.Placement)
	for _, p := range partitions {
		out.Partitions = append(out.Partitions, wire.PartitionToProto(t, p))
		addLeaders(leaders, p.Placement)
	}

	for _, name := range r.GetNames() {
		if _, there := partitionNamed(v.State, t, name); there {
			continue
		}
		if n, kept := v.PastCount(t.ID, name); kept {
			out.PastPartitions = append(out.PastPartitions,
				wire.PastPartitionToProto(catalog.PastPartition{Table: t.ID, Name: name, Buckets: n}))
		}
	}

	for _, id := range slices.Sorted(maps.Keys(leaders)) {
		if row, ok := v.Server(id); ok {
			out.Servers = append(out.Servers, wire.ServerToProto(row))
		}
	}
	return out, nil
}

func checkBuckets(t *catalog.Table, list []*catalog.Partition) error {
	all := uint64(0)
	for _, p := range list {
		n, _ := catalog.EffectiveCount(t, p) // the count of a legacy partition may be unknown
		all += uint64(n)
	}
	if len(list) > 1 && all > maxLayoutBuckets {
		return TooLarge(maxLayoutBuckets, int(all),
			"the %d partitions have %d buckets in total, above the limit of %d: request fewer partitions", len(list),
			all, maxLayoutBuckets)
	}
	return nil
}

// requestedPartitions returns the requested partitions. It omits duplicates and partitions that do
// not exist. Partitions requested by name come first.
func requestedPartitions(st *state.State, t *catalog.Table, r *pb.GetLayoutRequest) []*catalog.Partition {
	var out []*catalog.Partition
	seen := map[catalog.PartitionID]bool{}
	take := func(p *catalog.Partition, ok bool) {
		if ok && p.Table == t.ID && !seen[p.ID] {
			seen[p.ID] = true
			out = append(out, p)
		}
	}

	for _, name := range r.GetNames() {
		take(partitionNamed(st, t, name))
	}

	for _, id := range r.GetPartitionIds() {
		take(st.PartitionByID(catalog.PartitionID(id)))
	}
	return out
}

func addLeaders(leaders map[catalog.ServerID]bool, p *catalog.Placement) {
	for i := range p.Len() {
		if id, _ := p.Leader(i); id != catalog.NoServer {
			leaders[id] = true
		}
	}
}
