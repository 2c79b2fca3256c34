package server

import (
	"context"
	"strconv"

	"google.golang.org/grpc"

	pb "github.com/stavedb/stave/api/stave/v1"
	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/internal/protocol/wire"
)

// readTable reads the state at the given consistency level. It returns that state and the
// requested table.
func (s *service) readTable(
	ctx context.Context,
	c *pb.Consistency,
	path string,
	id *uint64,
) (view, *catalog.Table, error) {
	if err := checkTable(path, id); err != nil {
		return view{}, nil, err
	}
	v, err := s.readForList(ctx, c)
	if err != nil {
		return view{}, nil, err
	}
	t, err := findTable(v.State, path, id)
	return v, t, err
}

// ListSnapshots implements pb.StorageServer.
func (s *service) ListSnapshots(
	r *pb.ListSnapshotsRequest, out grpc.ServerStreamingServer[pb.ListSnapshotsResponse],
) error {
	v, t, err := s.readTable(out.Context(), r.GetConsistency(), r.GetTable(), r.TableId)
	if err != nil {
		return err
	}

	list := chunker[*pb.PartitionSnapshots]{
		limit: r.GetLimit(),
		send: func(rows []*pb.PartitionSnapshots, next string) error {
			return out.Send(&pb.ListSnapshotsResponse{Header: v.header, TableId: uint64(t.ID), Partitions: rows, Next: next})
		},
	}

	add := func(p *catalog.Partition) bool {
		// A partition with an unknown bucket count has no snapshots.
		count, _ := catalog.EffectiveCount(t, p) // the count is 0 on error
		stored, _ := v.RemoteStorage(t.ID, catalog.Some(p.ID))
		return list.add(p.Name, wire.SnapshotsToProto(p, count, stored))
	}

	switch name := r.GetPartition(); {
	case !t.Partitioned() && name == "":
		stored, _ := v.RemoteStorage(t.ID, catalog.Opt[catalog.PartitionID]{})
		list.add("", wire.SnapshotsToProto(nil, t.Buckets, stored))
	case name == "":
		for p := range v.Partitions(t.ID, r.GetFrom()) {
			if !add(p) {
				break
			}
		}
	default:
		p, err := findPartition(v.State, t, &pb.GetPartitionRequest{Name: name})
		if err != nil {
			return err
		}
		add(p)
	}
	return list.finish()
}

// GetLakeSnapshot implements pb.StorageServer.
func (s *service) GetLakeSnapshot(
	r *pb.GetLakeSnapshotRequest, out grpc.ServerStreamingServer[pb.GetLakeSnapshotResponse],
) error {
	from, err := parseFirstID(r.GetFrom(), 64)
	if err != nil {
		return err
	}

	v, t, err := s.readTable(out.Context(), r.GetConsistency(), r.GetTable(), r.TableId)
	if err != nil {
		return err
	}

	newest := v.LakeSnapshot(t.ID)
	if newest.ID == 0 {
		return Reject(catalog.ErrLakeSnapshotNotExist, "table %s has no lake snapshot", t.Path)
	}

	list := chunker[*pb.LakeOffsets]{limit: r.GetLimit(), send: func(rows []*pb.LakeOffsets, next string) error {
		return out.Send(&pb.GetLakeSnapshotResponse{
			Header: v.header, TableId: uint64(t.ID), SnapshotId: uint64(newest.ID), CommitTimeMs: int64(newest.CommitTime),
			Offsets: rows, Next: next,
		})
	}}

	for row := range v.LakeOffsets(t.ID, catalog.PartitionID(from)) {
		id := uint64(row.Partition.V)
		if !list.add(strconv.FormatUint(id, 10), wire.StoredOffsetsToProto(row)) {
			break
		}
	}
	return list.finish()
}
