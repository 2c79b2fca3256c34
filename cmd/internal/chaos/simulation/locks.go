package simulation

import (
	"context"
	"errors"
	"sync"
	"time"

	pb "github.com/stavedb/stave/api/stave/v1"
	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/cmd/internal/chaos/cluster"
)

// sessionTTL is the time to live of a caller's registration, which is also its session.
const sessionTTL = 4 * time.Second

// lockChecker checks that a lock is exclusive and that its tokens increase, even across restores.
// Holders never release the lock. Each holder relies on the lock until its session may have
// expired, as a holder that is partitioned from the cluster would.
type lockChecker struct {
	mu        sync.Mutex
	token     catalog.Revision // the latest holder's fencing token
	safeUntil time.Duration    // when the latest holder stops relying on the lock
}

// contendForLock runs the lock workload until ctx is canceled.
func (c *calls) contendForLock(ctx context.Context) {
	var l lockChecker
	var contenders sync.WaitGroup
	for i := range 2 {
		contenders.Go(func() {
			for k := c.caller(20 + i); k.next(ctx); {
				l.try(ctx, k)
				cluster.Sleep(ctx, time.Duration(200+k.rand.IntN(600))*time.Millisecond)
			}
		})
	}
	contenders.Wait()
}

// try makes one attempt to acquire the lock.
func (l *lockChecker) try(ctx context.Context, k *caller) {
	if err := k.register(ctx); err != nil {
		return
	}

	k.seq++
	sent := k.calls.sim.now() // a command with a sequence number also renews its session
	ref := &pb.ClientRef{ClientId: uint64(k.client), Sequence: k.seq, Ack: k.seq - 1}
	acquire := catalog.PutKV{Key: "lock", ExpectedVersion: catalog.Some[uint64](0), Session: k.client}
	res, err := k.send(ctx, ref, acquire, false)
	if err == nil {
		l.recordGrant(k.calls, res.Revision, sent+sessionTTL)
	}
	if !errors.Is(err, catalog.ErrVersionConflict) {
		k.client = 0 // the session may hold the lock, so let it expire
	}
}

// recordGrant records a new holder and checks that it does not conflict with the previous holder.
func (l *lockChecker) recordGrant(c *calls, token catalog.Revision, safeUntil time.Duration) {
	l.mu.Lock()
	defer l.mu.Unlock()

	safeUntil -= time.Millisecond // allow for the resolution of the lease clock
	switch now := c.sim.now(); {
	case now >= safeUntil:
		return // the response arrived too late to be used
	case now < l.safeUntil:
		c.Violation("lock granted with token %d at %s, while token %d is valid until %s", token, now, l.token, l.safeUntil)
	case token <= l.token:
		c.Violation("lock tokens did not increase: token %d was granted after token %d", token, l.token)
	}

	l.token = token
	l.safeUntil = safeUntil
}
