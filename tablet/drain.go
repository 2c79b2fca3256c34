package tablet

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"os"
	"slices"
	"sync"
	"time"

	pb "github.com/stavedb/stave/api/stave/v1"
	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/client"
	"github.com/stavedb/stave/internal/base/platform"
	"github.com/stavedb/stave/internal/syscmd"
	"github.com/stavedb/stave/routing"
)

// lastServerPoll is how often a drain that takes time checks whether it can succeed at all.
const lastServerPoll = 250 * time.Millisecond

// errLastServer cancels the calls of a drain that has neither a successor nor a cluster to notify.
var errLastServer = errors.New("all other tablet servers have stopped, and the cluster has no leader")

// drainer hands the buckets of a server that stops to other servers.
type drainer struct {
	*core
	table       *bucketTable
	replicas    *replicaSet
	peers       *peers
	checkpoints *checkpointer
	// status is Server.status.
	status func(*registration) syscmd.ReportServer
}

// drain hands the server's buckets over. It yields them one by one while it keeps serving the others. It then stops
// serving, and lets the cluster take what is left. The lease is renewed throughout.
func (d *drainer) drain() error {
	var watcher sync.WaitGroup
	defer watcher.Wait()
	ctx, cancel := context.WithTimeout(d.ctx, d.cfg.DrainTimeout)
	defer cancel()

	// Processes that embed a node stop in turn, so the last one has no quorum. It has nothing to hand over either.
	handover, endHandover := context.WithCancelCause(ctx)
	defer endHandover(nil)
	watcher.Go(func() {
		for platform.Sleep(handover, lastServerPoll) == nil {
			if d.isLastServer(handover) {
				endHandover(errLastServer)
			}
		}
	})

	d.prepareHandover(ctx, handover)
	d.table.enterPhase(closing) // Check fails from now on
	if err := d.awaitStore(ctx); err != nil {
		return err
	}

	if err := d.writeShutdownFile(); err != nil {
		d.cfg.Logger.Warn("failed to write the shutdown file; the next start may wait for the lease", "error", err)
	}

	err := d.handOver(handover)
	if err == nil {
		return nil
	}
	if errors.Is(context.Cause(handover), errLastServer) || d.isLastServer(handover) {
		d.cfg.Logger.Info("stopping without a handover", "reason", errLastServer)
		return nil
	}
	return err
}

// isLastServer reports whether the node that responds knows neither a leader nor another server that could lead.
func (d *drainer) isLastServer(ctx context.Context) bool {
	ctx, cancel := context.WithTimeout(ctx, 4*lastServerPoll)
	defer cancel()

	status, err := pb.NewClusterClient(d.client).Status(ctx, &pb.StatusRequest{})
	if err != nil || status.GetHeader().GetLeader().GetNodeId() != "" {
		return false
	}
	servers, _, err := d.client.Servers(ctx, client.Stale())
	if err != nil {
		return false
	}
	return !slices.ContainsFunc(
		servers,
		func(other *catalog.Server) bool { return other.ID != d.cfg.ID && isAlive(other) },
	)
}

// handOver requests other leaders for the buckets of a server that has stopped serving.
func (d *drainer) handOver(ctx context.Context) error {
	reg, _ := d.table.registration()
	if reg == nil {
		return nil
	}
	if d.table.leaseRemaining() == 0 {
		return ErrLeaseExpired
	}

	err := d.resignAll(ctx, reg.lease)
	if err != nil || d.cfg.isShared() {
		return err
	}

	// From now on, the cluster recognizes every copy that was made while the server ran.
	if err := d.checkpoints.checkpoint(d.replicas.all()); err != nil {
		return err
	}
	_, err = d.client.Do(ctx, d.status(reg))
	return err
}

// resignAll notifies the cluster that an incarnation has stopped serving for good.
func (d *drainer) resignAll(ctx context.Context, lease catalog.Lease) error {
	_, err := d.client.Do(ctx, catalog.ElectLeaders{
		Reason: catalog.ElectControlledShutdown, Server: catalog.Some(lease.ID), Stopped: lease.Incarnation,
	})
	return err
}

// prepareHandover yields the buckets that can do without this server, and then finishes the appends in flight. It
// leaves a quarter of the drain timeout for the buckets that remain.
func (d *drainer) prepareHandover(ctx, handover context.Context) {
	ctx, cancel := context.WithTimeout(ctx, d.cfg.DrainTimeout*3/4)
	defer cancel()

	if d.cfg.Logs != nil {
		d.awaitSuccessors(handover)
	}
	if err := d.yieldBuckets(handover); err != nil {
		d.cfg.Logger.Info("stopping the remaining buckets at once", "reason", err)
	}

	d.replicas.host.isDraining.Store(true)
	for _, r := range d.replicas.all() {
		// After a timeout, the pending appends fail with an unknown outcome.
		_ = r.await(ctx, func() bool { return r.appends == 0 })
	}
}

// yieldBuckets has the cluster drain this server, and waits until no bucket is left that would notice its absence and
// can be handed over. Each one stops before it resigns, like any bucket that must yield. It takes at most half of the
// time that ctx has left.
func (d *drainer) yieldBuckets(ctx context.Context) error {
	deadline, _ := ctx.Deadline()
	ctx, cancel := context.WithTimeout(ctx, time.Until(deadline)/2)
	defer cancel()

	d.table.enterPhase(leaving)
	reg, isActive := d.table.registration()
	if !isActive {
		return nil
	}

	var remaining []routing.TableBucket
	for b := range d.table.all {
		remaining = append(remaining, b.id)
	}
	remaining, err := d.skipHandedOver(ctx, remaining)
	if err != nil || len(remaining) == 0 {
		return err
	}

	_, err = d.client.Do(ctx, catalog.ElectLeaders{
		Reason: catalog.ElectControlledShutdown, Server: catalog.Some(d.cfg.ID), Draining: reg.lease.Incarnation,
	})
	if err != nil {
		return err
	}

	for len(remaining) > 0 {
		if err := platform.Sleep(ctx, minISRPoll); err != nil {
			return err
		}
		remaining, err = d.skipHandedOver(ctx, remaining)
		if err != nil {
			return err
		}
	}
	return nil
}

