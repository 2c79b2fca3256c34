package catalog

import (
	"slices"
	"strings"
)

// Result is the outcome of a command. It is the same on every node, immutable, and
// stored for a registered client until acknowledged.
type Result struct {
	// Code is Done or the code of a refusal.
	Code Code
	// Message is the sentence of a refusal.
	Message string
	// Revision is that of the executed command, also when the result is returned to a
	// retry.
	Revision Revision
	// Changed is false if the state already was as requested.
	Changed bool
	// IDs are the ids the command allocated or found, as consecutive runs.
	IDs []IDRange
	// Count is a bucket count and Epoch a layout or coordinator epoch.
	Count int32
	Epoch uint64
	// Version of a key after the command.
	Version uint64
	// Current, Limit and Size are details of a refusal, as in Error.
	Current, Limit, Size uint64
	// More says that IDs did not fit; the caller reads them from the state.
	More bool
	// Buckets are the outcomes of an AdjustISR, ElectLeaders or CommitSnapshots, one per
	// bucket in the command, in order.
	Buckets []Code
	// Reason and Row are further details of a rejection, as in Error.
	Reason Reason
	Row    uint64
}

// IDRange is Count ids from First.
type IDRange struct{ First, Count uint64 }

// Err returns nil for Done, else the refusal as an *Error.
func (r *Result) Err() error {
	if r.Code == Done {
		return nil
	}
	return &Error{Code: r.Code, Message: r.Message, Current: r.Current, Limit: r.Limit, Size: r.Size, Reason: r.Reason, Row: r.Row}
}

// FirstID returns the first id, or false if the command returned none.
func (r *Result) FirstID() (uint64, bool) {
	if len(r.IDs) == 0 {
		return 0, false
	}
	return r.IDs[0].First, true
}

func (r *Result) addID(id uint64) {
	if n := len(r.IDs); n > 0 && r.IDs[n-1].First+r.IDs[n-1].Count == id {
		r.IDs[n-1].Count++
		return
	}
	r.IDs = append(r.IDs, IDRange{id, 1})
}

// maxRanges and maxMessage keep an encoded result within 1 KiB.
const (
	maxRanges  = 40
	maxMessage = 400
)

// bound cuts ids and message so that a stored result does not exceed 1 KiB.
func (r *Result) bound() {
	if len(r.IDs) > maxRanges {
		r.IDs, r.More = slices.Clone(r.IDs[:maxRanges]), true // a subslice would keep all of them in memory
	}
	// The message may quote a refused name that is not valid UTF-8, and it is sent as
	// text.
	r.Message = strings.ToValidUTF8(r.Message, "\uFFFD")
	if len(r.Message) > maxMessage {
		r.Message = cutText(r.Message, maxMessage)
	}
}

// cutText cuts s to at most n bytes at a character boundary and marks the cut.
func cutText(s string, n int) string {
	n -= len("...")
	for n > 0 && s[n]&0xC0 == 0x80 {
		n--
	}
	return s[:n] + "..."
}

// Result returns the refusal as the result of a command, from which Result.Err restores it.
func (e *Error) Result() Result {
	return Result{Code: e.Code, Message: e.Message, Current: e.Current, Limit: e.Limit, Size: e.Size, Reason: e.Reason, Row: e.Row}
}
