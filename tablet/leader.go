package tablet

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/internal/base/codec"
	"github.com/stavedb/stave/internal/protocol/feed"
)

var errDeposed = guardErrors[catalog.ErrNotLeaderOrFollower]

// term is the state of a bucket's leader in one leader epoch. replicaLog.mu guards it.
type term struct {
	epoch catalog.LeaderEpoch
	// start is the end of the log when the epoch started. It is at least the high watermark.
	start     catalog.LogOffset
	followers map[catalog.ServerID]*progress
	// The accepted field is set while the feed has not delivered an accepted ISR change.
	accepted bool
	// The watched field is set while the bucket is queued for Server.maintain.
	watched bool
}

// progress is what the leader knows about a follower.
type progress struct {
	// The follower has the leader's records before the offset, which is -1 until its first fetch.
	// It may lose them if its incarnation or its assignment epoch changes.
	offset      catalog.LogOffset
	incarnation catalog.ServerIncarnation
	assignment  catalog.BucketEpoch
	// The follower has been short of the offset in the "target" field since the time in the
	// "behind" field, which is zero if the follower has all records. The target was the end of the
	// log at that time.
	target catalog.LogOffset
	behind time.Time
	// The joining field is set once a follower outside the ISR is nearly in sync. Commits then wait
	// for it, because it could otherwise chase the high watermark forever. The proposed field is set
	// from the first request to add it until the bucket epoch advances. It may then enter the ISR at
	// any moment, so commits wait for it as well.
	joining, proposed bool
	// The follower does not start joining before this time.
	notBefore time.Time
}

// leads reports whether the server leads the bucket in the given epoch. The caller must hold l.mu.
func (l *replicaLog) leads(epoch catalog.LeaderEpoch) bool {
	return l.leading && l.term.epoch == epoch && l.latest.State.LeaderEpoch == epoch && l.latest.State.Leader == l.s.cfg.ID
}

// checkWritable returns an error unless records can be committed in the given epoch. The caller
// must hold l.mu.
func (l *replicaLog) checkWritable(epoch catalog.LeaderEpoch) error {
	if !l.leads(epoch) {
		return errDeposed
	}
	return l.checkISR()
}

// checkISR returns an error if the ISR is too small to commit. The caller must hold l.mu.
func (l *replicaLog) checkISR() error {
	if s := &l.latest.State; len(s.ISR) < int(s.MinISR) {
		return &catalog.Error{
			Code: catalog.ErrNotEnoughReplicas, Limit: uint64(s.MinISR), Size: uint64(len(s.ISR)),
			Message: fmt.Sprintf("%s has in-sync replicas %v, but needs %d of %v", l.id, s.ISR, s.MinISR, l.latest.Replicas),
		}
	}
	return nil
}

// lead starts or resumes leading in the given epoch.
func (l *replicaLog) lead(ctx context.Context, epoch catalog.LeaderEpoch) error {
	return l.use(ctx, func() error {
		if l.lastEpoch > epoch {
			return fmt.Errorf("the log has leader epoch %d, but the bucket is at %d: "+
				"the log was written under another cluster, or after the snapshot that was restored", l.lastEpoch, epoch)
		}

		var uncommitted bool
		l.update(func() {
			if l.term == nil || l.term.epoch != epoch {
				l.term = &term{epoch: epoch, start: l.end, followers: map[catalog.ServerID]*progress{}}
				uncommitted = l.committed < l.end
			}
			l.leading = true
			l.advance()
		})

		if uncommitted { // see the comment in advance
			if err := l.write([]Record{{Epoch: epoch}}); err != nil {
				return err
			}
		}
		return l.store()
	})
}

// stepDown stops leading, in favor of the given server. If this server is closing, it first gives
// pending writes time to commit.
func (l *replicaLog) stepDown(ctx context.Context, successor catalog.ServerID) {
	select {
	case <-l.s.stop:
		ctx, cancel := context.WithTimeout(ctx, l.s.cfg.DrainTimeout/4)
		defer cancel()
		// The writes fail with an unknown outcome.
		_ = l.await(ctx, func() bool { return !l.leading || l.committed == l.end || l.checkWritable(l.term.epoch) != nil })
	default:
	}

	l.update(func() {
		l.leading = false
		if successor == catalog.NoServer {
			l.interruptions++
		}
	})
}

// observe records the bucket's latest state from the feed.
func (l *replicaLog) observe(a feed.Activation) {
	l.update(func() {
		if a.State.BucketEpoch < l.latest.State.BucketEpoch {
			return
		}
		if t := l.term; t != nil && a.State.BucketEpoch > l.latest.State.BucketEpoch {
			t.accepted = false
			for id, p := range t.followers {
				p.proposed = false
				p.joining = p.joining && p.assignment == a.State.AssignmentEpoch && !slices.Contains(a.State.ISR, id)
				if !slices.Contains(a.Replicas, id) {
					delete(t.followers, id)
				}
			}
		}

		l.latest = a
		l.advance()
	})
}

