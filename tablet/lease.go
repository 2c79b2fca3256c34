package tablet

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"time"

	"github.com/stavedb/stave/api"
	pb "github.com/stavedb/stave/api/stave/v1"
	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/client"
	"github.com/stavedb/stave/internal/base/configerr"
	"github.com/stavedb/stave/internal/base/platform"
	"github.com/stavedb/stave/internal/protocol/guard"
	"github.com/stavedb/stave/internal/protocol/wire"
	"github.com/stavedb/stave/internal/syscmd"
)

const (
	// The server stops serving TTL/driftShare before its lease expires, in case its clock runs
	// slower than the cluster's clocks.
	driftShare = 100
	// predecessorPoll is the interval at which the server polls the lease of an earlier process
	// with the same ID.
	predecessorPoll = 250 * time.Millisecond
)

// run keeps the server registered until the server stops, and returns the error that stopped the
// server. Errors that cause a retry are stored in lastErr.
func (s *Server) run(lastErr *error) error {
	for failures := 0; ; failures++ {
		lease, first, err := s.register(s.ctx, lastErr)
		registered := err == nil
		if !registered && s.isPermanent(err) {
			return err
		}
		if registered {
			if err := s.checkpoints.setIncarnation(lease.Incarnation); err != nil {
				return fmt.Errorf("write directory %s: %w", s.cfg.Dir, err)
			}
			failures = 0
			s.counters.registrations.Add(1)
			err = s.serve(lease, first)
		}

		select {
		case <-s.stop: // registering again would undo the drain
			return nil
		default:
		}

		*lastErr = err
		s.cfg.Logger.Warn("tablet server is not registered, retrying", "error", err)
		if platform.Sleep(s.ctx, backoff(failures)) != nil {
			return nil //nolint:nilerr // the server is closing
		}
	}
}

// isPermanent reports whether a registration error must stop the server. Once Start has
// returned, errors that an operator can fix, such as a revoked permission, are retried instead.
func (s *Server) isPermanent(err error) bool {
	if errors.Is(err, catalog.ErrServerIDInUse) || isClientClosed(err) {
		return true
	}
	select {
	case <-s.table.ready:
		return false
	default:
		return !isTransient(err)
	}
}

// isClientClosed reports whether err means that the client is permanently unusable. The caller must
// not pass an error from a stream or from a read of a specific incarnation, because ErrRestored is
// recoverable in those cases.
func isClientClosed(err error) bool {
	return errors.Is(err, client.ErrClosed) || errors.Is(err, catalog.ErrRestored)
}

// isTransient reports whether a call may succeed later, for example after an election.
func isTransient(err error) bool {
	switch api.RetryOf(err) {
	case api.RetryBackoff, api.RetryElsewhere, api.RetryRefresh, api.RetrySameSequence:
		return !isClientClosed(err)
	default:
		return errors.Is(err, catalog.ErrGracePeriod)
	}
}

// isLeaseLost reports whether the cluster has rejected the registration permanently.
func isLeaseLost(err error) bool {
	return errors.Is(err, catalog.ErrSessionExpired) || errors.Is(err, catalog.ErrFenced)
}

// dataIdentity returns the identity of the server's data. Shared storage survives every
// restart, so its ID depends only on the server ID.
func (s *Server) dataIdentity() identity {
	if s.dir == nil {
		return identity{DirectoryID: fmt.Sprint("tablet-", s.cfg.ID)}
	}
	return s.dir.identity
}

// nodeLevel is the feature level from which a server can report its node.
const nodeLevel = 2

// register makes one attempt to obtain a lease.
func (s *Server) register(ctx context.Context, lastErr *error) (catalog.Lease, renewal, error) {
	cluster, err := s.history.checkCluster(ctx)
	if err != nil {
		return catalog.Lease{}, renewal{}, err
	}
	predecessor, err := s.awaitPredecessor(ctx, lastErr)
	if err != nil {
		return catalog.Lease{}, renewal{}, err
	}

	// A server that cannot write would be given buckets, only to hand them back.
	if err := s.history.saveSeen(s.history.seen, nil); err != nil {
		return catalog.Lease{}, renewal{}, err
	}

	node := ""
	if cluster.GetFeatureLevel() >= nodeLevel {
		node = s.client.Node()
	}

	sent := time.Now()
	id := s.dataIdentity()
	s.registeredDisk = s.space.disk()
	r, err := s.client.Do(ctx, syscmd.RegisterServer{
		ID: s.cfg.ID, DirectoryID: id.DirectoryID, Listeners: []string{s.cfg.Addr}, Rack: s.cfg.Rack,
		TTL: catalog.Millis(s.cfg.TTL.Milliseconds()), Storage: s.cfg.storage(), Previous: id.Incarnation, Clean: id.Clean,
		ClusterID: s.claimedCluster(cluster), Seen: s.history.seen, Resigns: true, Replaces: predecessor,
		Copies: s.resharder.copier() != nil, Disk: s.registeredDisk, Node: node,
	})

	if call, ok := errors.AsType[*client.CallError](err); ok && call.Code == catalog.ErrOutcomeUnknown {
		// Resolve the unknown outcome first. Otherwise, this registration could take effect after
		// the next one and replace it.
		if result, state := s.client.Outcome(ctx, call.Client, call.Sequence); state == client.OutcomeKnown {
			r = result
			err = result.Err()
		}
	}
	if err != nil {
		return catalog.Lease{}, renewal{}, fmt.Errorf("register: %w", s.handleRejection(ctx, err, cluster))
	}

	incarnation := r.ServerIncarnation
	if incarnation == 0 {
		return catalog.Lease{}, renewal{}, &catalog.Error{
			Code: catalog.ErrUnknownServerError, Message: "the registration returned no incarnation",
		}
	}
	if err := s.history.adopt(ctx, cluster); err != nil {
		return catalog.Lease{}, renewal{}, err
	}
	return catalog.Lease{ID: s.cfg.ID, Incarnation: incarnation}, renewal{sendTime: sent, revision: r.Revision}, nil
}

