package failover

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"sync"
	"sync/atomic"
	"time"

	pb "github.com/stavedb/stave/api/stave/v1"
	"github.com/stavedb/stave/bench/cluster"
	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/client"
	"github.com/stavedb/stave/internal/base/platform"
	"github.com/stavedb/stave/internal/protocol/wire"
	"github.com/stavedb/stave/internal/syscmd"
)

// fleet is the simulated tablet servers, and what they have learned from their feeds.
type fleet struct {
	*options
	nodes   *cluster.Cluster
	members []*server
	fail    func(error)
	wg      sync.WaitGroup
	// inUseFrom is the index of a bucket. They are in the order of their partitions' names.
	inUseFrom  int
	newestFrom catalog.PartitionID

	mu    sync.Mutex
	views []bucketView
	tally tally
}

// bucketView is a bucket as its leader knows it, and the ISR as each replica does.
type bucketView struct {
	ref         catalog.BucketRef
	replicas    [replicas]catalog.ServerID
	leader      catalog.ServerID
	leaderEpoch catalog.LeaderEpoch
	bucketEpoch catalog.BucketEpoch
	isrSizes    [replicas]uint8 // 0 until that replica knows the bucket
}

// tally counts the buckets or replicas in each condition.
type tally struct {
	victimLeads, victimLeadsInUse, victimLeadsNewest int
	// displaced counts the buckets that the preferred replica does not lead.
	displaced int
	// These count replicas: all, those that know of an incomplete ISR, and the other ones with the victim in their ISR.
	hosted, partial, withVictim int
}

func newFleet(o *options, nodes *cluster.Cluster, fail func(error)) *fleet {
	total := o.partitions * o.buckets
	f := &fleet{
		options: o, nodes: nodes, fail: fail, views: make([]bucketView, total),
		inUseFrom: o.partitions / 2 * o.buckets, newestFrom: catalog.PartitionID(o.partitions - o.partitions/100),
	}
	for id := range catalog.ServerID(o.servers) {
		f.members = append(f.members, &server{fleet: f, lease: catalog.Lease{ID: id}})
	}
	return f
}

// spawn runs a task in the background. Its failure cancels the benchmark, unless ctx is done.
func (f *fleet) spawn(ctx context.Context, task func(context.Context) error) {
	f.wg.Go(func() {
		if err := task(ctx); err != nil && ctx.Err() == nil {
			f.fail(err)
		}
	})
}

func (f *fleet) await(ctx context.Context, isReached func(*tally) bool) error {
	for {
		f.mu.Lock()
		t := f.tally
		f.mu.Unlock()
		if isReached(&t) {
			return nil
		}
		if err := platform.Sleep(ctx, 2*time.Millisecond); err != nil {
			return err
		}
	}
}

// count adds a bucket to the tally if sign is 1, and removes it if sign is -1. The caller must hold f.mu.
func (f *fleet) count(index, sign int) {
	add := func(n *int, condition bool) {
		if condition {
			*n += sign
		}
	}

	v := &f.views[index]
	t := &f.tally
	hasVictim := slices.Contains(v.replicas[:], victim)
	for i, size := range v.isrSizes {
		add(&t.hosted, size > 0)
		add(&t.partial, size > 0 && size < replicas)
		add(&t.withVictim, size == replicas && hasVictim && v.replicas[i] != victim)
	}

	victimLeads := v.leader == victim && v.ref.Partition.Set
	add(&t.victimLeads, victimLeads)
	add(&t.victimLeadsInUse, victimLeads && index >= f.inUseFrom && index < f.inUseFrom+bucketsInUse)
	add(&t.victimLeadsNewest, victimLeads && v.ref.Partition.V > f.newestFrom)
	add(&t.displaced, v.ref.Partition.Set && v.leader != v.replicas[0])
}

// observe records the activations that a server has received.
func (f *fleet) observe(id catalog.ServerID, activations []*pb.Activation) error {
	f.mu.Lock()
	defer f.mu.Unlock()

	for _, a := range activations {
		partition, err := strconv.Atoi(a.GetPartition()[1:])
		if err != nil {
			return err
		}

		index := partition*f.buckets + int(a.GetBucket().GetBucket())
		f.count(index, -1)
		v := &f.views[index]
		state := a.GetState()
		for i, replica := range state.GetReplicas() {
			v.replicas[i] = catalog.ServerID(replica)
		}
		v.isrSizes[slices.Index(v.replicas[:], id)] = uint8(len(state.GetIsr()))
		if state.Leader != nil && catalog.ServerID(state.GetLeader()) == id {
			v.ref = wire.BucketRefFromProto(a.GetBucket())
			v.leader = id
			v.leaderEpoch = catalog.LeaderEpoch(state.GetLeaderEpoch())
			v.bucketEpoch = catalog.BucketEpoch(state.GetBucketEpoch())
		}
		f.count(index, 1)
	}
	return nil
}

// server follows the tablet server protocol for local disks. The benchmark fails if its feed breaks or its lease
// lapses.
type server struct {
	*fleet
	// These fields belong to the current process.
	client       *client.Client
	lease        catalog.Lease
	stop         context.CancelFunc
	stopRenewing context.CancelFunc
	expired      chan struct{}

	// received is the revision of the feed, and changed that of its last update with activations.
	received, changed atomic.Uint64
}

