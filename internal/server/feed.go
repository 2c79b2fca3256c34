package server

import (
	"context"
	"errors"
	"time"

	"google.golang.org/grpc"

	pb "github.com/stavedb/stave/api/stave/v1"
	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/catalog/state"
	"github.com/stavedb/stave/fsm/watch"
	"github.com/stavedb/stave/internal/base/knob"
	"github.com/stavedb/stave/internal/protocol/feed"
	"github.com/stavedb/stave/internal/protocol/wire"
	"github.com/stavedb/stave/raftnode"
)

// Maximum number of elements per feed message.
var (
	feedChunk = knob.New("server.feedChunk", 512, 1)    // activations per message
	pastChunk = knob.New("server.pastChunk", 16_384, 1) // past partitions per message
)

// progressPerTTL is how many times per lease TTL a feed reports its revision, if the revision has
// advanced. A tablet server treats a lease renewal as confirmed only after its feed has reached the
// renewal's revision. Renewals create no events, so the feed would not advance without these
// reports.
const progressPerTTL = 10

// Feed implements pb.PlacementServer.
func (s *service) Feed(r *pb.FeedRequest, out grpc.ServerStreamingServer[pb.FeedResponse]) error {
	f := &feeder{
		server: s.Server, feed: feed.New(catalog.ServerID(r.GetServerId())),
		lease: catalog.Lease{
			ID: catalog.ServerID(r.GetServerId()), Incarnation: catalog.ServerIncarnation(r.GetIncarnation()),
		},
	}
	return s.follow(out, &f.sender, func() error { return f.start(out.Context(), r) }, f.run)
}

// feeder serves one feed.
type feeder struct {
	sender
	server *Server
	feed   *feed.Feed
	lease  catalog.Lease
	// snap, if set, is the state to send as an initial snapshot, before any events.
	snap *state.State
	// progressInterval is the time between position reports.
	progressInterval time.Duration
	// sent is the revision of the last feed.Step that was sent.
	sent catalog.Revision
}

// start resumes the feed from the requested revision. If the request has no revision, or the revision precedes the
// registration, is no longer in the history or is one that the cluster has not reached, the feed starts from a
// snapshot.
func (f *feeder) start(ctx context.Context, r *pb.FeedRequest) error {
	v, err := f.server.readForStream(ctx, nil)
	if err != nil {
		return err
	}
	if err := v.RenewalError(f.lease, 0); err != nil {
		return err
	}

	server, _ := v.Server(f.lease.ID)
	f.progressInterval = time.Duration(server.TTL) * time.Millisecond / progressPerTTL
	// Changes from before the registration may name an earlier incarnation as a leader.
	if from := catalog.Revision(r.GetFromRevision()); from >= server.Failover.Registered && from <= v.Revision() {
		f.sent = from
		o := watch.Options{From: from, Incarnation: catalog.Some(v.Incarnation())}
		if r.ClusterIncarnation != nil {
			o.Incarnation = catalog.Some(wire.IncarnationFromProto(r.ClusterIncarnation))
		}
		if err := f.subscribe(o); !errors.Is(err, catalog.ErrCompacted) {
			return err
		}
	}

	f.snap, err = f.server.subscribeToState(ctx, f.subscribe)
	return err
}

func (f *feeder) subscribe(o watch.Options) error {
	o.Filter.Server = catalog.Some(f.lease.ID)
	o.Before = true
	sub, err := f.server.node.Watch(o)
	f.sub = sub
	return err
}

// run sends every change until the tablet server's registration is no longer valid or the call is
// canceled.
func (f *feeder) run(ctx context.Context) error {
	if f.snap != nil {
		if err := f.snap.RenewalError(f.lease, 0); err != nil { // the lease may have changed since f.start checked it
			return err
		}
		if err := scan(ctx, func() error { return f.sendSnapshot(ctx) }); err != nil {
			return err
		}
		f.snap = nil // allow the state to be garbage collected
	}

	CallOf(ctx).Meter.Pin(nil)
	for {
		if err := f.forward(ctx); err != nil {
			return err
		}
		if err := f.sendProgress(ctx); err != nil {
			return err
		}
	}
}

// forward sends changes to the tablet server until progressInterval has elapsed.
func (f *feeder) forward(ctx context.Context) error {
	interval, cancel := context.WithTimeout(ctx, f.progressInterval)
	defer cancel()

	for {
		b, err := f.sub.Next(interval)
		if errors.Is(err, context.DeadlineExceeded) {
			return ctx.Err()
		}
		if err != nil {
			return err
		}
		if err := f.sendEvent(ctx, b.Event); err != nil {
			return err
		}
	}
}

