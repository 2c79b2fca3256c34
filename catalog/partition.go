package catalog

import (
	"slices"
	"strconv"
	"strings"

	"github.com/stavedb/stave/catalog/datatype"
	"github.com/stavedb/stave/internal/base/ident"
	"github.com/stavedb/stave/internal/base/plural"
)

// Partition is one partition of a table. It is immutable, so changing its placement creates a new
// Partition. The fields ID, Table, Name, Buckets, Epoch and Legacy never change.
type Partition struct {
	ID    PartitionID
	Table TableID
	// Name is the partition's values in partition key order, joined by "$".
	Name string
	// Buckets is the partition's own bucket count. It is 0 if and only if Legacy is set; see
	// [EffectiveCount].
	Buckets int32
	// Legacy is true for an imported partition that has no bucket count of its own.
	Legacy bool
	// Imported is true if the ID, bucket count and epoch were copied from the source of an import.
	Imported bool
	// Epoch is the table's layout epoch at creation. It does not imply a bucket count.
	Epoch          Epoch
	CreateTime     Millis
	CreateRevision Revision
	Revision       Revision // revision of the last change to this row
	// Placement is nil until replicas are assigned.
	Placement *Placement `hash:"-"`
	// Expiry is nil unless the partition is sealed because its retention has ended. An import ignores it.
	Expiry *Expiry `codec:"-" hash:"-"`
	// Reshard is nil unless the partition is being resharded. An import ignores it.
	Reshard *Reshard `codec:"-" hash:"-"`
	// Origin is nil unless a reshard has created the partition.
	Origin *Origin `since:"1"`
	hashed
}

// A Namer converts partition specs to names. It is not safe for concurrent use.
//
// Unstable: only Stave's own packages may use this type.
type Namer struct {
	Table *Table
	// If Create is true, Name also rejects values that start with the reserved prefix, and values that
	// are not in the canonical form that routing produces.
	Create bool
	// The columns are indexed once the lookups have cost as much as the index does.
	lookups int
	columns map[string]*Column
}

func (m *Namer) column(name string) *Column {
	list := m.Table.Schema().Columns
	m.lookups++
	if m.lookups < 16 {
		return &list[columnIndex(list, name)]
	}
	if m.columns == nil {
		m.columns = columnsByName(list)
	}
	return m.columns[name]
}

// Name validates a spec against the table's partition keys, and joins its values in key order. The
// error is an *Error with code ErrPartitionSpecInvalid.
func (m *Namer) Name(spec PartitionSpec) (string, error) {
	t := m.Table
	if len(spec) != len(t.PartitionKeys) {
		return "", reject(ErrPartitionSpecInvalid, "partition spec %s has %s, table %s has %s [%s]", specString(spec),
			plural.Count(len(spec), "key"), t.Path, plural.Count(len(t.PartitionKeys), "partition key"),
			strings.Join(t.PartitionKeys, ", "))
	}
	if len(spec) == 1 && spec[0].Key == t.PartitionKeys[0] {
		return spec[0].Value, m.checkValue(spec[0].Key, spec[0].Value)
	}

	sorted := spec
	byKey := func(a, b Property) int { return strings.Compare(a.Key, b.Key) }
	if !slices.IsSortedFunc(spec, byKey) {
		sorted = slices.Clone(spec)
		slices.SortStableFunc(sorted, byKey)
	}

	var name strings.Builder
	for i, key := range t.PartitionKeys {
		value, ok := PropertyValue(sorted, key)
		if !ok {
			return "", reject(ErrPartitionSpecInvalid,
				"partition spec %s does not contain partition key '%s' of table %s", specString(spec), key, t.Path)
		}
		if err := m.checkValue(key, value); err != nil {
			return "", err
		}
		if i > 0 {
			name.WriteByte('$')
		}
		name.WriteString(value)
	}
	return name.String(), nil
}

