package state

import (
	"bytes"
	"math"
	"slices"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/catalog/internal/tablerules"
	"github.com/stavedb/stave/catalog/internal/tree"
	"github.com/stavedb/stave/internal/base/plural"
	"github.com/stavedb/stave/internal/syscmd"
)

func (im *importer) importPartitions() *catalog.Error {
	for i := range im.batch.Partitions {
		im.position++
		if err := im.importPartition(&im.batch.Partitions[i]); err != nil {
			return err
		}
	}
	return nil
}

func (im *importer) importPartition(r *syscmd.ImportPartition) *catalog.Error {
	t, ok := tree.Get(&im.tx.state.tableIDs, r.Table)
	if !ok || t.Dropped {
		return reject(catalog.ErrTableNotExist, "table ID %d of imported partition '%s' does not exist", r.Table, r.Name)
	}
	if r.Past {
		return im.importPast(t, r)
	}
	if have, ok := im.tx.state.Partition(t.ID, r.Name); ok {
		if have.ID != r.ID || have.Buckets != r.Buckets || have.Legacy != r.Legacy || have.Epoch != r.Epoch ||
			have.CreateTime != r.CreateTime {
			return reject(catalog.ErrPartitionAlreadyExists,
				"partition '%s' of table %s already exists with ID %d and differs from the import", r.Name, t.Path, have.ID)
		}
		return nil
	}
	if t.Import != im.batch.Import {
		return reject(catalog.ErrInvalidTable,
			"cannot import partition '%s' into table %s, which this import did not create", r.Name, t.Path)
	}

	if err := im.checkPartition(t, r); err != nil {
		return err
	}

	p := &catalog.Partition{
		ID: r.ID, Table: r.Table, Name: r.Name, Buckets: r.Buckets, Legacy: r.Legacy, Imported: true,
		Epoch: r.Epoch, CreateTime: r.CreateTime,
		CreateRevision: im.tx.rev, Revision: im.tx.rev, Origin: im.importOrigin(r.Origin),
	}
	im.tx.putPartition(nil, p)
	im.tx.state.cluster.NextPartition = max(im.tx.state.cluster.NextPartition, p.ID+1)
	return nil
}

// importOrigin returns the origin of a resharded row, which may be nil. A revision of the source cluster has no meaning
// in this one, so the reshard counts as committed now.
func (im *importer) importOrigin(o *catalog.Origin) *catalog.Origin {
	if o == nil {
		return nil
	}
	return &catalog.Origin{Source: o.Source, Buckets: o.Buckets, Revision: im.tx.rev}
}

// importPast imports the bucket count of a partition that was dropped in the source cluster.
func (im *importer) importPast(t *catalog.Table, r *syscmd.ImportPartition) *catalog.Error {
	if n, ok := im.tx.state.PastCount(t.ID, r.Name); ok && n == r.Buckets {
		return nil
	}
	if t.Import != im.batch.Import {
		return reject(catalog.ErrInvalidTable,
			"cannot import past partition '%s' into table %s, which this import did not create", r.Name, t.Path)
	}
	if _, ok := im.tx.state.Partition(t.ID, catalog.HistoricalPartition); !ok {
		return reject(catalog.ErrPartitionNotExists,
			"cannot import past partition '%s' into table %s, which has no historical partition", r.Name, t.Path)
	}

	spec := t.Spec(&catalog.Partition{Name: r.Name})
	name, err := partitionName(t, spec, false)
	if err != nil || name != r.Name || name == catalog.HistoricalPartition {
		return reject(catalog.ErrPartitionSpecInvalid,
			"name '%s' of an imported past partition is not valid for table %s", r.Name, t.Path)
	}
	if r.Buckets < 1 {
		return reject(catalog.ErrInvalidTable, "bucket count %d of past partition '%s' must be at least 1", r.Buckets, r.Name)
	}

	if err := checkFirstCount(t, r); err != nil {
		return err
	}

	im.tx.putPast(im.tx.ownPartitions(t.ID), catalog.PastPartition{Table: t.ID, Name: r.Name, Buckets: r.Buckets})
	return nil
}

