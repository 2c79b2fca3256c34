package failover

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"sync"
	"syscall"
	"time"

	pb "github.com/stavedb/stave/api/stave/v1"
	"github.com/stavedb/stave/bench/cluster"
	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/client"
	"github.com/stavedb/stave/internal/base/platform"
	"github.com/stavedb/stave/internal/syscmd"
	"github.com/stavedb/stave/routing"
	"github.com/stavedb/stave/tablet"
)

// fleet is the set of tablet servers, which declare shared storage. Server 0 is the one that fails.
type fleet struct {
	*options
	nodes *cluster.Cluster
	fail  func(error)
	wg    sync.WaitGroup

	mu      sync.Mutex
	killed  time.Time // when server 0 stopped renewing
	renewed time.Time // its last renewal
	expired time.Time // when its feed reported the expiry

	// The remaining fields count from the time that server 0 was killed.
	firstLeader time.Time
	lastLeader  time.Time
	elected     int
	missed      int
	lapses      int
	// slowest is the longest time from sending a renewal until the feed had reached its revision.
	slowest time.Duration
	// These are the last samples of the CPU time before the first and before the last new leader.
	cpuAtFirst, cpuAtLast cpuSample
	cpuNow                cpuSample
}

// cpuSample is the CPU time that all nodes and all tablet servers have used.
type cpuSample struct{ nodes, servers time.Duration }

func (f *fleet) sampleCPU() error {
	times, err := f.nodes.CPUTime()
	if err != nil {
		return err
	}
	var own syscall.Rusage
	if err := syscall.Getrusage(syscall.RUSAGE_SELF, &own); err != nil {
		return err
	}

	sample := cpuSample{servers: time.Duration(own.Utime.Nano() + own.Stime.Nano())}
	for _, d := range times {
		sample.nodes += d
	}
	f.withLock(func() { f.cpuNow = sample })
	return nil
}

func (f *fleet) withLock(update func()) {
	f.mu.Lock()
	defer f.mu.Unlock()
	update()
}

func (f *fleet) killOne() {
	f.withLock(func() {
		f.killed = time.Now()
		f.missed = 0
		f.lapses = 0
		f.slowest = 0
	})
}

func (f *fleet) isAboutToExpire() (soon bool) {
	f.withLock(func() { soon = time.Since(f.renewed) > f.ttl-100*time.Millisecond })
	return soon
}

// recordElection records that a server has learned that it leads a bucket.
func (f *fleet) recordElection(epoch catalog.LeaderEpoch) {
	if epoch > 0 {
		f.withLock(func() {
			f.lastLeader = time.Now()
			f.cpuAtLast = f.cpuNow
			if f.elected == 0 {
				f.cpuAtFirst = f.cpuNow
				f.firstLeader = f.lastLeader
			}
			f.elected++
		})
	}
}

func (f *fleet) report(finished time.Time) error {
	f.mu.Lock()
	defer f.mu.Unlock()
	since := func(t time.Time) time.Duration { return max(0, t.Sub(f.expired)).Round(time.Millisecond) }
	fmt.Printf("%d new leaders: first after %s, last after %s; all ISRs updated after %s\n", f.elected,
		since(f.firstLeader), since(f.lastLeader), since(finished))
	fmt.Printf("CPU time until the last leader: %.1f s on the nodes, %.1f s on the tablet servers\n",
		(f.cpuAtLast.nodes - f.cpuAtFirst.nodes).Seconds(), (f.cpuAtLast.servers - f.cpuAtFirst.servers).Seconds())
	fmt.Printf("other servers: %d missed renewals, %d lapsed leases, slowest confirmed renewal %s\n", f.missed, f.lapses,
		f.slowest.Round(time.Millisecond))
	if f.elected == 0 || f.missed+f.lapses > 0 {
		return errors.New("no leader was elected, or the failover disturbed other servers")
	}
	return nil
}

func (f *fleet) start(ctx context.Context) error {
	for id := range catalog.ServerID(f.servers) {
		c, err := client.New(f.nodes.Endpoints())
		if err != nil {
			return err
		}
		run := f.startLight
		if id > 0 && int(id) <= f.full {
			run = f.startFull
		}
		if err := run(ctx, c, id); err != nil {
			return errors.Join(err, c.Close())
		}
		context.AfterFunc(ctx, func() { _ = c.Close() })
	}
	return nil
}

type store struct {
	tablet.SharedStore
	fleet *fleet
}

var _ tablet.Claimer = store{}

// Claim accepts any cluster, because the store has no data.
func (store) Claim(_ context.Context, _, record string, _ bool) (string, error) { return record, nil }

func (store) Claims(context.Context, string) (map[string]string, error) { return nil, nil }

func (store) Release(context.Context, string) error { return nil }

func (s store) Lead(_ context.Context, r tablet.Replica) error {
	s.fleet.recordElection(r.LeaderEpoch)
	return nil
}

