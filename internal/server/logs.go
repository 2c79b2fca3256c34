package server

import (
	"google.golang.org/grpc"

	pb "github.com/stavedb/stave/api/stave/v1"
	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/catalog/state"
	"github.com/stavedb/stave/internal/protocol/wire"
)

// ListLogs implements pb.CatalogServer.
func (s *service) ListLogs(r *pb.ListLogsRequest, out grpc.ServerStreamingServer[pb.ListLogsResponse]) error {
	if _, _, err := catalog.SplitPath(r.GetTable()); err != nil {
		return err
	}

	v, err := s.readForList(out.Context(), r.GetConsistency())
	if err != nil {
		return err
	}

	id := catalog.Opt[catalog.TableID]{V: catalog.TableID(r.GetTableId()), Set: r.TableId != nil}
	t, rejection := v.ReadableTable(r.GetTable(), id, catalog.Revision(r.GetFirstRevision()))
	if rejection != nil {
		return rejection
	}
	if p := CallerPermissions(out.Context()); !p.Allows(catalog.Reader, v.DatabaseFor(p, t.ID)) {
		return Reject(catalog.ErrAuthorization, "permission denied: table %s with ID %d belongs to a database that was "+
			"dropped before the permission was granted; an operator can undrop it", t.Path, t.ID)
	}

	table := logTableToProto(v.State, t) // sent only in the first chunk
	list := chunker[*pb.LogSet]{send: func(rows []*pb.LogSet, _ string) error {
		msg := &pb.ListLogsResponse{Header: v.header, Table: table, Logs: rows}
		table = nil
		return out.Send(msg)
	}}

	for readable := range v.Readables(t) {
		if err := v.call.Meter.Pace(out.Context(), 1); err != nil {
			return err
		}
		if !list.add("", logSetToProto(&readable)) {
			break
		}
	}
	return list.finish()
}

func logTableToProto(st *state.State, t *catalog.Table) *pb.LogTable {
	out := &pb.LogTable{
		Id: uint64(t.ID), CreateTimeMs: int64(t.CreateTime), FirstRevision: uint64(state.FirstRevisionOf(t)),
		IsDropped: st.IsDropped(t.ID), LastForgottenClose: uint64(t.Deleted.LastForgottenClose),
	}

	for _, d := range t.Deleted.Recent {
		out.Deleted = append(out.Deleted, &pb.DeletedPartition{
			Id: uint64(d.ID), Name: d.Name, FirstRevision: uint64(d.FirstRevision), CloseRevision: uint64(d.CloseRevision),
			Records: d.Records,
		})
	}

	for server := range st.Servers() {
		out.Servers = append(out.Servers, &pb.LogServer{Id: int32(server.ID), Listeners: server.Listeners})
	}
	return out
}

func logSetToProto(r *state.Readable) *pb.LogSet {
	out := &pb.LogSet{
		Object: wire.ObjectRefToProto(r.Object), Partition: r.Partition, FirstRevision: uint64(r.FirstRevision),
		CloseRevision: uint64(r.CloseRevision), IsDropped: r.IsDropped,
	}
	if r.Source.Set {
		out.Source = wire.ObjectRefToProto(r.Source.V)
	}
	for _, id := range r.Leaders {
		out.Leaders = append(out.Leaders, int32(id))
	}
	for _, end := range r.Ends {
		out.Ends = append(out.Ends, wire.EndToProto(end))
	}
	for _, h := range r.Handovers {
		out.Handovers = append(out.Handovers, wire.HandoverToProto(h))
	}
	return out
}

// returnablesToProto lists what a reader of a table may see again after an undrop.
func returnablesToProto(st *state.State, t *catalog.Table) *pb.KeptObjects {
	out := &pb.KeptObjects{}
	for r := range st.Returnables(t) {
		out.Objects = append(out.Objects, &pb.KeptObject{Object: wire.ObjectRefToProto(r.Object), IsSuccessor: r.IsSuccessor})
	}
	return out
}
