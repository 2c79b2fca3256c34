package tablerules

import (
	"slices"
	"strconv"
	"strings"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/catalog/datatype"
	"github.com/stavedb/stave/internal/base/timepattern"
)

var reservedColumns = []string{
	"__offset", "__timestamp", "__bucket", "_change_type", "_log_offset", "_commit_timestamp",
}

// NewTable builds the row of a new table and runs all checks that do not depend on other rows. The
// caller sets the ID, times and placement. The replication factor applies unless the command has one.
func NewTable(c catalog.CreateTable, limits catalog.Limits, replication int32) (*catalog.Table, *catalog.Error) {
	t := &catalog.Table{Path: c.Table, Comment: c.Comment, Replication: replication}
	if err := CheckString("comment", c.Comment, MaxCommentBytes); err != nil {
		return nil, err
	}

	columns, err := NewColumns(nil, 0, c.Columns)
	if err != nil {
		return nil, err
	}

	t.Schemas = []catalog.Schema{{ID: 1, Columns: columns}}
	t.NextColumn = catalog.ColumnID(len(columns))
	t.PrimaryKey = slices.Clone(c.PrimaryKey)
	t.PartitionKeys = slices.Clone(c.PartitionKeys)
	t.BucketKeys = slices.Clone(c.BucketKeys)
	if err := ResolveKeys(t); err != nil {
		return nil, err
	}

	t.Properties, err = SortedProperties("properties", c.Properties)
	if err != nil {
		return nil, err
	}

	target, _ := t.SizeTarget()
	t.Buckets = c.Buckets.Or(target.Clamp(1))

	t.CustomProperties, err = SortedProperties("custom properties", c.CustomProperties)
	if err != nil {
		return nil, err
	}
	if err := setReplication(t, c.ReplicationFactor); err != nil {
		return nil, err
	}

	fillDefaults(t)
	if err := Validate(t, limits); err != nil {
		return nil, err
	}
	if err := checkAutoKeyType(t); err != nil {
		return nil, err
	}
	return t, nil
}

// NewColumns appends columns to a schema. It assigns consecutive column IDs, starting with the
// given ID.
func NewColumns(
	have []catalog.Column, next catalog.ColumnID, add []catalog.NewColumn,
) ([]catalog.Column, *catalog.Error) {
	if err := checkColumnCount(len(have) + len(add)); err != nil {
		return nil, err
	}

	out := slices.Clone(have)
	seen := make(map[string]bool, len(have)+len(add))
	for _, c := range have {
		seen[c.Name] = true
	}

	for _, c := range add {
		if c.Name == "" {
			return nil, reject(catalog.ErrInvalidTable, "a column name is empty")
		}
		if err := CheckString("column name", c.Name, MaxNameBytes); err != nil {
			return nil, err
		}
		if err := CheckString("comment of column "+c.Name, c.Comment, MaxCommentBytes); err != nil {
			return nil, err
		}

		if name, rest, ok := datatype.CutQuotedName(c.Name); ok && rest == "" {
			return nil, reject(catalog.ErrInvalidTable, "column name %s must not be enclosed in backticks; use %q", c.Name, name)
		}
		if slices.Contains(reservedColumns, c.Name) {
			return nil, reject(catalog.ErrInvalidTable,
				"column name %s is reserved; the reserved names are %s", c.Name, strings.Join(reservedColumns, ", "))
		}

		typ, err := datatype.Parse(string(c.Type))
		if err != nil {
			return nil, reject(catalog.ErrInvalidTable, "column %s: %s", c.Name, err)
		}
		if seen[c.Name] {
			return nil, reject(catalog.ErrInvalidTable, "duplicate column %s", c.Name)
		}

		seen[c.Name] = true
		out = append(out, catalog.Column{ID: next, Name: c.Name, Type: typ, Comment: c.Comment})
		next++
	}

	if len(out) == 0 {
		return nil, reject(catalog.ErrInvalidTable, "a table needs at least one column")
	}
	return out, nil
}

func checkColumnCount(n int) *catalog.Error {
	if n > MaxColumns {
		return rejectLimit(catalog.ErrTooLarge, MaxColumns, uint64(n), "%d columns exceed the limit of %d", n, MaxColumns)
	}
	return nil
}

