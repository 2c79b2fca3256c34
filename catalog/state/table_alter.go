package state

import (
	"slices"
	"strings"

	"github.com/stavedb/stave/catalog"
)

func (tx *Txn) alterTable(c catalog.AlterTable) (catalog.Result, *catalog.Error) {
	t, err := tx.findTable(c.Table, c.TableID)
	if err != nil {
		if c.IfExists && err.Code == catalog.ErrTableNotExist {
			return catalog.Result{}, nil
		}
		return catalog.Result{}, err
	}
	if err := checkMutable(t); err != nil {
		return catalog.Result{}, err
	}
	if c.ExpectedRevision.Set && c.ExpectedRevision.V != t.Revision {
		return catalog.Result{}, conflict(uint64(t.Revision),
			"table %s is at revision %d, expected %d", c.Table, t.Revision, c.ExpectedRevision.V)
	}
	if len(c.AddColumns) > 0 && len(c.Set)+len(c.Reset) > 0 {
		return catalog.Result{}, reject(catalog.ErrInvalidAlterTable,
			"table %s: columns and properties cannot be altered in one request", c.Table)
	}

	setsBuckets := slices.ContainsFunc(c.Set, func(p catalog.Property) bool { return p.Key == propBucketNum })
	if setsBuckets || slices.Contains(c.Reset, propBucketNum) {
		return catalog.Result{}, reject(catalog.ErrInvalidAlterTable,
			"'%s' of table %s is not a property; rescale the table to change its bucket count", propBucketNum, t.Path)
	}

	tx.addWork(tableSize(t)) // the whole table is validated again, even if the command is then rejected
	n := *t
	if err := addColumns(&n, c.AddColumns); err != nil {
		return catalog.Result{}, err
	}
	if err := alterTableProperties(&n, c.Set, c.Reset); err != nil {
		return catalog.Result{}, err
	}
	if n.Epoch > 0 && n.LakeFixesCount() && !t.LakeFixesCount() {
		return catalog.Result{}, reject(catalog.ErrInvalidAlterTable,
			"table %s was rescaled (layout epoch %d) and cannot be tiered to %s, which requires a fixed bucket count",
			t.Path, t.Epoch, t.LakeFormat())
	}

	if err := tx.alterLake(t, &n); err != nil {
		return catalog.Result{}, err
	}

	n.Comment = c.Comment.Or(t.Comment)
	if err := checkString("comment", n.Comment, maxComment); err != nil {
		return catalog.Result{}, err
	}

	sameProperties := slices.EqualFunc(n.Properties, t.Properties, sameProperty) &&
		slices.Equal(n.CustomProperties, t.CustomProperties)
	if len(c.AddColumns) == 0 && n.Comment == t.Comment && sameProperties {
		return catalog.Result{}, nil
	}

	limits := tx.state.Limits(t.Database())
	// This command does not change the bucket count, so allow the current count even if the limit
	// has since been lowered.
	limits.Buckets = max(limits.Buckets, uint32(t.Buckets))
	if hasAutomaticReplication(&n) && !hasAutomaticReplication(t) { // an outage must not lower the factor
		n.Replication = max(tx.automaticReplication(), min(t.Replication, defaultReplication))
	}
	if err := validateTable(&n, limits); err != nil {
		return catalog.Result{}, err
	}
	if err := tx.checkReplicationChange(t, &n, limits); err != nil {
		return catalog.Result{}, err
	}

	if err := checkNewSchedule(t, &n); err != nil {
		return catalog.Result{}, err
	}

	if err := tx.checkPreviewCurrent(t, &n); err != nil {
		return catalog.Result{}, err
	}

	historical, err := tx.historicalRow(&n)
	if err != nil {
		return catalog.Result{}, err
	}

	n.Revision = tx.rev
	n.UpdateTime = tx.state.cluster.Wall
	tx.putTable(t, &n)
	tx.createHistorical(historical)
	return catalog.Result{
		Changed:     true,
		Table:       catalog.Some(n.ID),
		BucketCount: n.Buckets,
		LayoutEpoch: n.Epoch,
	}, nil
}

// checkPreviewCurrent rejects a change that can expire partitions if the leader has checked it against an earlier version
// of the table. Two changes that are harmless alone can expire partitions together.
func (tx *Txn) checkPreviewCurrent(t, altered *catalog.Table) *catalog.Error {
	isOutdated := tx.previewed.Set && t.Revision > tx.previewed.V
	canExpire := altered.AutoPartitioned() && !slices.EqualFunc(altered.Properties, t.Properties, sameProperty)
	if isOutdated && canExpire {
		return reject(catalog.ErrBusy,
			"table %s changed after the request was checked; nothing was changed, so retry it", t.Path)
	}
	return nil
}

