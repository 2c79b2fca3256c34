package routing

// Enumerate returns all partitions of the table with their bucket counts, ordered by ID, in the
// form that Buckets expects. It never returns a partial list. It returns ErrPartialLayout if the
// layout is incomplete, and catalog.ErrStaleMetadata if the bucket count of any partition is
// unknown.
func (l *Layout) Enumerate() ([]PartitionBuckets, error) {
	list, err := l.Partitions()
	if err != nil {
		return nil, err
	}
	out := make([]PartitionBuckets, len(list))
	for i, p := range list {
		if p.Err != nil {
			return nil, p.Err
		}
		out[i] = PartitionBuckets{ID: p.ID, Name: p.Name, Count: p.Count}
	}
	return out, nil
}

// TableBuckets returns all buckets of the table, grouped by partition. It returns the same errors
// as Enumerate.
func (l *Layout) TableBuckets() ([]TableBucket, error) {
	list, err := l.Enumerate()
	if err != nil {
		return nil, err
	}
	var out []TableBucket
	for _, b := range Buckets(l.table.ID, list) {
		out = append(out, b)
	}
	return out, nil
}

// BucketCount returns the bucket count that writers must use for the named partition. For an
// unpartitioned table, pass the empty name. It never falls back to the table's default count: it
// returns an *UnknownPartitionError if the partition is not in the layout, and
// catalog.ErrStaleMetadata if its count is unknown.
func (l *Layout) BucketCount(partition string) (int32, error) {
	p, ok := l.Partition(partition)
	if !ok {
		return 0, &UnknownPartitionError{Table: l.table.Path, Name: partition}
	}
	return p.Count, p.Err
}
