package catalog

import (
	"fmt"
	"slices"
	"strings"
	"time"
)

// Rules between properties, and between a property and the schema. They apply to every
// table in the state, so apply checks them for every proposer. After v0.1.0 a changed
// rule needs a new feature level: nodes of two versions would apply a command
// differently.

// validateFormats checks the formats of the log and of the rows of a primary key table.
func validateFormats(t *Table) *Error {
	log, kv := strings.ToLower(t.property(propLogFormat)), strings.ToLower(t.property(propKVFormat))
	if len(t.PrimaryKey) > 0 && log == "indexed" && kv != "indexed" {
		return refuse(ErrInvalidConfig, "'%s' must be arrow or compacted for a primary key table whose '%s' is compacted, the default, but is indexed", propLogFormat, propKVFormat)
	}
	return nil
}

var versionRoots = []TypeRoot{IntType, BigIntType, TimestampType, TimestampLTZType}

func validateMerge(t *Table) *Error {
	if len(t.PrimaryKey) == 0 {
		for _, k := range []string{propMergeEngine, propDeleteBehavior, PropStandby} {
			if t.property(k) != "" {
				return refuse(ErrInvalidConfig, "'%s' is only supported for primary key tables", k)
			}
		}
	}
	engine := strings.ToLower(t.property(propMergeEngine))
	allow := strings.EqualFold(t.property(propDeleteBehavior), "allow")
	switch {
	case allow && (engine == "first_row" || engine == "versioned"):
		return refuse(ErrInvalidConfig, "'%s' must be ignore or disable with merge engine %s, which cannot delete, but is allow", propDeleteBehavior, engine)
	case engine == "aggregation" && strings.EqualFold(t.property(propChangelogImage), "wal"):
		return refuse(ErrInvalidConfig, "'%s' must be full with merge engine aggregation, whose writers undo by it, but is wal", propChangelogImage)
	case engine != "versioned":
		return nil
	}
	name := t.property(propVersionColumn)
	if name == "" {
		return refuse(ErrInvalidConfig, "'%s' must be set for the versioned merge engine", propVersionColumn)
	}
	columns := t.Schema().Columns
	i := columnIndex(columns, name)
	if i < 0 {
		return refuse(ErrInvalidConfig, "version column '%s' does not exist", name)
	}
	if typ := columns[i].Type; !slices.Contains(versionRoots, typ.Root()) {
		return refuse(ErrInvalidConfig, "version column '%s' has type %s, want INT, BIGINT, TIMESTAMP or TIMESTAMP_LTZ", name, typ)
	}
	return nil
}

// defaultLogTTL is how long a log is kept if its table sets no TTL.
const defaultLogTTL = 7 * 24 * time.Hour

// validateTTL refuses a local log TTL that is longer than the log's TTL. Zero means no
// bound.
func validateTTL(t *Table) *Error {
	local, err := propertyDuration(t.property(propLogLocalTTL))
	if err != nil || local == 0 {
		return nil //nolint:nilerr // unset
	}
	ttl, text := defaultLogTTL, "7d, the default"
	if v := t.property(propLogTTL); v != "" {
		ttl, _ = propertyDuration(v) //nolint:errcheck // values are checked before
		text = v
	}
	if ttl > 0 && local > ttl {
		return refuse(ErrInvalidConfig, "'%s' %s must be at most '%s', which is %s", propLogLocalTTL, t.property(propLogLocalTTL), propLogTTL, text)
	}
	return nil
}

var statisticsRoots = []TypeRoot{
	BooleanType, TinyIntType, SmallIntType, IntType, BigIntType, FloatType, DoubleType, StringType, CharType, DecimalType, DateType, TimeType,
	TimestampType, TimestampLTZType,
}

// validateStatistics checks that the property lists columns of the table, or is a star
// for all.
func validateStatistics(t *Table) *Error {
	list, ok := PropertyValue(t.Properties, propStatistics)
	if !ok || strings.TrimSpace(list) == "*" {
		return nil
	}
	columns := t.Schema().Columns
	for name := range strings.SplitSeq(list, ",") {
		name = strings.TrimSpace(name)
		i := columnIndex(columns, name)
		if i < 0 {
			return refuse(ErrInvalidConfig, "'%s': column '%s' does not exist; want names of columns or *", propStatistics, name)
		}
		if typ := columns[i].Type; !slices.Contains(statisticsRoots, typ.Root()) {
			return refuse(ErrInvalidConfig, "'%s': column '%s' has type %s, of which there are no statistics", propStatistics, name, typ)
		}
	}
	return nil
}

// validateLake requires the lake format at the creation of a tiered table, because the
// format decides which bucket a key is in. For a table with a historical partition it
// also lists all missing requirements.
func validateLake(t *Table) *Error {
	if t.lakeEnabled() && t.LakeFormat() == "" && len(t.BucketKeys) > 0 {
		return refuse(ErrInvalidConfig, "'%s' true wants '%s', from the creation of the table on: its keys are spread over buckets as that lake does it", PropLakeEnabled, PropLakeFormat)
	}
	if !t.propertyOn(PropHistorical) {
		return nil
	}
	var lacks []string
	for _, r := range []struct {
		met  bool
		text string
	}{
		{len(t.PrimaryKey) > 0, "a primary key"},
		{len(t.PartitionKeys) == 1, fmt.Sprintf("exactly one partition key, not %d", len(t.PartitionKeys))},
		{t.AutoPartitioned(), "'" + PropAutoEnabled + "' true"},
		{t.lakeEnabled(), "'" + PropLakeEnabled + "' true"},
		{t.LakeFormat() == "paimon", "'" + PropLakeFormat + "' paimon"},
	} {
		if !r.met {
			lacks = append(lacks, r.text)
		}
	}
	if len(lacks) == 0 {
		return nil
	}
	return refuse(ErrInvalidConfig, "'%s' true wants %s", PropHistorical, strings.Join(lacks, ", "))
}

// lakeKeyless are the types of columns whose hash a lake does not define.
var lakeKeyless = map[string][]TypeRoot{
	"iceberg": {BooleanType, TinyIntType, SmallIntType, TimestampLTZType},
	"hudi":    {BinaryType, BytesType, FloatType, DoubleType},
}

// validateLakeKey refuses a bucket key that the lake cannot hash: no row of the table
// would have a bucket. Package routing has the hash functions.
func validateLakeKey(t *Table) *Error {
	format, keys := t.LakeFormat(), t.BucketKeys
	if format == "iceberg" && len(t.PrimaryKey) > 0 && t.property(PropKVFormatVersion) != "2" {
		keys = t.physicalPrimaryKey() // it is stored in the format of the bucket key
	}
	if format == "iceberg" && len(keys) > 1 {
		return refuse(ErrInvalidConfig, "'%s' iceberg wants a bucket key of one column, not [%s]", PropLakeFormat, strings.Join(keys, ", "))
	}
	columns := t.Schema().Columns
	for _, k := range keys {
		if typ := columns[columnIndex(columns, k)].Type; slices.Contains(lakeKeyless[format], typ.Root()) {
			return refuse(ErrInvalidConfig, "'%s' %s does not support bucket key column '%s' of type %s", PropLakeFormat, format, k, typ)
		}
	}
	return nil
}
