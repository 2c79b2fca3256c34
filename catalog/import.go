package catalog

// ImportID identifies an import by the incarnation and revision of its source.
type ImportID struct {
	Incarnation Incarnation
	Revision    Revision
}

// String returns "number-random@revision".
func (i ImportID) String() string { return i.Incarnation.String() + "@" + utoa(uint64(i.Revision)) }

// Import is the record of an import in progress.
type Import struct {
	ID ImportID
	// Rows is the number of rows imported so far. An interrupted import resumes after that many
	// rows.
	Rows uint64
	// BaseTable and BasePartition are the values of the table and partition ID counters when the
	// import started. Lower IDs were already used by this cluster and cannot be imported.
	BaseTable     TableID
	BasePartition PartitionID
	Tables        []TableID // tables that are still being imported
	Revision      Revision
	hashed
}
