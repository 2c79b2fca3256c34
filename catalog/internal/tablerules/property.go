package tablerules

import (
	"fmt"
	"math"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/catalog/datatype"
)

// Table properties that Stave interprets.
const (
	PropSnapshots       = "table.snapshot.num-retained"
	PropLakeFreshness   = "table.datalake.freshness"
	PropMergeEngine     = "table.merge-engine"
	PropVersionColumn   = "table.merge-engine.versioned.ver-column"
	propDeleteBehavior  = "table.delete.behavior"
	PropLogTTL          = "table.log.ttl"
	PropLogLocalTTL     = "table.log.local-ttl"
	PropLogFormat       = "table.log.format"
	PropKVFormat        = "table.kv.format"
	propChangelogImage  = "table.changelog.image"
	propKVTTL           = "table.kv.ttl"
	propKVTTLColumn     = "table.kv.ttl.time-column"
	propStatistics      = "table.statistics.columns"
	tablePropertyPrefix = "table."
	PropBucketNum       = "bucket.num"
)

// propertyRule holds the parser for a table property and specifies whether the property may be
// altered after the table is created.
type propertyRule struct {
	parse     func(string) error // nil if the value is free-form text
	alterable bool
	// frozenBy, if set, is a boolean property. This property can be altered only while that one is false.
	frozenBy string
}

var parseTimeUnit = oneOf("year", "quarter", "month", "day", "hour")

// propertyRules has Stave's own properties and the table options of Fluss 1.0. See checkUnknownOption for others.
var propertyRules = map[string]propertyRule{
	catalog.PropReplication:                  {parse: parseInt32, alterable: true},
	catalog.PropMinISR:                       {parse: parseRange(1, MaxReplication), alterable: true},
	catalog.PropTargetSize:                   {parse: parseBytes, alterable: true},
	catalog.PropMinBuckets:                   {parse: parseRange(1, int64(catalog.MaxLimits().Buckets)), alterable: true},
	catalog.PropMaxBuckets:                   {parse: parseRange(1, int64(catalog.MaxLimits().Buckets)), alterable: true},
	catalog.PropLakeEnabled:                  {parse: parseBool, alterable: true},
	catalog.PropLakeFormat:                   {parse: oneOf("paimon", "iceberg", "hudi", "lance")},
	PropLakeFreshness:                        {parse: parseDuration, alterable: true},
	"table.datalake.auto-compaction":         {parse: parseBool, alterable: true},
	"table.datalake.auto-expire-snapshot":    {parse: parseBool},
	"table.datalake.database-name":           {frozenBy: catalog.PropLakeEnabled},
	"table.datalake.table-name":              {frozenBy: catalog.PropLakeEnabled},
	catalog.PropHistorical:                   {parse: parseBool, alterable: true},
	catalog.PropKVFormatVersion:              {parse: oneOf("1", "2")},
	"table.kv.value-layout-version":          {parse: parseRange(1, math.MaxInt32)},
	propKVTTL:                                {parse: parseDuration},
	propKVTTLColumn:                          {},
	catalog.PropStandby:                      {parse: parseBool, alterable: true},
	PropSnapshots:                            {parse: parseRange(1, MaxSnapshots), alterable: true},
	PropKVFormat:                             {parse: oneOf("compacted", "indexed")},
	PropLogFormat:                            {parse: oneOf("arrow", "indexed", "compacted")},
	"table.log.arrow.compression.type":       {parse: oneOf("none", "lz4_frame", "zstd")},
	"table.log.arrow.compression.zstd.level": {parse: parseRange(1, 22)},
	"table.log.tiered.local-segments":        {parse: parseRange(1, math.MaxInt32), alterable: true},
	PropLogTTL:                               {parse: parseDuration, alterable: true},
	PropLogLocalTTL:                          {parse: parseDuration, alterable: true},
	catalog.PropAutoEnabled:                  {parse: parseBool, alterable: true},
	catalog.PropAutoKey:                      {frozenBy: catalog.PropAutoEnabled},
	catalog.PropAutoUnit:                     {parse: parseTimeUnit, frozenBy: catalog.PropAutoEnabled},
	catalog.PropAutoFormat:                   {frozenBy: catalog.PropAutoEnabled},
	catalog.PropAutoPrecreate:                {parse: parseInt32, alterable: true},
	catalog.PropAutoRetention:                {parse: parseInt32, alterable: true},
	catalog.PropAutoZone:                     {frozenBy: catalog.PropAutoEnabled},
	catalog.PropGracePeriod:                  {parse: parseDuration, alterable: true},
	PropMergeEngine:                          {parse: oneOf("first_row", "versioned", "aggregation")},
	PropVersionColumn:                        {},
	propDeleteBehavior:                       {parse: oneOf("allow", "ignore", "disable")},
	"table.auto-increment.cache-size":        {parse: parseRange(1, math.MaxInt64)},
	propStatistics:                           {alterable: true},
	propChangelogImage:                       {parse: oneOf("full", "wal")},
	"table.merge-engine.aggregate.remove-record-on-delete": {parse: parseBool},
}

