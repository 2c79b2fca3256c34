package tablet

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"time"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/internal/base/codec"
	"github.com/stavedb/stave/internal/base/platform"
	"github.com/stavedb/stave/routing"
)

// fetchRequest reports a follower's log to the leader, and requests the records that follow it.
type fetchRequest struct {
	Bucket     routing.TableBucket
	Leader     catalog.ServerID
	Epoch      catalog.LeaderEpoch
	Follower   catalog.Lease
	Assignment catalog.BucketEpoch
	LastEpoch  catalog.LeaderEpoch
	End        catalog.LogOffset
	// The leader responds when it has new records or a high watermark above Committed, or after
	// Wait.
	Committed catalog.LogOffset
	Wait      catalog.Millis
}

// fetchAction is what a follower must do with its log.
type fetchAction uint8

const (
	fetchAppend   fetchAction = iota // the log matches; append Records
	fetchTruncate                    // the log diverges, at the latest where Epoch ends
	fetchReset                       // the leader has trimmed the follower's next record
)

type fetchResponse struct {
	Action    fetchAction
	Records   []Record
	Committed catalog.LogOffset
	// Epoch is the leader's highest epoch that is not above fetchRequest.LastEpoch.
	Epoch catalog.LeaderEpoch
	// EpochEnd is the offset at which that epoch ends.
	EpochEnd catalog.LogOffset
	// Start is the first offset of the leader's log.
	Start catalog.LogOffset
}

// quietFetchFailures is the number of consecutive failures that are not logged. They are normal, because a
// leader may learn of its election later than its followers.
const quietFetchFailures = 7

// follow starts copying the log from a leader.
func (l *replicaLog) follow(leader catalog.ServerID, epoch catalog.LeaderEpoch) {
	ctx, cancel := context.WithCancel(l.server.ctx)
	done := make(chan struct{})
	l.stopFetching = func() {
		cancel()
		<-done
	}

	l.server.wg.Go(func() {
		defer close(done)
		fresh := time.Now() // the leader may have registered with a new address just before
		for failures := 0; ctx.Err() == nil; {
			err := l.fetch(ctx, leader, epoch, fresh, failures)
			if err == nil {
				failures = 0
				continue
			}

			delay := min(backoff(failures), l.server.maintenanceInterval())
			if platform.Sleep(ctx, delay) != nil {
				return
			}

			failures++
			if failures > quietFetchFailures {
				l.server.peers.warn(l.server.cfg, leader, err)
			}
			fresh = time.Now().Add(-l.server.maintenanceInterval())
		}
	})
}

// unfollow stops copying the log, and waits until the fetcher has exited.
func (l *replicaLog) unfollow() {
	if l.stopFetching != nil {
		l.stopFetching()
		l.stopFetching = nil
	}
}

// fetch sends one request to the leader and applies the response. The leader's address must have
// been read at or after the given time.
func (l *replicaLog) fetch(
	ctx context.Context, leader catalog.ServerID, epoch catalog.LeaderEpoch, fresh time.Time, failures int,
) error {
	s := l.server
	servers, err := s.peers.list(ctx, s.client, fresh)
	if err != nil {
		return err
	}

	lease, registered := s.Lease()
	if v := servers[leader]; v == nil || len(v.Listeners) == 0 || !registered {
		return fmt.Errorf("server %d or this server is not registered", leader)
	}

	addr := servers[leader].Listeners[0]
	if _, rest, named := strings.Cut(addr, "://"); named {
		addr = rest
	}

	req := fetchRequest{
		Bucket: l.id, Leader: leader, Epoch: epoch, Follower: lease, Wait: catalog.Millis(s.cfg.MaxLag.Milliseconds() / 2),
	}
	err = l.withLog(ctx, func() error {
		// The leader counts the reported offset toward commits, so the records must be durable first.
		if err := l.syncIfRequired(); err != nil {
			return err
		}

		l.mu.Lock()
		defer l.mu.Unlock()
		req.Assignment = l.latest.State.AssignmentEpoch
		req.LastEpoch = l.lastEpoch
		req.End = l.end
		req.Committed = l.committed
		return nil
	})
	if err != nil {
		return err
	}

	data, err := codec.Marshal(&req)
	if err != nil {
		return err
	}

	call, cancel := context.WithTimeout(ctx, s.cfg.MaxLag<<min(failures, 3))
	defer cancel()

	data, err = s.cfg.Logs.Fetch(call, addr, data)
	if err != nil {
		return err
	}

	var res fetchResponse
	if err := codec.Unmarshal(data, &res); err != nil {
		return fmt.Errorf("invalid fetch response from %s: %w", addr, err)
	}
	return l.withLog(ctx, func() error { return l.apply(ctx, addr, &res) })
}