func (im *importer) checkPartition(t *catalog.Table, r *syscmd.ImportPartition) *catalog.Error {
	if !t.Partitioned() {
		return reject(catalog.ErrTableNotPartitioned,
			"cannot import partition '%s' into table %s, which is not partitioned", r.Name, t.Path)
	}

	spec := t.Spec(&catalog.Partition{Name: r.Name})
	if name, err := partitionName(t, spec, false); err != nil || name != r.Name {
		return reject(catalog.ErrPartitionSpecInvalid,
			"name '%s' of an imported partition is not valid for table %s", r.Name, t.Path)
	}
	if other, ok := tree.Get(&im.tx.state.partIDs, r.ID); ok {
		return reject(catalog.ErrPartitionAlreadyExists,
			"ID %d of imported partition '%s' belongs to partition '%s'", r.ID, r.Name, other.Name)
	}
	if r.ID > maxImportedID {
		return rejectLimit(catalog.ErrTooLarge, maxImportedID, uint64(r.ID),
			"ID %d of imported partition '%s' exceeds the limit of %d", r.ID, r.Name, uint64(maxImportedID))
	}

	if d := im.tx.state.partitionRecord(r.ID); d != nil {
		return reject(catalog.ErrPartitionAlreadyExists,
			"ID %d of imported partition '%s' belonged to partition '%s', which was dropped at revision %d", r.ID,
			r.Name, d.Name, d.Revision)
	}
	if r.ID < im.row.BasePartition {
		return reject(catalog.ErrPartitionAlreadyExists,
			"ID %d of imported partition '%s' was already used in this cluster", r.ID, r.Name)
	}

	limits := im.tx.state.Limits(t.Database())
	if n := im.tx.state.PartitionCount(t.ID) + 1; uint64(n) > uint64(limits.Partitions) {
		return rejectLimit(catalog.ErrPartitionMaxNum, uint64(limits.Partitions), uint64(n),
			"table %s would exceed its limit of %s", t.Path, plural.Count(limits.Partitions, "partition"))
	}

	switch {
	case r.Epoch > t.Epoch:
		return reject(catalog.ErrInvalidTable,
			"partition '%s' has layout epoch %d, table %s is at %d", r.Name, r.Epoch, t.Path, t.Epoch)
	case r.Legacy && r.Buckets != 0:
		return reject(catalog.ErrInvalidTable, "legacy partition '%s' has bucket count %d, want none", r.Name, r.Buckets)
	case r.Legacy && t.Epoch > 0 && !t.LegacyCount.Set:
		return reject(catalog.ErrStaleMetadata,
			"partition '%s' is a legacy partition, but table %s is at layout epoch %d and has no legacy count",
			r.Name, t.Path, t.Epoch)
	case r.Legacy:
		return nil
	case r.Buckets < 1:
		return reject(catalog.ErrStaleMetadata, "partition '%s' has no bucket count and is not marked as legacy", r.Name)
	case uint32(r.Buckets) > limits.Buckets:
		return tablerules.TooManyBuckets(r.Buckets, limits)
	}
	return checkFirstCount(t, r)
}

// checkFirstCount verifies that a partition has the same bucket count as its table, if the table
// was never rescaled. Such a table accepts requests that specify no bucket count, which is only
// safe if all its partitions have the same count. The historical partition is exempt, because its
// rows are located by using the bucket counts of other partitions.
func checkFirstCount(t *catalog.Table, r *syscmd.ImportPartition) *catalog.Error {
	if t.Epoch == 0 && r.Buckets != t.Buckets && r.Name != catalog.HistoricalPartition {
		return reject(catalog.ErrInvalidTable,
			"partition '%s' has %d buckets, table %s has %d and was never rescaled", r.Name, r.Buckets, t.Path, t.Buckets)
	}
	return nil
}

