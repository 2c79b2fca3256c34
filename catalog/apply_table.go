package catalog

import (
	"slices"
	"strings"
)

// findTable resolves a path with an optional id. A table with another id counts as
// absent.
func (tx *Txn) findTable(path string, id Opt[TableID]) (*Table, *Error) {
	t, ok := tx.s.tables.get(path)
	if !ok {
		if _, _, err := splitPath(path); err != nil {
			return nil, err
		}
		return nil, refuse(ErrTableNotExist, "table %s does not exist", path)
	}
	if id.Set && id.V != t.ID {
		return nil, refuse(ErrTableNotExist, "table %s with id %d does not exist; the current id is %d", path, id.V, t.ID)
	}
	return t, nil
}

func mutable(t *Table) *Error {
	if t.Importing() {
		return refuse(ErrTableImporting, "table %s is being imported; if the import was cut short, run it again or drop the table", t.Path)
	}
	return nil
}

// mutablePartitioned refuses tables that are not partitioned or are importing.
func (tx *Txn) mutablePartitioned(t *Table) *Error {
	if !t.Partitioned() {
		return refuse(ErrTableNotPartitioned, "table %s is not partitioned", t.Path)
	}
	return mutable(t)
}

func (tx *Txn) createTable(c CreateTable) (Result, *Error) {
	database, _, err := splitPath(c.Table)
	if err != nil {
		return Result{}, err
	}
	if !tx.s.databases.has(database) {
		return Result{}, refuse(ErrDatabaseNotExist, "database %s does not exist", database)
	}
	if t, ok := tx.s.tables.get(c.Table); ok {
		if c.IfNotExists {
			return Result{IDs: []IDRange{{uint64(t.ID), 1}}, Count: t.Buckets, Epoch: uint64(t.Epoch)}, nil
		}
		return Result{}, exists(ErrTableAlreadyExist, uint64(t.ID), "table %s already exists with id %d", c.Table, t.ID)
	}
	limits := tx.s.Limits(database)
	t, err := newTable(c, limits)
	if err != nil {
		return Result{}, err
	}
	cl := &tx.s.cluster
	t.ID = cl.NextTable
	t.Created, t.Wall, t.CreatedAt, t.Revision = cl.Wall, cl.Wall, tx.rev, tx.rev
	t.History = []LayoutEntry{{Epoch: 0, Buckets: t.Buckets, Revision: tx.rev, Wall: cl.Wall}}
	if !t.Partitioned() {
		p := tx.placer(limits)
		bytes, err := p.reserve(t, t.Buckets)
		if err != nil {
			return Result{}, err
		}
		// applyMeasured would reject the table too, but only after its placement is built.
		if err := tx.s.roomFor(database, tableSize(t)+bytes); err != nil {
			return Result{}, err
		}
		t.Placement = p.build(new(Placement), uint64(t.ID), t, t.Buckets)
	}
	historical, err := tx.historicalRow(t)
	if err != nil {
		return Result{}, err
	}
	cl.NextTable++
	tx.putTable(nil, t)
	tx.createHistorical(historical)
	return Result{Changed: true, IDs: []IDRange{{uint64(t.ID), 1}}, Count: t.Buckets}, nil
}

