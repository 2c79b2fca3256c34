package tablet

import (
	"context"
	"errors"
	"slices"
	"time"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/internal/base/platform"
	"github.com/stavedb/stave/internal/protocol/feed"
	"github.com/stavedb/stave/internal/syscmd"
	"github.com/stavedb/stave/routing"
)

// minISRPoll is the minimum interval between two rounds of maintenance, which lets changes collect
// into one command.
const minISRPoll = 20 * time.Millisecond

// maintainer sends the commands that the state of the server's buckets calls for.
type maintainer struct {
	*core
	queues    *workQueues
	table     *bucketTable
	replicas  *replicaSet
	dir       *directory // nil on shared storage
	peers     *peers
	resharder *resharder
}

// keepISRs runs the maintenance that does not use the disk, until ctx is done. It calls started before each round, and
// finished after each round that has sent its commands.
func (m *maintainer) keepISRs(ctx context.Context, reg *registration, started, finished func()) {
	m.maintain(ctx, reg, m.queues.pending, func(ctx context.Context, reg *registration, r round) error {
		started()
		if err := m.maintainISRs(ctx, reg, r); err != nil {
			return err
		}
		finished()
		return nil
	})
}

// startReports starts the maintenance that may wait for the storage. It runs until ctx is done.
func (m *maintainer) startReports(ctx context.Context, reg *registration) {
	m.wg.Go(func() { m.maintain(ctx, reg, m.queues.pendingReports, m.reportLogEnds) })
	m.wg.Go(func() { m.maintain(ctx, reg, m.queues.pendingSeals, m.reportEnds) })
	m.wg.Go(func() { m.maintain(ctx, reg, m.queues.pendingCopies, m.resharder.reportCopies) })
}

// maintain calls a round for the buckets in a set, until ctx is done. While a server is down, the periodic rounds
// have all of its buckets, so urgent work gets rounds of its own.
func (m *maintainer) maintain(
	ctx context.Context, reg *registration, set *bucketSet, run func(context.Context, *registration, round) error,
) {
	var nextPeriodic time.Time
	for platform.Sleep(ctx, minISRPoll) == nil {
		isPeriodic := !time.Now().Before(nextPeriodic)
		if isPeriodic {
			nextPeriodic = time.Now().Add(m.maintenanceInterval())
		}

		ids := set.take(isPeriodic)
		list, err := m.collectAssigned(reg, ids)
		if err == nil {
			err = run(ctx, reg, round{buckets: list, isPeriodic: isPeriodic})
		}
		if err != nil {
			for id := range ids {
				set.add(id)
			}
			if ctx.Err() == nil {
				m.cfg.Logger.Warn("updating buckets failed, retrying", "error", err)
			}
			_ = platform.Sleep(ctx, m.maintenanceInterval()) // the loop handles cancellation
			continue
		}

		select {
		case <-time.After(time.Until(nextPeriodic)):
		case <-set.wake:
		case <-ctx.Done():
		}
	}
}

// round is one round of maintenance.
type round struct {
	buckets    []maintainedBucket
	isPeriodic bool
}

// maintainedBucket is a bucket in one round of maintenance.
type maintainedBucket struct {
	feed.Activation
	replica  *replica    // nil without Config.Logs
	outgoing *bucketCopy // nil unless the bucket is being copied
	// stopped is set if the store neither leads nor follows the bucket.
	stopped bool
}

// maintainISRs changes ISRs, passes on leaderships and reports damaged replicas. It does not use the disk.
func (m *maintainer) maintainISRs(ctx context.Context, reg *registration, r round) error {
	needs, hasNewStall := m.surveyPeers(r)
	if hasNewStall {
		return nil // the next round has all buckets, and the evidence must still be among them
	}

	var servers map[catalog.ServerID]*catalog.Server
	if needs.records {
		var err error
		servers, err = m.peers.list(ctx, time.Now())
		if err != nil {
			return err
		}
	}

	var changes []syscmd.ISRChange
	var damaged []syscmd.DamagedReplica
	for _, b := range r.buckets {
		if b.replica == nil {
			if change, ok := m.proposeResignation(&b); ok {
				changes = append(changes, change)
			}
			continue
		}
		b.replica.withLeader(func(l *leader) {
			if change, ok := l.proposeISR(servers); ok {
				changes = append(changes, change)
			}
		})
		if report, ok := b.replica.tendDamage(); ok {
			damaged = append(damaged, report)
		}
	}

	// The two commands concern different buckets, so one's failure must not delay the other.
	changeErr := m.changeISRs(ctx, reg, changes)
	reportErr := m.reportDamage(ctx, reg, damaged)
	if time.Since(reg.stallTime) > m.cfg.TTL {
		m.warnings.clear(topicStall)
	}
	return errors.Join(changeErr, reportErr)
}

