package wire

import (
	"unicode/utf8"

	pb "github.com/stavedb/stave/api/stave/v1"
	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/internal/syscmd"
)

func importFromProto(r *pb.ImportRequest) catalog.Command {
	out := syscmd.ImportBatch{
		Import: importIDFromProto(r.GetImport()), Skip: r.GetSkip(), Last: r.GetLast(),
		Tables:     convertEach(r.GetTables(), importTableFromProto),
		Databases:  convertEach(r.GetDatabases(), func(d *pb.Database) catalog.Database { return *DatabaseFromProto(d) }),
		Partitions: convertEach(r.GetPartitions(), importPartitionFromProto),
		KeyValues:  convertEach(r.GetKeyValues(), importKeyValueFromProto),
		IDCounters: convertEach(r.GetIdCounters(), importCounterFromProto),
	}
	if r.Counters != nil {
		out.Counters = catalog.Some(importCountersFromProto(r.Counters))
	}
	return out
}

func importToProto(c syscmd.ImportBatch) *pb.ImportRequest {
	out := &pb.ImportRequest{
		Import: importIDToProto(c.Import), Skip: c.Skip, Last: c.Last,
		Databases:  convertEach(c.Databases, func(d catalog.Database) *pb.Database { return DatabaseToProto(&d) }),
		Tables:     convertEach(c.Tables, importTableToProto),
		Partitions: convertEach(c.Partitions, importPartitionToProto),
		KeyValues:  convertEach(c.KeyValues, importKeyValueToProto),
		IdCounters: convertEach(c.IDCounters, importCounterToProto),
	}
	if c.Counters.Set {
		out.Counters = importCountersToProto(c.Counters.V)
	}
	return out
}

func importCountersFromProto(p *pb.ImportCounters) syscmd.ImportCounters {
	return syscmd.ImportCounters{
		NextTable: catalog.TableID(p.GetNextTableId()), NextPartition: catalog.PartitionID(p.GetNextPartitionId()),
		NextLeaderEpoch: catalog.LeaderEpoch(p.GetNextLeaderEpoch()),
	}
}

func importCountersToProto(c syscmd.ImportCounters) *pb.ImportCounters {
	return &pb.ImportCounters{
		NextTableId: uint64(c.NextTable), NextPartitionId: uint64(c.NextPartition), NextLeaderEpoch: int32(c.NextLeaderEpoch),
	}
}

func importTableToProto(t syscmd.ImportTable) *pb.ImportTable {
	return &pb.ImportTable{Table: TableToProto(&t.Table), Finished: t.Finished}
}

// importTableFromProto converts a table row of an export. It does not check that the table has a
// schema, because the catalog checks that.
func importTableFromProto(p *pb.ImportTable) syscmd.ImportTable {
	return syscmd.ImportTable{Table: *uncheckedTableFromProto(p.GetTable()), Finished: p.GetFinished()}
}

func importPartitionToProto(r syscmd.ImportPartition) *pb.ImportPartition {
	return &pb.ImportPartition{
		TableId: uint64(r.Table), PartitionId: uint64(r.ID), Name: r.Name, BucketCount: r.Buckets, Legacy: r.Legacy,
		LayoutEpoch: uint64(r.Epoch), CreateTimeMs: int64(r.CreateTime), Past: r.Past, Origin: originToProto(r.Origin),
	}
}

func importPartitionFromProto(p *pb.ImportPartition) syscmd.ImportPartition {
	return syscmd.ImportPartition{
		Table: catalog.TableID(p.GetTableId()), ID: catalog.PartitionID(p.GetPartitionId()), Name: p.GetName(),
		Buckets: p.GetBucketCount(),
		Legacy:  p.GetLegacy(), Epoch: catalog.Epoch(p.GetLayoutEpoch()),
		CreateTime: catalog.Millis(p.GetCreateTimeMs()), Past: p.GetPast(), Origin: originFromProto(p.GetOrigin()),
	}
}

func importKeyValueToProto(r syscmd.ImportKeyValue) *pb.ImportKeyValue {
	if utf8.Valid(r.Value) {
		return &pb.ImportKeyValue{Key: r.Key, Content: &pb.ImportKeyValue_Text{Text: string(r.Value)}, Version: r.Version}
	}
	return &pb.ImportKeyValue{Key: r.Key, Content: &pb.ImportKeyValue_Value{Value: r.Value}, Version: r.Version}
}

func importKeyValueFromProto(p *pb.ImportKeyValue) syscmd.ImportKeyValue {
	value := p.GetValue()
	if text := p.GetText(); text != "" {
		value = []byte(text)
	}
	return syscmd.ImportKeyValue{Key: p.GetKey(), Value: value, Version: p.GetVersion()}
}

func importCounterToProto(r syscmd.ImportCounter) *pb.ImportCounter {
	return &pb.ImportCounter{Name: r.Name, Next: r.Next}
}

func importCounterFromProto(p *pb.ImportCounter) syscmd.ImportCounter {
	return syscmd.ImportCounter{Name: p.GetName(), Next: p.GetNext()}
}