// SameProperty reports whether two table properties have the same key and equivalent values, such as
// "true" and "TRUE", or "24h" and "1d".
func SameProperty(a, b catalog.Property) bool {
	parse := propertyRules[a.Key].parse
	if a.Key != b.Key || parse == nil || parse(a.Value) != nil || parse(b.Value) != nil {
		return a == b
	}
	x, errX := PropertyDuration(a.Value) // an integer is also a valid duration
	y, errY := PropertyDuration(b.Value)
	sameDuration := errX == nil && errY == nil && x == y && x != longestDuration
	return sameDuration || strings.EqualFold(a.Value, b.Value)
}

func parseBool(v string) error {
	if !strings.EqualFold(v, "true") && !strings.EqualFold(v, "false") {
		return fmt.Errorf("want true or false")
	}
	return nil
}

func parseInt32(v string) error {
	if _, err := strconv.ParseInt(v, 10, 32); err != nil {
		return fmt.Errorf("want a 32-bit integer")
	}
	return nil
}

func parseRange(low, high int64) func(string) error {
	return func(v string) error {
		if n, err := strconv.ParseInt(v, 10, 64); err != nil || n < low || n > high {
			return fmt.Errorf("want an integer in %d..%d", low, high)
		}
		return nil
	}
}

func oneOf(values ...string) func(string) error {
	return func(v string) error {
		for _, w := range values {
			if strings.EqualFold(v, w) {
				return nil
			}
		}
		return fmt.Errorf("want one of %s", strings.Join(values, ", "))
	}
}

func parseDuration(v string) error {
	_, err := PropertyDuration(v)
	return err
}

// durationUnits has the singular forms. The micro sign is U+00B5.
var durationUnits = map[string]time.Duration{
	"ns": time.Nanosecond, "nano": time.Nanosecond, "nanosecond": time.Nanosecond,
	"us": time.Microsecond, "µs": time.Microsecond, "micro": time.Microsecond, "microsecond": time.Microsecond,
	"": time.Millisecond, "ms": time.Millisecond, "milli": time.Millisecond, "millisecond": time.Millisecond,
	"s": time.Second, "sec": time.Second, "second": time.Second,
	"m": time.Minute, "min": time.Minute, "minute": time.Minute,
	"h": time.Hour, "hour": time.Hour,
	"d": 24 * time.Hour, "day": 24 * time.Hour,
}

// longestDuration is about 292 years.
const longestDuration = time.Duration(math.MaxInt64)

// PropertyDuration parses a duration property: a number followed by one of durationUnits or its plural. Like Fluss, it
// accepts up to 2⁶³-1 seconds. It shortens what a time.Duration cannot hold to longestDuration.
func PropertyDuration(v string) (time.Duration, error) {
	v = strings.ToLower(strings.TrimSpace(v))
	i := 0
	for i < len(v) && v[i] >= '0' && v[i] <= '9' {
		i++
	}

	n, err := strconv.ParseInt(v[:i], 10, 64)
	name := strings.TrimSpace(v[i:])
	unit, ok := durationUnits[name]
	if !ok {
		unit, ok = durationUnits[strings.TrimSuffix(name, "s")]
	}
	if err != nil || !ok {
		return 0, fmt.Errorf("want a duration with a whole number and one unit, such as 7d, 12h or 90min")
	}

	if unit > time.Second && n > math.MaxInt64/int64(unit/time.Second) {
		return 0, fmt.Errorf("want a duration of at most %d seconds", int64(math.MaxInt64))
	}
	if n > int64(longestDuration/unit) {
		return longestDuration, nil
	}
	return time.Duration(n) * unit, nil
}

