package syscmd

import (
	"github.com/stavedb/stave/catalog"
)

// MaxImportRows is the maximum number of rows in one ImportBatch.
const MaxImportRows = 65_536

// maxImportedID limits the IDs, epochs and versions of imported rows. The cluster's counters
// continue from the imported values, and the limit keeps them from overflowing.
const maxImportedID = 1 << 62

// ImportBatch adds rows from an export. A row is skipped if an identical row already exists. Any
// other conflict rejects the whole batch.
type ImportBatch struct {
	Import catalog.ImportID
	// Skip is the number of rows that precede this batch in the export.
	Skip uint64
	// Last marks the final batch, which completes the import and makes its tables usable. If
	// Result.More is true, some tables remain, and the batch must be sent again.
	Last       bool
	Counters   catalog.Opt[ImportCounters]
	Databases  []catalog.Database
	Tables     []ImportTable
	Partitions []ImportPartition
	KeyValues  []ImportKeyValue
	IDCounters []ImportCounter
}

// ImportCounters holds the ID counters of the source cluster.
type ImportCounters struct {
	NextTable     catalog.TableID
	NextPartition catalog.PartitionID
	// NextLeaderEpoch is the lowest leader epoch that an imported bucket may get. It exceeds all epochs of the
	// source cluster, whose log positions a lake or a reader may still hold.
	NextLeaderEpoch catalog.LeaderEpoch `since:"1"`
}

// ImportTable is a table from an export. Finished is true if the export contains no further
// partitions of the table.
type ImportTable struct {
	Table    catalog.Table
	Finished bool
}

// ImportPartition is a partition from an export. Its replicas are assigned when the import of its
// table is complete.
type ImportPartition struct {
	Table      catalog.TableID
	ID         catalog.PartitionID
	Name       string
	Buckets    int32
	Legacy     bool
	Epoch      catalog.Epoch
	CreateTime catalog.Millis
	// Past is true if the partition was dropped, in which case only Name and Buckets are kept. In
	// the export, such a row must come after the table's historical partition.
	Past bool
	// Origin is that of a resharded partition. Its revision is ignored.
	Origin *catalog.Origin `since:"1"`
}

// ImportKeyValue is a key-value row of an export.
type ImportKeyValue struct {
	Key     string
	Value   []byte
	Version uint64
}

// ImportCounter is a named counter of an export.
type ImportCounter struct {
	Name string
	Next uint64
}
