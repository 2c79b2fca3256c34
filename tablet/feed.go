package tablet

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	"google.golang.org/grpc"

	pb "github.com/stavedb/stave/api/stave/v1"
	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/internal/base/platform"
	"github.com/stavedb/stave/internal/protocol/feed"
	"github.com/stavedb/stave/internal/protocol/guard"
	"github.com/stavedb/stave/internal/protocol/wire"
)

var errFeedStalled = errors.New("the feed has stalled")

// feedReader receives the replica feed of each registration, records its updates, and applies them to the table.
type feedReader struct {
	*core
	table   *bucketTable
	history *clusterHistory
}

// follow applies the replica feed until the registration is lost. It reopens the feed after
// errors.
func (f *feedReader) follow(ctx context.Context, reg *registration) error {
	for failures := 0; ; failures++ {
		// The timeout grows after each failure, because a busy node may take a long time to build a
		// snapshot.
		applied, err := f.streamFeed(ctx, reg, f.cfg.TTL/4<<min(failures, 4))
		if endsRegistration(err) {
			return fmt.Errorf("follow the feed: %w", err)
		}
		if applied {
			failures = 0
		} else if ctx.Err() == nil {
			f.cfg.Logger.Warn("feed failed, retrying", "error", err)
		}
		if platform.Sleep(ctx, backoff(failures)) != nil {
			return ctx.Err()
		}
	}
}

// endsRegistration reports whether another stream cannot fix an error of the feed. A guard rejects an older revision if
// the cluster has gone back without undoing anything that this server has acted on.
func endsRegistration(err error) bool {
	hasGoneBack := isRolledBack(err) || errors.Is(err, guard.ErrOrder)
	return isLeaseLost(err) || hasGoneBack || errors.Is(err, errCannotRecord)
}

// streamFeed applies the updates from one feed stream. It returns when the stream fails or stalls for longer than the
// timeout, and reports whether it applied any update.
func (f *feedReader) streamFeed(
	ctx context.Context,
	reg *registration,
	timeout time.Duration,
) (applied bool, err error) {
	var wg sync.WaitGroup
	defer wg.Wait()

	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)

	wg.Go(func() {
		opened := time.Now()
		for platform.Sleep(ctx, f.cfg.TTL/10) == nil {
			if min(f.table.feedStall(reg), time.Since(opened)) > timeout {
				cancel(errFeedStalled)
			}
		}
	})

	applied, err = f.applyStream(ctx, reg)
	if ctx.Err() != nil && !endsRegistration(err) {
		return applied, context.Cause(ctx)
	}
	return applied, err
}

// maxBatchRows is the size at which a stepBatch is full, which takes some tens of megabytes.
const maxBatchRows = 1 << 16

// stepBatch is the feed updates that have arrived while earlier ones were being recorded. One record covers them all.
// Only memory limits a batch, because any other limit would tie the speed of the feed to the latency of a record.
type stepBatch struct {
	steps []feed.Step
	rows  int
}

// addToBatch adds an update to the batch that waits in the queue, or starts another batch. The queue must have a
// capacity of one, and no other sender.
func addToBatch(ctx context.Context, queue chan stepBatch, step feed.Step) error {
	var batch stepBatch
	select {
	case batch = <-queue:
	default:
	}
	if batch.rows >= maxBatchRows {
		queue <- batch
		batch = stepBatch{}
	}

	batch.steps = append(batch.steps, step)
	batch.rows += max(step.Rows(), 1)
	select {
	case queue <- batch:
		return nil
	case <-ctx.Done():
		return ctx.Err()
	}
}

// applyStream opens a feed stream, and applies its updates until an error occurs. It reports whether it
// applied any update.
func (f *feedReader) applyStream(ctx context.Context, reg *registration) (applied bool, err error) {
	var receiver sync.WaitGroup
	defer receiver.Wait()
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()

	req := &pb.FeedRequest{ServerId: int32(reg.lease.ID), Incarnation: uint64(reg.lease.Incarnation)}
	if at := reg.resumeAfter; at != nil {
		req.FromRevision = new(uint64(at.revision))
		req.ClusterIncarnation = wire.IncarnationToProto(at.incarnation)
	}

	queue := make(chan stepBatch, 1)
	var receiveErr error // must only be read after queue is closed
	receiver.Go(func() {
		defer close(queue)
		receiveErr = f.receiveSteps(ctx, reg, req, queue)
	})

	for batch := range queue {
		// The first record also shows that the cluster still knows the revision after which the stream has resumed.
		mustRecord := !applied || slices.ContainsFunc(batch.steps, changesReplicas)
		if mustRecord {
			if err := f.history.recordSteps(ctx, reg, batch.steps); err != nil {
				return applied, err
			}
		}

		for i := range batch.steps {
			step := &batch.steps[i]
			if err := f.table.apply(reg, step); err != nil {
				reg.resumeAfter = nil
				return applied, err
			}
			applied = true

			if mustRecord {
				reg.resumeAfter = &feedPosition{incarnation: step.Incarnation, revision: step.Revision}
			} else if !step.Empty() {
				reg.resumeAfter = nil
			}
		}
	}
	return applied, receiveErr
}

