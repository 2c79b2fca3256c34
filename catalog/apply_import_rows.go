package catalog

import "bytes"

func (im *importer) partitions() *Error {
	for i := range im.c.Partitions {
		im.position++
		if err := im.partition(&im.c.Partitions[i]); err != nil {
			return err
		}
	}
	return nil
}

func (im *importer) partition(r *ImportPartition) *Error {
	t, ok := im.tx.s.tableIDs.get(r.Table)
	if !ok || t.Dropped {
		return refuse(ErrTableNotExist, "table id %d of imported partition '%s' does not exist", r.Table, r.Name)
	}
	if r.Past {
		return im.past(t, r)
	}
	if have, ok := im.tx.s.Partition(t.ID, r.Name); ok {
		if have.ID != r.ID || have.Buckets != r.Buckets || have.Legacy != r.Legacy || have.Epoch != r.Epoch || have.Created != r.Created {
			return refuse(ErrPartitionAlreadyExists, "partition '%s' of table %s already exists with id %d and differs from the import", r.Name, t.Path, have.ID)
		}
		return nil
	}
	if t.Import != im.c.Import {
		return refuse(ErrInvalidTable, "partition '%s' is imported into table %s, which this import did not create", r.Name, t.Path)
	}
	if err := im.checkPartition(t, r); err != nil {
		return err
	}
	p := &Partition{
		ID: r.ID, Table: r.Table, Name: r.Name, Buckets: r.Buckets, Legacy: r.Legacy, Imported: true,
		Epoch: r.Epoch, Created: r.Created,
		CreatedAt: im.tx.rev, Revision: im.tx.rev,
	}
	im.tx.putPartition(nil, p)
	im.tx.s.cluster.NextPartition = max(im.tx.s.cluster.NextPartition, p.ID+1)
	return nil
}

// past imports the bucket count of a partition that was dropped at the source.
func (im *importer) past(t *Table, r *ImportPartition) *Error {
	if n, ok := im.tx.s.PastCount(t.ID, r.Name); ok && n == r.Buckets {
		return nil
	}
	if t.Import != im.c.Import {
		return refuse(ErrInvalidTable, "past partition '%s' is imported into table %s, which this import did not create", r.Name, t.Path)
	}
	if _, ok := im.tx.s.Partition(t.ID, HistoricalPartition); !ok {
		return refuse(ErrPartitionNotExists, "past partition '%s' is imported into table %s, which has no historical partition", r.Name, t.Path)
	}
	if name, err := partitionName(t, t.Spec(&Partition{Name: r.Name}), false); err != nil || name != r.Name || name == HistoricalPartition {
		return refuse(ErrPartitionSpecInvalid, "name '%s' of an imported past partition is not valid for table %s", r.Name, t.Path)
	}
	if r.Buckets < 1 {
		return refuse(ErrInvalidTable, "bucket count %d of past partition '%s' is below 1", r.Buckets, r.Name)
	}
	if err := checkFirstCount(t, r); err != nil {
		return err
	}
	im.tx.putPast(im.tx.partitions(t.ID), PastPartition{t.ID, r.Name, r.Buckets})
	return nil
}

