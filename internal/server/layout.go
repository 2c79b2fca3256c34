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

// EnsureLayout implements pb.CatalogServer.
func (s *service) EnsureLayout(ctx context.Context, r *pb.EnsureLayoutRequest) (*pb.GetLayoutResponse, error) {
	read := &pb.GetLayoutRequest{
		Consistency: r.GetConsistency(), Table: r.GetTable(), TableId: r.TableId, Names: r.GetNames(),
		CompactSchemas: r.GetCompactSchemas(),
	}
	plan, err := serveRead(ctx, s.Server, read, checkLayout, planLayout)
	if err != nil || plan.response != nil {
		return plan.response, err
	}

	var response *pb.GetLayoutResponse
	rejection, err := s.createAndReread(ctx, plan.create, plan.revision, func(v view) (err error) {
		v.ctx = ctx
		response, err = getLayout(v, read)
		return err
	})
	if err != nil {
		return nil, err
	}
	if rejection != nil {
		return nil, rejection
	}
	return response, nil
}

// layoutPlan has either the response, or the command that creates the missing partitions.
type layoutPlan struct {
	response *pb.GetLayoutResponse
	create   catalog.CreatePartitions
	revision catalog.Revision
}

func planLayout(v view, r *pb.GetLayoutRequest) (layoutPlan, error) {
	t, err := findTable(v.State, r.GetTable(), r.TableId)
	if err != nil {
		return layoutPlan{}, err
	}

	create := catalog.CreatePartitions{Table: t.Path, TableID: catalog.Some(t.ID), IfNotExists: true}
	seen := map[string]bool{}
	for _, name := range r.GetNames() {
		if _, exists := partitionNamed(v.State, t, name); exists {
			continue
		}

		spec, err := parseSpec(t, name)
		if err != nil {
			return layoutPlan{}, err
		}
		if err := checkCreatable(v, t, spec); err != nil {
			return layoutPlan{}, err
		}

		canonical, _ := catalog.PartitionName(t, spec, true) // checkCreatable has accepted it
		if !seen[canonical] {
			seen[canonical] = true
			create.Specs = append(create.Specs, spec)
		}
	}

	if len(create.Specs) > 0 {
		return layoutPlan{create: create, revision: v.Revision()}, nil
	}
	response, err := getLayout(v, r)
	return layoutPlan{response: response}, err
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

	out := &pb.GetLayoutResponse{Header: v.header, Table: withoutHistory(t, r.GetCompactSchemas())}
	servers := map[catalog.ServerID]bool{}
	addLeaders(servers, t.Placement)
	addSourceServers(servers, t.Origin)
	for _, p := range partitions {
		out.Partitions = append(out.Partitions, wire.PartitionToProto(t, p))
		addLeaders(servers, p.Placement)
		addSourceServers(servers, p.Origin)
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

	ids := slices.Sorted(maps.Keys(servers))
	if v.MayFailOver(ids...) {
		settleFirst(v, t, partitions...)
	}

	out.Servers = serversToProto(v.State, ids)
	for _, server := range out.GetServers() { // a router needs only addresses
		removeReports(server)
	}
	return out, nil
}

// settleFirst lets a failover start with the buckets whose leaders a client has looked up.
func settleFirst(v view, t *catalog.Table, partitions ...*catalog.Partition) {
	if !t.Partitioned() {
		v.node.SettleFirst(catalog.ObjectRef{Table: t.ID})
		return
	}
	for _, p := range partitions {
		v.node.SettleFirst(catalog.ObjectRef{Table: t.ID, Partition: catalog.Some(p.ID)})
	}
}

func serversToProto(st *state.State, ids []catalog.ServerID) (servers []*pb.Server) {
	for _, id := range ids {
		if row, ok := st.Server(id); ok {
			servers = append(servers, wire.ServerToProto(row))
		}
	}
	return servers
}

// GetHostedTable implements pb.PlacementServer.
func (s *service) GetHostedTable(ctx context.Context, r *pb.GetHostedTableRequest) (*pb.GetHostedTableResponse, error) {
	v, err := s.read(ctx, r.GetConsistency())
	if err != nil {
		return nil, err
	}

	ref := wire.BucketRefFromProto(r.GetBucket())
	t, ok := v.HostedTable(catalog.ServerID(r.GetServerId()), ref, r.GetCreation())
	if !ok { // one error for all causes, so that it reveals nothing about other tables
		return nil, Reject(catalog.ErrUnknownTableOrBucket, "tablet server %d has no replica of %s", r.GetServerId(), ref)
	}
	return &pb.GetHostedTableResponse{Header: v.header, Table: withoutHistory(t, r.GetCompactSchemas())}, nil
}

// GetSuccessor implements pb.PlacementServer.
func (s *service) GetSuccessor(ctx context.Context, r *pb.GetSuccessorRequest) (*pb.GetSuccessorResponse, error) {
	v, err := s.read(ctx, r.GetConsistency())
	if err != nil {
		return nil, err
	}

	ref := catalog.ObjectRef{Table: catalog.TableID(r.GetTableId())}
	if r.PartitionId != nil {
		ref.Partition = catalog.Some(catalog.PartitionID(r.GetPartitionId()))
	}
	t, p, ok := v.HostedSuccessor(catalog.ServerID(r.GetServerId()), ref)
	if !ok { // one error for all causes, so that it reveals nothing about other tables
		return nil, Reject(catalog.ErrUnknownTableOrBucket,
			"%s is not the successor of a reshard in progress whose source has a replica on tablet server %d",
			ref, r.GetServerId())
	}

	out := &pb.GetSuccessorResponse{Header: v.header, Table: withoutHistory(t, r.GetCompactSchemas())}
	placement := t.Placement
	if p != nil {
		out.Partition = wire.PartitionToProto(t, p)
		placement = p.Placement
	}

	leaders := map[catalog.ServerID]bool{}
	addLeaders(leaders, placement)
	out.Servers = serversToProto(v.State, slices.Sorted(maps.Keys(leaders)))
	redactServers(ctx, out.GetServers()...)

	reshard := v.ReshardInto(ref)
	out.SamplesOnly = reshard.SamplesOnly
	for _, c := range reshard.Copies {
		out.Copies = append(out.Copies, wire.BucketCopyToProto(c))
	}
	out.ReshardRate = v.Limits("").ReshardRate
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
		if ok && p.Table == t.ID && !p.Origin.IsPending() && !seen[p.ID] {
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

// addSourceServers adds the servers that keep the sources of an origin, which may be nil.
func addSourceServers(servers map[catalog.ServerID]bool, o *catalog.Origin) {
	if o == nil {
		return
	}
	for _, h := range o.Handovers {
		for _, id := range slices.Concat(h.Servers...) {
			servers[id] = true
		}
	}
}
