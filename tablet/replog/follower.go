package replog

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"sync"
	"time"

	"golang.org/x/sync/errgroup"
	"golang.org/x/sync/semaphore"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/internal/base/codec"
	"github.com/stavedb/stave/internal/base/platform"
	"github.com/stavedb/stave/internal/base/workpool"
	"github.com/stavedb/stave/routing"
	"github.com/stavedb/stave/tablet"
)

const (
	// maxQueuedBytes limits the shipments that wait for the disk. Each fetcher can hold one more response.
	maxQueuedBytes = 16 << 20
	// maxWriters limits the logs that are written and synced at a time.
	maxWriters   = 64
	firstBackoff = 10 * time.Millisecond
	// quietFailures is the number of consecutive failures that are normal while a leader starts or stops.
	quietFailures = 7
	// maxDoublings limits how often the time limit of a call doubles after calls have timed out.
	maxDoublings = 3
	// maxShrinkage is the ratio of Config.MaxMessageBytes to the smallest response that a follower requests.
	maxShrinkage = 64
)

// follower runs a fetcher for each server that leads one of this server's buckets.
type follower struct {
	server  *Server
	cfg     tablet.Config
	queued  *semaphore.Weighted
	writers workpool.Pool
	wg      sync.WaitGroup

	// Only Server.dispatch uses these fields.
	byLeader map[catalog.ServerID]*fetcher
	byBucket map[routing.TableBucket]*fetcher
}

func newFollower(s *Server) *follower {
	return &follower{
		server: s, cfg: s.cfg.Tablet,
		queued: semaphore.NewWeighted(maxQueuedBytes), writers: workpool.Pool{Limit: maxWriters},
		byLeader: map[catalog.ServerID]*fetcher{}, byBucket: map[routing.TableBucket]*fetcher{},
	}
}

// update moves a bucket to the fetcher of its leader.
func (f *follower) update(c *tablet.Change) {
	if old := f.byBucket[c.Bucket]; old != nil && old.leader != c.Leader {
		delete(f.byBucket, c.Bucket)
		old.buckets--
		if old.buckets == 0 {
			old.stop()
			delete(f.byLeader, old.leader)
		}
	}
	if c.Leader == catalog.NoServer || c.Leader == f.cfg.ID {
		return
	}

	current := f.byBucket[c.Bucket]
	if current == nil {
		current = f.fetcherOf(c.Leader)
		current.buckets++
		f.byBucket[c.Bucket] = current
	}
	if c.NewPosition {
		current.queueReply(c.Bucket, pendingReply{withPosition: true})
	}
}

func (f *follower) fetcherOf(leader catalog.ServerID) *fetcher {
	if existing := f.byLeader[leader]; existing != nil {
		return existing
	}

	ctx, stop := context.WithCancel(context.Background())
	started := &fetcher{
		follower: f, leader: leader, stop: stop, wake: make(chan struct{}, 1),
		responseBytes: f.server.cfg.MaxMessageBytes, replies: map[routing.TableBucket]pendingReply{},
	}
	f.byLeader[leader] = started
	f.wg.Go(func() { started.run(ctx) })
	return started
}

func (f *follower) close() {
	for _, running := range f.byLeader {
		running.stop()
	}
	f.wg.Wait()
	f.writers.Close()
}

// fetcher exchanges messages with one leader.
type fetcher struct {
	*follower
	leader  catalog.ServerID
	buckets int // only Server.dispatch uses it
	stop    context.CancelFunc
	wake    chan struct{} // has a capacity of one, and wakes sendReplies

	// failures counts the sessions since the last successful poll, and timeouts those in which a poll took too long.
	failures, timeouts int
	// responseBytes is the size that polls request. Store.Fetch does not report progress, so a response that takes too
	// long is lost entirely. The size therefore falls with each timeout, and only rises as far as a response has proved.
	responseBytes int

	mu      sync.Mutex
	replies map[routing.TableBucket]pendingReply
}

type pendingReply struct{ finished, withPosition bool }

func (f *fetcher) run(ctx context.Context) {
	var addr string
	for {
		err := f.resolve(ctx, &addr)
		if err == nil {
			err = f.runSession(ctx, addr)
		}

		delay := min(firstBackoff<<min(f.failures, quietFailures), f.cfg.MaxLag/10)
		if platform.Sleep(ctx, delay) != nil {
			return
		}
		f.failures++
		if f.failures == quietFailures {
			f.cfg.Logger.Warn("fetching from a leader failed, retrying", "leader", f.leader, "error", err)
		}
	}
}

// resolve updates the leader's address. It keeps a known one if the cluster does not respond promptly.
func (f *fetcher) resolve(ctx context.Context, addr *string) error {
	if *addr == "" {
		first, err := f.server.tablet.PeerAddr(ctx, f.leader)
		*addr = first
		return err
	}

	ctx, cancel := context.WithTimeout(ctx, f.cfg.MaxLag/4)
	defer cancel()
	if latest, err := f.server.tablet.PeerAddr(ctx, f.leader); err == nil {
		*addr = latest
	}
	return nil
}

