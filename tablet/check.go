package tablet

import (
	"github.com/stavedb/stave/catalog"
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
	return s.table.checkWrite(req)
}

// CheckRead is like CheckEpoch, but also passes for an expired partition, which can be read until it is dropped.
func (s *Server) CheckRead(req routing.Request) (catalog.LeaderEpoch, error) {
	return s.table.checkRead(req)
}

// CheckHistorical is like Check, but validates a lookup in a dropped partition. Such a lookup is
// routed to the table's historical partition. CheckHistorical also returns
// catalog.ErrStaleMetadata if the dropped partition's bucket count is wrong, and
// catalog.ErrUnknownTableOrBucket until the server has learned of the drop.
func (s *Server) CheckHistorical(req routing.Request, past routing.PastBucket) error {
	return s.table.checkHistorical(req, past)
}
