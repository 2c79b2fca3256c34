package tablet

import (
	"context"
	"errors"
	"slices"
	"sync"
	"time"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/internal/base/platform"
	"github.com/stavedb/stave/internal/protocol/feed"
	"github.com/stavedb/stave/routing"
)

// minISRPoll is the minimum interval between two rounds of maintenance, which lets changes collect
// into one command.
const minISRPoll = 20 * time.Millisecond

// maintenanceInterval returns the longest time between two rounds of maintenance.
func (s *Server) maintenanceInterval() time.Duration { return min(s.cfg.TTL, s.cfg.MaxLag) / 10 }

// pendingBuckets is the set of buckets that the next round of maintenance examines.
type pendingBuckets struct {
	urgent chan struct{} // has a capacity of one, and starts the next round early
	mu     sync.Mutex
	ids    map[routing.TableBucket]bool
}

func (p *pendingBuckets) add(id routing.TableBucket) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.ids == nil {
		p.ids = map[routing.TableBucket]bool{}
	}
	p.ids[id] = true
}

func (p *pendingBuckets) take() map[routing.TableBucket]bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	ids := p.ids
	p.ids = nil
	return ids
}

// maybeQueueMaintenance queues a bucket for maintenance if its state or role may call for a command. The caller
// must hold s.mu.
func (s *Server) maybeQueueMaintenance(b *bucket) {
	if !b.assigned {
		return
	}

	state := &b.latest.State
	leads := state.Leader == s.cfg.ID
	mustResign := leads && state.Yield
	maintainsISR := leads && s.cfg.Logs != nil
	mustSaveAssignment := s.dir != nil && state.AssignmentEpoch > 0
	if mustResign || maintainsISR || mustSaveAssignment || s.mustReportLog(state) {
		s.pending.add(b.id)
		wake(s.pending.urgent)
	}
}

// mustReportLog reports whether the cluster or an operator may need this server's log to elect a leader.
func (s *Server) mustReportLog(state *catalog.BucketState) bool {
	if state.Leader != catalog.NoServer {
		return false
	}

	clusterNeedsLog := len(state.Suspect) > 0
	operatorMayNeedLog := state.Ready && s.cfg.Logs != nil
	reported := slices.ContainsFunc(state.Logs, func(l catalog.LogEnd) bool { return l.Server == s.cfg.ID })
	return (clusterNeedsLog || operatorMayNeedLog) && !reported
}

// maintain changes ISRs, reports logs and resigns from buckets until ctx is done.
func (s *Server) maintain(ctx context.Context, reg *registration) {
	for platform.Sleep(ctx, minISRPoll) == nil {
		ids := s.pending.take()
		if err := s.maintainBuckets(ctx, reg, ids); err != nil {
			for id := range ids {
				s.pending.add(id)
			}
			if ctx.Err() == nil {
				s.cfg.Logger.Warn("changing the ISR failed, retrying", "error", err)
			}
			_ = platform.Sleep(ctx, s.maintenanceInterval()) // the loop handles cancellation
			continue
		}

		select {
		case <-time.After(s.maintenanceInterval()):
		case <-s.pending.urgent:
		case <-ctx.Done():
		}
	}
}

// maintainedBucket is a bucket in one round of maintenance.
type maintainedBucket struct {
	feed.Activation
	log *replicaLog // nil without Config.Logs
	// stopped is set if the store neither leads nor follows the bucket.
	stopped bool
}

// maintainBuckets runs one round of maintenance.
func (s *Server) maintainBuckets(ctx context.Context, reg *registration, ids map[routing.TableBucket]bool) error {
	list, err := s.collectAssigned(reg, ids)
	if err != nil {
		return err
	}

	var servers map[catalog.ServerID]*catalog.Server
	if slices.ContainsFunc(list, func(m maintainedBucket) bool { return m.log != nil && m.log.hasJoiningFollower() }) {
		servers, err = s.peers.list(ctx, s.client, time.Now())
		if err != nil {
			return err
		}
	}

	var changes []catalog.ISRChange
	var leaderless []maintainedBucket
	var moved []feed.Activation
	for _, m := range list {
		if m.log != nil {
			if change, ok := m.log.proposeISR(servers); ok {
				changes = append(changes, change)
				m.Activation = m.log.activation() // the change may be based on a newer replica list
			}
		}
		if m.State.AssignmentEpoch > 0 {
			moved = append(moved, m.Activation)
		}

		// A leader may only resign, and a log may only be reported, once the log has stopped changing.
		if !m.stopped {
			continue
		}
		if m.State.Yield && m.State.Leader == s.cfg.ID {
			change := newISRChange(m.Activation)
			change.Resign = true
			changes = append(changes, change)
		} else if s.mustReportLog(&m.State) {
			leaderless = append(leaderless, m)
		}
	}

	// A replica that a move adds must not enter the ISR before an earlier replica knows of the move.
	if err := s.dir.saveAssignments(moved); err != nil {
		return err
	}

	// The two commands concern different buckets, so one's failure must not delay the other.
	changeErr := s.changeISRs(ctx, reg, changes)
	reportErr := s.reportLogs(ctx, reg, leaderless)
	return errors.Join(changeErr, reportErr)
}