// proposeResignation answers a request to yield a bucket on shared storage, once the bucket has stopped.
func (m *maintainer) proposeResignation(b *maintainedBucket) (change syscmd.ISRChange, ok bool) {
	if !b.State.Yield || b.State.Leader != m.cfg.ID {
		return change, false
	}
	if !b.stopped {
		m.queues.pending.add(feed.TableBucket(b.Bucket))
		return change, false
	}

	change = newISRChange(b.Activation)
	change.Resign = true
	return change, true
}

// surveyPeers judges the followers. If one has stalled, it queues all buckets.
func (m *maintainer) surveyPeers(r round) (needs peerNeeds, hasNewStall bool) {
	needs.overdue = map[catalog.ServerID]bool{}
	for _, b := range r.buckets {
		if b.replica != nil {
			b.replica.withLeader(func(l *leader) { l.survey(&needs) })
		}
	}
	if !r.isPeriodic {
		return needs, false // it lacks evidence
	}

	added := m.peers.recordRound(needs.overdue, m.cfg.MaxLag)
	if len(added) == 0 {
		return needs, false
	}

	m.cfg.Logger.Warn("followers make no progress", "servers", added)
	for _, l := range m.replicas.all() {
		m.queues.pending.addUrgent(l.id)
	}
	return needs, true
}

// reportLogEnds reports the logs of buckets that have no leader.
func (m *maintainer) reportLogEnds(ctx context.Context, reg *registration, r round) error {
	var reports []syscmd.LogReport
	for _, b := range r.buckets {
		if !b.stopped || !m.queues.mustReportLog(&b.State) { // a log may only be reported once it has stopped changing
			continue
		}

		report, err := m.logReport(ctx, &b)
		if err != nil {
			m.queues.pendingReports.add(feed.TableBucket(b.Bucket)) // it is offline or syncing, which must not delay the others
			continue
		}
		reports = append(reports, report)
	}

	removals, err := m.dir.removalsOf(objectsOf(reports))
	if err != nil {
		return err
	}
	if err := reportRemovals(ctx, m.client, reg, removals); err != nil {
		return err
	}
	return m.reportLogs(ctx, reg, reports)
}

// collectAssigned returns the state of those of the given buckets that are assigned. It queries them one by one, so that
// the feed and Check are not delayed.
func (m *maintainer) collectAssigned(
	reg *registration, ids map[routing.TableBucket]bool,
) (list []maintainedBucket, err error) {
	list = make([]maintainedBucket, 0, len(ids))
	for id := range ids {
		list, err = m.table.describeForRound(list, reg, id)
		if err != nil {
			return nil, err
		}
	}
	return list, nil
}

// newISRChange returns an ISR change that is initialized with the activation's current state. The
// caller may modify the slices in the result.
func newISRChange(a feed.Activation) syscmd.ISRChange {
	return syscmd.ISRChange{
		Bucket: a.Bucket, LeaderEpoch: a.State.LeaderEpoch, BucketEpoch: a.State.BucketEpoch,
		Coordinator: a.State.CoordinatorEpoch,
		ISR:         slices.Clone(a.State.ISR),
	}
}

// compareISRChanges puts resignations first, because their buckets accept no writes. It keeps the buckets of a
// partition together, because a command rewrites each partition that it touches.
func compareISRChanges(a, b syscmd.ISRChange) int {
	switch {
	case a.Resign == b.Resign:
		return a.Bucket.Compare(b.Bucket)
	case a.Resign:
		return -1
	default:
		return 1
	}
}

