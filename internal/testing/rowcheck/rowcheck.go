// Package rowcheck writes and reads rows through a server that is built on Stave, rescales and reshards its table
// meanwhile, and checks what the server has returned. It knows nothing about how the rows are stored. Both
// stave-chaos and package stavetest use it, in real and in virtual time.
package rowcheck

import (
	"context"
	"errors"
	"fmt"
	"time"
)

// Row identifies a row. Both parts are decimal numbers, so the columns can be strings or integers.
type Row struct{ Partition, Key string }

func (r Row) String() string { return fmt.Sprintf("key %s of partition %s", r.Key, r.Partition) }

// UnknownBucket is the bucket of a response that does not name one.
const UnknownBucket = -1

// Store sends requests to the server on a host. It is called concurrently, and must not retry a write.
type Store interface {
	// Put sets a row's value, and creates its partition if necessary. After an error, the outcome is unknown.
	Put(ctx context.Context, host string, row Row, value string) (bucket int32, err error)
	// Get returns a row's value, or "" if the row or its partition does not exist.
	Get(ctx context.Context, host string, row Row) (value string, bucket int32, err error)
	// Delete removes a row. It returns ErrNoDelete if the server does not support that. After any other error, the outcome
	// is unknown.
	Delete(ctx context.Context, host string, row Row) (bucket int32, err error)
}

// ErrNoDelete means that a server cannot delete rows.
var ErrNoDelete = errors.New("the server does not support deletions")

// Interval is a period of time, relative to Config.Origin.
type Interval struct{ Start, End time.Duration }

// Call is one request to a server.
type Call struct {
	Interval
	Host    string
	Row     Row
	IsWrite bool
	// IsDelete marks the write that removes its row. A row has at most one. It is not read before its only other write is
	// acknowledged, so a read that finds no row has either observed the deletion, or is wrong.
	IsDelete bool `json:",omitzero"`
	// Value is what a write has sent, which is unique, or what a read has returned.
	Value  string
	Bucket int32
	// Err is empty if the call has succeeded.
	Err string `json:",omitzero"`
	// IsFinal marks the calls after the faults have been healed.
	IsFinal bool `json:",omitzero"`
}

func (c *Call) succeeded() bool { return c.Err == "" }

func (c *Call) String() string {
	what := fmt.Sprintf("a read through %s returned %q", c.Host, c.Value)
	switch {
	case c.IsDelete && c.succeeded():
		what = fmt.Sprintf("%s acknowledged the deletion", c.Host)
	case c.IsDelete:
		what = fmt.Sprintf("the deletion through %s failed: %s", c.Host, c.Err)
	case c.IsWrite && c.succeeded():
		what = fmt.Sprintf("%s acknowledged the write of %q", c.Host, c.Value)
	case c.IsWrite:
		what = fmt.Sprintf("the write of %q through %s failed: %s", c.Value, c.Host, c.Err)
	case !c.succeeded():
		what = fmt.Sprintf("a read through %s failed: %s", c.Host, c.Err)
	case c.Value == "":
		what = fmt.Sprintf("a read through %s found no row", c.Host)
	}
	if c.succeeded() && c.Bucket != UnknownBucket {
		what += fmt.Sprintf(" (bucket %d)", c.Bucket)
	}
	return fmt.Sprintf("%.3f to %.3f s: %s", c.Start.Seconds(), c.End.Seconds(), what)
}

// History is everything that Check needs. It can be encoded as JSON.
type History struct {
	Calls []Call
	// Failovers counts the buckets that have lost their leader because its lease expired.
	Failovers int
	// Rescales is the number of rescales that have succeeded. RescaleError is the last failure.
	Rescales     int
	RescaleError string `json:",omitzero"`
	// Reshards lists the reshards in their order. ReshardError is the last rejection of one.
	Reshards     []Reshard `json:",omitzero"`
	ReshardError string    `json:",omitzero"`
	// DeleteError is the last failure of a deletion.
	DeleteError string `json:",omitzero"`
	// IsFinished is set if Load.Finish has run. Stuck is the call that it has given up on, if any.
	IsFinished bool
	Stuck      *Call `json:",omitzero"`
}
