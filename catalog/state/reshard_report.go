package state

import (
	"maps"
	"slices"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/catalog/internal/tree"
	"github.com/stavedb/stave/internal/syscmd"
)

// reportedReshard is a reshard with the reports of one command applied, so that each source is written once.
type reportedReshard struct {
	source  catalog.ObjectRef
	reshard catalog.Reshard
	failure string // if it is set, a copy cannot continue
}

// reportCopies records the progress of the source buckets that a server leads, and advances their reshards.
func (tx *Txn) reportCopies(c syscmd.ReportCopies) (catalog.Result, *catalog.Error) {
	if err := validateCopyReports(c.Buckets); err != nil {
		return catalog.Result{}, err
	}
	if err := tx.checkCaller(c.Server, c.Incarnation); err != nil {
		return catalog.Result{}, err
	}

	edits := tx.editBuckets()
	r := catalog.Result{Buckets: make([]catalog.Code, len(c.Buckets))}
	reported := map[objectID]*reportedReshard{}
	for i := range c.Buckets {
		report := &c.Buckets[i]
		b, code := edits.bucket(report.Bucket)
		if code == catalog.Done && (b.Leader != c.Server || b.LeaderEpoch != report.LeaderEpoch) {
			code = catalog.ErrFencedLeaderEpoch
		}
		if code == catalog.Done {
			code = tx.recordCopy(reported, edits, report)
		}
		r.Buckets[i] = code
	}

	for _, id := range slices.Sorted(maps.Keys(reported)) {
		tx.putReported(reported[id], edits.step)
	}
	r.Changed = len(tx.changes) > 0
	return r, nil
}

// validateCopyReports runs the checks that do not depend on the state.
func validateCopyReports(reports []syscmd.CopyReport) *catalog.Error {
	if err := checkReportCount("copies", len(reports)); err != nil {
		return err
	}

	for _, r := range reports {
		if r.Stage < catalog.CopyBehind || r.Stage > catalog.CopyFinished {
			return reject(catalog.ErrInvalidArgument, "the copy of %s has stage %d, want %d..%d",
				r.Bucket, r.Stage, catalog.CopyBehind, catalog.CopyFinished)
		}
		if r.Copied < 0 || r.Copied > r.End {
			return reject(catalog.ErrInvalidArgument, "the copy of %s is at offset %d, want 0..%d", r.Bucket, r.Copied, r.End)
		}

		isAtSealedEnd := r.Seal != 0 && r.Copied == r.End
		if r.Stage == catalog.CopyFinished && !isAtSealedEnd {
			return reject(catalog.ErrInvalidArgument,
				"the copy of %s is finished at offset %d with seal %d, want the end %d and a seal",
				r.Bucket, r.Copied, r.Seal, r.End)
		}
		if err := checkString("failure", r.Failure, syscmd.MaxCopyFailureBytes); err != nil {
			return err
		}
	}
	return nil
}

// recordCopy accepts or rejects the report of a bucket's leader.
func (tx *Txn) recordCopy(
	reported map[objectID]*reportedReshard, edits *bucketEdits, report *syscmd.CopyReport,
) catalog.Code {
	source, _ := tx.state.owner(report.Bucket.Object())
	current := source.reshard()
	isCurrent := current != nil && current.Successor == catalog.Some(report.Successor) && current.Seal == report.Seal
	if !isCurrent {
		return catalog.ErrInvalidUpdateVersion // the feed delivers the new state
	}

	r := reported[objectOf(report.Bucket)]
	if r == nil {
		r = &reportedReshard{source: source.ref(), reshard: *current}
		r.reshard.Copies = slices.Clone(current.Copies)
		reported[objectOf(report.Bucket)] = r
		edits.reserveWrite(report.Bucket)
		if report.Failure != "" { // the successor is deleted
			edits.reserveWrite(report.Successor.Bucket(0))
		}
	}
	if report.Failure != "" {
		r.failure = report.Failure
	}

	progress := &r.reshard.Copies[report.Bucket.Bucket]
	backlog := report.End - report.Copied
	if progress.Stage == catalog.CopyPending || backlog < progress.LeastBacklog {
		progress.LeastBacklog = backlog
		r.reshard.ProgressTime = tx.state.cluster.Wall
	}
	progress.Stage = report.Stage
	progress.Copied = report.Copied
	progress.End = report.End
	return catalog.Done
}

