package client

import (
	"context"
	"errors"
	"fmt"
	"time"

	pb "github.com/stavedb/stave/api/stave/v1"
	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/internal/base/platform"
	"github.com/stavedb/stave/internal/base/plural"
	"github.com/stavedb/stave/internal/protocol/wire"
)

// reportTimeout is how long a rescale outlasts its context to report a write to the lake.
const reportTimeout = 5 * time.Second

// ErrLakeFenced is what a PropagateFunc returns if the lake table has a higher token than the pending rescale.
var ErrLakeFenced = errors.New("the lake table has a higher rescale token")

// PropagateFunc writes pending.Buckets to the lake table of t, which it must not modify. It may be called several
// times, with another caller's count, and for a table that has replaced the original one. The lake table may have the
// count already.
//
// It must store pending.Token atomically with the count. If the lake table has a higher token, it must write nothing and
// return ErrLakeFenced. Otherwise, a write that arrives late can overwrite the count of a later rescale. Stave detects
// and repairs that, but only if the writer survives to report its write.
type PropagateFunc func(ctx context.Context, t *catalog.Table, pending catalog.PendingRescale) error

// Rescale is a request to change the bucket count of a table's new partitions.
type Rescale struct {
	// Table is the table path, "database.table".
	Table   string
	Buckets int32
	// If ExpectedEpoch is set and differs from the table's layout epoch, the rescale fails.
	ExpectedEpoch catalog.Opt[catalog.Epoch]
	// Propagate is required if catalog.Table.PropagatesRescale is true, and is not called otherwise. It is only called
	// after the cluster has accepted the count.
	Propagate PropagateFunc
}

// RescaleResult is the layout of a table after a rescale.
type RescaleResult struct {
	BucketCount int32
	LayoutEpoch catalog.Epoch
	// FirstPartition is the first automatic partition, from the current one on, that has or will get this layout.
	// Earlier ones were created in advance, and keep their count. It is empty unless the table is auto partitioned and
	// has one partition key.
	FirstPartition string
}

// Rescale changes the bucket count of a table's new partitions. Without a lake table, that is one atomic command.
// Otherwise, Rescale records the rescale as pending, calls r.Propagate, and then commits the count and the epoch. A
// rescale to the current count only writes that count to the lake table again.
//
// If Rescale returns nil, the lake table had the table's count at the commit. If it fails or is interrupted, the rescale
// may remain pending, which catalog.Table.PendingRescale and "stave health" show. Any client can then call
// [Client.FinishRescale] or [Client.CancelRescale].
//
// Of concurrent rescales to different counts, the last one to start wins, and the others return
// catalog.ErrVersionConflict, as a wrong ExpectedEpoch does. If the table is dropped meanwhile, Rescale returns
// catalog.ErrTableNotExist, after it has repaired the lake table for any new table with the same path. It also returns
// the errors of r.Propagate, and those of [Client.Do] for catalog.RescaleTable.
func (c *Client) Rescale(ctx context.Context, r Rescale) (RescaleResult, error) {
	cmd := catalog.RescaleTable{Table: r.Table, Buckets: r.Buckets, ExpectedEpoch: r.ExpectedEpoch}
	if r.Propagate != nil {
		cmd.Step = catalog.RescalePrepare
	}
	return c.rescale(ctx, cmd, r.Propagate)
}

// FinishRescale completes the pending rescale of a table, or any rescale that replaces it. If none is pending, it
// changes nothing, and returns the table's layout without FirstPartition. The errors are those of [Client.Rescale].
func (c *Client) FinishRescale(ctx context.Context, table string, propagate PropagateFunc) (RescaleResult, error) {
	ctx, cancel := c.calls.WithDefaultTimeout(ctx)
	defer cancel()

	t, err := c.tableToRescale(ctx, table, propagate)
	if err != nil {
		return RescaleResult{}, err
	}
	return c.propagatePending(ctx, progressOf(t), propagate)
}

// CancelRescale abandons the pending rescale of a table, and writes the table's count back to its lake table. If none is
// pending, it is like [Client.FinishRescale]. It returns catalog.ErrVersionConflict if the rescale commits first.
func (c *Client) CancelRescale(ctx context.Context, table string, propagate PropagateFunc) (RescaleResult, error) {
	ctx, cancel := c.calls.WithDefaultTimeout(ctx)
	defer cancel()

	t, err := c.tableToRescale(ctx, table, propagate)
	if err != nil {
		return RescaleResult{}, err
	}
	if t.PendingRescale.IsZero() {
		return progressOf(t).layout, nil
	}

	return c.rescale(ctx, catalog.RescaleTable{
		Table: t.Path, TableID: catalog.Some(t.ID), Buckets: t.Buckets, ExpectedEpoch: catalog.Some(t.Epoch),
		Step: catalog.RescalePrepare,
	}, propagate)
}

func (c *Client) tableToRescale(ctx context.Context, table string, propagate PropagateFunc) (*catalog.Table, error) {
	if propagate == nil {
		return nil, &catalog.Error{Code: catalog.ErrInvalidArgument, Message: "propagate is nil, want a function"}
	}
	t, _, err := c.Table(ctx, table)
	return t, err
}

// rescaleProgress is the outcome of one step of a rescale.
type rescaleProgress struct {
	tableID catalog.TableID
	table   *catalog.Table // set if a rescale is pending
	pending catalog.PendingRescale
	layout  RescaleResult
}

