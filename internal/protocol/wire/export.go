package wire

import (
	"iter"
	"slices"

	pb "github.com/stavedb/stave/api/stave/v1"
	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/internal/syscmd"
)

// ExportFormat is the version of the export format that this build reads and writes.
const ExportFormat = 1

// Exported is the part of *state.State that an export reads.
type Exported interface {
	Cluster() catalog.Cluster
	Revision() catalog.Revision
	NextLeaderEpoch() catalog.LeaderEpoch
	Databases() iter.Seq[*catalog.Database]
	Tables(database string) iter.Seq[*catalog.Table]
	Partitions(table catalog.TableID, from string) iter.Seq[*catalog.Partition]
	PartitionCount(table catalog.TableID) int
	PastPartitions(table catalog.TableID) iter.Seq[catalog.PastPartition]
	KeyValues(from string) iter.Seq[*catalog.KeyValue]
	Counters() iter.Seq[*catalog.Counter]
}

// ExportRows returns the rows of an export of st: first the cluster row, then the data rows in the
// order that an import requires, and finally the end record. It omits revisions, placements,
// session keys and import progress, because they are only meaningful in the source cluster.
func ExportRows(st Exported) iter.Seq[*pb.ExportRow] {
	return func(yield func(*pb.ExportRow) bool) {
		c := st.Cluster()
		cluster := &pb.ExportCluster{
			Format: ExportFormat, Incarnation: IncarnationToProto(c.Incarnation), Revision: uint64(st.Revision()),
			Counters: importCountersToProto(syscmd.ImportCounters{
				NextTable: c.NextTable, NextPartition: c.NextPartition, NextLeaderEpoch: st.NextLeaderEpoch(),
			}),
		}
		if !yield(&pb.ExportRow{Row: &pb.ExportRow_Cluster{Cluster: cluster}}) {
			return
		}

		var n uint64
		for row := range dataRows(st) {
			n++
			if !yield(row) {
				return
			}
		}
		yield(&pb.ExportRow{Row: &pb.ExportRow_End{End: &pb.ExportEnd{Rows: n}}})
	}
}

func dataRows(st Exported) iter.Seq[*pb.ExportRow] {
	return func(yield func(*pb.ExportRow) bool) {
		for d := range st.Databases() {
			if !yield(databaseRow(d)) {
				return
			}
		}

		for t := range st.Tables("") {
			if !yield(tableRow(t, st.PartitionCount(t.ID) == 0)) {
				return
			}
		}

		for t := range st.Tables("") {
			for p := range st.Partitions(t.ID, "") {
				row := syscmd.ImportPartition{
					Table: p.Table, ID: p.ID, Name: p.Name, Buckets: p.Buckets, Legacy: p.Legacy, Epoch: p.Epoch,
					CreateTime: p.CreateTime, Origin: exportedOrigin(p.Origin),
				}
				if !yield(partitionRow(row)) {
					return
				}
			}

			for p := range st.PastPartitions(t.ID) {
				if p.Buckets == 0 {
					continue
				}
				row := syscmd.ImportPartition{Table: t.ID, Name: p.Name, Buckets: p.Buckets, Past: true}
				if !yield(partitionRow(row)) {
					return
				}
			}
		}

		for k := range st.KeyValues("") {
			if k.Session != 0 {
				continue
			}
			row := syscmd.ImportKeyValue{Key: k.Key, Value: k.Value, Version: k.Version}
			if !yield(&pb.ExportRow{Row: &pb.ExportRow_KeyValue{KeyValue: importKeyValueToProto(row)}}) {
				return
			}
		}

		for c := range st.Counters() {
			if !yield(&pb.ExportRow{Row: &pb.ExportRow_Counter{Counter: &pb.ImportCounter{Name: c.Name, Next: c.Next}}}) {
				return
			}
		}
	}
}

func databaseRow(d *catalog.Database) *pb.ExportRow {
	p := DatabaseToProto(d)
	p.CreateRevision = 0
	p.ModRevision = 0
	return &pb.ExportRow{Row: &pb.ExportRow_Database{Database: p}}
}

func tableRow(t *catalog.Table, finished bool) *pb.ExportRow {
	unplaced := *t
	unplaced.Placement = nil
	unplaced.Reshard = nil
	unplaced.Origin = exportedOrigin(t.Origin)
	p := TableToProto(&unplaced)
	p.Import = nil
	p.CreateRevision = 0
	p.ModRevision = 0
	for _, e := range p.GetHistory() {
		e.Revision = 0
	}
	return &pb.ExportRow{Row: &pb.ExportRow_Table{Table: &pb.ImportTable{Table: p, Finished: finished}}}
}

func partitionRow(p syscmd.ImportPartition) *pb.ExportRow {
	return &pb.ExportRow{Row: &pb.ExportRow_Partition{Partition: importPartitionToProto(p)}}
}

// AddToImport adds an export row to an import request. The cluster row sets the request's import ID
// and ID counters. The end record is ignored.
func AddToImport(req *pb.ImportRequest, row *pb.ExportRow) {
	switch r := row.GetRow().(type) {
	case *pb.ExportRow_Cluster:
		req.Import = &pb.ImportID{Incarnation: r.Cluster.GetIncarnation(), Revision: r.Cluster.GetRevision()}
		req.Counters = r.Cluster.GetCounters()
	case *pb.ExportRow_Database:
		req.Databases = append(req.Databases, r.Database)
	case *pb.ExportRow_Table:
		req.Tables = append(req.Tables, r.Table)
	case *pb.ExportRow_Partition:
		req.Partitions = append(req.Partitions, r.Partition)
	case *pb.ExportRow_KeyValue:
		req.KeyValues = append(req.KeyValues, r.KeyValue)
	case *pb.ExportRow_Counter:
		req.IdCounters = append(req.IdCounters, r.Counter)
	}
}

// ImportOrder returns a sort key for a data row, based on the row's kind. The catalog applies the
// rows of a batch in this order, and catalog.Error.Row counts rows in this order.
func ImportOrder(r *pb.ExportRow) int {
	return slices.Index([]bool{
		r.GetDatabase() != nil, r.GetTable() != nil, r.GetPartition() != nil, r.GetKeyValue() != nil, r.GetCounter() != nil,
	}, true)
}