// putReported writes a reshard. If the step has room, it also seals or commits it, which shortens the pause.
func (tx *Txn) putReported(r *reportedReshard, step step) {
	if r.failure != "" {
		tx.restartReshard(r.source, r.reshard, catalog.RestartCopyFailed, r.failure)
		return
	}

	source, _ := tx.state.owner(r.source)
	if !slices.Equal(source.reshard().Copies, r.reshard.Copies) {
		tx.putReshard(r.source, &r.reshard)
	}
	if !step.done() {
		tx.advanceReshard(r.source)
	}
}

// A reshard counts as stalled after this long without progress, or this many restarts and failed switches.
const (
	stallTime     = catalog.Millis(60_000)
	stallSetbacks = 5
)

// StalledReshard is a reshard that needs an operator's attention.
type StalledReshard struct {
	Table *catalog.Table
	// Source describes the table or partition.
	Source  string
	Reshard *catalog.Reshard
}

// StalledReshards returns the reshards that make no progress at the given Unix time.
func (s *State) StalledReshards(now catalog.Millis) (stalled []StalledReshard) {
	for source := range s.reshardSources() {
		if source.isUndecided() {
			continue // see UndecidedReshards
		}

		r := source.reshard()
		isIdle := now-r.ProgressTime > stallTime
		keepsFailing := r.Restarts+r.FailedSwitches >= stallSetbacks
		if isIdle || keepsFailing {
			stalled = append(stalled, StalledReshard{Table: source.table, Source: source.String(), Reshard: r})
		}
	}
	return stalled
}

// reshards checks that sources and successors refer to each other, and that their indexes are complete.
func (c *checker) reshards() {
	s := c.state
	sources := 0
	for t := range s.TablesByID() {
		sources += c.reshardSource(bucketOwner{table: t})
		for p := range s.Partitions(t.ID, "") {
			sources += c.reshardSource(bucketOwner{table: t, partition: p})
		}
	}
	if n := tree.Len(&s.reshards); n != sources {
		c.failf("I10: the index of reshards has %d entries, but a scan found %d", n, sources)
	}

	for successor := range s.pendingSuccessors() {
		source, ok := s.owner(successor.origin().Source)
		hasSource := ok && source.reshard() != nil && source.reshard().Successor == catalog.Some(successor.ref())
		if !hasSource && !successor.table.Dropped {
			c.failf("I20: the successor %s belongs to no reshard", successor.ref())
		}
	}
}

// reshardSource checks the reshard of a table or partition, and returns the number of them, which is 0 or 1.
func (c *checker) reshardSource(source bucketOwner) int {
	c.advance(1)
	r := source.reshard()
	if r == nil {
		return 0
	}

	if !tree.Has(&c.state.reshards, objectOf(source.ref().Bucket(0))) {
		c.failf("I10: %s is missing from the index of reshards", source.ref())
	}
	if source.table.Dropped {
		return 1
	}

	if source.placement() == nil || len(r.Copies) != source.placement().Len() || r.Buckets < 1 {
		c.failf("I20: %s is resharded to %d buckets with %d copies for its %d placed buckets",
			source.ref(), r.Buckets, len(r.Copies), source.placement().Len())
	}
	if source.partition.Seal() != 0 {
		c.failf("I20: %s is resharded, but has expired", source.ref())
	}
	if !r.Successor.Set {
		return 1
	}

	successor, ok := c.state.owner(r.Successor.V)
	isPending := ok && successor.origin().IsPending() && successor.origin().Source == source.ref()
	if !isPending || successor.placement().Len() != int(r.Buckets) {
		c.failf("I20: %s is not a successor of %s with %d buckets", r.Successor.V, source.ref(), r.Buckets)
	}
	return 1
}