func (im *importer) importKeyValues() *catalog.Error {
	for _, r := range im.batch.KeyValues {
		im.position++
		if err := checkKey(r.Key); err != nil {
			return err
		}
		if err := checkValue(r.Value); err != nil {
			return err
		}
		if r.Version < 1 || r.Version > maxImportedID {
			return reject(catalog.ErrInvalidArgument,
				"version %d of imported key %q is out of range 1..%d", r.Version, r.Key, uint64(maxImportedID))
		}

		if have, ok := tree.Get(&im.tx.state.kv, r.Key); ok {
			mayBeRaised := im.tx.state.cluster.Level >= uniqueVersionsLevel && have.Version > r.Version
			hasImportedVersion := have.Version == r.Version || mayBeRaised
			if !hasImportedVersion || !bytes.Equal(have.Value, r.Value) || have.Session != 0 {
				return conflict(have.Version, "key %q already exists and differs from the import", r.Key)
			}
			continue
		}

		version := max(r.Version, im.tx.state.nextVersion(nil)) // this cluster may have had the key before
		im.tx.putKeyValue(nil, &catalog.KeyValue{
			Key: r.Key, Value: r.Value, Version: version, CreateRevision: im.tx.rev, Revision: im.tx.rev,
			UpdateTime: im.tx.state.cluster.Wall,
		})
	}
	return nil
}

func (im *importer) importIDCounters() *catalog.Error {
	for _, r := range im.batch.IDCounters {
		im.position++
		if r.Name == "" || r.Next > 1<<63-1 {
			return reject(catalog.ErrInvalidArgument, "imported counter %q with next ID %d is invalid", r.Name, r.Next)
		}
		if err := checkString("counter name", r.Name, maxNameBytes); err != nil {
			return err
		}

		old, ok := tree.Get(&im.tx.state.counters, r.Name)
		if ok && old.Next >= r.Next {
			continue
		}

		im.tx.putCounter(old,
			&catalog.Counter{Name: r.Name, Next: max(r.Next, im.tx.state.cluster.CounterFloor), Revision: im.tx.rev})
	}
	return nil
}

// maxImportedEpoch leaves half of the 32-bit range for the leader epochs of the importing cluster.
const maxImportedEpoch = 1 << 30

// NextLeaderEpoch returns syscmd.ImportCounters.NextLeaderEpoch for an export. Like a restore, it skips the epochs that
// this cluster may issue afterward. It visits every bucket.
func (s *State) NextLeaderEpoch() catalog.LeaderEpoch {
	return catalog.LeaderEpoch(min(s.highestEpoch()+epochGap, math.MaxInt32))
}

// raiseCounters raises this cluster's ID counters to the source cluster's values.
func (im *importer) raiseCounters() *catalog.Error {
	if !im.batch.Counters.Set {
		return nil
	}

	const highest = maxImportedID
	v := im.batch.Counters.V
	cl := &im.tx.state.cluster
	if v.NextTable > highest || v.NextPartition > highest {
		return rejectLimit(catalog.ErrTooLarge, highest, max(uint64(v.NextTable), uint64(v.NextPartition)),
			"imported ID counters exceed the limit of %d", uint64(highest))
	}

	if v.NextLeaderEpoch > maxImportedEpoch {
		return rejectLimit(catalog.ErrTooLarge, maxImportedEpoch, uint64(v.NextLeaderEpoch),
			"imported leader epoch %d exceeds the limit of %d", v.NextLeaderEpoch, maxImportedEpoch)
	}

	before := im.tx.clusterRow()
	cl.EpochFloor = max(cl.EpochFloor, int32(v.NextLeaderEpoch))
	cl.NextTable = max(cl.NextTable, v.NextTable)
	cl.NextPartition = max(cl.NextPartition, v.NextPartition)
	if *before != *cl {
		im.tx.recordChange(before, im.tx.clusterRow())
	}
	return nil
}

// maxImportedColumn is the maximum value of an imported table's column ID counter.
const maxImportedColumn = 1 << 30

