package catalog

import (
	"errors"
	"fmt"
	"strconv"
)

// Code is the stable number of a refusal: Fluss's numbers below 1000, Stave's
// own from 1000. A Code is an error by itself, so that every code is a
// sentinel: errors.Is(err, catalog.ErrTableNotExist).
type Code int32

// String returns the wire name, as TABLE_NOT_EXIST.
func (c Code) String() string {
	if n, ok := codeNames[c]; ok {
		return n
	}
	return "CODE_" + strconv.Itoa(int(c))
}

// Error makes a Code a sentinel error.
func (c Code) Error() string { return c.String() }

// Error is a refusal: a result of a command, the same on every node. It is
// immutable once returned and unwraps to its Code.
type Error struct {
	Code Code
	// Message is one sentence that names field, value and bound.
	Message string
	// Current is the epoch or version found, for ErrVersionConflict; the id of the
	// existing object, for ErrTableAlreadyExist and ErrPartitionAlreadyExists; the epoch
	// or incarnation that replaced the caller's, for ErrFenced; the watermark, for
	// ErrAlreadyAcknowledged; the incarnation of the tablet server whose lease is over, or
	// the session that has ended, for ErrSessionExpired, or 0 if the client's own record
	// is gone; the remaining milliseconds, for ErrGracePeriod.
	Current uint64
	// Limit and Size are set for ErrTooLarge and for the limits that have a
	// code of their own.
	Limit, Size uint64
	// Reason identifies the condition if Code alone does not. It is usually empty.
	Reason Reason
	// Row is the position, starting at 1, of the row that caused an ImportBatch to be
	// rejected, or 0 if no single row did. Rows are counted in the order databases, tables,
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
	// ReasonAbandonRequired means that a tablet server that is down still has replicas.
	// UnregisterServer with Abandon set removes them, even if they are the last copy.
	ReasonAbandonRequired Reason = "ABANDON_REQUIRED"
	// ReasonLakeNotRescaled means that the lake table must be rescaled first, and that
	// the rescale command must then set Propagated.
	ReasonLakeNotRescaled Reason = "LAKE_NOT_RESCALED"
	// ReasonRateLimit means that the caller exceeded the node's request rate limit.
	ReasonRateLimit Reason = "RATE_LIMIT"
	// ReasonNodeCertRequired means that the caller must present a node certificate.
	ReasonNodeCertRequired Reason = "NODE_CERT_REQUIRED"
)

// because sets the reason of a newly created error and returns the error.
func (e *Error) because(r Reason) *Error {
	e.Reason = r
	return e
}

// Error returns "CODE: sentence".
func (e *Error) Error() string { return e.Code.String() + ": " + e.Message }

// Unwrap makes errors.Is(err, code) work.
func (e *Error) Unwrap() error { return e.Code }

// ClientGone reports whether an error says that the client's record is unknown or has
// expired, so that the command was not checked and the client has to register again. The
// end of a tablet server's lease, or of a session that a command names, has the same code,
// but is the final answer to the command.
func ClientGone(err error) bool {
	var e *Error
	return errors.As(err, &e) && e.Code == ErrSessionExpired && e.Current == 0
}

func refuse(c Code, format string, args ...any) *Error {
	return &Error{Code: c, Message: fmt.Sprintf(format, args...)}
}

func refuseLimit(c Code, limit, size uint64, format string, args ...any) *Error {
	return &Error{Code: c, Message: fmt.Sprintf(format, args...), Limit: limit, Size: size}
}

// exists returns the refusal of a creation. It carries the id of the existing object,
// so that the loser of a race needs no second call.
func exists(c Code, id uint64, format string, args ...any) *Error {
	return &Error{Code: c, Message: fmt.Sprintf(format, args...), Current: id}
}

func conflict(current uint64, format string, args ...any) *Error {
	return &Error{Code: ErrVersionConflict, Message: fmt.Sprintf(format, args...), Current: current}
}