// PreviewAlter returns table t with the properties that c would give it. It returns false only if c is invalid whatever
// the limits and the tablet servers are, because those can change before c is applied.
func (*State) PreviewAlter(t *catalog.Table, c catalog.AlterTable) (*catalog.Table, bool) {
	altered := *t
	if err := alterTableProperties(&altered, c.Set, c.Reset); err != nil {
		return nil, false
	}
	if hasAutomaticReplication(&altered) {
		altered.Replication = max(t.Replication, defaultReplication)
	}
	if err := validateTable(&altered, catalog.MaxLimits()); err != nil {
		return nil, false
	}
	return &altered, checkNewSchedule(t, &altered) == nil
}

// maxTableBytes limits the size of a table row, which grows by a copy of all columns with each schema
// version. A row is written as a whole, so even a failover step takes time proportional to its size.
const maxTableBytes = 16 << 20

// addColumns creates the next schema version.
func addColumns(t *catalog.Table, add []catalog.NewColumn) *catalog.Error {
	if len(add) == 0 {
		return nil
	}
	if err := checkColumnCount(len(t.Schema().Columns) + len(add)); err != nil {
		return err
	}

	have := columnsByName(t.Schema().Columns)
	for _, c := range add {
		if have[c.Name] != nil {
			return reject(catalog.ErrInvalidAlterTable, "column %s already exists in table %s", c.Name, t.Path)
		}
	}

	columns, err := newColumns(t.Schema().Columns, t.NextColumn, add)
	if err != nil {
		return err
	}

	for _, c := range columns[len(have):] {
		if !c.Type.Nullable() {
			return reject(catalog.ErrInvalidAlterTable, "column %s: an added column must be nullable, but is %s", c.Name, c.Type)
		}
	}

	next := t.Schema().ID + 1
	t.Schemas = append(slices.Clip(slices.Clone(t.Schemas)), catalog.Schema{ID: next, Columns: columns})
	t.NextColumn += catalog.ColumnID(len(add))
	if size := tableSize(t); size > maxTableBytes {
		return rejectLimit(catalog.ErrTooLarge, maxTableBytes, uint64(size),
			"table %s would take %d bytes with %d schema versions, limit %d", t.Path, size, next, maxTableBytes)
	}
	return nil
}

// alterTableProperties applies each change to either the table properties or the custom properties,
// depending on the property's key.
func alterTableProperties(t *catalog.Table, set []catalog.Property, reset []string) *catalog.Error {
	// table properties and custom properties each have their own limit
	if n := max(len(set), len(reset)); n > 2*maxProperties {
		return rejectLimit(catalog.ErrTooLarge, 2*maxProperties, uint64(n),
			"%d properties to set or reset exceed the limit of %d", n, 2*maxProperties)
	}

	var own, custom []catalog.Property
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
			continue
		}
		// Resetting an option such as bucket.key must not appear to have changed the routing.
		if _, ok := catalog.PropertyValue(t.CustomProperties, k); !ok {
			if err := checkRoutingOption(catalog.Property{Key: k}); err != nil {
				return err
			}
		}
		customReset = append(customReset, k)
	}

	props, err := alterProperties(t.Properties, own, ownReset)
	if err != nil {
		return err
	}

	for _, p := range own {
		if err := checkAlterable(t, p.Key, props); err != nil {
			return err
		}
	}

	for _, k := range ownReset {
		if err := checkAlterable(t, k, props); err != nil {
			return err
		}
	}

	t.Properties = props
	t.CustomProperties, err = alterProperties(t.CustomProperties, custom, customReset)
	return err
}

// checkAlterable returns an error if a command changes a property that is fixed when the
// table is created.
func checkAlterable(t *catalog.Table, key string, after []catalog.Property) *catalog.Error {
	was, had := catalog.PropertyValue(t.Properties, key)
	is, has := catalog.PropertyValue(after, key)
	if had == has && sameProperty(catalog.Property{Key: key, Value: was}, catalog.Property{Key: key, Value: is}) {
		return nil
	}

	rule, known := propertyRules[key]
	if !known {
		return unknownProperty(key)
	}
	if rule.schedule && t.AutoPartitioned() {
		return reject(catalog.ErrInvalidAlterTable, "property '%s' of table %s cannot be altered while '%s' is true",
			key, t.Path, catalog.PropAutoEnabled)
	}
	if !rule.alterable && !rule.schedule {
		return reject(catalog.ErrInvalidAlterTable, "property '%s' of table %s cannot be altered", key, t.Path)
	}
	return nil
}

func isTableProperty(key string) bool {
	return strings.HasPrefix(key, tablePropertyPrefix)
}