// handleRejection returns the error of a failed registration, which is transient if Start should wait.
func (s *Server) handleRejection(ctx context.Context, err error, cluster *pb.ClusterState) error {
	rejection, ok := errors.AsType[*catalog.Error](err)
	if !ok {
		return err
	}

	// A replacement waits until the recovery has abandoned its lost predecessor. If it failed to start, its process
	// could take a node out of the quorum that the recovery needs.
	hasReplacedCluster := cluster.GetClusterId() != cluster.GetGroupId()
	awaitsRecovery := hasReplacedCluster && rejection.Reason == catalog.ReasonAbandonRequired
	hasNewPredecessor := rejection.Code == catalog.ErrFenced

	switch {
	case isRolledBack(err):
		return s.history.reportRollback(ctx, cluster, err)
	case awaitsRecovery || hasNewPredecessor:
		return &catalog.Error{Code: catalog.ErrUnavailable, Message: rejection.Message}
	}
	return err
}

// confirmDirectory renews a new lease once, which shows the cluster that the directory has stored
// the incarnation. Until then, the cluster cannot recognize an older copy of the directory, so the
// server must not write to it. It returns the latest renewal.
func (s *Server) confirmDirectory(lease catalog.Lease, first renewal) (renewal, error) {
	if s.dir == nil {
		return first, nil
	}

	for failures := 0; ; failures++ {
		sent := time.Now()
		revision, err := s.renew(s.ctx, lease, newSizeReports(), s.cfg.TTL)
		if err == nil {
			return renewal{sendTime: sent, revision: revision}, nil
		}
		if !isTransient(err) {
			return renewal{}, fmt.Errorf("renew the lease: %w", err)
		}
		if platform.Sleep(s.ctx, backoff(failures)) != nil {
			return renewal{}, fmt.Errorf("renew the lease: %w", err)
		}
	}
}

// awaitPredecessor waits until no other process can be serving under this server ID, and returns the last incarnation,
// or 0. The cluster would immediately replace that registration and move its buckets, although its process may only be
// partitioned or paused.
//
// The other process is running only if its renewals keep arriving for longer than a TTL. Those that a dead process
// had in flight can arrive any time after its previous one, for example at the end of an outage of the cluster.
func (s *Server) awaitPredecessor(ctx context.Context, lastErr *error) (catalog.ServerIncarnation, error) {
	var last *catalog.Server
	var firstRenewalTime time.Time // when this process first saw the lease being renewed
	for {
		old, err := s.readRegistration(ctx)
		if errors.Is(err, catalog.ErrServerNotExist) {
			return 0, nil
		}
		if err != nil {
			return 0, fmt.Errorf("read the previous registration: %w", err)
		}

		// Even after a drain, a process with a different directory ID must wait for the lease to expire.
		drainedHere := old.ShuttingDown && !old.Resigns && old.DirectoryID == s.dataIdentity().DirectoryID
		hasStopped := s.dir.hasOutlived(old.Incarnation) || s.drainer.hasRecordedShutdown(old.Incarnation)
		switch {
		case old.Seen < s.history.seen:
			return 0, nil // the cluster has gone back, which its rejection will show
		case !old.Live || drainedHere || hasStopped:
			return old.Incarnation, s.checkpoints.checkDirectoryAge(old)
		case last == nil || last.Incarnation != old.Incarnation:
			firstRenewalTime = time.Time{}
			*lastErr = errors.New("the lease of the previous registration has not expired")
			s.cfg.Logger.Info("waiting for the previous lease to expire", "ttl", time.Duration(old.TTL)*time.Millisecond)
		case old.RenewTime == last.RenewTime:
			// Only a new renewal is evidence. Without one, the lease expires.
		case firstRenewalTime.IsZero():
			firstRenewalTime = time.Now()
		case time.Since(firstRenewalTime) > time.Duration(old.TTL)*time.Millisecond:
			*lastErr = nil
			inUse := &catalog.Error{Code: catalog.ErrServerIDInUse, Message: fmt.Sprintf(
				"a running server at %v is renewing the lease of tablet server %d", old.Listeners, s.cfg.ID)}
			return 0, configerr.Errorf("%w; stop it or change %s", inUse, configerr.Field("ID"))
		}

		last = old
		if platform.Sleep(ctx, predecessorPoll) != nil {
			return 0, ctx.Err()
		}
	}
}

