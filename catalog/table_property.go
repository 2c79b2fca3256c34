package catalog

import (
	"slices"
	"strconv"
	"strings"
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
)

// PropGracePeriod is the table property that says how long rows are kept after their table or partition was dropped, has
// expired or was resharded. It is a duration, and defaults to 24 hours. A change applies to the rows that are waiting.
const PropGracePeriod = "table.deletion.grace-period"

// Property returns the value of a table property, or "" if it is not set.
func (t *Table) Property(key string) string {
	v, _ := PropertyValue(t.Properties, key)
	return v
}

// BoolProperty reports whether a table property is "true", ignoring case.
func (t *Table) BoolProperty(key string) bool { return strings.EqualFold(t.Property(key), "true") }

// IntProperty returns the value of an integer property, or def if it is not set.
func (t *Table) IntProperty(key string, def int) int {
	v, ok := PropertyValue(t.Properties, key)
	if !ok {
		return def
	}
	n, _ := strconv.Atoi(v) // values are checked before they are stored
	return n
}

// LakeFormat returns the table's lake format: "paimon", "iceberg", "hudi" or "lance". It returns ""
// if no format is set.
func (t *Table) LakeFormat() string { return strings.ToLower(t.Property(PropLakeFormat)) }

// LakeEnabled reports whether the table is tiered to a lake.
func (t *Table) LakeEnabled() bool { return t.BoolProperty(PropLakeEnabled) }

// AutoPartitioned reports whether partitions are created automatically.
func (t *Table) AutoPartitioned() bool { return t.BoolProperty(PropAutoEnabled) }

// AutoPrecreate returns the number of partitions to create in advance, including the partition for
// the current period. It defaults to 2, and is 0 if the table has several partition keys.
func (t *Table) AutoPrecreate() int {
	if len(t.PartitionKeys) != 1 {
		return 0
	}
	return t.IntProperty(PropAutoPrecreate, 2)
}

// AutoRetention returns the number of past partitions to keep. It defaults to 7. A negative number
// keeps all of them.
func (t *Table) AutoRetention() int { return t.IntProperty(PropAutoRetention, 7) }

// Property is a key with a value. Property lists in rows are sorted by key and have no duplicate
// keys.
type Property struct{ Key, Value string }

func findProperty(list []Property, key string) (int, bool) {
	return slices.BinarySearchFunc(list, key, func(p Property, k string) int { return strings.Compare(p.Key, k) })
}

// PropertyValue returns the value of a key in a sorted list.
func PropertyValue(list []Property, key string) (string, bool) {
	if i, ok := findProperty(list, key); ok {
		return list[i].Value, true
	}
	return "", false
}
