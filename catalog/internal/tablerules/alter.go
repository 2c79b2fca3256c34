package tablerules

import (
	"slices"
	"strings"

	"github.com/stavedb/stave/catalog"
)

// CheckMutable rejects a table that is being imported.
func CheckMutable(t *catalog.Table) *catalog.Error {
	if t.Importing() {
		return reject(catalog.ErrTableImporting,
			"table %s is being imported; if the import was interrupted, run it again or drop the table", t.Path)
	}
	if t.Returning {
		return reject(catalog.ErrBusy, "table %s is being undropped; retry in a few seconds", t.Path)
	}
	return nil
}

// AddColumns creates the next schema version.
func AddColumns(t *catalog.Table, add []catalog.NewColumn) *catalog.Error {
	if err := checkColumnCount(len(t.Schema().Columns) + len(add)); err != nil {
		return err
	}

	have := columnsByName(t.Schema().Columns)
	for _, c := range add {
		if have[c.Name] != nil {
			return reject(catalog.ErrInvalidAlterTable, "column %s already exists in table %s", c.Name, t.Path)
		}
	}

	columns, err := NewColumns(t.Schema().Columns, t.NextColumn, add)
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
	return nil
}

// AlterTableProperties applies each change to either the table properties or the custom properties,
// depending on the property's key.
func AlterTableProperties(t *catalog.Table, set []catalog.Property, reset []string) *catalog.Error {
	// table properties and custom properties each have their own limit
	if n := max(len(set), len(reset)); n > 2*MaxProperties {
		return rejectLimit(catalog.ErrTooLarge, 2*MaxProperties, uint64(n),
			"%d properties to set or reset exceed the limit of %d", n, 2*MaxProperties)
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

	props, err := AlterProperties(t.Properties, own, ownReset)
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
	t.CustomProperties, err = AlterProperties(t.CustomProperties, custom, customReset)
	return err
}

// checkAlterable returns an error if a command changes a property that is fixed when the
// table is created.
func checkAlterable(t *catalog.Table, key string, after []catalog.Property) *catalog.Error {
	was, had := catalog.PropertyValue(t.Properties, key)
	is, has := catalog.PropertyValue(after, key)
	if had == has && SameProperty(catalog.Property{Key: key, Value: was}, catalog.Property{Key: key, Value: is}) {
		return nil
	}

	rule, known := propertyRules[key]
	if !known {
		return nil // Validate checks the key
	}
	if rule.frozenBy != "" && t.BoolProperty(rule.frozenBy) {
		return reject(catalog.ErrInvalidAlterTable, "property '%s' of table %s cannot be altered while '%s' is true",
			key, t.Path, rule.frozenBy)
	}
	if !rule.alterable && rule.frozenBy == "" {
		return reject(catalog.ErrInvalidAlterTable, "property '%s' of table %s cannot be altered", key, t.Path)
	}
	return nil
}

func isTableProperty(key string) bool {
	return strings.HasPrefix(key, tablePropertyPrefix)
}

// CheckNewSchedule checks a change that enables automatic partitioning. The default retention must not apply to a
// table that may have partitions already.
func CheckNewSchedule(old, t *catalog.Table) *catalog.Error {
	if old.AutoPartitioned() || !t.AutoPartitioned() {
		return nil
	}
	if err := checkAutoKeyType(t); err != nil {
		return err
	}
	if t.Property(catalog.PropAutoRetention) != "" {
		return nil
	}
	return reject(catalog.ErrInvalidAlterTable,
		"enabling '%s' on table %s requires '%s': the number of past partitions to keep, or -1 to keep all",
		catalog.PropAutoEnabled, t.Path, catalog.PropAutoRetention)
}

// CheckRescale returns an error if the table cannot be rescaled to the given bucket count. The
// limit argument is the maximum bucket count. The error has code
// ErrInvalidAlterTable, ErrTableImporting, ErrBucketMaxNum or ErrInvalidConfig.
func CheckRescale(t *catalog.Table, buckets int32, limit uint32) *catalog.Error {
	if !t.Partitioned() {
		return reject(catalog.ErrInvalidAlterTable,
			"table %s is not partitioned, so it has no future partitions to rescale; reshard it instead", t.Path)
	}
	if err := CheckMutable(t); err != nil {
		return err
	}
	if buckets < 1 {
		return reject(catalog.ErrInvalidAlterTable, "bucket count %d must be at least 1", buckets)
	}
	if uint32(buckets) > limit {
		return TooManyBuckets(buckets, catalog.Limits{Buckets: limit})
	}
	if LakeFixesCount(t) {
		return reject(catalog.ErrInvalidAlterTable,
			"table %s is tiered to %s, which requires a fixed bucket count", t.Path, t.LakeFormat())
	}
	return nil
}

// LakeFixesCount reports whether the table is tiered to a lake format that does not support
// changing the bucket count.
func LakeFixesCount(t *catalog.Table) bool {
	format := t.LakeFormat()
	fixesCount := format == "iceberg" || format == "hudi" || format == "lance"
	return t.LakeEnabled() && fixesCount
}