func columnIndex(columns []catalog.Column, name string) int {
	return slices.IndexFunc(columns, func(c catalog.Column) bool { return c.Name == name })
}

// columnsByName indexes columns. Searching the list for each key would take quadratic time.
func columnsByName(columns []catalog.Column) map[string]*catalog.Column {
	out := make(map[string]*catalog.Column, len(columns))
	for i := range columns {
		out[columns[i].Name] = &columns[i]
	}
	return out
}

// SetOf returns the set of the given keys.
func SetOf(keys []string) map[string]bool {
	out := make(map[string]bool, len(keys))
	for _, k := range keys {
		out[k] = true
	}
	return out
}

// ResolveKeys checks the primary, partition and bucket keys against the columns. It also makes
// primary key columns NOT NULL and sets the default bucket key.
func ResolveKeys(t *catalog.Table) *catalog.Error {
	columns := columnsByName(t.Schemas[0].Columns)
	primary := map[string]bool{}
	partition := map[string]bool{}
	for _, k := range []struct {
		name string
		keys []string
		seen map[string]bool
	}{
		{"primary key", t.PrimaryKey, primary},
		{"partition key", t.PartitionKeys, partition},
		{"bucket key", t.BucketKeys, map[string]bool{}},
	} {
		for _, key := range k.keys {
			if columns[key] == nil {
				return reject(catalog.ErrInvalidTable, "%s '%s' does not exist in the schema", k.name, key)
			}
			if k.seen[key] {
				return reject(catalog.ErrInvalidTable, "duplicate %s '%s'", k.name, key)
			}
			k.seen[key] = true
		}
	}

	for _, k := range t.BucketKeys {
		if partition[k] {
			return reject(catalog.ErrInvalidTable, "bucket key '%s' is a partition key", k)
		}
	}

	if len(t.PrimaryKey) == 0 {
		return nil
	}

	for _, k := range t.PrimaryKey {
		columns[k].Type = columns[k].Type.NotNull()
	}

	for _, k := range t.PartitionKeys {
		if !primary[k] {
			return reject(catalog.ErrInvalidTable,
				"partition key '%s' is not in the primary key [%s]", k, strings.Join(t.PrimaryKey, ", "))
		}
	}

	physical := physicalPrimaryKey(t)
	if len(physical) == 0 {
		return reject(catalog.ErrInvalidTable,
			"primary key [%s] must have a column that is not a partition key", strings.Join(t.PrimaryKey, ", "))
	}
	if len(t.BucketKeys) == 0 {
		t.BucketKeys = physical
	}

	for _, k := range t.BucketKeys {
		if !primary[k] {
			return reject(catalog.ErrInvalidTable, "bucket key '%s' is not in the primary key [%s]", k,
				strings.Join(t.PrimaryKey, ", "))
		}
	}
	return nil
}

// physicalPrimaryKey returns the primary key columns that are not partition keys, in a new slice.
func physicalPrimaryKey(t *catalog.Table) []string {
	var out []string
	partition := SetOf(t.PartitionKeys)
	for _, k := range t.PrimaryKey {
		if !partition[k] {
			out = append(out, k)
		}
	}
	return out
}

// fillDefaults sets the default values of unset properties.
func fillDefaults(t *catalog.Table) {
	def := func(key, value string) {
		if _, ok := catalog.PropertyValue(t.Properties, key); !ok {
			t.Properties = SetProperty(t.Properties, catalog.Property{Key: key, Value: value})
		}
	}
	if len(t.PrimaryKey) > 0 {
		def(catalog.PropKVFormatVersion, "2")
		def(catalog.PropStandby, "true")
		if t.Property(PropMergeEngine) != "" {
			def(propDeleteBehavior, "IGNORE")
		}
	}
	if len(t.PartitionKeys) > 1 && t.AutoPartitioned() {
		def(catalog.PropAutoPrecreate, "0")
	}
}