// collectAssigned returns the state of those of the given buckets that are assigned.
func (s *Server) collectAssigned(
	reg *registration,
	ids map[routing.TableBucket]bool,
) (list []maintainedBucket, err error) {
	for id := range ids {
		s.mu.RLock() // per bucket, so that the feed and Check are not delayed
		current := s.mu.reg == reg
		if b := s.mu.buckets[id]; b != nil && b.assigned && !s.isDeleting(id) {
			isStopped := b.have == role{} && b.want == role{}
			list = append(list, maintainedBucket{Activation: b.latest, log: s.mu.logs.get(id), stopped: isStopped})
		}
		s.mu.RUnlock()
		if !current {
			return nil, ErrLeaseExpired
		}
	}
	return list, nil
}

func (l *replicaLog) activation() feed.Activation {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.latest
}

// newISRChange returns an ISR change that is initialized with the activation's current state. The
// caller may modify the slices in the result.
func newISRChange(a feed.Activation) catalog.ISRChange {
	return catalog.ISRChange{
		Bucket: a.Bucket, LeaderEpoch: a.State.LeaderEpoch, BucketEpoch: a.State.BucketEpoch,
		Coordinator: a.State.CoordinatorEpoch,
		ISR:         slices.Clone(a.State.ISR), Standby: slices.Clone(a.State.Standby),
	}
}

// changeISRs sends ISR changes. A bucket whose change is rejected is examined again.
func (s *Server) changeISRs(ctx context.Context, reg *registration, changes []catalog.ISRChange) error {
	for batch := range slices.Chunk(changes, catalog.MaxBucketChanges) {
		cmd := catalog.AdjustISR{Server: reg.lease.ID, Incarnation: reg.lease.Incarnation, Changes: batch}
		r, err := s.client.Do(ctx, cmd)
		if err != nil {
			return err
		}

		for i, code := range r.Buckets {
			c := &batch[i]
			id := feed.TableBucket(c.Bucket)
			switch code {
			case catalog.Done:
				if l, err := s.findLog(id); err == nil {
					l.recordAcceptedChange(c)
				}
			case catalog.ErrBusy:
				s.pending.add(id)
			default:
				s.cfg.Logger.Warn("ISR change was rejected", "bucket", id.String(), "isr", c.ISR,
					"leader_epoch", c.LeaderEpoch, "bucket_epoch", c.BucketEpoch, "code", code.String())
				s.pending.add(id)
			}
		}
	}
	return nil
}

// reportLogs reports the logs of buckets that have no leader. If a bucket gets a leader in the
// meantime, its log may change, but the cluster then rejects the report.
func (s *Server) reportLogs(ctx context.Context, reg *registration, buckets []maintainedBucket) error {
	for batch := range slices.Chunk(buckets, catalog.MaxBucketChanges) {
		cmd := catalog.ReportLogs{Server: reg.lease.ID, Incarnation: reg.lease.Incarnation}
		for _, m := range batch {
			report, err := s.logReport(ctx, &m)
			if err != nil {
				return err
			}
			cmd.Logs = append(cmd.Logs, report)
		}

		r, err := s.client.Do(ctx, cmd)
		if err != nil {
			return err
		}

		for i, code := range r.Buckets {
			id := feed.TableBucket(batch[i].Bucket)
			// ErrFencedLeaderEpoch means that other reports were enough to elect a leader.
			if code == catalog.ErrBusy {
				s.pending.add(id)
			} else if code != catalog.Done && code != catalog.ErrFencedLeaderEpoch {
				s.cfg.Logger.Warn("log report was rejected", "bucket", id.String(), "code", code.String())
			}
		}
	}
	return nil
}

func (s *Server) logReport(ctx context.Context, m *maintainedBucket) (catalog.LogReport, error) {
	a, err := s.dir.assignment(feed.TableBucket(m.Bucket))
	if err != nil {
		return catalog.LogReport{}, err
	}

	report := catalog.LogReport{
		Bucket:          m.Bucket,
		LeaderEpoch:     m.State.LeaderEpoch,
		LastEpoch:       noEpoch,
		AssignmentEpoch: a.Epoch,
		Replicas:        a.Replicas,
	}

	l := m.log
	if l == nil {
		return report, nil
	}

	err = l.withLog(ctx, func() error {
		report.LastEpoch = l.lastEpoch
		report.End = l.end
		return l.sync() // the report may make this replica the only complete one
	})
	return report, err
}

// awaitSuccessors gives live followers time to join the ISRs in which this server is the only
// member. It waits until each such ISR has a follower, but for at most half of the drain timeout.
// This matters in a rolling restart, where the follower has just restarted.
func (s *Server) awaitSuccessors(ctx context.Context) {
	if s.cfg.Logs == nil {
		return
	}

	ctx, cancel := context.WithTimeout(ctx, s.cfg.DrainTimeout/2)
	defer cancel()

	since := time.Now()
	for {
		candidates := s.missingSuccessors()
		if len(candidates) == 0 {
			return
		}

		servers, err := s.peers.list(ctx, s.client, since)
		if err != nil {
			return
		}
		if !slices.ContainsFunc(candidates, func(id catalog.ServerID) bool { return isAlive(servers[id]) }) {
			return
		}
		if platform.Sleep(ctx, minISRPoll) != nil {
			return
		}
	}
}

// missingSuccessors returns the followers of the buckets that no other replica could take over.
func (s *Server) missingSuccessors() (ids []catalog.ServerID) {
	s.mu.RLock()
	defer s.mu.RUnlock()
	for _, b := range s.mu.buckets {
		if b.isServing() && len(b.latest.State.ISR) == 1 {
			for _, id := range b.latest.Replicas {
				if id != s.cfg.ID && !slices.Contains(ids, id) {
					ids = append(ids, id)
				}
			}
		}
	}
	return ids
}