// sendProgress reports the subscription's position to the tablet server in an empty feed.Step. It
// does nothing unless the position has advanced.
func (f *feeder) sendProgress(ctx context.Context) error {
	position := f.sub.Last()
	if position <= f.sent {
		return nil
	}

	st, err := f.server.node.Read(ctx, raftnode.Stale)
	if err != nil {
		return err
	}
	return f.sendStep(st, feed.Step{Revision: position})
}

// sendEvent sends those changes of an event that affect the tablet server.
func (f *feeder) sendEvent(ctx context.Context, e *catalog.Event) error {
	st, err := f.server.node.Read(ctx, raftnode.Stale)
	if err != nil {
		return err
	}
	if f.changesOwnRecord(e) {
		if err := st.RenewalError(f.lease, 0); err != nil {
			return err
		}
	}

	send := func() error {
		step, ok := f.feed.Event(e, st)
		defer step.Release()
		if !ok {
			return nil
		}
		return f.sendStep(st, step)
	}
	if encodingWork(e) < FreeWork {
		return send()
	}
	return scan(ctx, send) // a failover step wakes many feeds at once
}

// snapshotPartBytes is the memory needed for one part of a snapshot, assuming a partition with
// 4,096 buckets.
const snapshotPartBytes = 1 << 20

func (f *feeder) sendSnapshot(ctx context.Context) error {
	c := CallOf(ctx)
	if err := c.ChargeResponse(snapshotPartBytes); err != nil {
		return err
	}
	defer c.ReleaseResponse()
	for part, more := range f.feed.Snapshot(f.snap) {
		if err := f.sendPart(f.snap, part, more); err != nil {
			return err
		}
		part.Release()
	}
	return nil
}

// changesOwnRecord reports whether an event changed the tablet server's own record.
func (f *feeder) changesOwnRecord(e *catalog.Event) bool {
	for _, c := range e.Changes {
		if v, ok := c.After.(*catalog.Server); ok && v.ID == f.lease.ID {
			return true
		}
		if v, ok := c.Before.(*catalog.Server); ok && v.ID == f.lease.ID {
			return true
		}
	}
	return false
}

// sendStep sends a feed.Step, and splits it into several messages if necessary. The client advances
// to the step's revision when it receives the last message.
func (f *feeder) sendStep(st *state.State, step feed.Step) error {
	return f.sendPart(st, step, false)
}

func (f *feeder) sendPart(st *state.State, step feed.Step, more bool) error {
	f.sent = step.Revision
	msg := &pb.FeedResponse{Header: f.server.header(st), Snapshot: step.Snapshot, Revision: uint64(step.Revision)}
	for _, e := range step.Epochs {
		msg.Epochs = append(msg.Epochs, &pb.TableEpoch{
			TableId: uint64(e.Table), LayoutEpoch: uint64(e.Epoch), Keyless: e.Keyless,
		})
	}

	for _, d := range step.Deletions {
		msg.Deletions = append(msg.Deletions, wire.DeletionToProto(d.Table, d.Partition, d.Bucket))
	}

	for _, id := range step.KeptTables {
		msg.KeptTableIds = append(msg.KeptTableIds, uint64(id))
	}

	for _, d := range step.Drops {
		msg.Drops = append(msg.Drops, wire.ObjectRefToProto(d))
	}

	for _, r := range step.Replacements {
		msg.Replacements = append(msg.Replacements, wire.ReplacementToProto(r))
	}

	for _, r := range step.Removed {
		msg.Removed = append(msg.Removed, wire.BucketRefToProto(r))
	}

	for len(step.Activations) > feedChunk.Get() || len(step.Past) > pastChunk.Get() {
		n := min(len(step.Activations), feedChunk.Get())
		past := min(len(step.Past), pastChunk.Get())
		msg.PastPartitions = pastPartitionsToProto(step.Past[:past])
		msg.More = true
		if err := f.sendMessage(msg, step.Activations[:n]); err != nil {
			return err
		}

		step.Activations = step.Activations[n:]
		step.Past = step.Past[past:]
		msg = &pb.FeedResponse{Header: msg.Header, Revision: msg.Revision}
	}

	msg.PastPartitions = pastPartitionsToProto(step.Past)
	msg.More = more
	return f.sendMessage(msg, step.Activations)
}

func (f *feeder) sendMessage(msg *pb.FeedResponse, activations []feed.Activation) error {
	frame, err := encodeFeed(msg, activations)
	if err != nil {
		return err
	}
	return f.send(frame)
}

func pastPartitionsToProto(list []catalog.PastPartition) []*pb.PastPartition {
	out := make([]*pb.PastPartition, len(list))
	for i, p := range list {
		out[i] = wire.PastPartitionToProto(p)
	}
	return out
}
