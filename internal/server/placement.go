package server

import (
	"context"
	"strconv"

	"google.golang.org/grpc"

	pb "github.com/stavedb/stave/api/stave/v1"
	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/catalog/state"
	"github.com/stavedb/stave/internal/protocol/wire"
	"github.com/stavedb/stave/raftnode"
)

// maxLeases limits the number of leases in one KeepAlive request.
const maxLeases = 4096

// KeepAlive implements pb.PlacementServer. It is idempotent, so it needs no client record.
func (s *service) KeepAlive(ctx context.Context, r *pb.KeepAliveRequest) (*pb.KeepAliveResponse, error) {
	if n := len(r.GetLeases()); n < 1 || n > maxLeases {
		return nil, Reject(catalog.ErrInvalidArgument, "leases has %d entries, must have 1 to %d", n, maxLeases)
	}

	leases := wire.LeasesFromProto(r.GetLeases())
	sizes, err := sizeReportOf(r, leases)
	if err != nil {
		return nil, err
	}

	ctx, release, err := s.startWrite(ctx)
	if err != nil {
		return nil, err
	}
	defer release()

	lost, err := s.node.KeepAlive(ctx, leases)
	if err != nil {
		return nil, err
	}

	st, err := s.node.Read(ctx, raftnode.Stale)
	if err != nil {
		return nil, err
	}

	out := &pb.KeepAliveResponse{Header: s.header(st), CoordinatorEpoch: int64(st.Cluster().Coordinator)}
	if len(sizes.Buckets) > 0 && len(lost) == 0 {
		coordinator, isStored := s.node.Sizes().Record(ctx, sizes)
		out.SizesStored = isStored && coordinator == st.Cluster().Coordinator
	}

	for _, l := range lost {
		out.Lost = append(out.Lost, wire.LeasesToProto([]catalog.Lease{l.Lease})...)
	}
	return out, nil
}

// GetRebalance implements pb.PlacementServer.
func (s *service) GetRebalance(ctx context.Context, r *pb.GetRebalanceRequest) (*pb.RebalanceResponse, error) {
	v, err := s.read(ctx, r.GetConsistency())
	if err != nil {
		return nil, err
	}
	return wire.RebalanceToProto(&pb.RebalanceResponse{Header: v.header}, v.State), nil
}

// PlanRebalance implements pb.PlacementServer. Only one plan is computed at a time, because the
// cost grows with the number of buckets.
func (s *service) PlanRebalance(ctx context.Context, r *pb.PlanRebalanceRequest) (*pb.PlanRebalanceResponse, error) {
	if n := r.GetMaxMoves(); n < 0 || n > catalog.MaxMoves {
		return nil, Reject(catalog.ErrInvalidArgument, "max_moves %d is out of range 0..%d", n, catalog.MaxMoves)
	}

	select {
	case s.planning <- struct{}{}:
		defer func() { <-s.planning }()
	default:
		return nil, Reject(catalog.ErrBusy, "another rebalance plan is being computed: retry later")
	}

	v, err := s.read(ctx, r.GetConsistency())
	if err != nil {
		return nil, err
	}

	plan, err := v.PlanRebalance(int(r.GetMaxMoves()))
	if err != nil {
		return nil, err
	}

	out := wire.PlanToProto(plan)
	out.Header = v.header
	return out, nil
}

// GetServer implements pb.PlacementServer.
func (s *service) GetServer(ctx context.Context, r *pb.GetServerRequest) (*pb.ServerResponse, error) {
	v, err := s.read(ctx, r.GetConsistency())
	if err != nil {
		return nil, err
	}
	row, ok := v.Server(catalog.ServerID(r.GetServerId()))
	if !ok {
		return nil, Reject(catalog.ErrServerNotExist, "tablet server %d is not registered", r.GetServerId())
	}

	out := &pb.ServerResponse{Header: v.header, Server: wire.ServerToProto(row)}
	redactServers(ctx, out.GetServer())
	return out, nil
}

// redactServers hides what other principals' servers have reported about their replicas and files, unless the caller
// may read all databases.
func redactServers(ctx context.Context, servers ...*pb.Server) {
	if CallerPermissions(ctx).Allows(catalog.Reader, catalog.AllDatabases) {
		return
	}

	for _, v := range servers {
		if v.GetOwner() != Principal(ctx) {
			removeReports(v)
		}
	}
}

func removeReports(v *pb.Server) {
	v.Warnings = nil
	v.Orphans = nil
	if v.GetDisk() != nil {
		v.Disk.Directory = ""
	}
}

// ListServers implements pb.PlacementServer.
func (s *service) ListServers(r *pb.ListServersRequest, out grpc.ServerStreamingServer[pb.ListServersResponse]) error {
	from, err := parseFirstID(r.GetFrom(), 32)
	if err != nil {
		return err
	}

	v, err := s.readForList(out.Context(), r.GetConsistency())
	if err != nil {
		return err
	}

	countsOf := func([]*pb.Server) []*pb.BucketCounts { return nil }
	if r.GetBucketCounts() {
		countsOf = countBuckets(v.State, s.serverSizes(out.Context()))
	}

	list := chunker[*pb.Server]{limit: r.GetLimit(), send: func(rows []*pb.Server, next string) error {
		redactServers(out.Context(), rows...)
		return out.Send(&pb.ListServersResponse{
			Header: v.header, Servers: rows, Next: next, BucketCounts: countsOf(rows), LeaseClockMs: int64(v.Cluster().Lease),
		})
	}}
	for row := range v.Servers() {
		if int64(row.ID) < from {
			continue
		}
		if !list.add(strconv.Itoa(int(row.ID)), wire.ServerToProto(row)) {
			break
		}
	}
	return list.finish()
}

// countBuckets counts the buckets of all servers in one scan. The returned function looks up the
// counts for the given servers.
func countBuckets(st *state.State, sizes map[catalog.ServerID]*int64) func([]*pb.Server) []*pb.BucketCounts {
	counts := st.BucketCounts()
	return func(rows []*pb.Server) []*pb.BucketCounts {
		var out []*pb.BucketCounts
		for _, row := range rows {
			n := counts[catalog.ServerID(row.GetServerId())]
			out = append(out, &pb.BucketCounts{
				ServerId: row.GetServerId(), Leaders: uint32(n.Leaders), Replicas: uint32(n.Replicas),
				KnownBytes: sizes[catalog.ServerID(row.GetServerId())],
			})
		}
		return out
	}
}