// changeISRs sends ISR changes. A bucket whose change is rejected is examined again.
func (m *maintainer) changeISRs(ctx context.Context, reg *registration, changes []syscmd.ISRChange) error {
	slices.SortFunc(changes, compareISRChanges)
	for len(changes) > 0 {
		batch := changes[:min(len(changes), catalog.MaxBucketChanges)]
		changes = changes[len(batch):]
		cmd := syscmd.AdjustISR{Server: reg.lease.ID, Incarnation: reg.lease.Incarnation, Changes: batch}
		r, err := m.client.Do(ctx, cmd)
		if err != nil {
			return err
		}

		for i, code := range r.Buckets {
			c := &batch[i]
			id := feed.TableBucket(c.Bucket)
			switch code {
			case catalog.Done:
				if replica, err := m.replicas.find(id); err == nil {
					replica.withLeader(func(l *leader) { l.recordAcceptedChange(c) })
				}
				m.recordStall(reg, c.Stall)
			case catalog.ErrBusy: // the first change of a command never is
				changes = append(changes, *c)
			default:
				m.cfg.Logger.Warn("ISR change was rejected", "bucket", id.String(), "isr", c.ISR,
					"leader_epoch", c.LeaderEpoch, "bucket_epoch", c.BucketEpoch, "code", code.String())
				m.queues.pending.add(id)
			}
		}
	}
	return nil
}

// reportLogs sends log reports. If a bucket without a leader gets one in the meantime, its log may change, but the
// cluster then rejects the report.
func (m *maintainer) reportLogs(ctx context.Context, reg *registration, reports []syscmd.LogReport) error {
	for batch := range slices.Chunk(reports, catalog.MaxBucketChanges) {
		r, err := m.client.Do(ctx, syscmd.ReportLogs{Server: reg.lease.ID, Incarnation: reg.lease.Incarnation, Logs: batch})
		if err != nil {
			return err
		}

		for i, code := range r.Buckets {
			id := feed.TableBucket(batch[i].Bucket)
			switch code {
			case catalog.ErrBusy:
				m.queues.pendingReports.add(id)
			case catalog.Done, catalog.ErrFencedLeaderEpoch: // other reports were enough to elect a leader
			default:
				m.cfg.Logger.Warn("log report was rejected", "bucket", id.String(), "code", code.String())
			}
		}
	}
	return nil
}

// reportDamage reports failed replicas.
func (m *maintainer) reportDamage(ctx context.Context, reg *registration, replicas []syscmd.DamagedReplica) error {
	for batch := range slices.Chunk(replicas, catalog.MaxBucketChanges) {
		cmd := syscmd.ReportDamage{Server: reg.lease.ID, Incarnation: reg.lease.Incarnation, Replicas: batch}
		r, err := m.client.Do(ctx, cmd)
		if err != nil {
			return err
		}

		for i, code := range r.Buckets {
			if l, err := m.replicas.find(feed.TableBucket(batch[i].Bucket)); err == nil {
				l.recordDamageReport(&batch[i], code)
			}
		}
	}
	return nil
}

func (m *maintainer) recordStall(reg *registration, stall syscmd.Stall) {
	if stall != syscmd.NoStall {
		m.counters.stalls.Add(1)
	}
	if stall == syscmd.StallFollowers {
		reg.stallTime = time.Now()
		m.warn(topicStall, "it could not commit because its followers made no progress; check its network to them")
	}
}

func (m *maintainer) logReport(ctx context.Context, b *maintainedBucket) (syscmd.LogReport, error) {
	a, err := m.dir.assignment(feed.TableBucket(b.Bucket))
	if err != nil {
		return syscmd.LogReport{}, err
	}

	report := syscmd.LogReport{
		Bucket:          b.Bucket,
		LeaderEpoch:     b.State.LeaderEpoch,
		LastEpoch:       noEpoch,
		AssignmentEpoch: a.Epoch,
		Replicas:        a.Replicas,
	}

	r := b.replica
	if r == nil {
		return report, nil
	}

	check := func() error {
		if r.state.hasJustStalled(&m.cfg) {
			return errOffline
		}

		// The report may make this replica the only complete one, so it must be synced. That happens in the background,
		// or a hung log would block the reports of all others.
		if r.state.synced != r.state.end {
			r.queueStep()
			return errNotReady
		}
		return r.host.checkResponsive(r.id)
	}
	err = r.withLog(ctx, syncAccess, check, func() error {
		report.LastEpoch = r.log.lastEpoch
		report.End = r.log.end
		return nil
	})
	return report, err
}
