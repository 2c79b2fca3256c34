package tablet

import (
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/internal/base/platform"
)

// drain hands the server's buckets over. It stops serving before it transfers leadership, because two servers would
// otherwise pass Check until the feed reported the election. The lease is renewed throughout.
func (s *Server) drain() error {
	ctx, cancel := context.WithTimeout(s.ctx, s.cfg.DrainTimeout)
	defer cancel()

	if s.cfg.Logs != nil {
		s.prepareHandover(ctx)
	}
	for _, idle := range s.stopServing() {
		select {
		case <-idle:
		case <-ctx.Done():
			return fmt.Errorf("wait for Store.Follow: %w", ctx.Err())
		}
	}

	s.mu.RLock()
	reg := s.mu.reg
	valid := s.hasValidLease()
	s.mu.RUnlock()
	if reg == nil {
		return nil
	}
	if !valid { // the drain command has no incarnation, so it could affect a newer process with the same ID
		return ErrLeaseExpired
	}

	_, err := s.client.Do(ctx, catalog.ElectLeaders{
		Reason: catalog.ElectControlledShutdown, Server: catalog.Some(s.cfg.ID),
	})
	if err != nil || s.dir == nil {
		return err
	}

	// From now on, the cluster recognizes every copy that was made while the server ran.
	if err := s.checkpoint(s.allLogs()); err != nil {
		return err
	}
	_, err = s.client.Do(ctx, s.status(reg))
	return err
}

// prepareHandover waits until the buckets can do without this server, and then finishes the appends in flight. It
// leaves a quarter of the drain timeout for the handover itself.
func (s *Server) prepareHandover(ctx context.Context) {
	ctx, cancel := context.WithTimeout(ctx, s.cfg.DrainTimeout*3/4)
	defer cancel()

	s.awaitSuccessors(ctx)
	s.isDraining.Store(true)
	for _, l := range s.allLogs() {
		// After a timeout, the pending appends fail with an unknown outcome.
		_ = l.await(ctx, func() bool { return l.appends == 0 })
	}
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

		servers, err := s.peers.list(ctx, s.client, since)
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
	for _, b := range s.mu.buckets {
		isr := b.latest.State.ISR
		isNeeded := slices.Contains(isr, s.cfg.ID) && len(isr) <= int(b.latest.State.MinISR)
		if b.want.kind == stopped || !isNeeded {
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

// stopServing makes Check fail permanently. The returned channels are closed when the store has
// stopped all buckets.
func (s *Server) stopServing() (idle []chan struct{}) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.mu.closing = true
	s.updateActive()
	for _, b := range s.mu.buckets {
		if b.idle != nil {
			idle = append(idle, b.idle)
		}
	}
	return idle
}
