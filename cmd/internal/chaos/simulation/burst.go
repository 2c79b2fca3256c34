package simulation

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"sync"
	"time"

	pb "github.com/stavedb/stave/api/stave/v1"
	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/client"
)

// During a burst, a write to burstKey takes burstCost on every node.
const (
	burstKey  = "burst"
	burstCost = 20 * time.Millisecond
)

// Burst describes callers that overload the cluster.
type Burst struct {
	Callers int
	// Timeout is how long a caller waits for each write, and Duration how long it keeps writing.
	Timeout, Duration time.Duration
	// Via is one of BurstClients.
	Via string
}

// burstPath is the way that a burst takes. Its bottleneck is either the nodes' state machines, before which the
// nodes can drop abandoned writes, or the client's own link, where only the client can keep them from piling up.
type burstPath struct {
	access    access
	isDistant bool
}

var burstPaths = map[string]burstPath{
	"batched":           {access: viaBatched},
	"unbatched":         {access: viaUnbatched},
	"embedded":          {access: viaEmbedded},
	"grpc":              {access: viaGRPC},
	"distant":           {access: viaBatched, isDistant: true},
	"distant-unbatched": {access: viaUnbatched, isDistant: true},
}

// BurstClients lists the kinds of clients that a burst can use.
var BurstClients = slices.Sorted(maps.Keys(burstPaths))

// TryBurst runs a trial with callers that time out. Progress is required once they stop. A Go client must also
// keep a lock throughout its own burst.
func (s *Simulation) TryBurst(ctx context.Context, b Burst) error {
	path := burstPaths[b.Via]
	t := &trial{
		description: fmt.Sprintf("a burst of %d callers (%s) for %s, with timeouts of %s",
			b.Callers, b.Via, b.Duration, b.Timeout),
		warmUp:   b.Duration,
		isFinite: true,
	}
	t.inject = func(ctx context.Context) {
		s.isBurstCostly.Store(!path.isDistant)
		s.runScenario(ctx, func(u *user) { u.overload(b, path) }, path.access, t)
	}
	return s.try(ctx, nil, t)
}

func (u *user) overload(b Burst, path burstPath) {
	write := catalog.PutKV{Key: burstKey}
	if path.isDistant {
		distant, err := u.sim.clients.newDistantClient(path.access == viaBatched, 0)
		if err != nil {
			u.sim.must(err)
			return
		}
		defer func() { _ = distant.Close() }() // its session expires otherwise

		u.client = distant
		write.Value = make([]byte, 10<<10)
	}

	if u.client == nil {
		u.writeImpatiently(b, write)
		return
	}

	session := u.openSession(u.client, progressLimit)
	var lock client.Lock
	u.call("Session.TryLock", func(ctx context.Context) (err error) {
		lock, err = session.TryLock(ctx, u.name)
		return err
	})
	if u.phase == userStopped {
		return
	}

	u.writeImpatiently(b, write)
	u.expect(lock.Context().Err() == nil, "the client lost its lock: %v", context.Cause(lock.Context()))
	u.call("Lock.Unlock", lock.Unlock)
}

// writeImpatiently runs the callers of a burst until progress is required. Each one starts a write at every
// interval, and abandons the previous one.
func (u *user) writeImpatiently(b Burst, write catalog.PutKV) {
	burst, stop := context.WithTimeout(u.ctx, u.trial.start-u.sim.now())
	defer stop()

	var callers sync.WaitGroup
	for range b.Callers {
		callers.Go(func() {
			for burst.Err() == nil {
				ctx, cancel := context.WithTimeout(burst, b.Timeout)
				u.attemptWrite(ctx, write)
				<-ctx.Done()
				cancel()
			}
		})
	}
	callers.Wait()
}

func (u *user) attemptWrite(ctx context.Context, write catalog.PutKV) {
	if u.client != nil {
		_, _ = u.client.Do(ctx, write) // most writes time out
		return
	}
	_, _ = invoke(ctx, u.sim.clients.grpcTo(u.nodes[0]), &pb.PutRequest{Key: write.Key, Value: write.Value})
}

// newDistantClient returns an administrator's client on the narrowest link for which progress is promised.
func (c *clients) newDistantClient(isBatching bool, roundTrip time.Duration) (*client.Client, error) {
	dial, err := c.sim.cluster.ConnectDistant(MinBandwidth, roundTrip)
	if err != nil {
		return nil, err
	}
	return c.newClient("distant", c.cert, client.WithDialer(dial), client.WithBatching(isBatching))
}
