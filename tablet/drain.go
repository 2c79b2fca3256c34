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
)

// lastServerPoll is how often a drain that takes time checks whether it can succeed at all.
const lastServerPoll = 250 * time.Millisecond

// errLastServer cancels the calls of a drain that has neither a successor nor a cluster to notify.
var errLastServer = errors.New("all other tablet servers have stopped, and the cluster has no leader")

// drain hands the server's buckets over. It yields them one by one while it keeps serving the others. It then stops
// serving, and lets the cluster take what is left. The lease is renewed throughout.
func (s *Server) drain() error {
	var watcher sync.WaitGroup
	defer watcher.Wait()
	ctx, cancel := context.WithTimeout(s.ctx, s.cfg.DrainTimeout)
	defer cancel()

	// Processes that embed a node stop in turn, so the last one has no quorum. It has nothing to hand over either.
	handover, endHandover := context.WithCancelCause(ctx)
	defer endHandover(nil)
	watcher.Go(func() {
		for platform.Sleep(handover, lastServerPoll) == nil {
			if s.isLastServer(handover) {
				endHandover(errLastServer)
			}
		}
	})

	s.prepareHandover(ctx, handover)
	s.stopServing()
	if err := s.awaitStore(ctx); err != nil {
		return err
	}

	if err := s.writeShutdownFile(); err != nil {
		s.cfg.Logger.Warn("failed to write the shutdown file; the next start may wait for the lease", "error", err)
	}

	err := s.handOver(handover)
	if err == nil {
		return nil
	}
	if errors.Is(context.Cause(handover), errLastServer) || s.isLastServer(handover) {
		s.cfg.Logger.Info("stopping without a handover", "reason", errLastServer)
		return nil
	}
	return err
}

// isLastServer reports whether the node that responds knows neither a leader nor another server that could lead.
func (s *Server) isLastServer(ctx context.Context) bool {
	ctx, cancel := context.WithTimeout(ctx, 4*lastServerPoll)
	defer cancel()

	status, err := pb.NewClusterClient(s.client).Status(ctx, &pb.StatusRequest{})
	if err != nil || status.GetHeader().GetLeader().GetNodeId() != "" {
		return false
	}
	servers, _, err := s.client.Servers(ctx, client.Stale())
	if err != nil {
		return false
	}
	return !slices.ContainsFunc(
		servers,
		func(other *catalog.Server) bool { return other.ID != s.cfg.ID && isAlive(other) },
	)
}

// handOver requests other leaders for the buckets of a server that has stopped serving.
func (s *Server) handOver(ctx context.Context) error {
	s.mu.RLock()
	reg := s.mu.reg
	valid := s.mu.hasValidLease()
	s.mu.RUnlock()
	if reg == nil {
		return nil
	}
	if !valid {
		return ErrLeaseExpired
	}

	err := s.resignAll(ctx, reg.lease)
	if err != nil || s.dir == nil {
		return err
	}

	// From now on, the cluster recognizes every copy that was made while the server ran.
	if err := s.checkpoint(s.logs.all()); err != nil {
		return err
	}
	_, err = s.client.Do(ctx, s.status(reg))
	return err
}

// resignAll notifies the cluster that an incarnation has stopped serving for good.
func (s *Server) resignAll(ctx context.Context, lease catalog.Lease) error {
	_, err := s.client.Do(ctx, catalog.ElectLeaders{
		Reason: catalog.ElectControlledShutdown, Server: catalog.Some(lease.ID), Stopped: lease.Incarnation,
	})
	return err
}

// prepareHandover yields the buckets that can do without this server, and then finishes the appends in flight. It
// leaves a quarter of the drain timeout for the buckets that remain.
func (s *Server) prepareHandover(ctx, handover context.Context) {
	ctx, cancel := context.WithTimeout(ctx, s.cfg.DrainTimeout*3/4)
	defer cancel()

	if s.cfg.Logs != nil {
		s.awaitSuccessors(handover)
	}
	if err := s.yieldBuckets(handover); err != nil {
		s.cfg.Logger.Info("stopping the remaining buckets at once", "reason", err)
	}

	s.logs.host.isDraining.Store(true)
	for _, r := range s.logs.all() {
		// After a timeout, the pending appends fail with an unknown outcome.
		_ = r.await(ctx, func() bool { return r.appends == 0 })
	}
}