func (tx *Txn) alterTable(c AlterTable) (Result, *Error) {
	t, err := tx.findTable(c.Table, c.TableID)
	if err != nil {
		if c.IfExists && err.Code == ErrTableNotExist {
			return Result{}, nil
		}
		return Result{}, err
	}
	if err := mutable(t); err != nil {
		return Result{}, err
	}
	if c.ExpectedRevision.Set && c.ExpectedRevision.V != t.Revision {
		return Result{}, conflict(uint64(t.Revision), "table %s is at revision %d, expected %d", c.Table, t.Revision, c.ExpectedRevision.V)
	}
	if len(c.AddColumns) > 0 && len(c.Set)+len(c.Reset) > 0 {
		return Result{}, refuse(ErrInvalidAlterTable, "table %s: columns and properties cannot be altered in one request", c.Table)
	}
	if slices.ContainsFunc(c.Set, func(p Property) bool { return p.Key == propBucketNum }) || slices.Contains(c.Reset, propBucketNum) {
		return Result{}, refuse(ErrInvalidAlterTable, "'%s' of table %s is not a property: use table rescale, which sets the bucket count", propBucketNum, t.Path)
	}
	n := *t
	if err := n.addColumns(c.AddColumns); err != nil {
		return Result{}, err
	}
	if err := n.alterProperties(c.Set, c.Reset); err != nil {
		return Result{}, err
	}
	if n.Epoch > 0 && n.lakeFixesCount() && !t.lakeFixesCount() {
		return Result{}, refuse(ErrInvalidAlterTable, "table %s was rescaled (layout epoch %d) and cannot be tiered to %s, whose tables have one bucket count forever",
			t.Path, t.Epoch, t.LakeFormat())
	}
	n.Comment = c.Comment.Or(t.Comment)
	if err := checkText("comment", n.Comment, maxComment); err != nil {
		return Result{}, err
	}
	if len(c.AddColumns) == 0 && n.Comment == t.Comment && slices.Equal(n.Properties, t.Properties) &&
		slices.Equal(n.CustomProperties, t.CustomProperties) {
		return Result{}, nil
	}
	limits := tx.s.Limits(t.Database())
	// The bucket count is not altered here: a limit that was lowered since must
	// not block other changes.
	limits.Buckets = max(limits.Buckets, uint32(t.Buckets))
	if err := validateTable(&n, limits); err != nil {
		return Result{}, err
	}
	historical, err := tx.historicalRow(&n)
	if err != nil {
		return Result{}, err
	}
	n.Revision, n.Wall = tx.rev, tx.s.cluster.Wall
	tx.putTable(t, &n)
	tx.createHistorical(historical)
	return Result{Changed: true, IDs: []IDRange{{uint64(n.ID), 1}}, Count: n.Buckets, Epoch: uint64(n.Epoch)}, nil
}

// addColumns makes the next schema version.
func (t *Table) addColumns(add []NewColumn) *Error {
	if len(add) == 0 {
		return nil
	}
	if err := checkColumnCount(len(t.Schema().Columns) + len(add)); err != nil {
		return err
	}
	for _, c := range add {
		if columnIndex(t.Schema().Columns, c.Name) >= 0 {
			return refuse(ErrInvalidAlterTable, "column %s already exists in table %s", c.Name, t.Path)
		}
		if typ, err := ParseDataType(string(c.Type)); err == nil && !typ.Nullable() {
			return refuse(ErrInvalidAlterTable, "column %s: an added column must be nullable, but is %s", c.Name, typ)
		}
	}
	columns, err := newColumns(t.Schema().Columns, t.NextColumn, add)
	if err != nil {
		return err
	}
	next := t.Schema().ID + 1
	t.Schemas = append(slices.Clip(slices.Clone(t.Schemas)), Schema{ID: next, Columns: columns})
	t.NextColumn += ColumnID(len(add))
	return nil
}

// alterProperties routes each key to the table's or the custom properties.
func (t *Table) alterProperties(set []Property, reset []string) *Error {
	if n := max(len(set), len(reset)); n > 2*maxProperties { // each of the two lists has its own limit
		return refuseLimit(ErrTooLarge, 2*maxProperties, uint64(n), "%d properties to set or reset are above %d", n, 2*maxProperties)
	}
	var own, custom []Property
	var ownReset, customReset []string
	for _, p := range set {
		if isTableProperty(p.Key) {
			own = append(own, p)
		} else {
			custom = append(custom, p)
		}
	}
	for _, k := range reset {
		if isTableProperty(k) {
			ownReset = append(ownReset, k)
		} else {
			customReset = append(customReset, k)
		}
	}
	props, err := alterProperties(t.Properties, own, ownReset)
	if err != nil {
		return err
	}
	for _, p := range own {
		if err := t.alterable(p.Key, props); err != nil {
			return err
		}
	}
	for _, k := range ownReset {
		if err := t.alterable(k, props); err != nil {
			return err
		}
	}
	t.Properties = props
	t.CustomProperties, err = alterProperties(t.CustomProperties, custom, customReset)
	return err
}

// alterable refuses to change a property that is fixed at creation.
func (t *Table) alterable(key string, after []Property) *Error {
	was, had := PropertyValue(t.Properties, key)
	is, has := PropertyValue(after, key)
	if had == has && was == is {
		return nil
	}
	rule, known := propertyRules[key]
	if !known {
		return refuse(ErrInvalidConfig, "'%s' is not a table property", key)
	}
	if !rule.alterable {
		return refuse(ErrInvalidAlterTable, "property '%s' of table %s cannot be altered", key, t.Path)
	}
	return nil
}

func isTableProperty(key string) bool {
	return strings.HasPrefix(key, tablePropertyPrefix)
}

