package catalog

// HistoricalPartition is the name of the partition that serves lookups for dropped partitions. It
// exists while the table property PropHistorical is true.
const HistoricalPartition = "__historical__"

// PastPartition records the bucket count of a dropped partition. It is kept only for tables that
// have a historical partition. Lookups need the count to find the bucket of a row.
type PastPartition struct {
	Table TableID
	Name  string
	// Buckets is the effective bucket count of the last partition with this name, or 0 if it is
	// unknown.
	Buckets int32
}