// skipHandedOver returns the buckets from the first one that can still be handed over.
func (d *drainer) skipHandedOver(ctx context.Context, buckets []routing.TableBucket) ([]routing.TableBucket, error) {
	if len(buckets) == 0 {
		return nil, nil
	}
	servers, err := d.peers.list(ctx, time.Now().Add(-lastServerPoll))
	if err != nil {
		return nil, err
	}

	for len(buckets) > 0 && !d.canHandOver(buckets[0], servers) {
		buckets = buckets[1:]
	}
	return buckets, nil
}

// canHandOver reports whether writes to a bucket depend on this server, and a drain will change that.
func (d *drainer) canHandOver(id routing.TableBucket, servers map[catalog.ServerID]*catalog.Server) bool {
	_, isActive := d.table.registration()
	b, isAssigned := d.table.lookup(id)
	state := &b.latest.State
	if !isActive || !isAssigned || b.isKept() || state.Leader == catalog.NoServer {
		return false
	}
	if state.Leader != d.cfg.ID {
		return !d.cfg.isShared() && slices.Contains(state.ISR, d.cfg.ID) // commits wait for it
	}

	candidates := slices.Values(slices.Concat(state.ISR, state.Eligible))
	if d.cfg.isShared() {
		candidates = maps.Keys(servers)
	}
	for other := range candidates {
		if other != d.cfg.ID && isAlive(servers[other]) {
			return true
		}
	}
	return false
}

// awaitSuccessors gives live followers time to join the ISRs that would otherwise fall below their minimum, for at
// most half of the drain timeout. This matters in a rolling restart, where the follower has just restarted.
func (d *drainer) awaitSuccessors(ctx context.Context) {
	ctx, cancel := context.WithTimeout(ctx, d.cfg.DrainTimeout/2)
	defer cancel()

	since := time.Now()
	for {
		candidates := d.missingSuccessors()
		if len(candidates) == 0 {
			return
		}

		servers, err := d.peers.list(ctx, since)
		if err != nil {
			return
		}
		if !slices.ContainsFunc(candidates, func(id catalog.ServerID) bool { return isAlive(servers[id]) }) {
			return
		}
		if platform.Sleep(ctx, minISRPoll) != nil {
			return
		}
	}
}

// missingSuccessors returns the replicas outside the ISRs that need this server.
func (d *drainer) missingSuccessors() (ids []catalog.ServerID) {
	for b := range d.table.all {
		isr := b.latest.State.ISR
		isNeeded := slices.Contains(isr, d.cfg.ID) && len(isr) <= int(b.latest.State.MinISR)
		if b.want.kind == stopped || b.isKept() || !isNeeded {
			continue
		}
		for _, id := range b.latest.Replicas {
			if !slices.Contains(isr, id) && !slices.Contains(ids, id) {
				ids = append(ids, id)
			}
		}
	}
	return ids
}

// awaitStore waits until the store has stopped all buckets. The server must have stopped serving.
func (d *drainer) awaitStore(ctx context.Context) error {
	var pending []chan struct{}
	for b := range d.table.all {
		if b.idle != nil {
			pending = append(pending, b.idle)
		}
	}

	for _, idle := range pending {
		select {
		case <-idle:
		case <-ctx.Done():
			return fmt.Errorf("wait for Store.Follow: %w", ctx.Err())
		}
	}
	return nil
}

// abdicate hands over the buckets of a registration that has ended while its lease is valid. They would otherwise have
// no leader until the lease expires.
func (d *drainer) abdicate(lease catalog.Lease) error {
	ctx, cancel := context.WithTimeout(d.ctx, d.cfg.TTL)
	defer cancel()

	if err := d.awaitStore(ctx); err != nil {
		return err
	}
	return d.resignAll(ctx, lease)
}

// shutdownRecord returns the contents of Config.ShutdownFile after an incarnation has stopped serving.
func shutdownRecord(lease catalog.Lease) string {
	return fmt.Sprintf("tablet server %d, incarnation %d, has stopped\n", lease.ID, lease.Incarnation)
}

// writeShutdownFile does not sync the file: if it is lost or torn, the next start only has to wait.
func (d *drainer) writeShutdownFile() error {
	reg, _ := d.table.registration()
	if d.cfg.ShutdownFile == "" || reg == nil {
		return nil
	}
	return os.WriteFile(d.cfg.ShutdownFile, []byte(shutdownRecord(reg.lease)), 0o600)
}

// hasRecordedShutdown reports whether an incarnation has recorded in Config.ShutdownFile that it stopped serving.
func (d *drainer) hasRecordedShutdown(incarnation catalog.ServerIncarnation) bool {
	if d.cfg.ShutdownFile == "" {
		return false
	}
	text, err := os.ReadFile(d.cfg.ShutdownFile)
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		d.cfg.Logger.Warn("failed to read the shutdown file", "error", err)
	}
	return string(text) == shutdownRecord(catalog.Lease{ID: d.cfg.ID, Incarnation: incarnation})
}