// Validate validates a table row. It is called when the table is created and each time it is
// altered.
func Validate(t *catalog.Table, limits catalog.Limits) *catalog.Error {
	if err := checkTableProperties(t); err != nil {
		return err
	}
	if err := checkCustomProperties(t.CustomProperties); err != nil {
		return err
	}
	if t.Buckets < 1 {
		return reject(catalog.ErrInvalidTable, "bucket count %d must be at least 1", t.Buckets)
	}
	if uint32(t.Buckets) > limits.Buckets {
		return TooManyBuckets(t.Buckets, limits)
	}
	if err := resolveReplication(t); err != nil {
		return err
	}

	for _, check := range []func(*catalog.Table) *catalog.Error{
		validateKeyTypes, validateFormats, validateMerge, validateTTL, validateRowTTL, validateStatistics,
		validateAutoPartition, validateLake, validateLakeKey, validateSizeTarget,
	} {
		if err := check(t); err != nil {
			return err
		}
	}
	return nil
}

// TooManyBuckets returns the error for a bucket count that exceeds the limit.
func TooManyBuckets(count int32, limits catalog.Limits) *catalog.Error {
	return rejectLimit(catalog.ErrBucketMaxNum, uint64(limits.Buckets), uint64(count),
		"bucket count %d exceeds the limit of %d", count, limits.Buckets)
}

var partitionKeyRoots = []datatype.Root{
	datatype.Char,
	datatype.String,
	datatype.Boolean,
	datatype.Binary,
	datatype.Bytes,
	datatype.TinyInt,
	datatype.SmallInt,
	datatype.Int,
	datatype.Date,
	datatype.Time,
	datatype.BigInt,
	datatype.Float,
	datatype.Double,
	datatype.Timestamp,
	datatype.TimestampLTZ,
}

func validateKeyTypes(t *catalog.Table) *catalog.Error {
	columns := columnsByName(t.Schema().Columns)
	nested := []datatype.Root{datatype.Array, datatype.Map, datatype.Row}
	for _, k := range slices.Concat(t.BucketKeys, t.PrimaryKey) {
		typ := columns[k].Type
		if slices.Contains(nested, typ.Root()) {
			return reject(catalog.ErrInvalidTable,
				"bucket or primary key column '%s' has type %s; ARRAY, MAP and ROW are not supported", k, typ)
		}
	}

	for _, k := range t.PartitionKeys {
		typ := columns[k].Type
		if !slices.Contains(partitionKeyRoots, typ.Root()) {
			return reject(catalog.ErrInvalidTable, "partition key column '%s' has type %s, which is not supported", k, typ)
		}
	}
	return nil
}

func validateAutoPartition(t *catalog.Table) *catalog.Error {
	auto := t.AutoPartitioned()
	if !t.Partitioned() {
		if auto {
			return reject(catalog.ErrInvalidConfig, "'%s' is only supported for partitioned tables", catalog.PropAutoEnabled)
		}
		return nil
	}

	unit := timepattern.UnitOf(t.Property(catalog.PropAutoUnit))
	format := t.Property(catalog.PropAutoFormat)
	if _, err := timepattern.New(unit, format); err != nil {
		return reject(catalog.ErrInvalidTable, "property '%s': %s", catalog.PropAutoFormat, err)
	}
	if !auto {
		return nil
	}

	if n := t.IntProperty(catalog.PropAutoPrecreate, 2); n < 0 {
		return reject(catalog.ErrInvalidConfig, "'%s' %d must not be negative", catalog.PropAutoPrecreate, n)
	}

	key := t.Property(catalog.PropAutoKey)
	if len(t.PartitionKeys) > 1 {
		if key == "" {
			return reject(catalog.ErrInvalidTable,
				"'%s' must be set for a table with %d partition keys", catalog.PropAutoKey, len(t.PartitionKeys))
		}
		if n := t.IntProperty(catalog.PropAutoPrecreate, 0); n != 0 {
			return reject(catalog.ErrInvalidTable,
				"'%s' %d must be 0 for a table with %d partition keys", catalog.PropAutoPrecreate, n, len(t.PartitionKeys))
		}
	}
	if key != "" && !slices.Contains(t.PartitionKeys, key) {
		return reject(catalog.ErrInvalidTable, "'%s' is '%s', which is not in the partition keys [%s]", catalog.PropAutoKey,
			key, strings.Join(t.PartitionKeys, ", "))
	}
	return nil
}

