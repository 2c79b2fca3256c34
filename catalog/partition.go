package catalog

import (
	"slices"
	"strconv"
	"strings"

	"github.com/stavedb/stave/catalog/internal/ident"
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
	// Epoch is the table's layout epoch at creation.
	Epoch          Epoch
	CreateTime     Millis
	CreateRevision Revision
	Revision       Revision // revision of the last change to this row
	// Placement is nil until replicas are assigned.
	Placement *Placement `hash:"-"`
	hashed
}

// maxSpecs is the maximum number of partitions in one CreatePartitions or DropPartitions.
const maxSpecs = 16_384

func partitionName(t *Table, spec PartitionSpec, create bool) (string, *Error) {
	name, err := (&Namer{Table: t, Create: create}).Name(spec)
	return name, asError(err)
}

// A Namer converts partition specs to names. It is not safe for concurrent use.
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
	if m.lookups++; m.lookups < 16 {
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
		return "", reject(ErrPartitionSpecInvalid, "partition spec %s has %d keys, table %s has %d partition keys [%s]",
			specString(spec), len(spec), t.Path, len(t.PartitionKeys), strings.Join(t.PartitionKeys, ", "))
	}
	if len(spec) == 1 && spec[0].Key == t.PartitionKeys[0] {
		return spec[0].Value, m.checkValue(spec[0].Key, spec[0].Value)
	}
	sorted := spec
	if byKey := func(a, b Property) int { return strings.Compare(a.Key, b.Key) }; !slices.IsSortedFunc(spec, byKey) {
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
	typ, want := m.column(key).Type, value
	switch typ.Root() {
	case TinyIntType, SmallIntType, IntType, BigIntType:
		if n, err := strconv.ParseInt(value, 10, 64); err == nil {
			want = itoa(n)
		}
	case BooleanType, BinaryType, BytesType:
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
			spec = append(spec, Property{k, values[i]})
		}
	}
	return spec
}

// qualifiedName formats a partition name as "k1=v1/k2=v2".
func qualifiedName(keys []string, name string) string {
	values := strings.Split(name, "$")
	parts := make([]string, 0, len(keys))
	for i, k := range keys {
		if i < len(values) {
			parts = append(parts, k+"="+values[i])
		}
	}
	return strings.Join(parts, "/")
}

// PartitionSpec assigns a value to each partition key, in any order.
type PartitionSpec []Property

// CreatePartitions atomically creates partitions. Each partition gets the bucket count that the
// table has when the command is applied. Result.IDs follows the order of Specs, and includes
// existing partitions if IfNotExists is set. Result.Count and Result.Epoch describe the last
// partition.
type CreatePartitions struct {
	Table       string
	TableID     Opt[TableID]
	Specs       []PartitionSpec
	IfNotExists bool
	// Assignment, if not empty, lists the replicas of each bucket and replaces the computed
	// assignment for every spec. A majority of each bucket's servers must be live, untagged and not
	// draining. These servers form the ISR. No server may be tagged PermanentOffline.
	Assignment [][]ServerID
	// Automatic is true if the leader's auto-partitioning task proposed the command.
	Automatic bool
}

func (tx *Txn) createPartitions(c CreatePartitions) (Result, *Error) {
	t, err := tx.findTable(c.Table, c.TableID)
	if err != nil {
		return Result{}, err
	}
	if err := tx.mutablePartitioned(t); err != nil {
		return Result{}, err
	}
	if n := len(c.Specs); n < 1 || n > maxSpecs {
		return Result{}, rejectLimit(ErrInvalidArgument, maxSpecs, uint64(n),
			"request creates %d partitions, want 1..%d", n, maxSpecs)
	}
	plan, err := tx.planPartitions(t, c)
	if err != nil {
		return Result{}, err
	}
	r := tx.createPlanned(t, plan, c.Assignment)
	clear(plan)
	return r, nil
}

// keptPlan is the maximum capacity at which a transaction keeps its scratch slice of planned
// partitions for reuse.
const keptPlan = 1024

// The planned type describes one spec of a CreatePartitions command. It holds either the existing
// partition or the name of the partition to create.
type planned struct {
	existing *Partition
	name     string
}

