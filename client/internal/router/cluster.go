package router

import (
	"context"
	"time"

	"github.com/stavedb/stave/catalog"
)

// Cluster is all that a router needs from its client.
type Cluster interface {
	// ReadLayout returns a table and those of the named partitions that exist, or catalog.ErrTableNotExist.
	ReadLayout(ctx context.Context, table string, names []string) (Snapshot, error)
	// EnsureLayout is like ReadLayout, but first creates the missing partitions if the table has the given ID.
	EnsureLayout(ctx context.Context, table string, id catalog.TableID, names []string) (Snapshot, error)

	// Timeout returns the timeout that WithDefaultTimeout applies to a context without a deadline.
	Timeout() time.Duration
	WithDefaultTimeout(context.Context) (context.Context, context.CancelFunc)
	// Life returns a context that is canceled when the client closes.
	Life() context.Context
	// Go runs f in a goroutine that the client waits for when it closes. It returns false if the client is closed.
	Go(f func()) (isStarted bool)

	// StopReason returns why the client is closed or ctx is done.
	StopReason(context.Context) error
	// TimeoutError returns the error of a lookup whose caller has given up. The latest error of a read may explain it.
	TimeoutError(ctx context.Context, lookup string, latest error) error
	// ClosedError returns the error of a lookup in a closed router. It wraps ErrClosed, unless a restore is the reason.
	ClosedError(lookup string) error
	ErrClosed() error
}

// Snapshot contains the metadata that a router needs: a table, some of its partitions, and the
// servers that lead their buckets, all read at the same revision.
type Snapshot struct {
	Incarnation catalog.Incarnation
	Revision    catalog.Revision
	Table       *catalog.Table
	Partitions  []*catalog.Partition
	Servers     []*catalog.Server
	// Past lists the requested partitions that have been dropped. It is set only if the table has a
	// historical partition, which serves lookups for dropped partitions; see catalog.PastPartition.
	Past []catalog.PastPartition
}
