package tablet

import (
	"context"
	"sync"
	"time"

	"golang.org/x/sync/semaphore"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/internal/base/platform"
)

// pacer spaces the batches of all copies of a server. It allows no burst, which would delay other writes to the disks.
type pacer struct {
	// turn queues the callers, and protects the other fields.
	turn *semaphore.Weighted
	// The last caller was admitted at this time, with this many bytes.
	lastTime  time.Time
	lastBytes int64
}

func newPacer() *pacer { return &pacer{turn: semaphore.NewWeighted(1)} }

// admit waits until the bytes of the previous caller have had their time at the current rate, in bytes per second. A caller
// that gives up does not delay the others.
func (p *pacer) admit(ctx context.Context, bytes int64, rate func() int64) error {
	arrival := time.Now()
	if err := p.turn.Acquire(ctx, 1); err != nil {
		return err
	}
	defer p.turn.Release(1)

	for {
		due := p.lastTime.Add(time.Duration(float64(p.lastBytes) / float64(rate()) * float64(time.Second)))
		if due.Before(arrival) {
			due = arrival
		}

		wait := time.Until(due)
		if wait <= 0 {
			p.lastTime = due
			p.lastBytes = bytes
			return nil
		}
		if err := platform.Sleep(ctx, min(wait, viewLifetime)); err != nil {
			return err
		}
	}
}

// copySlots limits the buckets that read their existing rows at a time, and so the memory of their batches. The limit
// applies to each reshard, and to all copies of the server that do not wait for an obstacle.
type copySlots struct {
	server *semaphore.Weighted

	mu       sync.Mutex
	reshards map[catalog.ObjectRef]*reshardSlots
}

// reshardSlots exists while it has users, who hold a slot or wait for one.
type reshardSlots struct {
	slots *semaphore.Weighted
	users int
}

// copySlot is the result of copySlots.acquire.
type copySlot struct {
	// stepAside lets the copy of another reshard proceed. It is safe for concurrent use.
	stepAside func()
	release   func()
}

func newCopySlots() *copySlots {
	return &copySlots{server: semaphore.NewWeighted(maxConcurrentResets), reshards: map[catalog.ObjectRef]*reshardSlots{}}
}

func (s *copySlots) acquire(ctx context.Context, successor catalog.ObjectRef) (*copySlot, error) {
	own := s.join(successor)
	if err := own.Acquire(ctx, 1); err != nil {
		s.leave(successor)
		return nil, err
	}

	releaseOwn := func() {
		own.Release(1)
		s.leave(successor)
	}
	if err := s.server.Acquire(ctx, 1); err != nil {
		releaseOwn()
		return nil, err
	}

	stepAside := sync.OnceFunc(func() { s.server.Release(1) })
	release := func() {
		stepAside()
		releaseOwn()
	}
	return &copySlot{stepAside: stepAside, release: release}, nil
}

func (s *copySlots) join(successor catalog.ObjectRef) *semaphore.Weighted {
	s.mu.Lock()
	defer s.mu.Unlock()

	r := s.reshards[successor]
	if r == nil {
		r = &reshardSlots{slots: semaphore.NewWeighted(maxConcurrentResets)}
		s.reshards[successor] = r
	}
	r.users++
	return r.slots
}

func (s *copySlots) leave(successor catalog.ObjectRef) {
	s.mu.Lock()
	defer s.mu.Unlock()

	r := s.reshards[successor]
	r.users--
	if r.users == 0 {
		delete(s.reshards, successor)
	}
}