// serve runs the background tasks of one registration until the registration is lost or the server
// stops. It returns the error that caused it to stop.
func (s *Server) serve(lease catalog.Lease, first renewal) error {
	first, err := s.confirmDirectory(lease, first)
	if err != nil {
		return err
	}

	ctx, cancel := context.WithCancelCause(s.ctx)
	defer cancel(nil)

	reg := &registration{
		lease: lease, guard: guard.New(), end: cancel, pendingRenewals: []renewal{first}, lastFeed: time.Now(),
		wakeExpiry: make(chan struct{}, 1), acks: newAckQueue(), sizes: newSizeReports(),
		disk: s.registeredDisk,
	}
	s.table.beginRegistration(reg)

	var wg sync.WaitGroup
	wg.Go(func() { cancel(s.keepAlive(ctx, reg, first.sendTime)) })
	wg.Go(func() { cancel(s.feed.follow(ctx, reg)) })
	wg.Go(func() { s.deleter.acknowledgeDeletions(ctx, reg) })
	wg.Go(func() { s.reportStatus(ctx, reg) })
	wg.Go(func() { s.maintainer.keepISRs(ctx, reg, s.table.postponeYields, s.table.startNextYields) })
	// These use s.wg, so that a slow disk cannot delay the next registration.
	s.maintainer.startReports(ctx, reg)
	s.wg.Go(func() { s.sizes.measureSizes(ctx, reg.sizes) })
	s.wg.Go(func() { s.deleter.reportOrphans(ctx, reg) })
	s.enforceExpiry(ctx, reg)
	s.table.endRegistration()

	cause := context.Cause(ctx)
	if errors.Is(cause, errCannotRecord) {
		s.cfg.Logger.Error("handing over all buckets", "reason", cause)
		cause = errors.Join(cause, s.drainer.abdicate(lease))
	}

	wg.Wait()
	return cause
}

// enforceExpiry stops the store's buckets whenever the lease deadline passes, until ctx is done.
func (s *Server) enforceExpiry(ctx context.Context, reg *registration) {
	for ctx.Err() == nil {
		expired, hasLapsed := s.table.reviewLease()
		if hasLapsed {
			s.counters.leaseLapses.Add(1)
			s.cfg.Logger.Warn("lease was not renewed in time, serving is suspended")
		}

		select {
		case <-expired:
		case <-reg.wakeExpiry:
		case <-ctx.Done():
		}
	}
}

// keepAlive renews the lease every TTL/3 until the lease is lost. It keeps trying after the
// deadline, because leases do not expire while the cluster has no leader.
func (s *Server) keepAlive(ctx context.Context, reg *registration, registered time.Time) error {
	interval := s.keepAliveInterval()
	next := registered.Add(interval)
	timeout := interval
	for platform.Sleep(ctx, time.Until(next)) == nil {
		sent := time.Now()
		next = sent.Add(interval)
		if s.table.feedStall(reg) > s.cfg.TTL {
			continue // this server cannot serve, so let the lease expire and other servers take over
		}

		// The timeout is at least minTTL, to allow for the time that a node spends batching
		// keepalives.
		revision, err := s.renew(ctx, reg.lease, reg.sizes, max(timeout, minTTL))
		switch {
		case err == nil:
			timeout = max(interval, 2*time.Since(sent))
			s.table.recordRenewal(reg, renewal{sendTime: sent, revision: revision})
		case ctx.Err() != nil:
			return ctx.Err()
		case isTransient(err):
			next = sent.Add(interval / 4)
			timeout = min(2*timeout, s.cfg.TTL)
		default:
			return fmt.Errorf("renew the lease: %w", err)
		}
	}
	return ctx.Err()
}

// renew sends one keepalive. It returns a revision that is at least as recent as the renewal.
func (s *Server) renew(
	ctx context.Context, lease catalog.Lease, sizes *sizeReports, timeout time.Duration,
) (catalog.Revision, error) {
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()

	req := &pb.KeepAliveRequest{Leases: wire.LeasesToProto([]catalog.Lease{lease})}
	sizes.addTo(req)
	sent := time.Now()
	r, err := pb.NewPlacementClient(s.client).KeepAlive(ctx, req)
	sizes.acknowledge(req, r, 2*time.Since(sent) < s.keepAliveInterval())

	switch {
	case err != nil && ctx.Err() != nil:
		return 0, catalog.ErrUnavailable
	case err != nil:
		return 0, err
	case len(r.GetLost()) > 0:
		return 0, &catalog.Error{
			Code: catalog.ErrSessionExpired, Message: "the lease expired, or the ID was registered again",
		}
	}
	return catalog.Revision(r.GetHeader().GetRevision()), nil
}