// startFull starts a server that runs package tablet, and polls whether its lease is valid.
func (f *fleet) startFull(ctx context.Context, c *client.Client, id catalog.ServerID) error {
	ts, err := tablet.Start(ctx, c, tablet.Config{
		ID: id, Addr: fmt.Sprintf("ts%d:9123", id), Store: store{fleet: f}, TTL: f.ttl, Logger: slog.New(slog.DiscardHandler),
	})
	if err != nil {
		return err
	}

	f.wg.Go(func() {
		for platform.Sleep(ctx, 10*time.Millisecond) == nil {
			if errors.Is(ts.Check(routing.Request{}), tablet.ErrLeaseExpired) {
				f.withLock(func() { f.lapses++ })
			}
		}
	})
	return nil
}

// lightServer is a server that follows the lease rules of package tablet, but does not keep its buckets.
// fleet.mu protects the fields that change.
type lightServer struct {
	*fleet
	api       pb.PlacementClient
	lease     *pb.Lease
	revision  uint64    // the feed's position
	confirmed time.Time // the lease is valid for one TTL from this time
}

func (f *fleet) startLight(ctx context.Context, c *client.Client, id catalog.ServerID) error {
	l := &lightServer{fleet: f, api: pb.NewPlacementClient(c), confirmed: time.Now()}
	r, err := c.Do(ctx, syscmd.RegisterServer{
		ID: id, DirectoryID: fmt.Sprint("d", id), Listeners: []string{fmt.Sprintf("ts%d:9123", id)},
		TTL: catalog.Millis(f.ttl.Milliseconds()), Storage: catalog.StorageShared,
	})
	if err != nil {
		return err
	}

	incarnation := uint64(r.ServerIncarnation)
	l.lease = &pb.Lease{ServerId: int32(id), Incarnation: incarnation}
	f.wg.Go(func() { l.renew(ctx) })
	f.wg.Go(func() { l.follow(ctx) })
	return nil
}

func (l *lightServer) renew(ctx context.Context) {
	victim := l.lease.GetServerId() == 0
	interval := l.ttl / 3
	for sent := time.Now(); platform.Sleep(ctx, interval-time.Since(sent)) == nil; {
		dead := false
		l.withLock(func() { dead = victim && !l.killed.IsZero() })
		if dead {
			return
		}

		sent = time.Now()
		r, err := l.api.KeepAlive(ctx, &pb.KeepAliveRequest{Leases: []*pb.Lease{l.lease}})
		l.withLock(func() {
			if victim {
				l.renewed = time.Now()
			} else if err != nil || len(r.GetLost()) > 0 || time.Since(sent) > interval {
				l.missed++
			}
		})

		if err == nil && !victim {
			at := sent
			l.wg.Go(func() { l.confirm(ctx, at, r.GetHeader().GetRevision()) })
		}
	}
}

// confirm waits until the feed has reached the revision of a renewal.
func (l *lightServer) confirm(ctx context.Context, sent time.Time, revision uint64) {
	for done := false; !done && platform.Sleep(ctx, 50*time.Millisecond) == nil; {
		l.withLock(func() {
			if time.Since(l.confirmed) > l.ttl {
				l.lapses++
			}
			done = l.revision >= revision
			if done && sent.After(l.confirmed) {
				l.confirmed = sent
				l.slowest = max(l.slowest, time.Since(sent))
			}
		})
	}
}

// readFeed opens the server's feed, and reads it until it fails.
func (l *lightServer) readFeed(ctx context.Context) error {
	id := l.lease.GetServerId()
	stream, err := l.api.Feed(ctx, &pb.FeedRequest{ServerId: id, Incarnation: l.lease.GetIncarnation()})
	if err != nil {
		return err
	}

	for {
		m, err := stream.Recv()
		if err != nil {
			return err
		}
		if !m.GetMore() {
			l.withLock(func() { l.revision = m.GetRevision() })
		}

		for _, a := range m.GetActivations() {
			// The failover changes each bucket once, so this counts each election once.
			if s := a.GetState(); s.GetLeader() == id {
				l.recordElection(catalog.LeaderEpoch(s.GetLeaderEpoch()))
			}
		}
	}
}

// follow reopens the feed until ctx is done or the lease has expired.
func (l *lightServer) follow(ctx context.Context) {
	for ctx.Err() == nil {
		err := l.readFeed(ctx)
		if errors.Is(err, catalog.ErrSessionExpired) {
			l.withLock(func() {
				if l.lease.GetServerId() == 0 && !l.killed.IsZero() {
					l.expired = time.Now()
				} else {
					l.fail(fmt.Errorf("tablet server %d lost its lease", l.lease.GetServerId()))
				}
			})
			return
		}
		_ = platform.Sleep(ctx, 100*time.Millisecond)
	}
}