// checkAutoKeyType rejects a valid table if the values of its auto partition key are not written like the generated
// names. Routing finds partitions by name, so no row would reach them. An import skips this check, because one such
// table must not prevent a migration.
func checkAutoKeyType(t *catalog.Table) *catalog.Error {
	if !t.AutoPartitioned() {
		return nil
	}

	key := t.AutoKey()
	columns := t.Schema().Columns
	typ := columns[columnIndex(columns, key)].Type
	unit := timepattern.UnitOf(t.Property(catalog.PropAutoUnit))
	pattern, _ := timepattern.New(unit, t.Property(catalog.PropAutoFormat))
	name, _ := pattern.Format(timepattern.Value{Year: 2099, Quarter: 4, Month: 12, Day: 31, Hour: 23})
	integerBits := map[datatype.Root]int{datatype.TinyInt: 8, datatype.SmallInt: 16, datatype.Int: 32, datatype.BigInt: 64}

	var isValue bool
	switch root := typ.Root(); root {
	case datatype.String:
		isValue = true
	case datatype.Char:
		length, _ := typ.Params()
		isValue = len(name) <= length
	case datatype.TinyInt, datatype.SmallInt, datatype.Int, datatype.BigInt:
		n, err := strconv.ParseInt(name, 10, integerBits[root])
		isValue = err == nil && strconv.FormatInt(n, 10) == name
	case datatype.Date:
		if name != "2099-12-31" {
			return reject(catalog.ErrInvalidTable,
				"auto partition key '%s' is a DATE: the unit must be DAY and the format yyyy-MM-dd", key)
		}
		isValue = true
	default:
	}

	if !isValue {
		return reject(catalog.ErrInvalidTable,
			"auto partition key '%s' has type %s, which cannot hold a partition value of format %s such as '%s'; "+
				"use a STRING or DATE column", key, typ, pattern, name)
	}
	return nil
}

// HasAutomaticReplication reports whether a table's replication factor follows the number of servers.
func HasAutomaticReplication(t *catalog.Table) bool {
	_, explicit := catalog.PropertyValue(t.Properties, catalog.PropReplication)
	return !explicit
}

// setReplication stores a nonzero replication factor as the property that Fluss reads.
func setReplication(t *catalog.Table, factor int32) *catalog.Error {
	if factor == 0 {
		return nil
	}
	if v, ok := catalog.PropertyValue(t.Properties, catalog.PropReplication); ok {
		if n, err := strconv.Atoi(v); err != nil || n != int(factor) {
			return reject(catalog.ErrInvalidConfig,
				"replication factor %d conflicts with property '%s' = '%s'; set only one of them", factor, catalog.PropReplication,
				v)
		}
	}
	property := catalog.Property{Key: catalog.PropReplication, Value: strconv.Itoa(int(factor))}
	t.Properties = SetProperty(t.Properties, property)
	return nil
}

// resolveReplication validates the replication factor, and copies an explicit one from its property to t.Replication.
// The caller must have set t.Replication if the factor is automatic. The properties must be well-formed.
func resolveReplication(t *catalog.Table) *catalog.Error {
	factor := t.IntProperty(catalog.PropReplication, int(t.Replication))
	if factor < 1 {
		return reject(catalog.ErrInvalidConfig, "'%s' must be greater than 0, but is %d", catalog.PropReplication, factor)
	}
	if factor > MaxReplication {
		return rejectLimit(catalog.ErrInvalidConfig, MaxReplication, uint64(factor), "'%s' %d exceeds the limit of %d",
			catalog.PropReplication, factor, MaxReplication)
	}
	if n := t.IntProperty(catalog.PropMinISR, 0); n > factor {
		return rejectLimit(catalog.ErrInvalidConfig, uint64(factor), uint64(n),
			"'%s' %d exceeds the replication factor %d; lower it, or raise '%s'", catalog.PropMinISR, n, factor,
			catalog.PropReplication)
	}

	t.Replication = int32(factor)
	return nil
}
