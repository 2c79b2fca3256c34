package routing

import (
	"fmt"

	"github.com/stavedb/stave/catalog"
)

// The versions of checkpoint fragments.
const (
	FragmentV1 int32 = 1 // written by older versions, without table id
	FragmentV2 int32 = 2
)

// BucketOffset is the next offset at which a writer would have written to a bucket when its checkpoint was taken.
type BucketOffset struct {
	Bucket TableBucket
	Offset int64
}

// Fragment is the part of a checkpoint that one subtask wrote: the next offsets of the buckets it had written to.
// Buckets that it does not list were at 0.
type Fragment struct {
	Version int32
	TableID catalog.TableID // FragmentV2 only
	Offsets []BucketOffset
}

// ConflictError reports a checkpoint in which two subtasks had written to one bucket, which happens when the writers
// disagreed about its partition's bucket count. Such a checkpoint cannot be repaired: at neither offset are the rows
// of the other subtask known to be complete. It unwraps to ErrConflictingOffsets.
type ConflictError struct {
	Bucket        TableBucket
	First, Second int64
}

// Error names the bucket and both offsets.
func (e *ConflictError) Error() string {
	return fmt.Sprintf("Conflicting checkpoint offsets for %s: %d and %d.", e.Bucket, e.First, e.Second)
}

// Unwrap returns ErrConflictingOffsets.
func (e *ConflictError) Unwrap() error { return ErrConflictingOffsets }

// InconsistencyError reports a bucket that ends before the offset its checkpoint recorded: rows were lost, or the
// checkpoint belongs to another cluster. It unwraps to ErrDataInconsistency.
type InconsistencyError struct {
	Bucket            TableBucket
	Baseline, Current int64
}

// Error names the bucket and both offsets.
func (e *InconsistencyError) Error() string {
	return fmt.Sprintf("Data inconsistency for %s: checkpoint offset %d is beyond current offset %d.",
		e.Bucket, e.Baseline, e.Current)
}

// Unwrap returns ErrDataInconsistency.
func (e *InconsistencyError) Unwrap() error { return ErrDataInconsistency }

// Restored is the merged state of one checkpoint.
type Restored struct {
	// Baselines holds the recorded offset of every bucket of a live partition; a bucket that is absent is at 0.
	Baselines map[TableBucket]int64
	// Legacy is set when all fragments were of version 1; then a bucket that no fragment lists may have been written
	// too, and the caller should log a warning.
	Legacy bool
}

// MergeFragments merges the fragments of all subtasks of one checkpoint; every subtask must pass all of them. live are
// the current partitions of the table. A job that fails before its first checkpoint passes one fragment instead, with
// the ends of all buckets at its first start. It must store that fragment so that a later start does not replace it, for
// example with a catalog.PutKV that expects no key.
//
// The error is ErrRestoreState for no fragment, a nil fragment, an unknown version, both versions together, another
// table, a bucket of another table (the table was created again), a negative offset, and a bucket that its live
// partition does not have. It is a *ConflictError for a bucket with two different offsets. Entries of dropped
// partitions are ignored, even if they conflict.
func MergeFragments(tableID catalog.TableID, live []PartitionBuckets, fragments []*Fragment) (Restored, error) {
	if err := checkFragments(tableID, fragments); err != nil {
		return Restored{}, err
	}
	counts := make(map[catalog.PartitionID]int32, len(live))
	for _, p := range live {
		counts[p.ID] = p.Count
	}
	r := Restored{Baselines: make(map[TableBucket]int64), Legacy: fragments[0].Version == FragmentV1}
	for _, f := range fragments {
		for _, o := range f.Offsets {
			if o.Bucket.Table != tableID {
				return Restored{}, fmt.Errorf("%w: %s is not of table %d, which has been re-created", ErrRestoreState,
					o.Bucket, tableID)
			}
			if o.Offset < 0 {
				return Restored{}, fmt.Errorf("%w: negative offset %d of %s", ErrRestoreState, o.Offset, o.Bucket)
			}
			count, ok := counts[o.Bucket.Partition]
			if !ok {
				continue // the partition was dropped
			}
			if err := CheckBucket(o.Bucket.Bucket, count); err != nil {
				return Restored{}, fmt.Errorf("%w: %s: %w", ErrRestoreState, o.Bucket, err)
			}
			if first, ok := r.Baselines[o.Bucket]; ok && first != o.Offset {
				return Restored{}, &ConflictError{Bucket: o.Bucket, First: first, Second: o.Offset}
			}
			r.Baselines[o.Bucket] = o.Offset
		}
	}
	return r, nil
}