// newImportedTable validates an exported table with the same rules as CreateTable, and returns a
// copy that shares no memory with the command. The caller sets the IDs, times and Import.
func newImportedTable(t *catalog.Table, limits catalog.Limits) (*catalog.Table, *catalog.Error) {
	n := &catalog.Table{
		Path: t.Path, Comment: t.Comment, NextColumn: t.NextColumn, Buckets: t.Buckets, Epoch: t.Epoch,
		LegacyCount: t.LegacyCount, Replication: t.Replication,
		PrimaryKey: slices.Clone(t.PrimaryKey), PartitionKeys: slices.Clone(t.PartitionKeys),
		BucketKeys: slices.Clone(t.BucketKeys),
	}

	if err := checkString("comment", t.Comment, maxComment); err != nil {
		return nil, err
	}

	var err *catalog.Error
	n.Schemas, err = importedSchemas(t)
	if err != nil {
		return nil, err
	}
	if err := tablerules.ResolveKeys(n); err != nil {
		return nil, err
	}

	if err := checkVersions(n); err != nil {
		return nil, err
	}

	n.Properties, err = tablerules.SortedProperties("properties", t.Properties)
	if err != nil {
		return nil, err
	}

	n.CustomProperties, err = tablerules.SortedProperties("custom properties", t.CustomProperties)
	if err != nil {
		return nil, err
	}

	// Do not apply the other defaults, because they would restore properties that were reset in the
	// source cluster. A table that states no replication factor at all has the default of Fluss.
	if tablerules.HasAutomaticReplication(n) && n.Replication == 0 {
		n.Properties = tablerules.SetProperty(n.Properties, catalog.Property{Key: catalog.PropReplication, Value: "1"})
	}
	if err := checkLayout(t, limits); err != nil {
		return nil, err
	}
	if err := tablerules.Validate(n, limits); err != nil {
		return nil, err
	}
	return n, nil
}

func importedSchemas(t *catalog.Table) ([]catalog.Schema, *catalog.Error) {
	if len(t.Schemas) == 0 {
		return nil, reject(catalog.ErrInvalidTable, "imported table %s has no schema", t.Path)
	}

	out := make([]catalog.Schema, 0, len(t.Schemas))
	for i, s := range t.Schemas {
		if int(s.ID) != i+1 {
			return nil, reject(catalog.ErrInvalidTable, "imported table %s: schema %d has ID %d", t.Path, i+1, s.ID)
		}

		add := make([]catalog.NewColumn, len(s.Columns))
		for j, c := range s.Columns {
			outOfOrder := j > 0 && c.ID <= s.Columns[j-1].ID
			if c.ID >= t.NextColumn || outOfOrder {
				return nil, reject(catalog.ErrInvalidTable,
					"imported table %s: column %s has ID %d, want increasing IDs below %d", t.Path, c.Name, c.ID, t.NextColumn)
			}
			add[j] = catalog.NewColumn{Name: c.Name, Type: c.Type, Comment: c.Comment}
		}

		columns, err := tablerules.NewColumns(nil, 0, add)
		if err != nil {
			return nil, err
		}

		for j := range columns {
			columns[j].ID = s.Columns[j].ID
		}
		out = append(out, catalog.Schema{ID: s.ID, Columns: columns})
	}
	return out, nil
}

// checkVersions checks that each schema version starts with the columns of the previous version, so
// that every version contains the key columns. It makes key columns NOT NULL in all versions.
func checkVersions(t *catalog.Table) *catalog.Error {
	primary := tablerules.SetOf(t.PrimaryKey)
	for i := 1; i < len(t.Schemas); i++ {
		was := t.Schemas[i-1].Columns
		is := t.Schemas[i].Columns
		for j, c := range was {
			if j < len(is) && primary[c.Name] {
				is[j].Type = is[j].Type.NotNull()
			}
			if j >= len(is) || is[j].ID != c.ID || is[j].Name != c.Name || is[j].Type != c.Type {
				return reject(catalog.ErrInvalidTable, "imported table %s: schema %d does not keep column %s %s with ID %d", t.Path,
					t.Schemas[i].ID, c.Name, c.Type, c.ID)
			}
		}
	}
	return nil
}