// follower returns the progress of a follower. The caller must hold replicaLog.mu.
func (t *term) follower(id catalog.ServerID) *progress {
	p := t.followers[id]
	if p == nil {
		p = &progress{offset: -1}
		t.followers[id] = p
	}
	return p
}

// advance raises the high watermark if possible, and notes which followers are behind. The caller
// must hold l.mu.
func (l *replicaLog) advance() {
	t := l.term
	if t == nil || !l.leads(t.epoch) {
		return
	}

	stored := l.synced
	if l.s.cfg.NoSync {
		stored = l.end
	}

	for _, id := range l.latest.Replicas {
		if id == l.s.cfg.ID {
			continue
		}

		p := t.follower(id)
		awaited := p.joining || p.proposed || slices.Contains(l.latest.State.ISR, id)
		if awaited {
			stored = min(stored, p.offset)
		}
		if p.offset >= l.end {
			p.behind = time.Time{}
		} else if p.behind.IsZero() || p.offset >= p.target {
			p.target = l.end
			p.behind = time.Now()
			if awaited {
				l.watch()
			}
		}
	}

	// An earlier epoch's record is only committed together with a record of this epoch. Otherwise, a
	// log without it could have a higher last epoch, and win an election that compares logs.
	if stored > t.start && l.checkISR() == nil {
		l.committed = max(l.committed, stored)
	}
}

// watch queues the bucket for Server.maintain. The caller must hold l.mu.
func (l *replicaLog) watch() {
	if !l.term.watched {
		l.term.watched = true
		l.s.pending.add(l.id)
	}
}

// fetched records the offset of a follower whose log matches the leader's. The caller must hold
// l.mu.
func (l *replicaLog) fetched(req *fetchRequest) {
	state := &l.latest.State
	p := l.term.follower(req.Follower.ID)
	switch c := cmp.Or(cmp.Compare(req.Follower.Incarnation, p.incarnation), cmp.Compare(req.Assignment, p.assignment)); {
	case c < 0:
		return
	case c > 0:
		p.offset = req.End
		p.incarnation = req.Follower.Incarnation
		p.assignment = req.Assignment
		p.joining = false
	default:
		p.offset = max(p.offset, req.End) // requests may be reordered
	}

	if !slices.Contains(state.ISR, req.Follower.ID) && p.assignment == state.AssignmentEpoch && !p.proposed {
		nearly := !p.behind.IsZero() && p.offset >= p.target && time.Since(p.behind) < l.s.maintenanceInterval()
		if !p.joining && (nearly || l.complete(p)) && !time.Now().Before(p.notBefore) {
			p.joining = true
			p.behind = time.Time{}
			l.watch()
		}
		if p.joining && l.complete(p) {
			wake(l.s.pending.urgent)
		}
	}

	before := l.committed
	l.advance()
	if l.committed > before {
		l.notify()
	}
}

// complete reports whether a follower has every record that this or an earlier leader may have
// committed. The caller must hold l.mu.
func (l *replicaLog) complete(p *progress) bool { return p.offset >= max(l.committed, l.term.start) }

// joiners reports whether a follower is waiting to join the ISR.
func (l *replicaLog) joiners() bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.term != nil {
		for _, p := range l.term.followers {
			if p.joining {
				return true
			}
		}
	}
	return false
}

// proposeISR returns the ISR change that the leader should request, if any. The servers map is used
// to leave out followers that the cluster would reject.
func (l *replicaLog) proposeISR(servers map[catalog.ServerID]*catalog.Server) (change catalog.ISRChange, ok bool) {
	l.mu.Lock()
	defer l.mu.Unlock()

	t := l.term
	if t == nil {
		return change, false
	}

	t.watched = false
	if !l.leads(t.epoch) || t.accepted {
		return change, false
	}

	change = isrChange(l.latest)
	for _, id := range l.latest.Replicas {
		p := t.followers[id]
		if p == nil {
			continue
		}
		if p.joining || p.proposed || !p.behind.IsZero() && slices.Contains(change.ISR, id) {
			l.watch()
		}

		lagging := !p.behind.IsZero() && time.Since(p.behind) > l.s.cfg.MaxLag
		switch v := servers[id]; {
		case slices.Contains(change.ISR, id):
			if lagging {
				ok = true
				change.ISR = without(change.ISR, id)
				change.Standby = without(change.Standby, id)
			}
		case !p.joining || !lagging && (servers == nil || !l.complete(p)):
		case !lagging && v != nil && v.Live && !v.ShuttingDown && v.Incarnation == p.incarnation:
			p.proposed = true
			change.ISR = append(change.ISR, id)
			change.Added = append(change.Added, catalog.Lease{ID: id, Incarnation: p.incarnation})
		default:
			p.joining, p.notBefore = false, time.Now().Add(l.s.maintenanceInterval())
			l.advance()
			l.notify()
		}

		// If a proposed follower cannot join, an unchanged ISR advances the bucket epoch. That fences
		// the earlier request, and lets commits stop waiting for the follower.
		ok = ok || p.proposed
	}
	return change, ok
}

