package catalog

import (
	"fmt"
	"math"
	"slices"
	"strconv"
	"strings"
	"time"
)

// Table properties that Stave interprets.
const (
	PropReplication     = "table.replication.factor"
	PropMinISR          = "table.replication.min-isr"
	PropLakeEnabled     = "table.datalake.enabled"
	PropLakeFormat      = "table.datalake.format"
	PropKVFormatVersion = "table.kv.format-version"
	PropStandby         = "table.kv.standby-replica.enabled"
	PropAutoEnabled     = "table.auto-partition.enabled"
	PropAutoKey         = "table.auto-partition.key"
	PropAutoUnit        = "table.auto-partition.time-unit"
	PropAutoFormat      = "table.auto-partition.time-format"
	PropAutoPrecreate   = "table.auto-partition.num-precreate"
	PropAutoRetention   = "table.auto-partition.num-retention"
	PropAutoZone        = "table.auto-partition.time-zone"
	PropHistorical      = "table.datalake.historical-partition.enabled"
	propSnapshots       = "table.snapshot.num-retained"
	propMergeEngine     = "table.merge-engine"
	propVersionColumn   = "table.merge-engine.versioned.ver-column"
	propDeleteBehavior  = "table.delete.behavior"
	propLogTTL          = "table.log.ttl"
	propLogLocalTTL     = "table.log.local-ttl"
	propLogFormat       = "table.log.format"
	propKVFormat        = "table.kv.format"
	propChangelogImage  = "table.changelog.image"
	propStatistics      = "table.statistics.columns"
	tablePropertyPrefix = "table."
	propBucketNum       = "bucket.num"
)

// propertyRule holds the parser for a table property and specifies whether the property may be
// altered after the table is created.
type propertyRule struct {
	parse     func(string) error // nil if the value is free-form text
	alterable bool
}

var propertyRules = map[string]propertyRule{
	PropReplication:                          {parse: parseInt32, alterable: false},
	PropMinISR:                               {parse: parseRange(1, maxReplication)},
	PropLakeEnabled:                          {parse: parseBool, alterable: true},
	PropLakeFormat:                           {parse: oneOf("paimon", "iceberg", "hudi", "lance")},
	"table.datalake.freshness":               {parse: parseDuration, alterable: true},
	"table.datalake.auto-compaction":         {parse: parseBool, alterable: true},
	"table.datalake.auto-expire-snapshot":    {parse: parseBool},
	PropHistorical:                           {parse: parseBool, alterable: true},
	PropKVFormatVersion:                      {parse: oneOf("1", "2")},
	PropStandby:                              {parse: parseBool, alterable: true},
	propSnapshots:                            {parse: parseRange(1, maxSnapshots), alterable: true},
	propKVFormat:                             {parse: oneOf("compacted", "indexed")},
	propLogFormat:                            {parse: oneOf("arrow", "indexed", "compacted")},
	"table.log.arrow.compression.type":       {parse: oneOf("none", "lz4_frame", "zstd")},
	"table.log.arrow.compression.zstd.level": {parse: parseRange(1, 22)},
	"table.log.tiered.local-segments":        {parse: parseRange(1, math.MaxInt32), alterable: true},
	propLogTTL:                               {parse: parseDuration, alterable: true},
	propLogLocalTTL:                          {parse: parseDuration, alterable: true},
	PropAutoEnabled:                          {parse: parseBool, alterable: true},
	PropAutoKey:                              {},
	PropAutoUnit:                             {parse: oneOf("year", "quarter", "month", "day", "hour")},
	PropAutoFormat:                           {},
	PropAutoPrecreate:                        {parse: parseInt32, alterable: true},
	PropAutoRetention:                        {parse: parseInt32, alterable: true},
	PropAutoZone:                             {},
	propMergeEngine:                          {parse: oneOf("first_row", "versioned", "aggregation")},
	propVersionColumn:                        {},
	propDeleteBehavior:                       {parse: oneOf("allow", "ignore", "disable")},
	"table.auto-increment.cache-size":        {parse: parseRange(1, math.MaxInt32)},
	propStatistics:                           {alterable: true},
	propChangelogImage:                       {parse: oneOf("full", "wal")},
	"table.merge-engine.aggregate.remove-record-on-delete": {parse: parseBool},
}

