package tablet

import (
	"context"
	"sync"
	"time"

	"google.golang.org/grpc"

	pb "github.com/stavedb/stave/api/stave/v1"
	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/client"
	"github.com/stavedb/stave/internal/protocol/wire"
	"github.com/stavedb/stave/routing"
)

// cluster is the part of client.Client that a Server uses. Tests wrap a client to fail individual calls.
type cluster interface {
	grpc.ClientConnInterface
	Do(context.Context, catalog.Command) (catalog.Result, error)
	Outcome(context.Context, catalog.ClientID, uint64) (catalog.Result, client.OutcomeState)
	Servers(context.Context, ...client.ReadOption) ([]*catalog.Server, client.Meta, error)
	Node() string
}

// core is what all components of a server share. It has no reference to a component.
type core struct {
	cfg      Config
	client   cluster
	warnings warnings
	counters counters
	// foundForeignData has a capacity of one, and wakes deleter.reportOrphans.
	foundForeignData chan struct{}

	// ctx is the parent context of all background work. It is canceled after the drain.
	ctx    context.Context // the lifetime of the server
	cancel context.CancelFunc
	wg     sync.WaitGroup
}

func newCore(ctx context.Context, client cluster, cfg Config) *core {
	c := &core{cfg: cfg.withDefaults(), client: client, foundForeignData: make(chan struct{}, 1)}
	c.ctx, c.cancel = context.WithCancel(context.WithoutCancel(ctx))
	c.warnings.wake = make(chan struct{}, 1)
	c.warnings.texts = map[any]string{}
	return c
}

func (c *core) keepAliveInterval() time.Duration { return c.cfg.TTL / 3 }

// maintenanceInterval returns the longest time between two rounds of maintenance.
func (c *core) maintenanceInterval() time.Duration { return min(c.cfg.TTL, c.cfg.MaxLag) / 10 }

// readRegistration returns the cluster's record for this server ID.
func (c *core) readRegistration(ctx context.Context) (*catalog.Server, error) {
	r, err := pb.NewPlacementClient(c.client).GetServer(ctx, &pb.GetServerRequest{ServerId: int32(c.cfg.ID)})
	if err != nil {
		return nil, err
	}
	return wire.ServerFromProto(r.GetServer())
}

// backoff returns the delay after the given number of consecutive failures.
func backoff(failures int) time.Duration {
	const first, limit = 10 * time.Millisecond, 2 * time.Second
	return min(first<<min(failures, 10), limit)
}

// lockedState is Server.mu: the one lock of a server, with the fields that it protects. The components that use those
// fields point to it.
//
// It is never held during a Store call or during I/O, so those operations cannot delay Check. It is taken
// before the guard's lock, so that a check sees the guard, the roles and the lease of one feed step.
type lockedState struct {
	sync.RWMutex
	// reg is nil between registrations.
	reg *registration
	// active is set while the store is allowed to lead and follow buckets. A timer
	// clears the field shortly after the lease deadline. Because of that delay, Check must also
	// compare the current time with the deadline.
	active    bool
	phase     serverPhase
	buckets   bucketMap[bucket]
	deletions map[Deletion]*deletion
	logs      bucketMap[replica]
	// awaitingRole lists the buckets that wait for a goroutine to change their role. Unless it is empty, exactly one
	// goroutine is about to take the first.
	awaitingRole []*bucket
	yields       yieldQueue
}

// serverPhase is how far a server has shut down. It never goes back.
type serverPhase uint8

const (
	running serverPhase = iota
	leaving             // it is being drained, and stops each replica that has left its ISR
	closing             // it has stopped serving, and never becomes active again
)

// hasValidLease reports whether the server has an unexpired lease. The caller must hold the lock.
func (mu *lockedState) hasValidLease() bool {
	return mu.reg != nil && isBeforeOnBothClocks(time.Now(), mu.reg.deadline)
}

// isBeforeOnBothClocks compares the monotonic clock, which stops while the machine is suspended, and the wall clock,
// which can be set back. A wall clock that is set forward only suspends serving until the next renewal.
func isBeforeOnBothClocks(now, deadline time.Time) bool {
	return now.Before(deadline) && now.Round(0).Before(deadline.Round(0))
}

// isDeleting reports whether a deletion covers the bucket. The caller must hold the lock.
func (mu *lockedState) isDeleting(id routing.TableBucket) bool {
	for _, d := range deletionsCovering(id) {
		if mu.deletions[d] != nil {
			return true
		}
	}
	return false
}
