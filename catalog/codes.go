package catalog

import (
	"maps"
	"slices"
)

// Done is the code of a successful command.
const Done Code = 0

// Error codes shared with Apache Fluss, with the same names and numbers. The Fluss codes that Stave
// never returns have no constant, but [Code.String] knows their names.
const (
	ErrUnknownServerError           Code = -1
	ErrNetwork                      Code = 1
	ErrUnsupportedVersion           Code = 2
	ErrCorruptMessage               Code = 3
	ErrDatabaseNotExist             Code = 4
	ErrDatabaseNotEmpty             Code = 5
	ErrDatabaseAlreadyExist         Code = 6
	ErrTableNotExist                Code = 7
	ErrTableAlreadyExist            Code = 8
	ErrSchemaNotExist               Code = 9
	ErrLogStorage                   Code = 10
	ErrKVStorage                    Code = 11
	ErrNotLeaderOrFollower          Code = 12
	ErrCorruptRecord                Code = 14
	ErrInvalidTable                 Code = 15
	ErrInvalidDatabase              Code = 16
	ErrInvalidReplicationFactor     Code = 17
	ErrLogOffsetOutOfRange          Code = 19
	ErrUnknownTableOrBucket         Code = 21
	ErrInvalidUpdateVersion         Code = 22
	ErrInvalidCoordinator           Code = 23
	ErrFencedLeaderEpoch            Code = 24
	ErrRequestTimeOut               Code = 25
	ErrStorage                      Code = 26
	ErrNotEnoughReplicasAfterAppend Code = 28
	ErrNotEnoughReplicas            Code = 29
	ErrPartitionNotExists           Code = 36
	ErrTableNotPartitioned          Code = 37
	ErrInvalidConfig                Code = 39
	ErrPartitionAlreadyExists       Code = 42
	ErrPartitionSpecInvalid         Code = 43
	ErrLeaderNotAvailable           Code = 44
	ErrPartitionMaxNum              Code = 45
	ErrAuthenticate                 Code = 46
	ErrSecurityDisabled             Code = 47
	ErrAuthorization                Code = 48
	ErrBucketMaxNum                 Code = 49
	ErrLakeSnapshotNotExist         Code = 53
	ErrIneligibleReplica            Code = 55
	ErrInvalidAlterTable            Code = 56
	ErrServerNotExist               Code = 58
	ErrServerTagAlreadyExist        Code = 59
	ErrServerTagNotExist            Code = 60
	ErrRebalanceFailure             Code = 61
	ErrNoRebalanceInProgress        Code = 62
	ErrDiskWriteLocked              Code = 70
	ErrStorageBackpressure          Code = 72
	ErrHistoricalPartitionThrottled Code = 73
)

// These error codes are specific to Stave. All of them except ErrStaleMetadata are numbered from
// 1000.
const (
	// ErrStaleMetadata means that a route was computed with the wrong bucket count, or that the
	// count is unknown. Do not retry with the same bucket. Fluss 1.0 calls this code
	// INVALID_BUCKET_ROUTING.
	ErrStaleMetadata Code = 74
	// ErrNotLeader means that the node is not the leader. The command did not enter the log.
	ErrNotLeader Code = 1000
	// ErrOutcomeUnknown means that a write may or may not have been applied.
	ErrOutcomeUnknown Code = 1001
	// ErrCompacted means that a watch starts before the oldest retained revision.
	ErrCompacted Code = 1002
	// ErrRestored means that the caller's incarnation is not the current one, as happens after a
	// restore.
	ErrRestored Code = 1003
	// ErrFenced means that the caller's epoch or server incarnation has been superseded.
	ErrFenced      Code = 1004
	ErrNoSpace     Code = 1005
	ErrDiskStalled Code = 1006
	ErrCorruptLog  Code = 1007
	ErrDiverged    Code = 1008
	// ErrTooLarge means that an object or request exceeds a limit. See Error.Limit and Error.Size.
	ErrTooLarge                  Code = 1009
	ErrUnknownCommand            Code = 1010
	ErrUnsupportedCommandVersion Code = 1011
	// ErrUnavailable means that no leader or quorum responded in time. Nothing was changed.
	ErrUnavailable Code = 1012
	// ErrSessionExpired means that a session or a tablet server's lease is unknown or has expired.
	ErrSessionExpired Code = 1013
	// ErrBusy means that a queue or window is full. Nothing was changed.
	ErrBusy Code = 1014
	// ErrVersionConflict means that the expected epoch or version is not current. See
	// Error.Current.
	ErrVersionConflict Code = 1015
	ErrServerIDInUse   Code = 1016
	ErrClockJump       Code = 1017
	// ErrAlreadyAcknowledged means that the client has already acknowledged this sequence number.
	// The command is not executed again.
	ErrAlreadyAcknowledged Code = 1018
	// ErrTableImporting means that the table is being imported. It can be read, but not altered or
	// used for routing.
	ErrTableImporting Code = 1019
	// ErrInvalidArgument means that a request is malformed and no more specific code applies.
	ErrInvalidArgument Code = 1020
	// ErrKeyNotExist means that a key does not exist.
	ErrKeyNotExist Code = 1021
	// ErrCanceled means that the client canceled the write before it was executed. It will never be
	// executed.
	ErrCanceled Code = 1022
	// ErrGracePeriod means that a session key or a tablet server registration was rejected because
	// locks or leases from before a restore may still be in use, or that a tablet server cannot give
	// up its data until another server has failed over. Wait for the duration that GraceRemaining
	// returns, then retry as a new command.
	ErrGracePeriod Code = 1023
	// ErrZnodeNotExist means that a znode does not exist.
	ErrZnodeNotExist Code = 1024
	// ErrZnodeConflict means that znodes cannot be copied. Either clients are using the source or
	// the target, or the target already has different znodes.
	ErrZnodeConflict Code = 1025
	// ErrClientExpired means that the caller's own client record is unknown or has expired. The
	// command was not evaluated, and the client must register again.
	ErrClientExpired Code = 1026
	// ErrInvariantViolated means that the state is inconsistent, and an operator must repair it.
	ErrInvariantViolated Code = 1027
)