func (tx *Txn) rescaleTable(c RescaleTable) (Result, *Error) {
	t, err := tx.findTable(c.Table, c.TableID)
	if err != nil {
		return Result{}, err
	}
	if c.ExpectedEpoch.Set && c.ExpectedEpoch.V != t.Epoch {
		return Result{}, conflict(uint64(t.Epoch), "table %s is at layout epoch %d, expected %d", t.Path, t.Epoch, c.ExpectedEpoch.V)
	}
	if err := t.checkRescale(c.Buckets, tx.s.Limits(t.Database())); err != nil {
		return Result{}, err
	}
	if t.PropagatesRescale() && !c.Propagated && c.Buckets != t.Buckets {
		return Result{}, refuse(ErrInvalidAlterTable, "table %s is tiered to paimon: rescale the lake table first, then retry with propagated set", t.Path).because(ReasonLakeNotRescaled)
	}
	r := Result{IDs: []IDRange{{uint64(t.ID), 1}}, Count: c.Buckets, Epoch: uint64(t.Epoch)}
	if c.Buckets == t.Buckets {
		return r, nil
	}
	n := *t
	if t.Epoch == 0 && !t.LegacyCount.Set {
		n.LegacyCount = Some(t.Buckets)
	}
	n.Epoch++
	n.Buckets, n.Revision, n.Wall = c.Buckets, tx.rev, tx.s.cluster.Wall
	n.History = tx.appendHistory(t, LayoutEntry{Epoch: n.Epoch, Buckets: n.Buckets, Revision: tx.rev, Wall: n.Wall})
	tx.putTable(t, &n)
	r.Epoch, r.Changed = uint64(n.Epoch), true
	return r, nil
}

// CheckRescale returns the error with which a rescale of the table to a bucket
// count would be refused because of the table's row or the limit, or nil: an
// *Error with ErrInvalidAlterTable, ErrTableImporting, ErrBucketMaxNum or
// ErrInvalidConfig.
func (t *Table) CheckRescale(buckets int32, limit uint32) error {
	if err := t.checkRescale(buckets, Limits{Buckets: limit}); err != nil {
		return err
	}
	return nil
}

func (t *Table) checkRescale(buckets int32, limits Limits) *Error {
	if !t.Partitioned() {
		return refuse(ErrInvalidAlterTable, "table %s is not partitioned: its bucket count is fixed at creation", t.Path)
	}
	if err := mutable(t); err != nil {
		return err
	}
	if buckets < 1 {
		return refuse(ErrInvalidAlterTable, "bucket count %d is below 1", buckets)
	}
	if uint32(buckets) > limits.Buckets {
		return tooManyBuckets(buckets, limits)
	}
	if t.lakeFixesCount() {
		return refuse(ErrInvalidAlterTable, "table %s is tiered to %s, whose tables have one bucket count forever", t.Path, t.LakeFormat())
	}
	for _, key := range []string{propPaimonBucket, propPaimonBucketBare} {
		if v, ok := PropertyValue(t.CustomProperties, key); ok {
			return refuse(ErrInvalidConfig, "table %s has property '%s' = '%s', which only a rescale may set", t.Path, key, v)
		}
	}
	return nil
}

// lakeFixesCount reports whether the table is tiered to a lake that cannot follow
// a rescale.
func (t *Table) lakeFixesCount() bool {
	format := t.LakeFormat()
	return t.lakeEnabled() && (format == "iceberg" || format == "hudi" || format == "lance")
}

// PropagatesRescale reports whether a rescale has to reach the lake table first
// (RescaleTable.Propagated). A Paimon table without a bucket key has no count: its
// bucket option is -1, a mode that setting a count would end.
func (t *Table) PropagatesRescale() bool {
	return t.lakeEnabled() && t.LakeFormat() == "paimon" && len(t.BucketKeys) > 0
}

// appendHistory returns the history with one more entry. Beyond maxHistory,
// epochs that no partition was created at are dropped.
func (tx *Txn) appendHistory(t *Table, e LayoutEntry) []LayoutEntry {
	h := make([]LayoutEntry, 0, len(t.History)+1)
	if len(t.History) < maxHistory {
		return append(append(h, t.History...), e)
	}
	set, _ := tx.s.parts.get(t.ID)
	for _, old := range t.History {
		if set != nil && set.perEpoch.has(old.Epoch) {
			h = append(h, old)
		}
	}
	return append(h, e)
}