// planPartitions validates a CreatePartitions command. It does not modify the state or build
// placements, so a rejection is cheap.
func (tx *Txn) planPartitions(t *Table, c CreatePartitions) ([]planned, *Error) {
	limits := tx.s.Limits(t.Database())
	plan := tx.plan[:0]
	var seen map[string]bool
	if len(c.Specs) > 1 {
		seen = make(map[string]bool, len(c.Specs))
	}
	place := tx.placer(limits)
	have, fresh, bytes := tx.s.PartitionCount(t.ID), 0, int64(0)
	names := Namer{Table: t, Create: true}
	tx.addWork(int64(16 * len(t.Schema().Columns))) // for finding the key columns
	for _, spec := range c.Specs {
		name, invalid := names.Name(spec)
		err := asError(invalid)
		if err != nil {
			return nil, err
		}
		if p, ok := tx.s.Partition(t.ID, name); ok {
			if !c.IfNotExists {
				return nil, exists(ErrPartitionAlreadyExists, uint64(p.ID), "partition '%s' already exists for table %s with ID %d",
					qualifiedName(t.PartitionKeys, name), t.Path, p.ID)
			}
			plan = append(plan, planned{existing: p})
			continue
		}
		if seen != nil {
			if seen[name] {
				return nil, reject(ErrInvalidArgument, "duplicate partition '%s'", qualifiedName(t.PartitionKeys, name))
			}
			seen[name] = true
		}
		if err := checkPartitionLimits(t, have+fresh+1, limits); err != nil {
			return nil, err
		}
		var placed int64
		if len(c.Assignment) > 0 {
			placed, err = place.reserveSupplied(t, c.Assignment)
		} else {
			placed, err = place.reserve(t, t.Buckets)
		}
		if err != nil {
			return nil, err
		}
		bytes += partitionSize(name) + placed
		if err := tx.s.checkQuota(t.Database(), bytes); err != nil {
			return nil, err
		}
		fresh++
		plan = append(plan, planned{name: name})
	}
	if cap(plan) <= keptPlan {
		tx.plan = plan
	}
	return plan, nil
}

// checkPartitionLimits returns an error if n exceeds the partition limit, or if the table's bucket
// count exceeds the bucket limit.
func checkPartitionLimits(t *Table, n int, limits Limits) *Error {
	if uint64(n) > uint64(limits.Partitions) {
		return rejectLimit(ErrPartitionMaxNum, uint64(limits.Partitions), uint64(n),
			"table %s would exceed its limit of %d partitions", t.Path, limits.Partitions)
	}
	if uint32(t.Buckets) > limits.Buckets {
		return tooManyBuckets(t.Buckets, limits)
	}
	return nil
}

// newPartition returns the row for the next new partition. The assignment argument may be empty.
func (tx *Txn) newPartition(t *Table, name string, assignment [][]ServerID) *Partition {
	made := &struct { // allocate the row and its placement together, because most partitions are placed immediately
		row       Partition
		placement Placement
	}{row: Partition{
		ID: tx.s.cluster.NextPartition, Table: t.ID, Name: name, Buckets: t.Buckets, Epoch: t.Epoch,
		CreateTime: tx.s.cluster.Wall, CreateRevision: tx.rev, Revision: tx.rev,
	}}
	row := &made.row
	place := placer{tx: tx}
	if len(assignment) > 0 {
		row.Placement = place.buildSupplied(&made.placement, t, assignment)
	} else {
		row.Placement = place.build(&made.placement, uint64(row.ID), t, t.Buckets)
	}
	return row
}

// createPlanned writes the partitions that planPartitions validated.
func (tx *Txn) createPlanned(t *Table, plan []planned, assignment [][]ServerID) Result {
	var r Result
	for _, p := range plan {
		if p.existing != nil {
			r.addID(uint64(p.existing.ID))
			// An unknown bucket count is reported as 0.
			r.Count, _ = EffectiveCount(t, p.existing) //nolint:errcheck // the count is 0 on error
			r.Epoch = uint64(p.existing.Epoch)
			continue
		}
		row := tx.newPartition(t, p.name, assignment)
		tx.s.cluster.NextPartition++
		tx.putPartition(nil, row)
		r.addID(uint64(row.ID))
		r.Count, r.Epoch, r.Changed = row.Buckets, uint64(row.Epoch), true
	}
	return r
}