var codeNames = map[Code]string{
	ErrUnknownServerError:           "UNKNOWN_SERVER_ERROR",
	Done:                            "OK",
	ErrNetwork:                      "NETWORK_EXCEPTION",
	ErrUnsupportedVersion:           "UNSUPPORTED_VERSION",
	ErrCorruptMessage:               "CORRUPT_MESSAGE",
	ErrDatabaseNotExist:             "DATABASE_NOT_EXIST",
	ErrDatabaseNotEmpty:             "DATABASE_NOT_EMPTY",
	ErrDatabaseAlreadyExist:         "DATABASE_ALREADY_EXIST",
	ErrTableNotExist:                "TABLE_NOT_EXIST",
	ErrTableAlreadyExist:            "TABLE_ALREADY_EXIST",
	ErrSchemaNotExist:               "SCHEMA_NOT_EXIST",
	ErrLogStorage:                   "LOG_STORAGE_EXCEPTION",
	ErrKVStorage:                    "KV_STORAGE_EXCEPTION",
	ErrNotLeaderOrFollower:          "NOT_LEADER_OR_FOLLOWER",
	13:                              "RECORD_TOO_LARGE_EXCEPTION",
	ErrCorruptRecord:                "CORRUPT_RECORD_EXCEPTION",
	ErrInvalidTable:                 "INVALID_TABLE_EXCEPTION",
	ErrInvalidDatabase:              "INVALID_DATABASE_EXCEPTION",
	ErrInvalidReplicationFactor:     "INVALID_REPLICATION_FACTOR",
	18:                              "INVALID_REQUIRED_ACKS",
	ErrLogOffsetOutOfRange:          "LOG_OFFSET_OUT_OF_RANGE_EXCEPTION",
	20:                              "NON_PRIMARY_KEY_TABLE_EXCEPTION",
	ErrUnknownTableOrBucket:         "UNKNOWN_TABLE_OR_BUCKET_EXCEPTION",
	ErrInvalidUpdateVersion:         "INVALID_UPDATE_VERSION_EXCEPTION",
	ErrInvalidCoordinator:           "INVALID_COORDINATOR_EXCEPTION",
	ErrFencedLeaderEpoch:            "FENCED_LEADER_EPOCH_EXCEPTION",
	ErrRequestTimeOut:               "REQUEST_TIME_OUT",
	ErrStorage:                      "STORAGE_EXCEPTION",
	27:                              "OPERATION_NOT_ATTEMPTED_EXCEPTION",
	ErrNotEnoughReplicasAfterAppend: "NOT_ENOUGH_REPLICAS_AFTER_APPEND_EXCEPTION",
	ErrNotEnoughReplicas:            "NOT_ENOUGH_REPLICAS_EXCEPTION",
	30:                              "SECURITY_TOKEN_EXCEPTION",
	31:                              "OUT_OF_ORDER_SEQUENCE_EXCEPTION",
	32:                              "DUPLICATE_SEQUENCE_EXCEPTION",
	33:                              "UNKNOWN_WRITER_ID_EXCEPTION",
	34:                              "INVALID_COLUMN_PROJECTION",
	35:                              "INVALID_TARGET_COLUMN",
	ErrPartitionNotExists:           "PARTITION_NOT_EXISTS",
	ErrTableNotPartitioned:          "TABLE_NOT_PARTITIONED_EXCEPTION",
	38:                              "INVALID_TIMESTAMP_EXCEPTION",
	ErrInvalidConfig:                "INVALID_CONFIG_EXCEPTION",
	40:                              "LAKE_STORAGE_NOT_CONFIGURED_EXCEPTION",
	41:                              "KV_SNAPSHOT_NOT_EXIST",
	ErrPartitionAlreadyExists:       "PARTITION_ALREADY_EXISTS",
	ErrPartitionSpecInvalid:         "PARTITION_SPEC_INVALID_EXCEPTION",
	ErrLeaderNotAvailable:           "LEADER_NOT_AVAILABLE_EXCEPTION",
	ErrPartitionMaxNum:              "PARTITION_MAX_NUM_EXCEPTION",
	ErrAuthenticate:                 "AUTHENTICATE_EXCEPTION",
	ErrSecurityDisabled:             "SECURITY_DISABLED_EXCEPTION",
	ErrAuthorization:                "AUTHORIZATION_EXCEPTION",
	ErrBucketMaxNum:                 "BUCKET_MAX_NUM_EXCEPTION",
	50:                              "FENCED_TIERING_EPOCH_EXCEPTION",
	51:                              "RETRIABLE_AUTHENTICATE_EXCEPTION",
	52:                              "INVALID_SERVER_RACK_INFO_EXCEPTION",
	ErrLakeSnapshotNotExist:         "LAKE_SNAPSHOT_NOT_EXIST",
	54:                              "LAKE_TABLE_ALREADY_EXIST",
	ErrIneligibleReplica:            "INELIGIBLE_REPLICA_EXCEPTION",
	ErrInvalidAlterTable:            "INVALID_ALTER_TABLE_EXCEPTION",
	57:                              "DELETION_DISABLED_EXCEPTION",
	ErrServerNotExist:               "SERVER_NOT_EXIST_EXCEPTION",
	ErrServerTagAlreadyExist:        "SEVER_TAG_ALREADY_EXIST_EXCEPTION",
	ErrServerTagNotExist:            "SEVER_TAG_NOT_EXIST_EXCEPTION",
	ErrRebalanceFailure:             "REBALANCE_FAILURE_EXCEPTION",
	ErrNoRebalanceInProgress:        "NO_REBALANCE_IN_PROGRESS_EXCEPTION",
	63:                              "INVALID_PRODUCER_ID_EXCEPTION",
	64:                              "CONFIG_EXCEPTION",
	65:                              "NOT_COORDINATOR_LEADER_EXCEPTION",
	66:                              "SCANNER_EXPIRED",
	67:                              "UNKNOWN_SCANNER_ID",
	68:                              "INVALID_SCAN_REQUEST",
	69:                              "TOO_MANY_SCANNERS",
	ErrDiskWriteLocked:              "DISK_WRITE_LOCKED",
	71:                              "INSUFFICIENT_KV_LEADER_REPLICA_CAPACITY",
	ErrStorageBackpressure:          "STORAGE_BACKPRESSURE_EXCEPTION",
	ErrHistoricalPartitionThrottled: "HISTORICAL_PARTITION_THROTTLED",
	ErrStaleMetadata:                "STALE_METADATA",
	ErrNotLeader:                    "NOT_LEADER",
	ErrOutcomeUnknown:               "OUTCOME_UNKNOWN",
	ErrCompacted:                    "COMPACTED",
	ErrRestored:                     "RESTORED",
	ErrFenced:                       "FENCED",
	ErrNoSpace:                      "NO_SPACE",
	ErrDiskStalled:                  "DISK_STALLED",
	ErrCorruptLog:                   "CORRUPT_LOG",
	ErrDiverged:                     "DIVERGED",
	ErrTooLarge:                     "TOO_LARGE",
	ErrUnknownCommand:               "UNKNOWN_COMMAND",
	ErrUnsupportedCommandVersion:    "UNSUPPORTED_COMMAND_VERSION",
	ErrUnavailable:                  "UNAVAILABLE",
	ErrSessionExpired:               "SESSION_EXPIRED",
	ErrBusy:                         "BUSY",
	ErrVersionConflict:              "VERSION_CONFLICT",
	ErrServerIDInUse:                "SERVER_ID_IN_USE",
	ErrClockJump:                    "CLOCK_JUMP",
	ErrAlreadyAcknowledged:          "ALREADY_ACKNOWLEDGED",
	ErrTableImporting:               "TABLE_IMPORTING",
	ErrInvalidArgument:              "INVALID_ARGUMENT",
	ErrKeyNotExist:                  "KEY_NOT_EXIST",
	ErrCanceled:                     "CANCELLED",
	ErrGracePeriod:                  "GRACE_PERIOD",
	ErrZnodeNotExist:                "ZNODE_NOT_EXIST",
	ErrZnodeConflict:                "ZNODE_CONFLICT",
	ErrClientExpired:                "CLIENT_EXPIRED",
	ErrInvariantViolated:            "INVARIANT_VIOLATED",
}

// Codes returns all known codes in ascending order. The caller owns the slice.
func Codes() []Code {
	return slices.Sorted(maps.Keys(codeNames))
}