// checkTableProperties checks the value of each known property, and the key of each other one.
func checkTableProperties(t *catalog.Table) *catalog.Error {
	intended := intendedKeys(t)
	for _, p := range t.Properties {
		rule, isKnown := propertyRules[p.Key]
		if !isKnown {
			if err := checkUnknownOption(p, intended[p.Key]); err != nil {
				return err
			}
		}
		if rule.parse == nil {
			continue
		}
		if err := rule.parse(p.Value); err != nil {
			return reject(catalog.ErrInvalidConfig, "property '%s': invalid value '%s': %s", p.Key, p.Value, err)
		}
	}
	return nil
}

// The functions below check that a table's properties are consistent with each other and with the
// schema. They run when a command is applied, so all nodes must use the same rules or they would
// diverge. After v0.1.0, changing a rule therefore requires a new feature level.

// validateFormats checks a table's log format and, for a primary key table, its row format.
func validateFormats(t *catalog.Table) *catalog.Error {
	log := strings.ToLower(t.Property(PropLogFormat))
	kv := strings.ToLower(t.Property(PropKVFormat))
	if len(t.PrimaryKey) > 0 && log == "indexed" && kv != "indexed" {
		return reject(catalog.ErrInvalidConfig,
			"'%s' is indexed, but must be arrow or compacted for a primary key table whose '%s' is compacted (the default)",
			PropLogFormat, PropKVFormat)
	}
	return nil
}

var versionRoots = []datatype.Root{datatype.Int, datatype.BigInt, datatype.Timestamp, datatype.TimestampLTZ}

func validateMerge(t *catalog.Table) *catalog.Error {
	if len(t.PrimaryKey) == 0 {
		for _, k := range []string{PropMergeEngine, propDeleteBehavior, catalog.PropStandby, propKVTTL} {
			if t.Property(k) != "" {
				return reject(catalog.ErrInvalidConfig, "'%s' is only supported for primary key tables", k)
			}
		}
	}

	engine := strings.ToLower(t.Property(PropMergeEngine))
	allow := strings.EqualFold(t.Property(propDeleteBehavior), "allow")
	switch {
	case allow && (engine == "first_row" || engine == "versioned"):
		return reject(catalog.ErrInvalidConfig,
			"'%s' is allow, but must be ignore or disable because merge engine %s cannot delete rows",
			propDeleteBehavior, engine)
	case engine == "aggregation" && strings.EqualFold(t.Property(propChangelogImage), "wal"):
		return reject(catalog.ErrInvalidConfig,
			"'%s' is wal, but must be full so that the aggregation merge engine can undo writes", propChangelogImage)
	case engine != "versioned":
		return nil
	}

	name := t.Property(PropVersionColumn)
	if name == "" {
		return reject(catalog.ErrInvalidConfig, "'%s' must be set for the versioned merge engine", PropVersionColumn)
	}

	columns := t.Schema().Columns
	i := columnIndex(columns, name)
	if i < 0 {
		return reject(catalog.ErrInvalidConfig, "version column '%s' does not exist", name)
	}
	if typ := columns[i].Type; !slices.Contains(versionRoots, typ.Root()) {
		return reject(catalog.ErrInvalidConfig,
			"version column '%s' has type %s, want INT, BIGINT, TIMESTAMP or TIMESTAMP_LTZ", name, typ)
	}
	return nil
}

// DefaultLogTTL is how long a log is kept if its table sets no TTL.
const DefaultLogTTL = 7 * 24 * time.Hour