// yieldBuckets has the cluster drain this server, and waits until no bucket is left that would notice its absence and
// can be handed over. Each one stops before it resigns, like any bucket that must yield. It takes at most half of the
// time that ctx has left.
func (s *Server) yieldBuckets(ctx context.Context) error {
	deadline, _ := ctx.Deadline()
	ctx, cancel := context.WithTimeout(ctx, time.Until(deadline)/2)
	defer cancel()

	s.mu.Lock()
	s.mu.phase = leaving
	reg := s.mu.reg
	isActive := s.mu.active
	remaining := slices.Collect(s.mu.buckets.all())
	s.mu.Unlock()
	if !isActive {
		return nil
	}

	remaining, err := s.skipHandedOver(ctx, remaining)
	if err != nil || len(remaining) == 0 {
		return err
	}

	_, err = s.client.Do(ctx, catalog.ElectLeaders{
		Reason: catalog.ElectControlledShutdown, Server: catalog.Some(s.cfg.ID), Draining: reg.lease.Incarnation,
	})
	if err != nil {
		return err
	}

	for len(remaining) > 0 {
		if err := platform.Sleep(ctx, minISRPoll); err != nil {
			return err
		}
		remaining, err = s.skipHandedOver(ctx, remaining)
		if err != nil {
			return err
		}
	}
	return nil
}

// skipHandedOver returns the buckets from the first one that can still be handed over.
func (s *Server) skipHandedOver(ctx context.Context, buckets []*bucket) ([]*bucket, error) {
	if len(buckets) == 0 {
		return nil, nil
	}
	servers, err := s.peers.list(ctx, time.Now().Add(-lastServerPoll))
	if err != nil {
		return nil, err
	}

	for len(buckets) > 0 && !s.canHandOver(buckets[0], servers) {
		buckets = buckets[1:]
	}
	return buckets, nil
}

// canHandOver reports whether writes to a bucket depend on this server, and a drain will change that.
func (s *Server) canHandOver(b *bucket, servers map[catalog.ServerID]*catalog.Server) bool {
	s.mu.RLock()
	defer s.mu.RUnlock()

	state := &b.latest.State
	if !s.mu.active || !b.assigned || b.isKept() || state.Leader == catalog.NoServer {
		return false
	}
	if state.Leader != s.cfg.ID {
		return !s.cfg.isShared() && slices.Contains(state.ISR, s.cfg.ID) // commits wait for it
	}

	candidates := slices.Values(slices.Concat(state.ISR, state.Eligible))
	if s.cfg.isShared() {
		candidates = maps.Keys(servers)
	}
	for id := range candidates {
		if id != s.cfg.ID && isAlive(servers[id]) {
			return true
		}
	}
	return false
}

// awaitSuccessors gives live followers time to join the ISRs that would otherwise fall below their minimum, for at
// most half of the drain timeout. This matters in a rolling restart, where the follower has just restarted.
func (s *Server) awaitSuccessors(ctx context.Context) {
	ctx, cancel := context.WithTimeout(ctx, s.cfg.DrainTimeout/2)
	defer cancel()

	since := time.Now()
	for {
		candidates := s.missingSuccessors()
		if len(candidates) == 0 {
			return
		}

		servers, err := s.peers.list(ctx, since)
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
func (s *Server) missingSuccessors() (ids []catalog.ServerID) {
	s.mu.RLock()
	defer s.mu.RUnlock()
	for b := range s.mu.buckets.all() {
		isr := b.latest.State.ISR
		isNeeded := slices.Contains(isr, s.cfg.ID) && len(isr) <= int(b.latest.State.MinISR)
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

// stopServing makes Check fail permanently.
func (s *Server) stopServing() {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.mu.phase = closing
	s.updateActive()
}

// awaitStore waits until the store has stopped all buckets. The server must have stopped serving.
func (s *Server) awaitStore(ctx context.Context) error {
	var pending []chan struct{}
	s.mu.RLock()
	for b := range s.mu.buckets.all() {
		if b.idle != nil {
			pending = append(pending, b.idle)
		}
	}
	s.mu.RUnlock()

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
func (s *Server) abdicate(lease catalog.Lease) error {
	ctx, cancel := context.WithTimeout(s.ctx, s.cfg.TTL)
	defer cancel()

	if err := s.awaitStore(ctx); err != nil {
		return err
	}
	return s.resignAll(ctx, lease)
}

// shutdownRecord returns the contents of Config.ShutdownFile after an incarnation has stopped serving.
func shutdownRecord(lease catalog.Lease) string {
	return fmt.Sprintf("tablet server %d, incarnation %d, has stopped\n", lease.ID, lease.Incarnation)
}

// writeShutdownFile does not sync the file: if it is lost or torn, the next start only has to wait.
func (s *Server) writeShutdownFile() error {
	lease, isRegistered := s.Lease()
	if s.cfg.ShutdownFile == "" || !isRegistered {
		return nil
	}
	return os.WriteFile(s.cfg.ShutdownFile, []byte(shutdownRecord(lease)), 0o600)
}

// hasRecordedShutdown reports whether an incarnation has recorded in Config.ShutdownFile that it stopped serving.
func (s *Server) hasRecordedShutdown(incarnation catalog.ServerIncarnation) bool {
	if s.cfg.ShutdownFile == "" {
		return false
	}
	text, err := os.ReadFile(s.cfg.ShutdownFile)
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		s.cfg.Logger.Warn("failed to read the shutdown file", "error", err)
	}
	return string(text) == shutdownRecord(catalog.Lease{ID: s.cfg.ID, Incarnation: incarnation})
}
