package catalog

import (
	"errors"
	"fmt"
	"strconv"
)

// Code is a stable error number. Codes below 1000 are shared with Apache Fluss. A Code is itself an
// error, so it can be used as a sentinel: errors.Is(err, catalog.ErrTableNotExist).
type Code int32

// String returns the name used on the wire, such as "TABLE_NOT_EXIST".
func (c Code) String() string {
	if n, ok := codeNames[c]; ok {
		return n
	}
	return "CODE_" + strconv.Itoa(int(c))
}

// Error returns the name of the code.
func (c Code) Error() string { return c.String() }

// Error describes why a command or request was rejected. It is immutable, and unwraps to its Code.
type Error struct {
	Code Code
	// Message is a human-readable description. Its wording may change between releases.
	Message string
	// Current depends on the code:
	//
	//   - ErrVersionConflict: the current epoch or version.
	//   - ErrTableAlreadyExist, ErrPartitionAlreadyExists: the ID of the existing object.
	//   - ErrFenced: the epoch or incarnation that superseded the caller's.
	//   - ErrAlreadyAcknowledged: the client's watermark.
	//   - ErrSessionExpired: the expired tablet server incarnation or session, or 0 if the caller's
	//     own client record has expired.
	//   - ErrGracePeriod: the remaining time in milliseconds.
	Current uint64
	// Limit is the limit that was exceeded, if any, and Size is the value that exceeded it.
	Limit, Size uint64
	// Reason identifies the condition if Code alone does not. It is usually empty.
	Reason Reason
	// Row is the 1-based position of the row that caused an ImportBatch to be rejected. It is 0 if
	// no single row caused the rejection. Rows are counted in this order: databases, tables,
	// partitions, key-value pairs, ID counters.
	Row uint64
}

// Reason is a stable, machine-readable name for the condition behind an Error. It
// distinguishes conditions that share a Code but call for different actions. Callers must
// tolerate reasons that they do not know.
type Reason string

const (
	// ReasonTokenLimit means that the principal already has the maximum number of tokens.
	ReasonTokenLimit Reason = "TOKEN_LIMIT"
	// ReasonOperatorRequired means that the command would leave the cluster without an operator.
	ReasonOperatorRequired Reason = "OPERATOR_REQUIRED"
	// ReasonPermissionRequired means that a principal must have a permission before it gets a token.
	ReasonPermissionRequired Reason = "PERMISSION_REQUIRED"
	// ReasonAbandonRequired means that a tablet server is down but still has replicas.
	// UnregisterServer removes those replicas if Abandon is set, even if they are the last copy of
	// the data.
	ReasonAbandonRequired Reason = "ABANDON_REQUIRED"
	// ReasonDataLoss means that a replica may lack acknowledged rows. ElectLeaders elects it if
	// AcceptDataLoss is set.
	ReasonDataLoss Reason = "DATA_LOSS"
	// ReasonLakeNotRescaled means that the lake table has not been rescaled. Rescale the lake table
	// first, and then repeat the command with Propagated set.
	ReasonLakeNotRescaled Reason = "LAKE_NOT_RESCALED"
	// ReasonRateLimit means that the caller exceeded the node's request rate limit.
	ReasonRateLimit Reason = "RATE_LIMIT"
	// ReasonNodeCertRequired means that the caller must present a node certificate.
	ReasonNodeCertRequired Reason = "NODE_CERT_REQUIRED"
)

// Error returns "CODE: message".
func (e *Error) Error() string { return e.Code.String() + ": " + e.Message }

// Unwrap returns the code.
func (e *Error) Unwrap() error { return e.Code }

// ClientGone reports whether err means that the caller's client record is unknown or has expired.
// In that case, the command was not evaluated, and the client must register again.
// ErrSessionExpired is also returned when a tablet server's lease has expired, or when a command
// refers to an expired session. Those errors are final results, and ClientGone returns false for
// them.
func ClientGone(err error) bool {
	var e *Error
	return errors.As(err, &e) && e.Code == ErrSessionExpired && e.Current == 0
}

func reject(c Code, format string, args ...any) *Error {
	return &Error{Code: c, Message: fmt.Sprintf(format, args...)}
}

func rejectLimit(c Code, limit, size uint64, format string, args ...any) *Error {
	return &Error{Code: c, Message: fmt.Sprintf(format, args...), Limit: limit, Size: size}
}