// changeAccepted records that the cluster has accepted an ISR change.
func (l *replicaLog) changeAccepted(c *catalog.ISRChange) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.latest.State.BucketEpoch == c.BucketEpoch {
		l.term.accepted = true
	}
}

func without(ids []catalog.ServerID, id catalog.ServerID) []catalog.ServerID {
	return slices.DeleteFunc(ids, func(other catalog.ServerID) bool { return other == id })
}

// ServeFetch serves a request that another server passed to [LogStore.Fetch], and returns the
// response. It waits for new records until ctx is done or the follower's time limit is reached.
//
// The caller can read all rows and influence commits, so the transport must admit only the
// cluster's tablet servers. Keep the transport running until Close returns.
func (s *Server) ServeFetch(ctx context.Context, request []byte) ([]byte, error) {
	var req fetchRequest
	if err := codec.Unmarshal(request, &req); err != nil {
		return nil, &catalog.Error{Code: catalog.ErrCorruptMessage, Message: "invalid fetch request: " + err.Error()}
	}

	l, err := s.findLog(req.Bucket)
	if err != nil {
		return nil, err
	}

	res, err := l.serveFetch(ctx, &req)
	if err != nil {
		return nil, fmt.Errorf("fetch %s from server %d: %w", req.Bucket, s.cfg.ID, err)
	}
	return codec.Marshal(&res)
}

// checkFetch returns an error unless the request is from a follower of this leader. The caller must
// hold l.mu.
func (l *replicaLog) checkFetch(req *fetchRequest) error {
	id := req.Follower.ID
	if req.Leader != l.s.cfg.ID || id == req.Leader || !l.leads(req.Epoch) || !slices.Contains(l.latest.Replicas, id) {
		return errDeposed
	}
	return nil
}

func (l *replicaLog) serveFetch(ctx context.Context, req *fetchRequest) (res fetchResponse, err error) {
	l.mu.Lock()
	err = l.checkFetch(req)
	matches := err == nil && req.LastEpoch == req.Epoch && req.End > max(l.start, l.term.start) && req.End <= l.end
	l.mu.Unlock()
	if err == nil && !matches { // the usual case above does not wait for the log
		err = l.use(ctx, func() (err error) {
			res, err = l.compare(req)
			return err
		})
	}
	if err != nil || res.Action != fetchAppend {
		return res, err
	}

	l.mu.Lock()
	epoch := l.latest.State.BucketEpoch
	wait := min(time.Duration(req.Wait)*time.Millisecond, maxTTL)
	if err = l.checkFetch(req); err == nil {
		l.fetched(req)
	}
	if !slices.Contains(l.latest.State.ISR, req.Follower.ID) { // only its next request can make it join
		wait = min(wait, l.s.maintenanceInterval())
	}
	l.mu.Unlock()
	if err != nil {
		return res, err
	}

	poll, cancel := context.WithTimeout(ctx, wait)
	defer cancel()

	_ = l.await(poll, func() bool { // the response is empty after a timeout
		return l.end > req.End || l.committed > req.Committed || !l.leading || l.latest.State.BucketEpoch != epoch
	})

	err = l.use(ctx, func() (err error) {
		l.mu.Lock()
		err = l.checkFetch(req)
		res.Committed = l.committed
		l.mu.Unlock()
		if err == nil && req.End >= l.start && req.End < l.end {
			res.Records, err = l.read(req.End, batchBytes)
		}
		return err
	})
	return res, err
}

// compare decides whether a follower's log is a prefix of the leader's, and otherwise what the
// follower must do. The caller must hold l.access.
func (l *replicaLog) compare(req *fetchRequest) (res fetchResponse, err error) {
	l.mu.Lock()
	err = l.checkFetch(req)
	committed := l.committed
	l.mu.Unlock()

	res.Start = l.start
	switch {
	case err != nil:
		return res, err
	case req.LastEpoch == noEpoch && req.End >= l.start && req.End <= max(l.start, committed):
		return res, nil
	case req.LastEpoch == noEpoch || req.End <= l.start:
		res.Action = fetchReset
		return res, nil
	case req.End <= l.end:
		if epoch, err := l.epochAt(req.End - 1); err != nil || epoch == req.LastEpoch {
			return res, err
		}
	}

	res.Action = fetchTruncate
	res.Epoch, res.EpochEnd, err = l.endOfEpoch(req.LastEpoch)
	return res, err
}
