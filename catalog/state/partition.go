package state

import (
	"slices"
	"strings"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/catalog/internal/tablerules"
	"github.com/stavedb/stave/internal/base/knob"
	"github.com/stavedb/stave/internal/base/plural"
)

// maxSpecs is the maximum number of partitions in one CreatePartitions or DropPartitions.
const maxSpecs = 16_384

func partitionName(t *catalog.Table, spec catalog.PartitionSpec, create bool) (string, *catalog.Error) {
	name, err := (&catalog.Namer{Table: t, Create: create}).Name(spec)
	return name, asError(err)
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

// createPartitions creates all partitions of the command, or none. Each gets the bucket count and the layout epoch that
// its table has at this revision, so a concurrent rescale is entirely before or entirely after it. Partitions
// with a count of their own get a new epoch instead.
func (tx *Txn) createPartitions(c catalog.CreatePartitions) (catalog.Result, *catalog.Error) {
	t, err := tx.findTable(c.Table, c.TableID)
	if err != nil {
		return catalog.Result{}, err
	}
	if err := tx.checkMutablePartitioned(t); err != nil {
		return catalog.Result{}, err
	}
	if n := len(c.Specs); n < 1 || n > maxSpecs {
		return catalog.Result{}, rejectLimit(catalog.ErrInvalidArgument, maxSpecs, uint64(n),
			"request creates %d partitions, want 1..%d", n, maxSpecs)
	}

	template, err := tx.state.partitionTemplate(t, c.Buckets)
	if err != nil {
		return catalog.Result{}, err
	}
	plan, err := tx.planPartitions(template, c)
	if err != nil {
		return catalog.Result{}, err
	}

	if template != t && slices.ContainsFunc(plan, plannedPartition.isNew) {
		template.Epoch = tx.startEpochForPartitions(t, c.Buckets).Epoch
	}
	r := tx.createPlanned(t, template, plan, c.Assignment)
	clear(plan)
	return r, nil
}

// partitionTemplate returns the table from which new partitions take their count and epoch. That is t itself, or a
// private copy with the requested count if that is another one.
func (s *State) partitionTemplate(t *catalog.Table, requested int32) (*catalog.Table, *catalog.Error) {
	if requested == 0 {
		return t, nil
	}
	if err := tablerules.CheckRescale(t, requested, s.Limits(t.Database()).Buckets); err != nil {
		return nil, err
	}
	if requested == t.Buckets {
		return t, nil
	}

	template := *t
	template.Buckets = requested
	return &template, nil
}

// keptPlan is the maximum capacity at which a transaction keeps its scratch slice of planned
// partitions for reuse.
var keptPlan = knob.New("state.keptPlan", 1024, 1)

// plannedPartition describes one spec of a CreatePartitions command. It holds either the existing
// partition or the name of the partition to create.
type plannedPartition struct {
	existing *catalog.Partition
	name     string
}

func (p plannedPartition) isNew() bool { return p.existing == nil }

// planPartitions validates a CreatePartitions command. It does not modify the state or build
// placements, so a rejection is cheap.
func (tx *Txn) planPartitions(t *catalog.Table, c catalog.CreatePartitions) ([]plannedPartition, *catalog.Error) {
	limits := tx.state.Limits(t.Database())
	plan := tx.plan[:0]
	var seen map[string]bool
	if len(c.Specs) > 1 {
		seen = make(map[string]bool, len(c.Specs))
	}

	place := tx.placer(limits)
	have := tx.state.UnsealedCount(t.ID)
	fresh := 0
	bytes := int64(0)
	if c.Buckets != 0 {
		bytes = layoutEntryBytes + int64(len(tx.author))
	}
	names := catalog.Namer{Table: t, Create: true}
	tx.addWork(int64(16 * len(t.Schema().Columns))) // for finding the key columns
	for _, spec := range c.Specs {
		tx.addWork(2 * readRowWork)
		name, invalid := names.Name(spec)
		err := asError(invalid)
		if err != nil {
			return nil, err
		}
		if p, ok := tx.state.Partition(t.ID, name); ok {
			if err := tx.state.checkExisting(p, c); err != nil {
				return nil, err
			}
			plan = append(plan, plannedPartition{existing: p})
			continue
		}
		if seen != nil {
			if seen[name] {
				return nil, reject(catalog.ErrInvalidArgument, "duplicate partition '%s'", qualifiedName(t.PartitionKeys, name))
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
		if err := tx.state.checkQuota(t.Database(), bytes); err != nil {
			return nil, err
		}

		fresh++
		plan = append(plan, plannedPartition{name: name})
	}

	if cap(plan) <= keptPlan.Get() {
		tx.plan = plan
	}
	return plan, nil
}

// checkExisting returns an error unless a command accepts a partition that exists already.
func (s *State) checkExisting(p *catalog.Partition, c catalog.CreatePartitions) *catalog.Error {
	t, _ := s.TableByID(p.Table)
	if !c.IfNotExists {
		return rejectExisting(catalog.ErrPartitionAlreadyExists, uint64(p.ID),
			"partition '%s' already exists for table %s with ID %d", qualifiedName(t.PartitionKeys, p.Name), t.Path, p.ID)
	}
	if c.Buckets == 0 {
		return nil
	}

	count, _ := catalog.EffectiveCount(t, p) // the count is 0 on error
	if count != c.Buckets {
		return rejectExisting(catalog.ErrPartitionAlreadyExists, uint64(p.ID),
			"partition '%s' of table %s already exists with %s, not %d; reshard it to change that",
			qualifiedName(t.PartitionKeys, p.Name), t.Path, plural.Count(count, "bucket"), c.Buckets)
	}
	return nil
}

// checkPartitionLimits returns an error if n exceeds the partition limit, or if the table's bucket
// count exceeds the bucket limit.
func checkPartitionLimits(t *catalog.Table, n int, limits catalog.Limits) *catalog.Error {
	if uint64(n) > uint64(limits.Partitions) {
		return rejectLimit(catalog.ErrPartitionMaxNum, uint64(limits.Partitions), uint64(n),
			"table %s would exceed its limit of %s", t.Path, plural.Count(limits.Partitions, "partition"))
	}
	if uint32(t.Buckets) > limits.Buckets {
		return tablerules.TooManyBuckets(t.Buckets, limits)
	}
	return nil
}

// newPartition returns the row for the next new partition. The assignment argument may be empty.
func (tx *Txn) newPartition(t *catalog.Table, name string, assignment [][]catalog.ServerID) *catalog.Partition {
	made := &struct { // allocate the row and its placement together, because most partitions are placed immediately
		row       catalog.Partition
		placement catalog.Placement
	}{row: catalog.Partition{
		ID: tx.state.cluster.NextPartition, Table: t.ID, Name: name, Buckets: t.Buckets, Epoch: t.Epoch,
		CreateTime: tx.state.cluster.Wall, CreateRevision: tx.rev, Revision: tx.rev,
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
func (tx *Txn) createPlanned(
	t, template *catalog.Table,
	plan []plannedPartition,
	assignment [][]catalog.ServerID,
) catalog.Result {
	var r catalog.Result
	for _, p := range plan {
		if p.existing != nil {
			addID(&r, uint64(p.existing.ID))
			// An unknown bucket count is reported as 0.
			r.BucketCount, _ = catalog.EffectiveCount(t, p.existing) // the count is 0 on error
			r.LayoutEpoch = p.existing.Epoch
			continue
		}

		row := tx.newPartition(template, p.name, assignment)
		tx.state.cluster.NextPartition++
		tx.putPartition(nil, row)
		addID(&r, uint64(row.ID))
		r.BucketCount = row.Buckets
		r.LayoutEpoch = row.Epoch
		r.Changed = true
	}
	return r
}