// runSession exchanges messages until one may have been lost.
func (f *fetcher) runSession(ctx context.Context, addr string) error {
	header := request{Leader: f.leader, Follower: f.cfg.ID, Session: rand.Uint64()}
	replyTimeout := f.cfg.MaxLag / 2 << f.timeouts
	group, session := errgroup.WithContext(ctx)
	group.Go(func() error { return f.poll(session, addr, header) })
	group.Go(func() error { return f.sendReplies(session, addr, header, replyTimeout) })

	err := group.Wait()
	if errors.Is(err, errTimeout) {
		f.timeouts = min(f.timeouts+1, maxDoublings)
		f.responseBytes = max(f.responseBytes/4, f.server.cfg.MaxMessageBytes/maxShrinkage)
	}
	return err
}

// poll receives instructions, and passes them to the writers.
func (f *fetcher) poll(ctx context.Context, addr string, req request) error {
	wait := f.cfg.MaxLag / 2
	transferTime := f.cfg.MaxLag / 4
	req.Wait = catalog.Millis(wait.Milliseconds())
	for {
		start := time.Now()
		req.MaxBytes = int32(f.responseBytes)
		res, err := f.call(ctx, addr, &req, wait+transferTime<<f.timeouts)
		if err != nil {
			return err
		}

		took := time.Since(start)
		req.LastPoll = res.Poll
		f.failures = 0
		if len(res.Shipments) == 0 || took < wait {
			f.timeouts = 0
		}
		proved := provedBytes(res.size(), took, transferTime)
		f.responseBytes = min(max(f.responseBytes, proved), f.server.cfg.MaxMessageBytes)

		for _, sh := range res.Shipments {
			size := int64(min(sh.size(), maxQueuedBytes/2)) // a hung log must not hold the whole budget
			if err := f.queued.Acquire(ctx, size); err != nil {
				return err
			}
			f.writers.Go(func() {
				defer f.queued.Release(size)
				f.apply(&sh)
			})
		}
	}
}

// provedBytes returns how much a link carries within the limit, given the size and the duration of one response. It
// at most doubles the size, because a link may carry a small response in a burst.
func provedBytes(size int, took, limit time.Duration) int {
	if took <= limit/2 {
		return 2 * size
	}
	return int(float64(size) * float64(limit) / float64(took))
}

func (f *fetcher) apply(sh *shipment) {
	write := func(log tablet.Log) error { return unwrap(log).appendInCallback(sh.Records) }
	_, err := f.server.tablet.Apply(context.Background(), sh.Instruction, write)
	if sh.needsReply() {
		// After an error, an unchanged position would make the leader repeat the instruction without a pause.
		f.queueReply(sh.Instruction.Bucket, pendingReply{finished: true, withPosition: err == nil})
	}
}

func (f *fetcher) queueReply(id routing.TableBucket, r pendingReply) {
	f.mu.Lock()
	defer f.mu.Unlock()

	old := f.replies[id]
	f.replies[id] = pendingReply{finished: r.finished || old.finished, withPosition: r.withPosition || old.withPosition}
	signal(f.wake)
}

// takeReplies returns the pending replies, with the current positions.
func (f *fetcher) takeReplies() (replies []reply) {
	f.mu.Lock()
	pending := f.replies
	f.replies = map[routing.TableBucket]pendingReply{}
	f.mu.Unlock()

	for id, p := range pending {
		r := reply{Bucket: id, Finished: p.finished}
		if pos, err := f.server.tablet.Position(id); err == nil && p.withPosition {
			r.Position = catalog.Some(pos)
		}
		if r.Finished || r.Position.Set {
			replies = append(replies, r)
		}
	}
	return replies
}

func (f *fetcher) sendReplies(ctx context.Context, addr string, req request, timeout time.Duration) error {
	maxReplies := (f.server.cfg.MaxMessageBytes - headerBytes) / itemBytes
	for {
		for batch := range slices.Chunk(f.takeReplies(), maxReplies) {
			req.Replies = batch
			if _, err := f.call(ctx, addr, &req, timeout); err != nil {
				return err
			}
		}

		select {
		case <-f.wake:
		case <-ctx.Done():
			return ctx.Err()
		}
	}
}

var errTimeout = errors.New("the leader did not respond in time")

func (f *fetcher) call(ctx context.Context, addr string, req *request, timeout time.Duration) (response, error) {
	data, err := codec.Marshal(req)
	if err != nil {
		return response{}, err
	}

	ctx, cancel := context.WithTimeoutCause(ctx, timeout, errTimeout)
	defer cancel()

	data, err = f.server.cfg.Store.Fetch(ctx, addr, data)
	if ctx.Err() != nil {
		return response{}, context.Cause(ctx)
	}
	if err != nil {
		return response{}, err
	}

	var res response
	if err := codec.Unmarshal(data, &res); err != nil {
		return response{}, fmt.Errorf("invalid fetch response from %s: %w", addr, err)
	}
	return res, nil
}