// checkFragments checks the number, versions and table ids of fragments.
func checkFragments(tableID catalog.TableID, fragments []*Fragment) error {
	if len(fragments) == 0 {
		return fmt.Errorf("%w: the checkpoint has no fragment", ErrRestoreState)
	}
	for i, f := range fragments {
		switch {
		case f == nil:
			return fmt.Errorf("%w: fragment %d is missing", ErrRestoreState, i)
		case f.Version != FragmentV1 && f.Version != FragmentV2:
			return fmt.Errorf("%w: fragment %d has unknown version %d", ErrRestoreState, i, f.Version)
		case f.Version != fragments[0].Version:
			return fmt.Errorf("%w: fragments of versions %d and %d are mixed", ErrRestoreState,
				fragments[0].Version, f.Version)
		case f.Version == FragmentV2 && f.TableID != tableID:
			return fmt.Errorf("%w: fragment %d is of table %d, not %d", ErrRestoreState, i, f.TableID, tableID)
		}
	}
	return nil
}

// UndoRange has the rows of a bucket that were written after the checkpoint and have to be undone: offsets From
// (inclusive) to To (exclusive).
type UndoRange struct {
	Bucket   TableBucket
	From, To int64
}

// RecoveryPlan is the work of one subtask after a restore. Its slices are in the order of OwnedBuckets.
type RecoveryPlan struct {
	Undo []UndoRange
	// Baselines are the positive baselines of the owned buckets. The next checkpoint must contain them, even if
	// nothing is written to these buckets until then.
	Baselines []BucketOffset
}

// OwnedBuckets returns the buckets that subtask recovers, partition by partition and by number. These are exactly
// the buckets whose rows the Shuffle sends to it, each partition with its own count. Errors as from Shuffle.Owns.
func OwnedBuckets(s Shuffle, subtask int32, tableID catalog.TableID, live []PartitionBuckets) ([]TableBucket, error) {
	var owned []TableBucket
	for _, p := range live {
		if p.Count < 1 {
			return nil, fmt.Errorf("partition %d: %w", p.ID, &BucketCountError{Count: p.Count})
		}
		ref := p.Ref()
		for bucket := range p.Count {
			mine, err := s.Owns(subtask, ref, bucket, p.Count)
			if err != nil {
				return nil, err
			}
			if mine {
				owned = append(owned, TableBucket{Table: tableID, Partition: p.ID, Bucket: bucket})
			}
		}
	}
	return owned, nil
}

// PlanRecovery compares the baselines with the current end offsets of the owned buckets. The error is
// ErrMissingOffset for a bucket without a current offset, and an *InconsistencyError for a bucket that ends before
// its baseline.
func PlanRecovery(owned []TableBucket, r Restored, current map[TableBucket]int64) (RecoveryPlan, error) {
	var plan RecoveryPlan
	for _, b := range owned {
		now, ok := current[b]
		if !ok {
			return RecoveryPlan{}, fmt.Errorf("%w: %s", ErrMissingOffset, b)
		}
		baseline := r.Baselines[b]
		if baseline > now {
			return RecoveryPlan{}, &InconsistencyError{Bucket: b, Baseline: baseline, Current: now}
		}
		if baseline < now {
			plan.Undo = append(plan.Undo, UndoRange{Bucket: b, From: baseline, To: now})
		}
		if baseline > 0 {
			plan.Baselines = append(plan.Baselines, BucketOffset{Bucket: b, Offset: baseline})
		}
	}
	return plan, nil
}