// feedPosition is a recorded update, after which the server has only applied empty ones. A feed cannot resume from any
// other revision: a cluster that has gone back unnoticed may have used it again, and the feed would skip those changes.
type feedPosition struct {
	incarnation catalog.Incarnation
	revision    catalog.Revision
}

// receiveSteps opens a feed stream, and queues its updates until an error occurs.
func (f *feedReader) receiveSteps(
	ctx context.Context,
	reg *registration,
	req *pb.FeedRequest,
	queue chan stepBatch,
) error {
	stream, err := pb.NewPlacementClient(f.client).Feed(ctx, req)
	if err != nil {
		return err
	}

	recordPart := func() { f.table.recordFeedMessage(reg) }
	for {
		step, err := receiveStep(stream, recordPart)
		if err != nil {
			return err
		}
		if err := addToBatch(ctx, queue, step); err != nil {
			return err
		}
	}
}

// receiveStep assembles the next feed update from one or more stream messages. It calls the
// callback after each message but the last.
func receiveStep(stream grpc.ServerStreamingClient[pb.FeedResponse], received func()) (feed.Step, error) {
	var step feed.Step
	for {
		m, err := stream.Recv()
		if err != nil {
			return feed.Step{}, err
		}

		step.Incarnation = wire.IncarnationFromProto(m.GetHeader().GetIncarnation())
		step.Revision = catalog.Revision(m.GetRevision())
		if m.GetSnapshot() {
			step.Snapshot = true
		}

		for _, e := range m.GetEpochs() {
			step.Epochs = append(step.Epochs, feed.TableEpoch{
				Table: catalog.TableID(e.GetTableId()), Epoch: catalog.Epoch(e.GetLayoutEpoch()), Keyless: e.GetKeyless(),
			})
		}

		for _, p := range m.GetPastPartitions() {
			step.Past = append(step.Past, wire.PastPartitionFromProto(p))
		}

		for _, a := range m.GetActivations() {
			step.Activations = append(step.Activations, activationFrom(a))
		}

		for _, d := range m.GetDeletions() {
			step.Deletions = append(step.Deletions, deletionFrom(d))
		}

		for _, id := range m.GetKeptTableIds() {
			step.KeptTables = append(step.KeptTables, catalog.TableID(id))
		}

		for _, d := range m.GetDrops() {
			step.Drops = append(step.Drops, wire.ObjectRefFromProto(d))
		}

		for _, r := range m.GetReplacements() {
			step.Replacements = append(step.Replacements, wire.ReplacementFromProto(r))
		}

		for _, r := range m.GetRemoved() {
			step.Removed = append(step.Removed, wire.BucketRefFromProto(r))
		}

		if !m.GetMore() {
			return step, nil
		}
		received()
	}
}

func activationFrom(a *pb.Activation) feed.Activation {
	b := wire.BucketStateFromProto(a.GetState())
	kept := feed.Kept(a.GetKept())
	return feed.Activation{
		Bucket: wire.BucketRefFromProto(a.GetBucket()), Table: a.GetTable(), Partition: a.GetPartition(),
		Count: a.GetBucketCount(), State: b.BucketState, Replicas: b.Replicas, Creation: a.GetCreation(),
		Lifecycle: feed.Lifecycle{
			Seal: catalog.Revision(a.GetSeal()), Successor: wire.SuccessorFromProto(a.GetSuccessor()),
			Pending: a.GetPending() && kept == feed.NotKept, Kept: kept,
		},
	}
}

func deletionFrom(d *pb.Deletion) feed.Deletion {
	out := feed.Deletion{Table: catalog.TableID(d.GetTableId())}
	if d.PartitionId != nil {
		out.Partition = catalog.Some(catalog.PartitionID(d.GetPartitionId()))
	}
	if d.Bucket != nil {
		out.Bucket = catalog.Some(catalog.BucketID(d.GetBucket()))
	}
	return out
}