// validateTTL rejects a local log TTL that is longer than the log TTL. Zero means unlimited.
func validateTTL(t *catalog.Table) *catalog.Error {
	local, err := PropertyDuration(t.Property(PropLogLocalTTL))
	if err != nil || local == 0 {
		return nil //nolint:nilerr // the property is not set
	}

	ttl := DefaultLogTTL
	text := "7d, the default"
	if v := t.Property(PropLogTTL); v != "" {
		ttl, _ = PropertyDuration(v) // the value has already been validated
		text = v
	}
	if ttl > 0 && local > ttl {
		return reject(catalog.ErrInvalidConfig,
			"'%s' %s must be at most '%s', which is %s", PropLogLocalTTL, t.Property(PropLogLocalTTL), PropLogTTL, text)
	}
	return nil
}

var rowTimeRoots = []datatype.Root{datatype.BigInt, datatype.Timestamp, datatype.TimestampLTZ}

// validateRowTTL checks the TTL of rows, and the column from which it counts.
func validateRowTTL(t *catalog.Table) *catalog.Error {
	value, hasTTL := catalog.PropertyValue(t.Properties, propKVTTL)
	ttl, _ := PropertyDuration(value) // the value has already been validated
	if hasTTL && ttl < time.Millisecond {
		return reject(catalog.ErrInvalidConfig, "'%s' %s must be at least 1ms; omit it to keep all rows", propKVTTL, value)
	}

	name, hasColumn := catalog.PropertyValue(t.Properties, propKVTTLColumn)
	if !hasColumn {
		return nil
	}
	if !hasTTL {
		return reject(catalog.ErrInvalidConfig, "'%s' requires '%s'", propKVTTLColumn, propKVTTL)
	}

	columns := t.Schema().Columns
	i := columnIndex(columns, name)
	if i < 0 {
		return reject(catalog.ErrInvalidConfig, "'%s': column '%s' does not exist", propKVTTLColumn, name)
	}
	if typ := columns[i].Type; !slices.Contains(rowTimeRoots, typ.Root()) {
		return reject(catalog.ErrInvalidConfig,
			"'%s': column '%s' has type %s, want BIGINT, TIMESTAMP or TIMESTAMP_LTZ", propKVTTLColumn, name, typ)
	}
	return nil
}

var statisticsRoots = []datatype.Root{
	datatype.Boolean,
	datatype.TinyInt,
	datatype.SmallInt,
	datatype.Int,
	datatype.BigInt,
	datatype.Float,
	datatype.Double,
	datatype.String,
	datatype.Char,
	datatype.Decimal,
	datatype.Date,
	datatype.Time,
	datatype.Timestamp,
	datatype.TimestampLTZ,
}

// validateStatistics checks that the property is "*" or lists columns of the table.
func validateStatistics(t *catalog.Table) *catalog.Error {
	list, ok := catalog.PropertyValue(t.Properties, propStatistics)
	if !ok || strings.TrimSpace(list) == "*" {
		return nil
	}

	columns := columnsByName(t.Schema().Columns)
	for name := range strings.SplitSeq(list, ",") {
		name = strings.TrimSpace(name)
		if columns[name] == nil {
			return reject(catalog.ErrInvalidConfig, "'%s': column '%s' does not exist; want column names or *", propStatistics,
				name)
		}
		if typ := columns[name].Type; !slices.Contains(statisticsRoots, typ.Root()) {
			return reject(catalog.ErrInvalidConfig,
				"'%s': column '%s' has type %s, which does not support statistics", propStatistics, name, typ)
		}
	}
	return nil
}