// apply changes the log as the leader's response demands. The caller must hold l.access.
func (l *replicaLog) apply(ctx context.Context, addr string, res *fetchResponse) error {
	switch res.Action {
	case fetchAppend:
		if len(res.Records) > 0 {
			if err := l.write(res.Records); err != nil {
				return err
			}
		}
		if err := l.syncIfRequired(); err != nil {
			return err
		}
		l.update(func() { l.committed = max(l.committed, min(res.Committed, l.end)) })
		return nil
	case fetchTruncate:
		return l.discardDivergent(ctx, addr, res)
	case fetchReset:
		return l.reset(ctx, addr, res.Start)
	}
	return fmt.Errorf("invalid fetch response from %s: unknown action %d", addr, res.Action)
}

// discardDivergent removes the records after the last epoch that both logs may share (KIP-279). The caller
// must hold l.access.
func (l *replicaLog) discardDivergent(ctx context.Context, addr string, res *fetchResponse) error {
	_, ownEnd, err := l.endOfEpoch(res.Epoch)
	if err != nil {
		return err
	}

	end := min(ownEnd, res.EpochEnd)
	if l.start != 0 && end <= l.start {
		return l.reset(ctx, addr, res.Start) // the logs may diverge in records that were trimmed
	}

	err = l.truncate(end)
	if errors.Is(err, ErrStateAhead) {
		return l.reset(ctx, addr, res.Start) // the logs diverge in records that were applied
	}
	return err
}

// truncate removes the records that the leader does not have. It returns ErrStateAhead if the log
// must be reset instead. The caller must hold l.access.
func (l *replicaLog) truncate(end catalog.LogOffset) error {
	if end < 0 || end >= l.end {
		return fmt.Errorf("invalid fetch response: truncation to offset %d of a log that ends at %d", end, l.end)
	}

	_, resettable := l.log.(TrimmableLog)
	var lost catalog.LogOffset
	l.update(func() {
		lost = l.committed - end
		l.interruptions++
	})

	if lost > 0 {
		l.server.cfg.Logger.Error("discarding committed records that the leader lacks",
			"bucket", l.id.String(), "records", lost)
		if resettable {
			return ErrStateAhead
		}
	}

	err := l.log.Truncate(end)
	if resettable && errors.Is(err, ErrStateAhead) {
		return err
	}

	// Without the sync, a crash could bring the old records back, behind newer ones.
	syncErr := l.log.Sync()
	if err := errors.Join(err, syncErr); err != nil {
		return l.fail("truncate", err)
	}
	return l.reload()
}

// reset empties the log, so that it continues at the leader's first record. The caller must hold
// l.access.
func (l *replicaLog) reset(ctx context.Context, addr string, start catalog.LogOffset) error {
	log, ok := l.log.(TrimmableLog)
	if !ok {
		return fmt.Errorf("the leader's log starts at offset %d, but log type %T is not a TrimmableLog", start, l.log)
	}
	l.update(func() { l.interruptions++ })
	if err := log.Reset(ctx, addr, start); err != nil {
		return fmt.Errorf("reset the log of %s: %w", l.id, err)
	}
	return l.reload()
}