func (im *importer) checkPartition(t *Table, r *ImportPartition) *Error {
	if !t.Partitioned() {
		return refuse(ErrTableNotPartitioned, "partition '%s' is imported into table %s, which is not partitioned", r.Name, t.Path)
	}
	spec := t.Spec(&Partition{Name: r.Name})
	if name, err := partitionName(t, spec, false); err != nil || name != r.Name {
		return refuse(ErrPartitionSpecInvalid, "name '%s' of an imported partition is not valid for table %s", r.Name, t.Path)
	}
	if other, ok := im.tx.s.partIDs.get(r.ID); ok {
		return refuse(ErrPartitionAlreadyExists, "id %d of imported partition '%s' belongs to partition '%s'", r.ID, r.Name, other.Name)
	}
	if r.ID > maxImportedID {
		return refuseLimit(ErrTooLarge, maxImportedID, uint64(r.ID), "id %d of imported partition '%s' is above %d", r.ID, r.Name, uint64(maxImportedID))
	}
	if d, ok := im.tx.s.droppedParts.get(r.ID); ok {
		return refuse(ErrPartitionAlreadyExists, "id %d of imported partition '%s' belonged to partition '%s', which was dropped at revision %d", r.ID, r.Name, d.Name, d.Revision)
	}
	if r.ID < im.row.BasePartition {
		return refuse(ErrPartitionAlreadyExists, "id %d of imported partition '%s' was used here before the import", r.ID, r.Name)
	}
	limits := im.tx.s.Limits(t.Database())
	if n := im.tx.s.PartitionCount(t.ID) + 1; uint64(n) > uint64(limits.Partitions) {
		return refuseLimit(ErrPartitionMaxNum, uint64(limits.Partitions), uint64(n),
			"Exceed the maximum number of partitions for table %s, only allow %d partitions.", t.Path, limits.Partitions)
	}
	switch {
	case r.Epoch > t.Epoch:
		return refuse(ErrInvalidTable, "partition '%s' has layout epoch %d, table %s is at %d", r.Name, r.Epoch, t.Path, t.Epoch)
	case r.Legacy && r.Buckets != 0:
		return refuse(ErrInvalidTable, "legacy partition '%s' has bucket count %d, want none", r.Name, r.Buckets)
	case r.Legacy && t.Epoch > 0 && !t.LegacyCount.Set:
		return refuse(ErrStaleMetadata, "legacy partition '%s' of table %s at layout epoch %d, whose row has no legacy count", r.Name, t.Path, t.Epoch)
	case r.Legacy:
		return nil
	case r.Buckets < 1:
		return refuse(ErrStaleMetadata, "partition '%s' has neither a bucket count nor the legacy mark", r.Name)
	case uint32(r.Buckets) > limits.Buckets:
		return tooManyBuckets(r.Buckets, limits)
	}
	return checkFirstCount(t, r)
}

// checkFirstCount refuses a partition with another count than its table if the table was never rescaled. Requests that
// name no count are served for such a table, because all its partitions have had the same count. The historical
// partition may have another one: its rows are found by the counts of other partitions.
func checkFirstCount(t *Table, r *ImportPartition) *Error {
	if t.Epoch == 0 && r.Buckets != t.Buckets && r.Name != HistoricalPartition {
		return refuse(ErrInvalidTable, "partition '%s' has %d buckets, table %s has %d and was never rescaled", r.Name, r.Buckets, t.Path, t.Buckets)
	}
	return nil
}

func (im *importer) keyValues() *Error {
	for _, r := range im.c.KeyValues {
		im.position++
		if err := checkKey(r.Key); err != nil {
			return err
		}
		if err := checkValue(r.Value); err != nil {
			return err
		}
		if r.Version < 1 || r.Version > maxImportedID {
			return refuse(ErrInvalidArgument, "version %d of imported key %q is not in 1..%d", r.Version, r.Key, uint64(maxImportedID))
		}
		if have, ok := im.tx.s.kv.get(r.Key); ok {
			if have.Version != r.Version || !bytes.Equal(have.Value, r.Value) || have.Session != 0 {
				return conflict(have.Version, "key %q already exists and differs from the import", r.Key)
			}
			continue
		}
		im.tx.putKeyValue(nil, &KeyValue{
			Key: r.Key, Value: r.Value, Version: r.Version, CreatedAt: im.tx.rev, Revision: im.tx.rev, Wall: im.tx.s.cluster.Wall,
		})
	}
	return nil
}

func (im *importer) idCounters() *Error {
	for _, r := range im.c.IDCounters {
		im.position++
		if r.Name == "" || r.Next > 1<<63-1 {
			return refuse(ErrInvalidArgument, "imported counter %q with next id %d is invalid", r.Name, r.Next)
		}
		if err := checkText("counter name", r.Name, maxNameBytes); err != nil {
			return err
		}
		old, ok := im.tx.s.counters.get(r.Name)
		if ok && old.Next >= r.Next {
			continue
		}
		im.tx.putCounter(old, &Counter{Name: r.Name, Next: max(r.Next, im.tx.s.cluster.CounterFloor), Revision: im.tx.rev})
	}
	return nil
}

// counters raises the id counters to the source's.
func (im *importer) counters() *Error {
	if !im.c.Counters.Set {
		return nil
	}
	const highest = maxImportedID
	v, cl := im.c.Counters.V, &im.tx.s.cluster
	if v.NextTable > highest || v.NextPartition > highest {
		return refuseLimit(ErrTooLarge, highest, max(uint64(v.NextTable), uint64(v.NextPartition)), "imported id counters are above %d", uint64(highest))
	}
	before := im.tx.clusterRow()
	cl.NextTable = max(cl.NextTable, v.NextTable)
	cl.NextPartition = max(cl.NextPartition, v.NextPartition)
	if *before != *cl {
		im.tx.change(before, im.tx.clusterRow())
	}
	return nil
}