func progressOf(t *catalog.Table) rescaleProgress {
	layout := RescaleResult{BucketCount: t.Buckets, LayoutEpoch: t.Epoch}
	return rescaleProgress{tableID: t.ID, table: t, pending: t.PendingRescale, layout: layout}
}

// rescale sends the first step of a rescale, and completes it.
func (c *Client) rescale(
	ctx context.Context,
	cmd catalog.RescaleTable,
	propagate PropagateFunc,
) (RescaleResult, error) {
	ctx, cancel := c.calls.WithDefaultTimeout(ctx)
	defer cancel()

	progress, err := c.sendRescaleStep(ctx, cmd)
	if err != nil {
		return RescaleResult{}, err
	}

	layout, err := c.propagatePending(ctx, progress, propagate)
	if err != nil {
		return RescaleResult{}, err
	}
	if layout.BucketCount != cmd.Buckets {
		return RescaleResult{}, &catalog.Error{
			Code: catalog.ErrVersionConflict, Current: uint64(layout.LayoutEpoch),
			Message: fmt.Sprintf("a concurrent rescale gave table %s %s instead of %d",
				cmd.Table, plural.Count(layout.BucketCount, "bucket"), cmd.Buckets),
		}
	}
	return layout, nil
}

// propagatePending writes pending counts to the lake table until none is left. A caller whose rescale was replaced cannot
// just return, because its own write may have overwritten the new count.
func (c *Client) propagatePending(
	ctx context.Context, progress rescaleProgress, propagate PropagateFunc,
) (RescaleResult, error) {
	original := progress
	for !progress.pending.IsZero() {
		next, err := c.propagateOnce(ctx, progress, propagate)
		if err != nil {
			return RescaleResult{}, fmt.Errorf("rescale of %s to %s may be pending: %w",
				progress.table.Path, plural.Count(progress.pending.Buckets, "bucket"), err)
		}
		progress = next
	}

	if progress.tableID != original.tableID {
		return RescaleResult{}, droppedDuringRescale(original.table.Path)
	}
	return progress.layout, nil
}

// propagateOnce writes a pending count to the lake table, and reports the outcome to the cluster.
func (c *Client) propagateOnce(
	ctx context.Context, progress rescaleProgress, propagate PropagateFunc,
) (rescaleProgress, error) {
	if err := context.Cause(ctx); err != nil {
		return rescaleProgress{}, err
	}

	t := progress.table
	report := catalog.RescaleTable{
		Table: t.Path, TableID: catalog.Some(t.ID), Buckets: progress.pending.Buckets, Token: progress.pending.Token,
		Step: catalog.RescaleConfirm,
	}

	lakeErr := propagate(ctx, t, progress.pending)
	if errors.Is(lakeErr, ErrLakeFenced) {
		return c.findSuccessor(ctx, progress)
	}
	if lakeErr != nil {
		report.Step = catalog.RescaleFail
		_, reportErr := c.reportLakeWrite(ctx, report)
		return rescaleProgress{}, fmt.Errorf("write to the lake: %w", errors.Join(lakeErr, reportErr))
	}
	return c.reportLakeWrite(ctx, report)
}

// findSuccessor returns the state of the rescale whose token has fenced an earlier one.
func (c *Client) findSuccessor(ctx context.Context, fenced rescaleProgress) (rescaleProgress, error) {
	t, _, err := c.Table(ctx, fenced.table.Path)
	switch {
	case err != nil:
		return rescaleProgress{}, err
	case t.ID != fenced.table.ID:
		return rescaleProgress{}, droppedDuringRescale(t.Path)
	case t.PendingRescale == fenced.pending:
		return rescaleProgress{}, fmt.Errorf("%w than %d, which this cluster did not issue; "+
			"if the table was imported, remove the token from the lake table", ErrLakeFenced, fenced.pending.Token)
	}
	return progressOf(t), nil
}

func droppedDuringRescale(table string) error {
	return &catalog.Error{Code: catalog.ErrTableNotExist, Message: "table " + table + " was dropped during its rescale"}
}

// reportLakeWrite sends a step even if the write to the lake has used up the caller's time.
func (c *Client) reportLakeWrite(ctx context.Context, cmd catalog.RescaleTable) (rescaleProgress, error) {
	extended, cancel := context.WithCancelCause(context.WithoutCancel(ctx))
	defer cancel(nil)

	stop := context.AfterFunc(ctx, func() {
		if platform.Sleep(extended, reportTimeout) == nil {
			cancel(context.Cause(ctx))
		}
	})
	defer stop()
	return c.sendRescaleStep(extended, cmd)
}

func (c *Client) sendRescaleStep(ctx context.Context, cmd catalog.RescaleTable) (rescaleProgress, error) {
	resp, err := pb.NewCatalogClient(c).RescaleTable(ctx, wire.RescaleToProto(cmd))
	if err != nil {
		return rescaleProgress{}, err
	}

	res := wire.ResultFromProto(resp.GetResult())
	progress := rescaleProgress{tableID: res.Table.V, pending: res.PendingRescale, layout: RescaleResult{
		BucketCount: res.BucketCount, LayoutEpoch: res.LayoutEpoch, FirstPartition: resp.GetFirstPartition(),
	}}
	if progress.pending.IsZero() {
		return progress, nil
	}

	if resp.GetTable() == nil {
		return rescaleProgress{}, droppedDuringRescale(cmd.Table)
	}
	progress.table, err = wire.TableFromProto(resp.GetTable())
	return progress, err
}
