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
