package catalog

import "github.com/stavedb/stave/catalog/znode"

// Result is the outcome of a command. It is immutable and identical on every node. If a registered
// client sent the command, the result is stored until that client acknowledges it.
type Result struct {
	// Code is Done, or the error code if the command was rejected.
	Code Code
	// Message describes why the command was rejected.
	Message string `hash:"-"`
	// Revision is the revision at which the command was executed. A retry returns the original
	// revision.
	Revision Revision
	// Changed is false if the command had no effect.
	Changed bool
	// IDs holds the IDs that the command allocated or found, as ranges.
	IDs []IDRange
	// Count is a bucket count. Epoch is a layout epoch or a coordinator epoch, depending on the
	// command.
	Count int32
	Epoch uint64
	// Version is the version of the key after the command.
	Version uint64
	// Current, Limit and Size are details of a rejection, as in [Error].
	Current, Limit, Size uint64
	// More is true if the IDs field was truncated. The caller can read the remaining IDs from the
	// state. For the meaning of More and Size after a prefix deletion, see DeleteKV.Prefix.
	More bool
	// Buckets holds one code for each bucket of an AdjustISR, ElectLeaders, ReportLogs or
	// CommitSnapshots command, in order.
	Buckets []Code
	// Reason and Row are further details of a rejection, as in Error.
	Reason Reason
	Row    uint64
	// Znodes holds the results of a WriteZnodes command. They can be large, so they are not sent to
	// a follower that forwarded the command. The follower must read them from its own state with
	// [state.Client.Result].
	Znodes []znode.Result `hash:"-"`
}

// IDRange is a range of Count consecutive IDs starting at First.
type IDRange struct{ First, Count uint64 }

// Err returns nil if the command succeeded, and an *Error otherwise.
func (r *Result) Err() error {
	if r.Code == Done {
		return nil
	}
	return &Error{
		Code: r.Code, Message: r.Message, Current: r.Current, Limit: r.Limit, Size: r.Size, Reason: r.Reason, Row: r.Row,
	}
}

// FirstID returns the first ID, or false if the command returned none.
func (r *Result) FirstID() (uint64, bool) {
	if len(r.IDs) == 0 {
		return 0, false
	}
	return r.IDs[0].First, true
}

// Result converts the error to a command result. It is the inverse of [Result.Err].
func (e *Error) Result() Result {
	return Result{
		Code: e.Code, Message: e.Message, Current: e.Current, Limit: e.Limit, Size: e.Size, Reason: e.Reason, Row: e.Row,
	}
}