// start registers a new process, and waits for the snapshot of its feed.
func (s *server) start(ctx context.Context) error {
	c, err := client.New(s.nodes.Endpoints())
	if err != nil {
		return err
	}
	ctx, s.stop = context.WithCancel(ctx)
	context.AfterFunc(ctx, func() { _ = c.Close() })

	id := s.lease.ID
	r, err := c.Do(ctx, syscmd.RegisterServer{
		ID: id, DirectoryID: fmt.Sprint("d", id), Listeners: []string{fmt.Sprintf("ts%d:9123", id)},
		TTL: catalog.Millis(s.ttl.Milliseconds()), Storage: catalog.StorageSynced, Previous: s.lease.Incarnation, Clean: true,
	})
	if err != nil {
		return err
	}

	s.client = c
	s.lease.Incarnation = r.ServerIncarnation
	s.expired = make(chan struct{})
	renewing, stopRenewing := context.WithCancel(ctx)
	s.stopRenewing = stopRenewing
	updated := make(chan struct{}, 1)
	s.spawn(renewing, s.renew)
	s.spawn(ctx, func(ctx context.Context) error { return s.acknowledge(ctx, updated) })
	s.spawn(ctx, func(ctx context.Context) error {
		err := s.follow(ctx, updated)
		for errors.Is(err, catalog.ErrNetwork) && ctx.Err() == nil { // the client has moved to the leader
			err = s.follow(ctx, updated)
		}
		if renewing.Err() != nil && errors.Is(err, catalog.ErrSessionExpired) {
			s.stop()
			close(s.expired)
		}
		return fmt.Errorf("feed of tablet server %d: %w", id, err)
	})
	return s.awaitFeed(ctx, uint64(r.Revision), time.Millisecond)
}

// crash stops the renewals. The result is closed when the lease has expired.
func (s *server) crash() <-chan struct{} {
	s.stopRenewing()
	return s.expired
}

func (s *server) awaitFeed(ctx context.Context, revision uint64, poll time.Duration) error {
	for s.received.Load() < revision {
		if err := platform.Sleep(ctx, poll); err != nil {
			return err
		}
	}
	return nil
}

// renew counts a renewal once the feed has reached its revision, as package tablet does.
func (s *server) renew(ctx context.Context) error {
	req := &pb.KeepAliveRequest{Leases: wire.LeasesToProto([]catalog.Lease{s.lease})}
	api := pb.NewPlacementClient(s.client)
	for sent := time.Now(); platform.Sleep(ctx, s.ttl/3-time.Since(sent)) == nil; {
		deadline := sent.Add(s.ttl)
		sent = time.Now()
		r, err := api.KeepAlive(ctx, req)
		if err != nil {
			return err
		}
		if err := s.awaitFeed(ctx, r.GetHeader().GetRevision(), 50*time.Millisecond); err != nil {
			return err
		}
		if len(r.GetLost()) > 0 || time.Now().After(deadline) {
			return fmt.Errorf("the lease of tablet server %d has lapsed", req.GetLeases()[0].GetServerId())
		}
	}
	return nil
}

func (s *server) follow(ctx context.Context, updated chan<- struct{}) error {
	req := &pb.FeedRequest{ServerId: int32(s.lease.ID), Incarnation: uint64(s.lease.Incarnation)}
	stream, err := pb.NewPlacementClient(s.client).Feed(ctx, req)
	if err != nil {
		return err
	}

	for {
		m, err := stream.Recv()
		if err != nil {
			return err
		}
		if err := s.observe(s.lease.ID, m.GetActivations()); err != nil {
			return err
		}
		if m.GetMore() {
			continue
		}

		s.received.Store(m.GetRevision())
		if len(m.GetActivations()) > 0 {
			s.changed.Store(m.GetRevision())
			select {
			case updated <- struct{}{}:
			default:
			}
		}
	}
}

// acknowledge has one AckFeed in flight. It then pauses for about as long as a server takes to store the revision.
func (s *server) acknowledge(ctx context.Context, updated <-chan struct{}) error {
	const storeTime = 5 * time.Millisecond
	c := s.client
	ack := syscmd.AckFeed{Server: s.lease.ID, Incarnation: s.lease.Incarnation}
	for platform.Sleep(ctx, storeTime) == nil {
		select {
		case <-updated:
		case <-ctx.Done():
			return nil
		}

		ack.Seen = catalog.Revision(s.changed.Load())
		if _, err := c.Do(ctx, ack); err != nil {
			return err
		}
	}
	return nil
}

// expandISRs adds the victim to the ISRs of the buckets that this server leads, with one command in flight.
func (s *server) expandISRs(ctx context.Context) error {
	for changes := s.planExpansions(); len(changes) > 0; {
		batch := changes[:min(len(changes), catalog.MaxBucketChanges)]
		changes = changes[len(batch):]
		r, err := s.client.Do(ctx, syscmd.AdjustISR{Server: s.lease.ID, Incarnation: s.lease.Incarnation, Changes: batch})
		if err != nil {
			return err
		}

		for i, code := range r.Buckets {
			if code == catalog.ErrBusy {
				changes = append(changes, batch[i])
			} else if code != catalog.Done {
				return fmt.Errorf("expand the ISR of %s: %w", batch[i].Bucket, code)
			}
		}
	}
	return nil
}

func (s *server) planExpansions() (changes []syscmd.ISRChange) {
	s.mu.Lock()
	defer s.mu.Unlock()

	added := []catalog.Lease{s.members[victim].lease}
	for i := range s.views {
		if v := &s.views[i]; v.leader == s.lease.ID && slices.Contains(v.replicas[:], victim) {
			changes = append(changes, syscmd.ISRChange{
				Bucket: v.ref, LeaderEpoch: v.leaderEpoch, BucketEpoch: v.bucketEpoch, ISR: slices.Clone(v.replicas[:]),
				Added: added,
			})
		}
	}
	return changes
}
