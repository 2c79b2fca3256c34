package server

import (
	"strings"

	"google.golang.org/grpc"

	pb "github.com/stavedb/stave/api/stave/v1"
	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/catalog/state"
)

// ListDropped implements pb.CatalogServer.
func (s *service) ListDropped(r *pb.ListDroppedRequest, out grpc.ServerStreamingServer[pb.ListDroppedResponse]) error {
	selection := state.Selection{Database: r.GetDatabase(), Table: r.GetTable(), Partition: r.GetPartition()}
	if selection != (state.Selection{}) {
		if err := selection.Check(); err != nil {
			return err
		}
	}

	v, err := s.readForList(out.Context(), r.GetConsistency())
	if err != nil {
		return err
	}

	list := chunker[*pb.WaitingObject]{send: func(rows []*pb.WaitingObject, _ string) error {
		return out.Send(&pb.ListDroppedResponse{Header: v.header, Objects: rows})
	}}
	perms := CallerPermissions(out.Context())
	server := catalog.Opt[catalog.ServerID]{V: catalog.ServerID(r.GetServerId()), Set: r.ServerId != nil}
	for w := range v.WaitingObjects(selection) {
		database, _, _ := strings.Cut(w.Path, ".")
		if !perms.Allows(catalog.Reader, database) || state.IsExcluded(perms, catalog.Reader, w.Path, w.Since) {
			continue
		}

		row := waitingToProto(&w)
		if w.Cause == state.WaitingDropped {
			row.IsNameTaken, row.LacksParent = v.UndropObstacles(&w)
		}
		if r.GetCountCopies() || server.Set {
			copies := v.CopiesOf(&w, server)
			if server.Set && copies == (state.Copies{}) {
				continue
			}
			row.Copies = copiesToProto(copies)
		}
		if !list.add("", row) {
			break
		}
	}
	return list.finish()
}

func copiesToProto(c state.Copies) *pb.WaitingCopies {
	return &pb.WaitingCopies{
		Buckets: uint64(c.Buckets), FrozenBuckets: uint64(c.Frozen), LaggingBuckets: uint64(c.Lagging),
		LostBuckets: uint64(c.Lost),
	}
}

var waitingCauses = map[state.WaitingCause]pb.WaitingCause{
	state.WaitingDropped:   pb.WaitingCause_WAITING_CAUSE_DROPPED,
	state.WaitingResharded: pb.WaitingCause_WAITING_CAUSE_RESHARDED,
	state.WaitingExpired:   pb.WaitingCause_WAITING_CAUSE_EXPIRED,
}

func waitingToProto(w *state.Waiting) *pb.WaitingObject {
	out := &pb.WaitingObject{
		Partition: w.Partition, Id: w.ID, Cause: waitingCauses[w.Cause], SinceMs: int64(w.Since), KeepUntilMs: int64(w.Until),
		PartitionKeys: w.PartitionKeys, Actor: w.Actor, IsHeld: w.Until == 0, TableId: uint64(w.Table),
	}
	if strings.Contains(w.Path, ".") {
		out.Table = w.Path
	} else {
		out.Database = w.Path
	}
	return out
}
