package tablet

import (
	"context"
	"maps"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/internal/base/platform"
	"github.com/stavedb/stave/internal/syscmd"
)

// copyPosition is how far the successor has committed the rows of a source bucket; see catalog.BucketCopy.
type copyPosition struct {
	part      catalog.CopyPart
	next      catalog.LogOffset
	cursor    []byte
	stateRows int64
}

// copyProgress is what a bucketCopy reports to the cluster.
type copyProgress struct {
	position       copyPosition
	pageRows       int64            // the most rows that the successor has had of the page after the position
	recordedPart   catalog.CopyPart // the part that the cluster is known to have
	wasRejected    bool             // whether it has rejected a report since the copy entered its part
	unreportedEnds map[int32]catalog.LogOffset
	keepsUp        bool              // whether the rest is likely to be copied within a seal
	queuedStage    catalog.CopyStage // the stage for which a report was last queued
	obstacle       string
	restart        catalog.RestartCause
	sampleKeys     string
}

// sourceFacts is what a copy knows about its source at one moment.
type sourceFacts struct {
	replicaState
	// isFinal is set if the source is sealed and all of its records are committed.
	isFinal bool
	// canCommit is set if it is led in the copy's epoch, with a large enough ISR.
	canCommit bool
	// changed is closed when any of this may have changed.
	changed <-chan struct{}
}

// describeSource returns the facts for a copy in the given leader epoch.
func (r *replica) describeSource(epoch catalog.LeaderEpoch) sourceFacts {
	r.mu.Lock()
	defer r.mu.Unlock()

	if r.changed == nil {
		r.changed = make(chan struct{})
	}
	return sourceFacts{
		replicaState: r.state, isFinal: r.isFinal(epoch), canCommit: r.leads(epoch) && r.state.hasMinISR(),
		changed: r.changed,
	}
}

// recordPace records whether the copy has proved fast enough for a seal. Without a backlog, it needs no proof, and
// would get no batch with which to give one.
func (p *copyProgress) recordPace(isFastEnough bool, committed catalog.LogOffset) {
	p.keepsUp = isFastEnough || p.position.next == committed
}

// stage returns how far the copy is.
func (p *copyProgress) stage(source *sourceFacts) catalog.CopyStage {
	switch {
	case !p.keepsUp:
		return catalog.CopyBehind
	case source.isFinal && p.position.next == source.end:
		return catalog.CopyFinished
	case !source.canCommit: // a seal could not become final
		return catalog.CopyBehind
	}
	return catalog.CopyCaughtUp
}

// observeSeal is called with the bucket's seal, before the replica learns of it. When a seal is lifted, it withdraws the
// copy's proof. A copy that hangs would otherwise have its source sealed again at once.
func (c *bucketCopy) observeSeal(seal catalog.Revision) {
	c.mu.Lock()
	defer c.mu.Unlock()

	before := c.replica.snapshot()
	isLifted := before.latest.Seal != 0 && seal == 0
	if isLifted && c.progress.keepsUp {
		c.progress.recordPace(false, before.committed)
	}
}

// report returns the progress, unless the bucket has another successor or leader epoch by now.
func (c *bucketCopy) report() (queuedReport, bool) {
	c.mu.Lock()
	defer c.mu.Unlock()

	source := c.replica.describeSource(c.source.LeaderEpoch)
	if !c.isFor(&source.latest) {
		return queuedReport{}, false
	}

	p := &c.progress
	at := &p.position
	report := syscmd.CopyReport{
		Bucket: source.latest.Bucket, LeaderEpoch: c.source.LeaderEpoch, Successor: c.successor, Seal: source.latest.Seal,
		Stage: p.stage(&source), Part: at.part, Copied: at.next, Cursor: at.cursor, StateRows: at.stateRows + p.pageRows,
		End: max(source.end, at.next), EndEpoch: source.lastEpoch,
		Obstacle: p.obstacle, Restart: p.restart, SampleKeys: p.sampleKeys,
	}
	return queuedReport{copy: c, report: report, ends: maps.Clone(p.unreportedEnds)}, true
}

// observeResult processes the cluster's response to a report.
func (c *bucketCopy) observeResult(sent *queuedReport, code catalog.Code) {
	c.mu.Lock()
	defer c.mu.Unlock()

	p := &c.progress
	switch code {
	case catalog.Done:
		p.recordedPart = sent.report.Part
		for bucket, end := range sent.ends {
			if p.unreportedEnds[bucket] == end {
				delete(p.unreportedEnds, bucket)
			}
		}
	case catalog.ErrBusy:
		c.resharder.pending.addUrgent(c.replica.id)
	default: // the feed delivers a new state
		p.wasRejected = true
	}
	platform.Notify(c.gotResult)
}

// recordEnd records the end of a bucket of the successor, for the next report.
func (c *bucketCopy) recordEnd(bucket int32, end catalog.LogOffset) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.progress.unreportedEnds[bucket] = end
}

// update changes the progress, and queues its report.
func (c *bucketCopy) update(change func()) {
	c.mu.Lock()
	defer c.mu.Unlock()

	change()
	c.resharder.pending.add(c.replica.id)
	c.queueNewStage()
}

// advance is like update for a change that shows that nothing is in the copy's way.
func (c *bucketCopy) advance(change func()) {
	c.failures = 0
	c.update(func() {
		c.progress.obstacle = ""
		change()
	})
}

// queueNewStage reports a new stage at once, because the switch waits for it. It returns the facts that it has used. The
// caller must hold c.mu.
func (c *bucketCopy) queueNewStage() sourceFacts {
	source := c.replica.describeSource(c.source.LeaderEpoch)
	if stage := c.progress.stage(&source); stage != c.progress.queuedStage {
		c.progress.queuedStage = stage
		c.resharder.pending.addUrgent(c.replica.id)
	}
	return source
}

// awaitRecorded waits until the cluster has recorded a part, or has rejected a report.
func (c *bucketCopy) awaitRecorded(ctx context.Context, part catalog.CopyPart) (isRecorded bool, err error) {
	for {
		c.mu.Lock()
		isRecorded = c.progress.recordedPart == part
		wasRejected := c.progress.wasRejected
		c.mu.Unlock()
		if isRecorded || wasRejected {
			return isRecorded, nil
		}

		select {
		case <-c.gotResult:
		case <-ctx.Done():
			return false, context.Cause(ctx)
		}
	}
}

// awaitBatch waits until there are committed records to copy, or the copy must prove its pace. The batch is urgent if a
// switch may be waiting for it.
func (c *bucketCopy) awaitBatch(ctx context.Context) (isUrgent bool, err error) {
	for {
		c.mu.Lock()
		source := c.queueNewStage() // it can change with the seal, the ISR and the appends in flight
		keepsUp := c.progress.keepsUp
		c.mu.Unlock()
		if !keepsUp || c.progress.position.next < source.committed {
			return keepsUp || source.latest.Seal != 0, nil
		}

		select {
		case <-source.changed:
		case <-ctx.Done():
			return false, context.Cause(ctx)
		}
	}
}
