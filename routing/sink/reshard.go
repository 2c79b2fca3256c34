package sink

import (
	"fmt"
	"slices"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/internal/base/plural"
	"github.com/stavedb/stave/routing"
)

// ReshardError reports that a checkpoint or a Channels predates a reshard, or that a round needs rows of a source that
// can no longer be read. The successor has copies of the source's rows at other offsets, so continuing would undo them
// or read them again. It wraps ErrRestoreState.
type ReshardError struct {
	// Table is the table's path. Partition is the partition's name, or "" if the table is not partitioned.
	Table, Partition string
	// Origin has the source, its bucket count, and the revision of the commit. Buckets is the new count.
	Origin  catalog.Origin
	Buckets int32

	successor catalog.ObjectRef
}

// Error names the reshard.
func (e *ReshardError) Error() string {
	source := "table " + e.Table
	if e.Partition != "" {
		source = "partition '" + e.Partition + "' of " + source
	}
	return fmt.Sprintf("sink: %s was resharded from %d to %s at revision %d, and the job's offsets do not apply; "+
		"start the job again without its earlier state",
		source, e.Origin.Buckets, plural.Count(e.Buckets, "bucket"), e.Origin.Revision)
}

// Unwrap returns ErrRestoreState.
func (e *ReshardError) Unwrap() error { return ErrRestoreState }

// Rewind returns the round with which a reader that is too late continues. It reads the successor from its start, and
// so gets the copied rows again. It keeps its offsets in all other partitions.
func (e *ReshardError) Rewind(last Round) Round {
	last.Offsets = append(slices.Clip(last.Offsets), BucketOffset{Bucket: bucketOf(e.successor, 0)})
	return last
}

func reshardError(l *routing.Layout, p *routing.LayoutPartition) error {
	return &ReshardError{
		Table: l.Table().Path, Partition: p.Name, Origin: *p.Origin, Buckets: p.Count, successor: objectOf(l, p),
	}
}

// checkNotReshardedSince returns a *ReshardError if a reshard has created partition p after a revision.
func checkNotReshardedSince(l *routing.Layout, p *routing.LayoutPartition, since catalog.Revision) error {
	if p.Origin != nil && p.Origin.Revision > since {
		return reshardError(l, p)
	}
	return nil
}

// checkSuccessorsListed returns a *ReshardError unless a checkpoint lists every bucket that a reshard has created. A
// fragment has no revision, but a job that started after the commit has recorded the ends of all these buckets. For
// any other job, an unlisted bucket would count as empty, and its copied rows would be undone.
func checkSuccessorsListed(l *routing.Layout, fragments []*Fragment) error {
	listed := map[routing.TableBucket]bool{}
	for _, f := range fragments {
		if f == nil {
			continue
		}
		for _, o := range f.Offsets {
			if isCarried(o.Bucket) {
				o.Bucket = complement(o.Bucket)
			}
			listed[o.Bucket] = true
		}
	}

	for _, p := range l.Known() {
		if p.Origin == nil {
			continue
		}
		for b := range p.Count {
			if !listed[routing.TableBucket{Table: l.Table().ID, Partition: p.ID, Bucket: b}] {
				return reshardError(l, p)
			}
		}
	}
	return nil
}