// sameProperty reports whether two table properties have the same key and equivalent values, such as
// "true" and "TRUE", or "24h" and "1d".
func sameProperty(a, b Property) bool {
	parse := propertyRules[a.Key].parse
	if a.Key != b.Key || parse == nil || parse(a.Value) != nil || parse(b.Value) != nil {
		return a == b
	}
	x, errX := propertyDuration(a.Value) // an integer is also a valid duration
	y, errY := propertyDuration(b.Value)
	return strings.EqualFold(a.Value, b.Value) || errX == nil && errY == nil && x == y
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

func parseRange(low, high int) func(string) error {
	return func(v string) error {
		if n, err := strconv.ParseInt(v, 10, 32); err != nil || int(n) < low || int(n) > high {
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
	_, err := propertyDuration(v)
	return err
}

var durationUnits = map[string]time.Duration{
	"ns": time.Nanosecond, "nano": time.Nanosecond, "us": time.Microsecond, "ms": time.Millisecond, "": time.Millisecond,
	"s": time.Second, "sec": time.Second, "min": time.Minute, "m": time.Minute, "h": time.Hour, "hour": time.Hour,
	"d": 24 * time.Hour, "day": 24 * time.Hour,
}

// propertyDuration parses a duration property: a number followed by ns, us, ms, s, min, h or d. The
// default unit is milliseconds.
func propertyDuration(v string) (time.Duration, error) {
	v = strings.ToLower(strings.TrimSpace(v))
	i := 0
	for i < len(v) && v[i] >= '0' && v[i] <= '9' {
		i++
	}
	n, err := strconv.ParseInt(v[:i], 10, 64)
	unit := strings.TrimSpace(v[i:])
	f, ok := durationUnits[unit]
	if !ok {
		f, ok = durationUnits[strings.TrimSuffix(unit, "s")]
	}
	if err != nil || !ok {
		return 0, fmt.Errorf("want a duration such as 7d, 12h or 30min")
	}
	if n > int64((1<<63-1)/f) {
		return 0, fmt.Errorf("want a duration below 292 years")
	}
	return time.Duration(n) * f, nil
}

// checkTableProperties checks that each property is known and has a valid value.
func checkTableProperties(props []Property) *Error {
	for _, p := range props {
		rule, ok := propertyRules[p.Key]
		if !ok {
			return unknownProperty(p.Key)
		}
		if rule.parse == nil {
			continue
		}
		if err := rule.parse(p.Value); err != nil {
			return reject(ErrInvalidConfig, "property '%s': invalid value '%s': %s", p.Key, p.Value, err)
		}
	}
	return nil
}

// Property returns the value of a table property, or "" if it is not set.
func (t *Table) property(key string) string {
	v, _ := PropertyValue(t.Properties, key)
	return v
}

// BoolProperty reports whether a table property is "true", ignoring case.
func (t *Table) propertyOn(key string) bool { return strings.EqualFold(t.property(key), "true") }

// IntProperty returns the value of an integer property, or def if it is not set.
func (t *Table) propertyInt(key string, def int) int {
	v, ok := PropertyValue(t.Properties, key)
	if !ok {
		return def
	}
	n, _ := strconv.Atoi(v) //nolint:errcheck // values are checked before they are stored
	return n
}

// LakeFormat returns the table's lake format: "paimon", "iceberg", "hudi" or "lance". It returns ""
// if no format is set.
func (t *Table) LakeFormat() string { return strings.ToLower(t.property(PropLakeFormat)) }

// lakeEnabled reports whether the table is tiered to a lake.
func (t *Table) lakeEnabled() bool { return t.propertyOn(PropLakeEnabled) }

// AutoPartitioned reports whether partitions are created automatically.
func (t *Table) AutoPartitioned() bool { return t.propertyOn(PropAutoEnabled) }

// standby reports whether the table keeps standby replicas of its buckets.
func (t *Table) standby() bool { return len(t.PrimaryKey) > 0 && t.propertyOn(PropStandby) }

// AutoPrecreate returns the number of partitions to create in advance, including the partition for
// the current period. It defaults to 2, and is 0 if the table has several partition keys.
func (t *Table) AutoPrecreate() int {
	if len(t.PartitionKeys) != 1 {
		return 0
	}
	return t.propertyInt(PropAutoPrecreate, 2)
}

// AutoRetention returns the number of past partitions to keep. It defaults to 7. A negative number
// keeps all of them.
func (t *Table) AutoRetention() int { return t.propertyInt(PropAutoRetention, 7) }

// The functions below check that a table's properties are consistent with each other and with the
// schema. They run when a command is applied, so all nodes must use the same rules or they would
// diverge. After v0.1.0, changing a rule therefore requires a new feature level.

// validateFormats checks a table's log format and, for a primary key table, its row format.
func validateFormats(t *Table) *Error {
	log, kv := strings.ToLower(t.property(propLogFormat)), strings.ToLower(t.property(propKVFormat))
	if len(t.PrimaryKey) > 0 && log == "indexed" && kv != "indexed" {
		return reject(ErrInvalidConfig,
			"'%s' is indexed, but must be arrow or compacted for a primary key table whose '%s' is compacted (the default)",
			propLogFormat, propKVFormat)
	}
	return nil
}

var versionRoots = []TypeRoot{IntType, BigIntType, TimestampType, TimestampLTZType}

func validateMerge(t *Table) *Error {
	if len(t.PrimaryKey) == 0 {
		for _, k := range []string{propMergeEngine, propDeleteBehavior, PropStandby} {
			if t.property(k) != "" {
				return reject(ErrInvalidConfig, "'%s' is only supported for primary key tables", k)
			}
		}
	}
	engine := strings.ToLower(t.property(propMergeEngine))
	allow := strings.EqualFold(t.property(propDeleteBehavior), "allow")
	switch {
	case allow && (engine == "first_row" || engine == "versioned"):
		return reject(ErrInvalidConfig,
			"'%s' is allow, but must be ignore or disable because merge engine %s cannot delete rows",
			propDeleteBehavior, engine)
	case engine == "aggregation" && strings.EqualFold(t.property(propChangelogImage), "wal"):
		return reject(ErrInvalidConfig,
			"'%s' is wal, but must be full so that the aggregation merge engine can undo writes", propChangelogImage)
	case engine != "versioned":
		return nil
	}
	name := t.property(propVersionColumn)
	if name == "" {
		return reject(ErrInvalidConfig, "'%s' must be set for the versioned merge engine", propVersionColumn)
	}
	columns := t.Schema().Columns
	i := columnIndex(columns, name)
	if i < 0 {
		return reject(ErrInvalidConfig, "version column '%s' does not exist", name)
	}
	if typ := columns[i].Type; !slices.Contains(versionRoots, typ.Root()) {
		return reject(ErrInvalidConfig,
			"version column '%s' has type %s, want INT, BIGINT, TIMESTAMP or TIMESTAMP_LTZ", name, typ)
	}
	return nil
}

// defaultLogTTL is how long a log is kept if its table sets no TTL.
const defaultLogTTL = 7 * 24 * time.Hour

// validateTTL rejects a local log TTL that is longer than the log TTL. Zero means unlimited.
func validateTTL(t *Table) *Error {
	local, err := propertyDuration(t.property(propLogLocalTTL))
	if err != nil || local == 0 {
		return nil //nolint:nilerr // the property is not set
	}
	ttl, text := defaultLogTTL, "7d, the default"
	if v := t.property(propLogTTL); v != "" {
		ttl, _ = propertyDuration(v) //nolint:errcheck // the value has already been validated
		text = v
	}
	if ttl > 0 && local > ttl {
		return reject(ErrInvalidConfig,
			"'%s' %s must be at most '%s', which is %s", propLogLocalTTL, t.property(propLogLocalTTL), propLogTTL, text)
	}
	return nil
}

var statisticsRoots = []TypeRoot{
	BooleanType, TinyIntType, SmallIntType, IntType, BigIntType, FloatType, DoubleType, StringType, CharType,
	DecimalType, DateType, TimeType,
	TimestampType, TimestampLTZType,
}

// validateStatistics checks that the property is "*" or lists columns of the table.
func validateStatistics(t *Table) *Error {
	list, ok := PropertyValue(t.Properties, propStatistics)
	if !ok || strings.TrimSpace(list) == "*" {
		return nil
	}
	columns := columnsByName(t.Schema().Columns)
	for name := range strings.SplitSeq(list, ",") {
		name = strings.TrimSpace(name)
		if columns[name] == nil {
			return reject(ErrInvalidConfig, "'%s': column '%s' does not exist; want column names or *", propStatistics, name)
		}
		if typ := columns[name].Type; !slices.Contains(statisticsRoots, typ.Root()) {
			return reject(ErrInvalidConfig,
				"'%s': column '%s' has type %s, which does not support statistics", propStatistics, name, typ)
		}
	}
	return nil
}

// validateLake checks that a table has a lake format if lake tiering is enabled, because the format
// determines how keys map to buckets. It also checks the requirements for a historical partition,
// and reports all unmet requirements in one error.
func validateLake(t *Table) *Error {
	if t.lakeEnabled() && t.LakeFormat() == "" && len(t.BucketKeys) > 0 {
		return reject(ErrInvalidConfig,
			"'%s' requires '%s' to be set when the table is created, "+
				"because the lake format determines how keys are hashed to buckets", PropLakeEnabled, PropLakeFormat)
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
	return reject(ErrInvalidConfig, "'%s' requires %s", PropHistorical, strings.Join(lacks, ", "))
}

// lakeKeyless lists the column types that cannot be used in a bucket key, by lake format. For each
// listed type, either Fluss or the lake cannot compute a bucket, or the two compute different
// buckets.
var lakeKeyless = map[string][]TypeRoot{
	"iceberg": {BooleanType, TinyIntType, SmallIntType, FloatType, DoubleType, TimestampLTZType},
	"hudi":    {BinaryType, BytesType, FloatType, DoubleType, TimestampType, TimestampLTZType},
}

// validateLakeKey rejects a bucket key if the lake and package routing would put the table's rows
// in different buckets. If they disagree only on some values, package routing rejects those values
// instead.
func validateLakeKey(t *Table) *Error {
	format, keys := t.LakeFormat(), t.BucketKeys
	if format == "" || format == "lance" { // Lance has no bucket function of its own
		return nil
	}
	if format == "iceberg" && len(t.PrimaryKey) > 0 && t.property(PropKVFormatVersion) != "2" {
		keys = t.physicalPrimaryKey() // the primary key is encoded in the same format as the bucket key
	}
	if format == "iceberg" && len(keys) > 1 {
		return reject(ErrInvalidConfig,
			"'%s' iceberg requires a bucket key with one column, got [%s]", PropLakeFormat, strings.Join(keys, ", "))
	}
	position := make(map[string]int, len(t.PrimaryKey))
	for i, k := range t.PrimaryKey {
		position[k] = i
	}
	inPrimaryKey := func(a, b string) int { return position[a] - position[b] }
	if format == "hudi" && !slices.IsSortedFunc(keys, inPrimaryKey) {
		return reject(ErrInvalidConfig,
			"'%s' hudi hashes columns in primary key order; reorder the bucket key [%s] to match [%s]",
			PropLakeFormat, strings.Join(keys, ", "), strings.Join(t.PrimaryKey, ", "))
	}
	indexed := strings.EqualFold(t.property(propLogFormat), "indexed") ||
		len(t.PrimaryKey) > 0 && strings.EqualFold(t.property(propKVFormat), "indexed")
	columns := columnsByName(t.Schema().Columns)
	for _, k := range keys {
		switch typ := columns[k].Type; {
		case slices.Contains(lakeKeyless[format], typ.Root()):
			return reject(ErrInvalidConfig,
				"'%s' %s does not support bucket key column '%s' of type %s; use another column, "+
					"or a type such as BIGINT, DECIMAL or STRING", PropLakeFormat, format, k, typ)
		case indexed && (typ.Root() == CharType || typ.Root() == BinaryType):
			return reject(ErrInvalidConfig,
				"the indexed row format drops trailing zero bytes from bucket key column '%s' of type %s, "+
					"which changes its %s bucket; use STRING or BYTES", k, typ, format)
		}
	}
	return nil
}