// checkValue checks the value of one partition key. A new partition's value must be in
// canonical form, because routing finds partitions by name. For example, no row would be routed to
// a partition "07" of an INT column, or to a partition "TRUE" of a BOOLEAN column.
func (m *Namer) checkValue(key, value string) error {
	if err := CheckPartitionValue(value, m.Create); err != nil || !m.Create {
		return err
	}

	lower := strings.ToLower(value)
	if lower == value && value[0] != '0' && value[0] != '-' {
		return nil // the value is canonical for every type, so the column is not needed
	}

	typ := m.column(key).Type
	want := value
	switch typ.Root() {
	case datatype.TinyInt, datatype.SmallInt, datatype.Int, datatype.BigInt:
		if n, err := strconv.ParseInt(value, 10, 64); err == nil {
			want = itoa(n)
		}
	case datatype.Boolean, datatype.Binary, datatype.Bytes:
		want = lower
	default:
	}

	if want != value {
		return reject(ErrPartitionSpecInvalid, "partition value %s of key '%s' with type %s must be written as %s",
			value, key, typ, want)
	}
	return nil
}

// CheckPartitionValue returns an *Error with code ErrPartitionSpecInvalid if v is not a valid
// partition value. If create is set, it also rejects the prefix "__", which is reserved for
// internal partitions.
func CheckPartitionValue(v string, create bool) error {
	invalid := ident.Invalid
	if create {
		invalid = ident.InvalidNew
	}
	if why := invalid(v); why != "" {
		return reject(ErrPartitionSpecInvalid, "partition value %s is invalid: %s", v, why)
	}
	return nil
}

func specString(spec PartitionSpec) string {
	parts := make([]string, len(spec))
	for i, p := range spec {
		parts[i] = p.Key + "=" + p.Value
	}
	return "{" + strings.Join(parts, ", ") + "}"
}

// PartitionName returns the name of the partition that spec describes in table t. If create is set,
// it rejects values with the reserved prefix "__", and noncanonical values such as "07" for an INT
// key. The error is an *Error.
func PartitionName(t *Table, spec PartitionSpec, create bool) (string, error) {
	if !t.Partitioned() {
		return "", reject(ErrTableNotPartitioned, "table %s is not partitioned", t.Path)
	}
	return (&Namer{Table: t, Create: create}).Name(spec)
}

// Spec returns a partition's keys and values, in partition key order.
func (t *Table) Spec(p *Partition) PartitionSpec {
	values := strings.Split(p.Name, "$")
	spec := make(PartitionSpec, 0, len(t.PartitionKeys))
	for i, k := range t.PartitionKeys {
		if i < len(values) {
			spec = append(spec, Property{Key: k, Value: values[i]})
		}
	}
	return spec
}

// PartitionSpec assigns a value to each partition key, in any order.
type PartitionSpec []Property

// CreatePartitions atomically creates partitions. Each partition gets the bucket count that the
// table has when the command is applied, unless Buckets is set. Result.Partitions follows the order of Specs, and includes
// existing partitions if IfNotExists is set. Result.BucketCount and Result.LayoutEpoch describe the last
// partition.
type CreatePartitions struct {
	Table       string
	TableID     Opt[TableID]
	Specs       []PartitionSpec
	IfNotExists bool
	// Assignment, if not empty, lists the replicas of each bucket and replaces the computed
	// assignment for every spec. A majority of each bucket's servers must be live, untagged and not
	// draining. These servers form the ISR. No server may be tagged PermanentOffline. It requires the Admin role.
	Assignment [][]ServerID
	// Automatic is true if the leader's auto-partitioning task proposed the command.
	Automatic bool
	// Buckets, if not 0, is the bucket count of these partitions. If it is not the table's count, creating them increments
	// the layout epoch like a rescale, but the table keeps its count. An existing partition with another count causes
	// ErrPartitionAlreadyExists even with IfNotExists. A lake that needs a fixed count causes ErrInvalidAlterTable.
	Buckets int32 `since:"1"`
}

// HistoricalPartition is the name of the partition that serves lookups for dropped partitions. It
// exists while the table property PropHistorical is true.
const HistoricalPartition = "__historical__"

// PastPartition records the bucket count of a dropped partition. It is kept only for tables that
// have a historical partition. Lookups need the count to find the bucket of a row.
type PastPartition struct {
	Table TableID
	Name  string
	// Buckets is the effective bucket count of the last partition with this name, or 0 if it is
	// unknown.
	Buckets int32
}
