package wire

import (
	"unicode/utf8"

	pb "github.com/stavedb/stave/api/stave/v1"
	"github.com/stavedb/stave/catalog"
)

func importFrom(r *pb.ImportRequest) catalog.Command {
	out := catalog.ImportBatch{
		Import: importIDFromProto(r.GetImport()), Skip: r.GetSkip(), Last: r.GetLast(),
		Tables:     each(r.GetTables(), importTableFromProto),
		Databases:  each(r.GetDatabases(), func(d *pb.Database) catalog.Database { return *DatabaseFromProto(d) }),
		Partitions: each(r.GetPartitions(), importPartitionFromProto),
		KeyValues:  each(r.GetKeyValues(), importKeyValueFromProto),
		IDCounters: each(r.GetIdCounters(), importCounterFromProto),
	}
	if r.Counters != nil {
		out.Counters = catalog.Some(importCountersFrom(r.Counters))
	}
	return out
}

func importTo(c catalog.ImportBatch) *pb.ImportRequest {
	out := &pb.ImportRequest{
		Import: importIDToProto(c.Import), Skip: c.Skip, Last: c.Last,
		Databases:  each(c.Databases, func(d catalog.Database) *pb.Database { return DatabaseToProto(&d) }),
		Tables:     each(c.Tables, importTableToProto),
		Partitions: each(c.Partitions, importPartitionToProto),
		KeyValues:  each(c.KeyValues, importKeyValueToProto),
		IdCounters: each(c.IDCounters, importCounterToProto),
	}
	if c.Counters.Set {
		out.Counters = importCountersTo(c.Counters.V)
	}
	return out
}

func importCountersFrom(p *pb.ImportCounters) catalog.ImportCounters {
	return catalog.ImportCounters{
		NextTable: catalog.TableID(p.GetNextTableId()), NextPartition: catalog.PartitionID(p.GetNextPartitionId()),
	}
}

func importCountersTo(c catalog.ImportCounters) *pb.ImportCounters {
	return &pb.ImportCounters{NextTableId: uint64(c.NextTable), NextPartitionId: uint64(c.NextPartition)}
}

func importTableToProto(t catalog.ImportTable) *pb.ImportTable {
	return &pb.ImportTable{Table: TableToProto(&t.Table), Finished: t.Finished}
}

// importTableFromProto converts a table row of an export. It does not check that the table has a
// schema, because the catalog checks that.
func importTableFromProto(p *pb.ImportTable) catalog.ImportTable {
	return catalog.ImportTable{Table: *tableFrom(p.GetTable()), Finished: p.GetFinished()}
}

func importPartitionToProto(r catalog.ImportPartition) *pb.ImportPartition {
	return &pb.ImportPartition{
		TableId: uint64(r.Table), PartitionId: uint64(r.ID), Name: r.Name, BucketCount: r.Buckets, Legacy: r.Legacy,
		LayoutEpoch: uint64(r.Epoch), CreateTimeMs: int64(r.CreateTime), Past: r.Past,
	}
}

func importPartitionFromProto(p *pb.ImportPartition) catalog.ImportPartition {
	return catalog.ImportPartition{
		Table: catalog.TableID(p.GetTableId()), ID: catalog.PartitionID(p.GetPartitionId()), Name: p.GetName(),
		Buckets: p.GetBucketCount(),
		Legacy:  p.GetLegacy(), Epoch: catalog.Epoch(p.GetLayoutEpoch()),
		CreateTime: catalog.Millis(p.GetCreateTimeMs()), Past: p.GetPast(),
	}
}

func importKeyValueToProto(r catalog.ImportKeyValue) *pb.ImportKeyValue {
	if utf8.Valid(r.Value) {
		return &pb.ImportKeyValue{Key: r.Key, Content: &pb.ImportKeyValue_Text{Text: string(r.Value)}, Version: r.Version}
	}
	return &pb.ImportKeyValue{Key: r.Key, Content: &pb.ImportKeyValue_Value{Value: r.Value}, Version: r.Version}
}

func importKeyValueFromProto(p *pb.ImportKeyValue) catalog.ImportKeyValue {
	value := p.GetValue()
	if text := p.GetText(); text != "" {
		value = []byte(text)
	}
	return catalog.ImportKeyValue{Key: p.GetKey(), Value: value, Version: p.GetVersion()}
}

func importCounterToProto(r catalog.ImportCounter) *pb.ImportCounter {
	return &pb.ImportCounter{Name: r.Name, Next: r.Next}
}

func importCounterFromProto(p *pb.ImportCounter) catalog.ImportCounter {
	return catalog.ImportCounter{Name: p.GetName(), Next: p.GetNext()}
}
