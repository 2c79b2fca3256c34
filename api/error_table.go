package api

import (
	"slices"

	"google.golang.org/grpc/codes"

	"github.com/stavedb/stave/catalog"
)

// Retry classifies an error by how the caller can recover from it.
type Retry uint8

// Retry classes.
const (
	// RetryNone means that a retry would fail in the same way, or is not allowed.
	RetryNone Retry = iota
	// RetryBackoff means that nothing was changed, and the request can be retried on the same node
	// after a delay.
	RetryBackoff
	// RetryElsewhere means that nothing was changed, and the request can be retried immediately on
	// the leader identified in the error, or on another node.
	RetryElsewhere
	// RetryRefresh means that the caller must refresh its metadata and recompute the route. It must
	// not resend the request to the same bucket.
	RetryRefresh
	// RetrySession means that the caller must register again, as a client or as a tablet server.
	// Requests that were already sent under the old registration must not be retried under the new
	// one.
	RetrySession
	// RetryResync means that the caller must read a new snapshot and continue from its revision.
	RetryResync
	// RetrySameSequence means that a registered client can retry with the same sequence number.
	// Other callers must not retry.
	RetrySameSequence
)

var retryNames = [...]string{"none", "backoff", "elsewhere", "refresh", "session", "resync", "same-sequence"}

// String returns the name used in the documentation and in metrics.
func (r Retry) String() string {
	if int(r) < len(retryNames) {
		return retryNames[r]
	}
	return "unknown"
}

// errorRow maps an error code to its gRPC status and retry class.
type errorRow struct {
	Code   catalog.Code
	Status codes.Code
	Retry  Retry
}

// lookupError returns the row for a code. An unknown code, such as one from a newer node, maps to
// the gRPC status UNKNOWN and to RetryNone.
func lookupError(c catalog.Code) errorRow {
	i, ok := slices.BinarySearchFunc(errorRows[:], c, func(r errorRow, c catalog.Code) int { return int(r.Code) - int(c) })
	if !ok {
		return errorRow{Code: c, Status: codes.Unknown, Retry: RetryNone}
	}
	return errorRows[i]
}

