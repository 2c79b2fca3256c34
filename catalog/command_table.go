package catalog

// CreateDatabase creates a database.
type CreateDatabase struct {
	Name        string
	Comment     string
	Properties  []Property
	IfNotExists bool
}

// AlterDatabase changes comment and properties; Set is applied before Reset.
type AlterDatabase struct {
	Name     string
	Comment  Opt[string]
	Set      []Property
	Reset    []string
	IfExists bool
	// ExpectedRevision refuses the change if the database changed since.
	ExpectedRevision Opt[Revision]
}

// DropDatabase removes a database; with Cascade also its tables.
type DropDatabase struct {
	Name     string
	Cascade  bool
	IfExists bool
}

// NewColumn is a column to be created; its id is allocated. Type may be any text
// that ParseDataType reads, as "INT" or "decimal(10, 2) not null".
type NewColumn struct {
	Name    string
	Type    DataType
	Comment string
}

// CreateTable creates a table. Result: IDs holds the table id, Count its buckets.
type CreateTable struct {
	// Table is "database.table".
	Table            string
	Comment          string
	Columns          []NewColumn
	PrimaryKey       []string
	PartitionKeys    []string
	BucketKeys       []string
	Buckets          Opt[int32] // default 1; Some[int32](4) for four
	Properties       []Property // keys with prefix "table."
	CustomProperties []Property
	IfNotExists      bool
	// ReplicationFactor is the number of replicas of each bucket, 1 to 128. It is stored as the
	// property PropReplication. Zero means the value of that property, or 1 if it is not set. If
	// both are set and differ, the command fails with ErrInvalidConfig.
	ReplicationFactor int32
}

// AlterTable either adds columns, or sets and resets properties.
type AlterTable struct {
	Table            string
	TableID          Opt[TableID]
	AddColumns       []NewColumn
	Set              []Property
	Reset            []string
	Comment          Opt[string]
	IfExists         bool
	ExpectedRevision Opt[Revision]
}

// RescaleTable sets the default bucket count of a partitioned table and raises
// its layout epoch by one. Existing partitions keep their counts. Setting the
// current count changes nothing. Result: Count and Epoch afterwards.
type RescaleTable struct {
	Table         string
	TableID       Opt[TableID]
	Buckets       int32
	ExpectedEpoch Opt[Epoch]
	// Propagated says that the lake table was rescaled first. It is required if
	// Table.PropagatesRescale is true.
	Propagated bool
}

// DropTable removes a table with its partitions.
type DropTable struct {
	Table    string
	TableID  Opt[TableID]
	IfExists bool
}

// PartitionSpec gives a value to each partition key, in any order.
type PartitionSpec []Property

// CreatePartitions creates partitions, all or none, with the table's bucket count
// at apply. Result: IDs in the order of Specs, including existing partitions if
// IfNotExists is set; Count and Epoch of the last partition.
type CreatePartitions struct {
	Table       string
	TableID     Opt[TableID]
	Specs       []PartitionSpec
	IfNotExists bool
	// Assignment, if not empty, is used for every spec instead of the computed
	// assignment. A majority of each bucket's servers must be live, untagged and not
	// draining; they form the ISR. No server may be tagged PermanentOffline.
	Assignment [][]ServerID
	// Automatic marks a proposal of the leader task for automatic partitions.
	Automatic bool
}

// DropPartitions removes partitions, all or none. Specs and IDs may be given
// together: then IDs[i] must be the current id of Specs[i].
type DropPartitions struct {
	Table    string
	TableID  Opt[TableID]
	Specs    []PartitionSpec
	IDs      []PartitionID
	IfExists bool
}

// ImportBatch adds rows of an export. Identical rows are skipped; any other
// conflict refuses the whole batch.
type ImportBatch struct {
	Import ImportID
	// Skip is how many rows of the file were sent before this batch.
	Skip uint64
	// Last ends the import: its tables become usable.
	Last       bool
	Counters   Opt[ImportCounters]
	Databases  []Database
	Tables     []ImportTable
	Partitions []ImportPartition
	KeyValues  []ImportKeyValue
	IDCounters []ImportCounter
}

// ImportCounters are the source's id counters.
type ImportCounters struct {
	NextTable     TableID
	NextPartition PartitionID
}

// ImportTable is a table row of an export. Finished says that no partition of
// it follows.
type ImportTable struct {
	Table    Table
	Finished bool
}

// ImportPartition is a partition row of an export. Its buckets are placed again
// once the import of its table has ended.
type ImportPartition struct {
	Table   TableID
	ID      PartitionID
	Name    string
	Buckets int32
	Legacy  bool
	Epoch   Epoch
	Created Millis
	// Past: the partition was dropped, and only Name and Buckets are kept of it.
	// The historical partition of its table comes before it.
	Past bool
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
