package tablet

import (
	"errors"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/internal/protocol/feed"
	"github.com/stavedb/stave/routing"
)

// ErrLeaseExpired is returned while the server has no valid lease. Other servers may lead its
// buckets during that time. The error wraps catalog.ErrNotLeaderOrFollower, which makes a router
// look for the new leader.
var ErrLeaseExpired error = &catalog.Error{
	Code: catalog.ErrNotLeaderOrFollower, Message: "the tablet server has no valid lease",
}

// ErrSealed is returned for a write to a partition that is older than its table's retention; see catalog.Expiry. It
// wraps catalog.ErrPartitionSpecInvalid, which a router does not retry.
var ErrSealed error = &catalog.Error{
	Code:    catalog.ErrPartitionSpecInvalid,
	Message: "the partition has expired and is read-only; raise '" + catalog.PropAutoRetention + "' to write to it",
}

// These errors are shared so that rejecting a request does not allocate.
var (
	errClosing error = &catalog.Error{
		Code:    catalog.ErrNotLeaderOrFollower,
		Message: "the tablet server is shutting down",
	}
	errNotReady   error = &catalog.Error{Code: catalog.ErrLeaderNotAvailable, Message: "the bucket is being opened"}
	errResharding error = &catalog.Error{
		Code:    catalog.ErrLeaderNotAvailable,
		Message: "the bucket is paused for a reshard",
	}
	guardErrors = map[catalog.Code]error{
		catalog.ErrTableNotExist: &catalog.Error{Code: catalog.ErrTableNotExist, Message: "the table was dropped"},
		catalog.ErrPartitionNotExists: &catalog.Error{
			Code: catalog.ErrPartitionNotExists, Message: "the partition was dropped",
		},
		catalog.ErrUnknownTableOrBucket: &catalog.Error{
			Code: catalog.ErrUnknownTableOrBucket, Message: "the bucket is not on this server",
		},
		catalog.ErrNotLeaderOrFollower: &catalog.Error{
			Code: catalog.ErrNotLeaderOrFollower, Message: "this server does not lead the bucket",
		},
	}
)

// Check reports whether this server may execute req now. Call it before every write, and
// [Server.CheckRead] before every read. Return any error to the client. The client's router uses the error's catalog.Code to decide how
// to retry. The errors are:
//
//	ErrLeaseExpired                   another server may have taken over
//	catalog.ErrTableNotExist          the table was dropped
//	catalog.ErrPartitionNotExists     the partition was dropped
//	catalog.ErrUnknownTableOrBucket   the bucket is not on this server
//	catalog.ErrNotLeaderOrFollower    another server leads the bucket, or this one is closing
//	*routing.StaleError               req was routed with the wrong bucket count
//	catalog.ErrLeaderNotAvailable     the bucket is being opened, is offline, or is paused for a reshard
//	ErrSealed                         the partition has expired
//
// Check reads the monotonic clock on every call, so it also detects a lease that expired while the
// process was paused. The package documentation describes what Check cannot guarantee.
//
// Check does no I/O and never waits for the Store. It does not allocate, except for a StaleError.
func (s *Server) Check(req routing.Request) error {
	_, err := s.CheckEpoch(req)
	return err
}

// CheckEpoch is like Check, and also returns the leader epoch for which the check passed. Send the
// epoch with the write, so that the storage can reject writes from a deposed leader.
func (s *Server) CheckEpoch(req routing.Request) (catalog.LeaderEpoch, error) {
	s.mu.RLock()
	defer s.mu.RUnlock()

	epoch, err := s.check(req)
	if err != nil {
		s.countRejection(err)
		return 0, err
	}
	if s.mu.buckets.get(req.Bucket).latest.Seal != 0 {
		s.countRejection(ErrSealed)
		return 0, ErrSealed
	}
	return epoch, nil
}

// CheckRead is like CheckEpoch, but also passes for an expired partition, which can be read until it is dropped.
func (s *Server) CheckRead(req routing.Request) (catalog.LeaderEpoch, error) {
	s.mu.RLock()
	defer s.mu.RUnlock()
	epoch, err := s.check(req)
	if err != nil {
		s.countRejection(err)
	}
	return epoch, err
}

func (s *Server) countRejection(err error) {
	s.counters.rejectedRoutes.Add(1)
	if errors.Is(err, catalog.ErrStaleMetadata) {
		s.counters.staleRoutes.Add(1)
	}
}

// CheckHistorical is like Check, but validates a lookup in a dropped partition. Such a lookup is
// routed to the table's historical partition. CheckHistorical also returns
// catalog.ErrStaleMetadata if the dropped partition's bucket count is wrong, and
// catalog.ErrUnknownTableOrBucket until the server has learned of the drop.
func (s *Server) CheckHistorical(req routing.Request, past routing.PastBucket) error {
	s.mu.RLock()
	defer s.mu.RUnlock()
	if _, err := s.check(req); err != nil {
		s.countRejection(err)
		return err
	}
	if code := s.mu.reg.guard.CheckHistorical(req, past); code != catalog.Done {
		s.countRejection(code)
		return code
	}
	return nil
}

// check implements the checks that Check and its variants share. The caller must hold s.mu.
func (s *Server) check(req routing.Request) (catalog.LeaderEpoch, error) {
	epoch, err := s.checkLeader(req)
	if err != nil {
		return 0, err
	}
	if s.mu.buckets.get(req.Bucket).latest.IsPaused() {
		return 0, errResharding
	}
	return epoch, nil
}

// checkLeader is like checkRole, but rejects a kept bucket as if it were gone. The caller must hold s.mu.
func (s *Server) checkLeader(req routing.Request) (catalog.LeaderEpoch, error) {
	if b := s.mu.buckets.get(req.Bucket); b != nil && b.assigned && b.isKept() && s.mu.hasValidLease() {
		return 0, keptError(b.latest.Kept)
	}
	return s.checkRole(req)
}

func keptError(kept feed.Kept) error {
	switch kept {
	case feed.KeptTable:
		return guardErrors[catalog.ErrTableNotExist]
	case feed.KeptPartition:
		return guardErrors[catalog.ErrPartitionNotExists]
	case feed.KeptSource, feed.NotKept:
	}
	return guardErrors[catalog.ErrUnknownTableOrBucket]
}

// checkRole checks the lease, the route and the server's role. The caller must hold s.mu.
func (s *Server) checkRole(req routing.Request) (catalog.LeaderEpoch, error) {
	if s.mu.phase == closing {
		return 0, errClosing
	}
	if !s.mu.hasValidLease() {
		return 0, ErrLeaseExpired
	}

	g := s.mu.reg.guard
	if code := g.Check(req); code != catalog.Done {
		if err := guardErrors[code]; err != nil {
			return 0, err
		}
		return 0, g.CheckWhole([]routing.Request{req})
	}

	b := s.mu.buckets.get(req.Bucket)
	if b == nil || !b.isServing() {
		return 0, errNotReady
	}
	if l := s.mu.logs.get(req.Bucket); l != nil && !l.holds(l.isServing) {
		return 0, errNotReady
	}
	return b.have.epoch, nil
}
