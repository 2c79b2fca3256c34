package server

import (
	"google.golang.org/grpc"

	"github.com/stavedb/stave/api"
	pb "github.com/stavedb/stave/api/stave/v1"
	"github.com/stavedb/stave/catalog"
)

// Export implements pb.CatalogServer.
func (s *service) Export(r *pb.ExportRequest, out grpc.ServerStreamingServer[pb.ExportResponse]) error {
	v, err := s.readForStream(out.Context(), r.GetConsistency())
	if err != nil {
		return err
	}
	list := chunks[*pb.ExportRow]{send: func(rows []*pb.ExportRow, _ string) error {
		return out.Send(&pb.ExportResponse{Header: v.header, Rows: rows})
	}}
	exportRows(v.State, func(r api.ExportRow) bool { return list.add("", api.ExportRowToProto(r)) })
	return list.end()
}

// exportRows calls f with the rows of a state in the order that an import needs, until f returns
// false.
func exportRows(st *catalog.State, f func(api.ExportRow) bool) {
	c := st.Cluster()
	more := f(api.ExportRow{Cluster: &api.ExportCluster{
		Format: api.ExportFormat, Incarnation: c.Incarnation, Revision: st.Revision(),
		Counters: catalog.ImportCounters{NextTable: c.NextTable, NextPartition: c.NextPartition},
	}})
	each := func(r api.ExportRow) bool {
		more = more && f(r)
		return more
	}
	for d := range st.Databases() {
		if !each(api.ExportRow{Database: d}) {
			break
		}
	}
	for t := range st.Tables("") {
		if !each(api.ExportRow{Table: exportedTable(st, t)}) {
			break
		}
	}
	for t := range st.Tables("") {
		for p := range st.Partitions(t.ID, "") {
			if !each(api.ExportRow{Partition: exportedPartition(p)}) {
				break
			}
		}
		for p := range st.PastPartitions(t.ID) {
			if p.Buckets != 0 && !each(api.ExportRow{Partition: &catalog.ImportPartition{Table: t.ID, Name: p.Name, Buckets: p.Buckets, Past: true}}) {
				break
			}
		}
		if !more {
			break
		}
	}
	for k := range st.KeyValues("") {
		if k.Session == 0 && !each(api.ExportRow{KeyValue: &catalog.ImportKeyValue{Key: k.Key, Value: k.Value, Version: k.Version}}) {
			break
		}
	}
	for n := range st.Counters() {
		if !each(api.ExportRow{Counter: &catalog.ImportCounter{Name: n.Name, Next: n.Next}}) {
			break
		}
	}
}

// exportedTable omits the parts that belong to this cluster: the placement of the buckets and a
// running import.
func exportedTable(st *catalog.State, t *catalog.Table) *catalog.ImportTable {
	row := *t
	row.Placement, row.Import = nil, catalog.ImportID{}
	return &catalog.ImportTable{Table: row, Finished: st.PartitionCount(t.ID) == 0}
}

func exportedPartition(p *catalog.Partition) *catalog.ImportPartition {
	return &catalog.ImportPartition{
		Table: p.Table, ID: p.ID, Name: p.Name, Buckets: p.Buckets, Legacy: p.Legacy, Epoch: p.Epoch, Created: p.Created,
	}
}
