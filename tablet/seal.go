package tablet

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/internal/protocol/feed"
	"github.com/stavedb/stave/internal/syscmd"
)

// errNotFinal means that the end of a sealed bucket may still change.
var errNotFinal = errors.New("the bucket has writes in flight")

// reportEnds reports the ends of the expired buckets that this server leads. The cluster needs them to know when the
// lake has all rows.
func (m *maintainer) reportEnds(ctx context.Context, reg *registration, r round) error {
	sealer, isSealer := m.cfg.Store.(Sealer)
	if m.cfg.Logs == nil && !isSealer {
		return nil
	}

	var reports []syscmd.SealedEnd
	var failure error
	for _, b := range r.buckets {
		if b.Seal == 0 || b.Successor.Set || b.State.Leader != m.cfg.ID {
			continue
		}

		report := syscmd.SealedEnd{Bucket: b.Bucket, LeaderEpoch: b.State.LeaderEpoch, Seal: b.Seal}
		var err error
		if b.replica != nil {
			report.End, err = b.replica.finalEnd(&report)
		} else {
			report.End, err = m.sealStore(ctx, sealer, &report)
		}
		if err == nil {
			reports = append(reports, report)
			continue
		}

		m.queues.pendingSeals.add(feed.TableBucket(b.Bucket))
		if !errors.Is(err, errNotFinal) {
			failure = err
		}
	}

	m.warnOf(topicSeal, "it cannot seal a bucket of an expired partition", failure)
	// A command rewrites each partition that it touches.
	slices.SortFunc(reports, func(a, b syscmd.SealedEnd) int { return a.Bucket.Compare(b.Bucket) })
	return m.sendEnds(ctx, reg, reports)
}

func (m *maintainer) sendEnds(ctx context.Context, reg *registration, ends []syscmd.SealedEnd) error {
	for batch := range slices.Chunk(ends, catalog.MaxBucketChanges) {
		cmd := syscmd.ReportSealed{Server: reg.lease.ID, Incarnation: reg.lease.Incarnation, Buckets: batch}
		r, err := m.client.Do(ctx, cmd)
		if err != nil {
			return err
		}

		for i, code := range r.Buckets {
			if code == catalog.ErrBusy { // after any other rejection, the feed delivers a new state
				m.queues.pendingSeals.add(feed.TableBucket(batch[i].Bucket))
			}
		}
	}
	return nil
}

// isFinal reports whether the server leads a sealed bucket in the given epoch, no append can extend its log, and all of
// its records are committed. The caller must hold r.mu.
func (r *replica) isFinal(epoch catalog.LeaderEpoch) bool {
	rejectsAppends := r.leads(epoch) && r.state.latest.Seal != 0
	return rejectsAppends && r.writers == 0 && r.state.committed >= r.state.end
}

// finalEnd returns the end of the log once it is final.
func (r *replica) finalEnd(report *syscmd.SealedEnd) (catalog.LogPosition, error) {
	r.mu.Lock()
	defer r.mu.Unlock()

	if r.state.latest.Seal != report.Seal || !r.isFinal(report.LeaderEpoch) {
		return catalog.LogPosition{}, errNotFinal
	}
	if r.state.end == 0 {
		return catalog.LogPosition{}, nil
	}
	return catalog.LogPosition{Offset: r.state.end, Epoch: r.state.lastEpoch}, nil
}

// sealStore queries the store for the end of a bucket.
func (m *maintainer) sealStore(
	ctx context.Context, sealer Sealer, report *syscmd.SealedEnd,
) (catalog.LogPosition, error) {
	r, ok := m.servingReplica(report)
	if !ok {
		return catalog.LogPosition{}, errNotFinal
	}

	ctx, cancel := context.WithTimeout(ctx, m.cfg.TTL)
	defer cancel()

	end, err := sealer.Seal(ctx, r)
	if err != nil {
		return catalog.LogPosition{}, fmt.Errorf("seal %s: %w", r.Bucket, err)
	}
	if end.Offset < 0 || end.Epoch < catalog.UnknownEpoch || end.Epoch > report.LeaderEpoch {
		return catalog.LogPosition{}, fmt.Errorf(
			"seal %s: the end has offset %d and leader epoch %d, want at least 0 and -1..%d",
			r.Bucket, end.Offset, end.Epoch, report.LeaderEpoch)
	}
	return end, nil
}

// servingReplica returns the bucket of a report if the store leads it in the report's epoch.
func (m *maintainer) servingReplica(report *syscmd.SealedEnd) (Replica, bool) {
	b, isAssigned := m.table.lookup(feed.TableBucket(report.Bucket))
	if !isAssigned || !b.isServing() || b.have.epoch != report.LeaderEpoch {
		return Replica{}, false
	}
	return b.describe(), true
}