// validateLake checks that a table has a lake format if lake tiering is enabled, because the format
// determines how keys map to buckets. It also checks the requirements for a historical partition,
// and reports all unmet requirements in one error.
func validateLake(t *catalog.Table) *catalog.Error {
	if t.LakeEnabled() && t.LakeFormat() == "" && len(t.BucketKeys) > 0 {
		return reject(catalog.ErrInvalidConfig,
			"'%s' requires '%s' to be set when the table is created, "+
				"because the lake format determines how keys are hashed to buckets", catalog.PropLakeEnabled, catalog.PropLakeFormat)
	}
	if !t.BoolProperty(catalog.PropHistorical) {
		return nil
	}

	var lacks []string
	for _, r := range []struct {
		met  bool
		text string
	}{
		{len(t.PrimaryKey) > 0, "a primary key"},
		{len(t.PartitionKeys) == 1, fmt.Sprintf("exactly one partition key, not %d", len(t.PartitionKeys))},
		{t.AutoPartitioned(), "'" + catalog.PropAutoEnabled + "' true"},
		{t.LakeEnabled(), "'" + catalog.PropLakeEnabled + "' true"},
		{t.LakeFormat() == "paimon", "'" + catalog.PropLakeFormat + "' paimon"},
	} {
		if !r.met {
			lacks = append(lacks, r.text)
		}
	}

	if len(lacks) == 0 {
		return nil
	}
	return reject(catalog.ErrInvalidConfig, "'%s' requires %s", catalog.PropHistorical, strings.Join(lacks, ", "))
}

// lakeKeyless lists the column types that cannot be used in a bucket key, by lake format. For each
// listed type, either Fluss or the lake cannot compute a bucket, or the two compute different
// buckets.
var lakeKeyless = map[string][]datatype.Root{
	"iceberg": {
		datatype.Boolean,
		datatype.TinyInt,
		datatype.SmallInt,
		datatype.Float,
		datatype.Double,
		datatype.TimestampLTZ,
	},
	"hudi": {
		datatype.Binary,
		datatype.Bytes,
		datatype.Float,
		datatype.Double,
		datatype.Timestamp,
		datatype.TimestampLTZ,
	},
}

// validateLakeKey rejects a bucket key if the lake and package routing would put the table's rows
// in different buckets. If they disagree only on some values, package routing rejects those values
// instead.
func validateLakeKey(t *catalog.Table) *catalog.Error {
	format := t.LakeFormat()
	keys := t.BucketKeys
	if format == "" || format == "lance" { // Lance has no bucket function of its own
		return nil
	}
	if format == "iceberg" && len(t.PrimaryKey) > 0 && t.Property(catalog.PropKVFormatVersion) != "2" {
		keys = physicalPrimaryKey(t) // the primary key is encoded in the same format as the bucket key
	}
	if format == "iceberg" && len(keys) > 1 {
		return reject(catalog.ErrInvalidConfig,
			"'%s' iceberg requires a bucket key with one column, got [%s]", catalog.PropLakeFormat, strings.Join(keys, ", "))
	}

	position := make(map[string]int, len(t.PrimaryKey))
	for i, k := range t.PrimaryKey {
		position[k] = i
	}

	inPrimaryKey := func(a, b string) int { return position[a] - position[b] }
	if format == "hudi" && !slices.IsSortedFunc(keys, inPrimaryKey) {
		return reject(catalog.ErrInvalidConfig,
			"'%s' hudi hashes columns in primary key order; reorder the bucket key [%s] to match [%s]",
			catalog.PropLakeFormat, strings.Join(keys, ", "), strings.Join(t.PrimaryKey, ", "))
	}

	indexedLog := strings.EqualFold(t.Property(PropLogFormat), "indexed")
	indexedKV := len(t.PrimaryKey) > 0 && strings.EqualFold(t.Property(PropKVFormat), "indexed")
	indexed := indexedLog || indexedKV
	columns := columnsByName(t.Schema().Columns)
	for _, k := range keys {
		switch typ := columns[k].Type; {
		case slices.Contains(lakeKeyless[format], typ.Root()):
			return reject(catalog.ErrInvalidConfig,
				"'%s' %s does not support bucket key column '%s' of type %s; use another column, "+
					"or a type such as BIGINT, DECIMAL or STRING", catalog.PropLakeFormat, format, k, typ)
		case indexed && (typ.Root() == datatype.Char || typ.Root() == datatype.Binary):
			return reject(catalog.ErrInvalidConfig,
				"the indexed row format drops trailing zero bytes from bucket key column '%s' of type %s, "+
					"which changes its %s bucket; use STRING or BYTES", k, typ, format)
		}
	}
	return nil
}