// tableDifference returns the name of the first field in which an existing table differs from the
// imported row. It returns "" if no field differs. Revisions, wall time, placement and Import are
// not compared.
func tableDifference(have, row *catalog.Table) string {
	same := func(a, b catalog.Schema) bool { return a.ID == b.ID && slices.Equal(a.Columns, b.Columns) }
	entry := func(a, b catalog.LayoutEntry) bool {
		return a.Epoch == b.Epoch && a.Buckets == b.Buckets && a.UpdateTime == b.UpdateTime
	}
	for _, f := range []struct {
		name string
		same bool
	}{
		{"id", have.ID == row.ID},
		{"bucket count", have.Buckets == row.Buckets},
		{"layout epoch", have.Epoch == row.Epoch},
		{"legacy count", have.LegacyCount == row.LegacyCount},
		{"layout history", slices.EqualFunc(have.History, row.History, entry)},
		{"columns", slices.EqualFunc(have.Schemas, row.Schemas, same) && have.NextColumn == row.NextColumn},
		{"primary key", slices.Equal(have.PrimaryKey, row.PrimaryKey)},
		{"partition keys", slices.Equal(have.PartitionKeys, row.PartitionKeys)},
		{"bucket keys", slices.Equal(have.BucketKeys, row.BucketKeys)},
		{"properties", slices.EqualFunc(have.Properties, row.Properties, tablerules.SameProperty)},
		{"custom properties", slices.Equal(have.CustomProperties, row.CustomProperties)},
		{"comment", have.Comment == row.Comment},
		{"creation time", have.CreateTime == row.CreateTime},
	} {
		if !f.same {
			return f.name
		}
	}
	return ""
}

// checkLayout checks that the layout history has increasing epochs and ends at the current layout.
// It also checks that a table at epoch 0 has no legacy count.
func checkLayout(t *catalog.Table, limits catalog.Limits) *catalog.Error {
	if t.Epoch > maxImportedID || t.NextColumn > maxImportedColumn {
		return reject(catalog.ErrInvalidTable,
			"imported table %s: layout epoch %d or column counter %d is too high, limits %d and %d",
			t.Path, t.Epoch, t.NextColumn, uint64(maxImportedID), maxImportedColumn)
	}
	wasResharded := t.Origin != nil
	if !t.Partitioned() && t.Epoch != 0 && !wasResharded {
		return reject(catalog.ErrInvalidTable,
			"imported table %s is not partitioned and is at layout epoch %d, want 0", t.Path, t.Epoch)
	}
	if t.LegacyCount.Set && t.LegacyCount.V > 0 && uint32(t.LegacyCount.V) > limits.Buckets {
		return tablerules.TooManyBuckets(t.LegacyCount.V, limits)
	}
	if len(t.History) == 0 {
		return reject(catalog.ErrInvalidTable, "imported table %s has no layout history", t.Path)
	}

	for i, e := range t.History {
		outOfOrder := i > 0 && e.Epoch <= t.History[i-1].Epoch
		if e.Buckets < 1 || outOfOrder {
			return reject(catalog.ErrInvalidTable,
				"imported table %s: layout history entry %d has epoch %d and %d buckets", t.Path, i, e.Epoch, e.Buckets)
		}
		if err := checkString("actor", e.Actor, maxNameBytes); err != nil {
			return err
		}
	}

	if last := t.History[len(t.History)-1]; last.Epoch != t.Epoch || last.Buckets != t.Buckets {
		return reject(catalog.ErrInvalidTable,
			"imported table %s: layout history ends at epoch %d with %s, the table is at %d with %d",
			t.Path, last.Epoch, plural.Count(last.Buckets, "bucket"), t.Epoch, t.Buckets)
	}
	if t.LegacyCount.Set && (t.Epoch == 0 || t.LegacyCount.V < 1) {
		return reject(catalog.ErrInvalidTable,
			"imported table %s has legacy count %d at layout epoch %d", t.Path, t.LegacyCount.V, t.Epoch)
	}
	return nil
}
