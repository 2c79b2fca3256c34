package catalog

import "github.com/stavedb/stave/internal/msgpack"

// CreateDatabase creates a database.
type CreateDatabase struct {
	Name        string
	Comment     string
	Properties  []Property
	IfNotExists bool
}

func (v *CreateDatabase) fields(c *msgpack.Codec) {
	c.Record(4)
	c.String(&v.Name)
	c.String(&v.Comment)
	records(c, &v.Properties)
	c.Bool(&v.IfNotExists)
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

func (v *AlterDatabase) fields(c *msgpack.Codec) {
	c.Record(6)
	c.String(&v.Name)
	opt(c, &v.Comment, (*msgpack.Codec).String)
	records(c, &v.Set)
	texts(c, &v.Reset)
	c.Bool(&v.IfExists)
	opt(c, &v.ExpectedRevision, msgpack.Uint[Revision])
}

// DropDatabase removes a database; with Cascade also its tables.
type DropDatabase struct {
	Name     string
	Cascade  bool
	IfExists bool
}

func (v *DropDatabase) fields(c *msgpack.Codec) {
	c.Record(3)
	c.String(&v.Name)
	c.Bool(&v.Cascade)
	c.Bool(&v.IfExists)
}

// NewColumn is a column to be created; its id is allocated. Type may be any text
// that ParseDataType reads, as "INT" or "decimal(10, 2) not null".
type NewColumn struct {
	Name    string
	Type    DataType
	Comment string
}

func (v *NewColumn) fields(c *msgpack.Codec) {
	c.Record(3)
	c.String(&v.Name)
	msgpack.Str(c, &v.Type)
	c.String(&v.Comment)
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

func (v *CreateTable) fields(c *msgpack.Codec) {
	c.Record(11)
	c.Repeated(&v.Table)
	c.String(&v.Comment)
	records(c, &v.Columns)
	texts(c, &v.PrimaryKey)
	texts(c, &v.PartitionKeys)
	texts(c, &v.BucketKeys)
	opt(c, &v.Buckets, msgpack.Int[int32])
	records(c, &v.Properties)
	records(c, &v.CustomProperties)
	c.Bool(&v.IfNotExists)
	c.Int32(&v.ReplicationFactor)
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

func (v *AlterTable) fields(c *msgpack.Codec) {
	c.Record(8)
	c.Repeated(&v.Table)
	opt(c, &v.TableID, msgpack.Uint[TableID])
	records(c, &v.AddColumns)
	records(c, &v.Set)
	texts(c, &v.Reset)
	opt(c, &v.Comment, (*msgpack.Codec).String)
	c.Bool(&v.IfExists)
	opt(c, &v.ExpectedRevision, msgpack.Uint[Revision])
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

func (v *RescaleTable) fields(c *msgpack.Codec) {
	c.Record(5)
	c.Repeated(&v.Table)
	opt(c, &v.TableID, msgpack.Uint[TableID])
	c.Int32(&v.Buckets)
	opt(c, &v.ExpectedEpoch, msgpack.Uint[Epoch])
	c.Bool(&v.Propagated)
}

// DropTable removes a table with its partitions.
type DropTable struct {
	Table    string
	TableID  Opt[TableID]
	IfExists bool
}

func (v *DropTable) fields(c *msgpack.Codec) {
	c.Record(3)
	c.Repeated(&v.Table)
	opt(c, &v.TableID, msgpack.Uint[TableID])
	c.Bool(&v.IfExists)
}

// PartitionSpec gives a value to each partition key, in any order.
type PartitionSpec []Property

func (v *PartitionSpec) fields(c *msgpack.Codec) {
	list(c, (*[]Property)(v), Fields)
}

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

func (v *CreatePartitions) fields(c *msgpack.Codec) {
	c.Record(6)
	c.Repeated(&v.Table)
	opt(c, &v.TableID, msgpack.Uint[TableID])
	records(c, &v.Specs)
	c.Bool(&v.IfNotExists)
	list(c, &v.Assignment, servers)
	c.Bool(&v.Automatic)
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

func (v *DropPartitions) fields(c *msgpack.Codec) {
	c.Record(5)
	c.Repeated(&v.Table)
	opt(c, &v.TableID, msgpack.Uint[TableID])
	records(c, &v.Specs)
	list(c, &v.IDs, msgpack.Uint[PartitionID])
	c.Bool(&v.IfExists)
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

func (v *ImportBatch) fields(c *msgpack.Codec) {
	c.Record(9)
	v.Import.fields(c)
	c.Uint64(&v.Skip)
	c.Bool(&v.Last)
	opt(c, &v.Counters, Fields)
	records(c, &v.Databases)
	records(c, &v.Tables)
	records(c, &v.Partitions)
	records(c, &v.KeyValues)
	records(c, &v.IDCounters)
}

// ImportCounters are the source's id counters.
type ImportCounters struct {
	NextTable     TableID
	NextPartition PartitionID
}

func (v *ImportCounters) fields(c *msgpack.Codec) {
	c.Record(2)
	msgpack.Uint(c, &v.NextTable)
	msgpack.Uint(c, &v.NextPartition)
}

// ImportTable is a table row of an export. Finished says that no partition of
// it follows.
type ImportTable struct {
	Table    Table
	Finished bool
}

func (v *ImportTable) fields(c *msgpack.Codec) {
	c.Record(2)
	v.Table.fields(c)
	c.Bool(&v.Finished)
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

func (v *ImportPartition) fields(c *msgpack.Codec) {
	c.Record(8)
	msgpack.Uint(c, &v.Table)
	msgpack.Uint(c, &v.ID)
	c.String(&v.Name)
	c.Int32(&v.Buckets)
	c.Bool(&v.Legacy)
	msgpack.Uint(c, &v.Epoch)
	msgpack.Int(c, &v.Created)
	c.Bool(&v.Past)
}

// ImportKeyValue is a key-value row of an export.
type ImportKeyValue struct {
	Key     string
	Value   []byte
	Version uint64
}

func (v *ImportKeyValue) fields(c *msgpack.Codec) {
	c.Record(3)
	c.String(&v.Key)
	c.Blob(&v.Value)
	c.Uint64(&v.Version)
}

// ImportCounter is a named counter of an export.
type ImportCounter struct {
	Name string
	Next uint64
}

func (v *ImportCounter) fields(c *msgpack.Codec) {
	c.Record(2)
	c.String(&v.Name)
	c.Uint64(&v.Next)
}
