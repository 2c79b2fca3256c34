package lifecycle

import (
	"context"
	"errors"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/client"
	"github.com/stavedb/stave/internal/testing/testkit"
)

const (
	minBuckets = 1
	maxBuckets = 5
)

var errLake = errors.New("the lake is unavailable")

// lake is the lake table of a tiered table.
type lake struct {
	// checksTokens is set if the lake ignores writes with an old token. Otherwise, it relies on Stave to repair them.
	checksTokens bool

	buckets      int32
	token        catalog.Revision
	snapshot     catalog.SnapshotID
	stalledUntil day
}

// propagate is a client.PropagateFunc.
func (l *lake) propagate(_ context.Context, _ *catalog.Table, pending catalog.PendingRescale) error {
	if l.checksTokens && pending.Token < l.token {
		return nil
	}
	l.buckets = pending.Buckets
	l.token = pending.Token
	return nil
}

// tier runs the tiering service, which often leaves rows for the next day.
func (y *year) tier(tb *table) {
	if tb.lake == nil || y.today < tb.lake.stalledUntil {
		return
	}

	offsets := y.storage.tier(tb.id, y.today, func(remaining int) int {
		if y.oneIn(4) {
			return y.random.IntN(remaining + 1)
		}
		return remaining
	})
	tb.lake.snapshot++
	commit := catalog.CommitLakeSnapshot{Table: tb.path, ID: tb.lake.snapshot, Offsets: offsets}
	testkit.Must(y.admin.Do(y.ctx, commit))(y.t)
}

// stallTiering stops the tiering service for longer than the usual retention and the grace period.
func (y *year) stallTiering(tb *table) { tb.lake.stalledUntil = y.today + y.days(10, 14) }

// otherCount returns a random bucket count that differs from the given one.
func (y *year) otherCount(current int32) int32 {
	for {
		if n := minBuckets + y.random.Int32N(maxBuckets-minBuckets+1); n != current {
			return n
		}
	}
}

// lakeRescales lists the courses that the rescale of a tiered table can take.
var lakeRescales = []func(*year, *table){
	(*year).rescale,
	func(y *year, tb *table) { y.failRescale(tb, beforeWrite) },
	func(y *year, tb *table) { y.failRescale(tb, afterWrite) },
	func(y *year, tb *table) { y.crashRescale(tb, beforeWrite) },
	func(y *year, tb *table) { y.crashRescale(tb, afterWrite) },
	func(y *year, tb *table) { y.overtakeRescale(tb, y.rescale) },
	func(y *year, tb *table) { y.overtakeRescale(tb, y.cancelRescale) },
	func(y *year, tb *table) { y.overtakeRescale(tb, y.finishRescale) },
}

// rescale runs a rescale without a fault.
func (y *year) rescale(tb *table) {
	request := client.Rescale{Table: tb.path, Buckets: y.otherCount(tb.buckets)}
	if tb.lake != nil {
		request.Propagate = tb.lake.propagate
	}

	testkit.Must(y.admin.Rescale(y.ctx, request))(y.t)
	tb.buckets = request.Buckets
	y.seen[rescaled]++
}

// faultPoint says whether a fault precedes or follows the write to the lake.
type faultPoint int

const (
	beforeWrite faultPoint = iota
	afterWrite
)

// interruptRescale starts a rescale that a fault leaves pending.
func (y *year) interruptRescale(c *client.Client, tb *table, at faultPoint, fault func() error) {
	propagate := func(ctx context.Context, t *catalog.Table, pending catalog.PendingRescale) error {
		if at == afterWrite {
			testkit.NoError(y.t, tb.lake.propagate(ctx, t, pending))
		}
		return fault()
	}

	_, err := c.Rescale(y.ctx, client.Rescale{Table: tb.path, Buckets: y.otherCount(tb.buckets), Propagate: propagate})
	if err == nil {
		y.t.Fatalf("an interrupted rescale of %s returned nil", tb.path)
	}
}

func (y *year) failRescale(tb *table, at faultPoint) {
	y.interruptRescale(y.admin, tb, at, func() error { return errLake })
	y.seen[rescaleFailed]++
}

// crashRescale closes the caller's client, so that the cluster never learns what happened to the lake.
func (y *year) crashRescale(tb *table, at faultPoint) {
	c := y.cluster.Client()
	y.interruptRescale(c, tb, at, c.Close)
	y.seen[rescaleCrashed]++
}

// overtakeRescale delays the write of a rescale until a rival has completed. The write then arrives late.
func (y *year) overtakeRescale(tb *table, rival func(*table)) {
	isFirstWrite := true
	propagate := func(ctx context.Context, t *catalog.Table, pending catalog.PendingRescale) error {
		if !isFirstWrite {
			return tb.lake.propagate(ctx, t, pending)
		}
		isFirstWrite = false

		rival(tb)
		y.check()
		err := tb.lake.propagate(ctx, t, pending)
		if tb.lake.buckets != tb.buckets {
			y.seen[lakeOverwritten]++
		} else if pending.Buckets != tb.buckets {
			y.seen[lakeFenced]++
		}
		return err
	}

	request := client.Rescale{Table: tb.path, Buckets: y.otherCount(tb.buckets), Propagate: propagate}
	_, err := y.admin.Rescale(y.ctx, request)
	if request.Buckets == tb.buckets {
		testkit.NoError(y.t, err)
		return
	}
	if !errors.Is(err, catalog.ErrVersionConflict) {
		y.t.Fatalf("a rescale of %s to %d lost against %d, but returned %v", tb.path, request.Buckets, tb.buckets, err)
	}
	y.seen[rescaleOvertaken]++
}

func (y *year) resolveRescale(tb *table) {
	if y.oneIn(2) {
		y.finishRescale(tb)
	} else {
		y.cancelRescale(tb)
	}

	if tb.lake.buckets != tb.buckets {
		y.t.Fatalf("a resolved rescale left %s with %d buckets, and its lake with %d", tb.path, tb.buckets, tb.lake.buckets)
	}
}

func (y *year) finishRescale(tb *table) {
	t, _, err := y.admin.Table(y.ctx, tb.path)
	testkit.NoError(y.t, err)

	testkit.Must(y.admin.FinishRescale(y.ctx, tb.path, tb.lake.propagate))(y.t)
	tb.buckets = t.PendingRescale.Buckets
	y.seen[rescaleFinished]++
}

func (y *year) cancelRescale(tb *table) {
	testkit.Must(y.admin.CancelRescale(y.ctx, tb.path, tb.lake.propagate))(y.t)
	y.seen[rescaleCanceled]++
}