// errorRows is sorted by code. OUTCOME_UNKNOWN must not map to UNAVAILABLE,
// because generic middleware retries UNAVAILABLE.
var errorRows = [...]errorRow{
	{catalog.ErrUnknownServerError, codes.Unknown, RetryNone},
	{catalog.Done, codes.OK, RetryNone},
	{catalog.ErrNetwork, codes.Unavailable, RetryRefresh},
	{catalog.ErrUnsupportedVersion, codes.Unimplemented, RetryNone},
	{catalog.ErrCorruptMessage, codes.DataLoss, RetryBackoff},
	{catalog.ErrDatabaseNotExist, codes.NotFound, RetryNone},
	{catalog.ErrDatabaseNotEmpty, codes.FailedPrecondition, RetryNone},
	{catalog.ErrDatabaseAlreadyExist, codes.AlreadyExists, RetryNone},
	{catalog.ErrTableNotExist, codes.NotFound, RetryNone},
	{catalog.ErrTableAlreadyExist, codes.AlreadyExists, RetryNone},
	{catalog.ErrSchemaNotExist, codes.NotFound, RetryBackoff},
	{catalog.ErrLogStorage, codes.Internal, RetryBackoff},
	{catalog.ErrKVStorage, codes.Internal, RetryBackoff},
	{catalog.ErrNotLeaderOrFollower, codes.FailedPrecondition, RetryRefresh},
	{13, codes.InvalidArgument, RetryNone}, // RECORD_TOO_LARGE_EXCEPTION
	{catalog.ErrCorruptRecord, codes.DataLoss, RetryBackoff},
	{catalog.ErrInvalidTable, codes.InvalidArgument, RetryNone},
	{catalog.ErrInvalidDatabase, codes.InvalidArgument, RetryNone},
	{catalog.ErrInvalidReplicationFactor, codes.FailedPrecondition, RetryNone},
	{18, codes.InvalidArgument, RetryNone}, // INVALID_REQUIRED_ACKS
	{catalog.ErrLogOffsetOutOfRange, codes.OutOfRange, RetryNone},
	{20, codes.FailedPrecondition, RetryNone}, // NON_PRIMARY_KEY_TABLE_EXCEPTION
	{catalog.ErrUnknownTableOrBucket, codes.NotFound, RetryRefresh},
	{catalog.ErrInvalidUpdateVersion, codes.FailedPrecondition, RetryNone},
	{catalog.ErrInvalidCoordinator, codes.FailedPrecondition, RetryNone},
	{catalog.ErrFencedLeaderEpoch, codes.FailedPrecondition, RetryNone},
	{catalog.ErrRequestTimeOut, codes.DeadlineExceeded, RetryBackoff},
	{catalog.ErrStorage, codes.Internal, RetryBackoff},
	{27, codes.Aborted, RetryNone}, // OPERATION_NOT_ATTEMPTED_EXCEPTION
	{catalog.ErrNotEnoughReplicasAfterAppend, codes.Unavailable, RetryBackoff},
	{catalog.ErrNotEnoughReplicas, codes.Unavailable, RetryBackoff},
	{30, codes.Unauthenticated, RetryNone},    // SECURITY_TOKEN_EXCEPTION
	{31, codes.FailedPrecondition, RetryNone}, // OUT_OF_ORDER_SEQUENCE_EXCEPTION
	{32, codes.AlreadyExists, RetryNone},      // DUPLICATE_SEQUENCE_EXCEPTION
	{33, codes.NotFound, RetryNone},           // UNKNOWN_WRITER_ID_EXCEPTION
	{34, codes.InvalidArgument, RetryNone},    // INVALID_COLUMN_PROJECTION
	{35, codes.InvalidArgument, RetryNone},    // INVALID_TARGET_COLUMN
	{catalog.ErrPartitionNotExists, codes.NotFound, RetryNone},
	{catalog.ErrTableNotPartitioned, codes.FailedPrecondition, RetryNone},
	{38, codes.InvalidArgument, RetryNone}, // INVALID_TIMESTAMP_EXCEPTION
	{catalog.ErrInvalidConfig, codes.InvalidArgument, RetryNone},
	{40, codes.FailedPrecondition, RetryNone}, // LAKE_STORAGE_NOT_CONFIGURED_EXCEPTION
	{41, codes.NotFound, RetryNone},           // KV_SNAPSHOT_NOT_EXIST
	{catalog.ErrPartitionAlreadyExists, codes.AlreadyExists, RetryNone},
	{catalog.ErrPartitionSpecInvalid, codes.InvalidArgument, RetryNone},
	{catalog.ErrLeaderNotAvailable, codes.Unavailable, RetryRefresh},
	{catalog.ErrPartitionMaxNum, codes.FailedPrecondition, RetryNone},
	{catalog.ErrAuthenticate, codes.Unauthenticated, RetryNone},
	{catalog.ErrSecurityDisabled, codes.FailedPrecondition, RetryNone},
	{catalog.ErrAuthorization, codes.PermissionDenied, RetryNone},
	{catalog.ErrBucketMaxNum, codes.FailedPrecondition, RetryNone},
	{50, codes.FailedPrecondition, RetryNone}, // FENCED_TIERING_EPOCH_EXCEPTION
	{51, codes.Unauthenticated, RetryNone},    // RETRIABLE_AUTHENTICATE_EXCEPTION
	{52, codes.InvalidArgument, RetryNone},    // INVALID_SERVER_RACK_INFO_EXCEPTION
	{catalog.ErrLakeSnapshotNotExist, codes.NotFound, RetryNone},
	{54, codes.AlreadyExists, RetryNone}, // LAKE_TABLE_ALREADY_EXIST
	{catalog.ErrIneligibleReplica, codes.FailedPrecondition, RetryNone},
	{catalog.ErrInvalidAlterTable, codes.InvalidArgument, RetryNone},
	{57, codes.FailedPrecondition, RetryNone}, // DELETION_DISABLED_EXCEPTION
	{catalog.ErrServerNotExist, codes.NotFound, RetryNone},
	{catalog.ErrServerTagAlreadyExist, codes.AlreadyExists, RetryNone},
	{catalog.ErrServerTagNotExist, codes.NotFound, RetryNone},
	{catalog.ErrRebalanceFailure, codes.Aborted, RetryNone},
	{catalog.ErrNoRebalanceInProgress, codes.FailedPrecondition, RetryNone},
	{63, codes.InvalidArgument, RetryNone},    // INVALID_PRODUCER_ID_EXCEPTION
	{64, codes.InvalidArgument, RetryNone},    // CONFIG_EXCEPTION
	{65, codes.FailedPrecondition, RetryNone}, // NOT_COORDINATOR_LEADER_EXCEPTION
	{66, codes.NotFound, RetryNone},           // SCANNER_EXPIRED
	{67, codes.NotFound, RetryNone},           // UNKNOWN_SCANNER_ID
	{68, codes.InvalidArgument, RetryNone},    // INVALID_SCAN_REQUEST
	{69, codes.ResourceExhausted, RetryNone},  // TOO_MANY_SCANNERS
	{catalog.ErrDiskWriteLocked, codes.Unavailable, RetryBackoff},
	{71, codes.ResourceExhausted, RetryNone}, // INSUFFICIENT_KV_LEADER_REPLICA_CAPACITY
	{catalog.ErrStorageBackpressure, codes.ResourceExhausted, RetryBackoff},
	{catalog.ErrHistoricalPartitionThrottled, codes.ResourceExhausted, RetryBackoff},
	{catalog.ErrStaleMetadata, codes.FailedPrecondition, RetryRefresh},
	{catalog.ErrNotLeader, codes.Unavailable, RetryElsewhere},
	{catalog.ErrOutcomeUnknown, codes.Unknown, RetrySameSequence},
	{catalog.ErrCompacted, codes.OutOfRange, RetryResync},
	{catalog.ErrRestored, codes.Aborted, RetrySession},
	{catalog.ErrFenced, codes.FailedPrecondition, RetryNone},
	{catalog.ErrNoSpace, codes.ResourceExhausted, RetryNone},
	{catalog.ErrDiskStalled, codes.Unavailable, RetryElsewhere},
	{catalog.ErrCorruptLog, codes.DataLoss, RetryElsewhere},
	{catalog.ErrDiverged, codes.DataLoss, RetryElsewhere},
	{catalog.ErrTooLarge, codes.InvalidArgument, RetryNone},
	{catalog.ErrUnknownCommand, codes.Unimplemented, RetryNone},
	{catalog.ErrUnsupportedCommandVersion, codes.Unimplemented, RetryNone},
	{catalog.ErrUnavailable, codes.Unavailable, RetryElsewhere},
	{catalog.ErrSessionExpired, codes.FailedPrecondition, RetrySession},
	{catalog.ErrBusy, codes.ResourceExhausted, RetryBackoff},
	{catalog.ErrVersionConflict, codes.Aborted, RetryNone},
	{catalog.ErrServerIDInUse, codes.AlreadyExists, RetryNone},
	{catalog.ErrClockJump, codes.FailedPrecondition, RetryNone},
	{catalog.ErrAlreadyAcknowledged, codes.FailedPrecondition, RetryNone},
	{catalog.ErrTableImporting, codes.FailedPrecondition, RetryBackoff},
	{catalog.ErrInvalidArgument, codes.InvalidArgument, RetryNone},
	{catalog.ErrKeyNotExist, codes.NotFound, RetryNone},
	{catalog.ErrCanceled, codes.Aborted, RetryNone},
	{catalog.ErrGracePeriod, codes.FailedPrecondition, RetryBackoff},
	{catalog.ErrZnodeNotExist, codes.NotFound, RetryNone},
	{catalog.ErrZnodeConflict, codes.FailedPrecondition, RetryNone},
	{catalog.ErrClientExpired, codes.FailedPrecondition, RetrySession},
	{catalog.ErrInvariantViolated, codes.DataLoss, RetryNone},
}
