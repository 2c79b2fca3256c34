package client

import (
	"cmp"
	"context"
	"errors"
	"fmt"

	"github.com/stavedb/stave/api"
	pb "github.com/stavedb/stave/api/stave/v1"
	"github.com/stavedb/stave/catalog"
)

// Rescale changes the default bucket count of a partitioned table. If the table's lake needs the
// count (catalog.Table.PropagatesRescale), as for tables with a bucket key that are tiered to
// Paimon, the lake gets it first. For other tables it is catalog.RescaleTable with retries.
type Rescale struct {
	// Table is "database.table".
	Table   string
	Buckets int32
	// ExpectedEpoch, if set, must be the table's layout epoch. Then a conflict is returned to the
	// caller, and not retried.
	ExpectedEpoch catalog.Opt[catalog.Epoch]
	// Propagate sets the new count in the lake table. It is called with the latest state of the
	// table before each attempt to commit. So it may be called several times, also for a count that
	// the lake table already has, and must be idempotent. It is not called for a rescale that the
	// cluster would refuse. It is not called for a table whose lake has no count either: a Paimon
	// table without a bucket key keeps its bucket -1. An error ends the rescale with nothing
	// committed. The table must not be changed. If Propagate is nil, the cluster refuses the
	// rescale of a table whose lake needs the count.
	Propagate func(ctx context.Context, table *catalog.Table) error
	// Attempts limits the commits that are tried while other clients rescale the table at the same
	// time; default 3, at most 100.
	Attempts int
}

// Rescale reads the table, propagates the count and commits it with the table id and the layout
// epoch that it read. After a conflict it repeats this from the latest state.
//
// Errors: catalog.ErrTableNotExist if the table is gone or was replaced; catalog.ErrVersionConflict
// if other rescales came first every time, or ExpectedEpoch is not met; the refusals of
// catalog.RescaleTable; Propagate's; those of Client.Do. Unless it is catalog.ErrOutcomeUnknown,
// the table was not changed.
func (c *Client) Rescale(ctx context.Context, r Rescale) (catalog.Result, error) {
	r.Attempts = cmp.Or(r.Attempts, 3)
	if r.Attempts < 1 || r.Attempts > 100 {
		return catalog.Result{}, &catalog.Error{
			Code: catalog.ErrInvalidArgument, Message: fmt.Sprintf("attempts is %d, want 1 to 100", r.Attempts),
		}
	}
	ctx, cancel := c.withDefaultTimeout(ctx)
	defer cancel()
	var first catalog.Opt[catalog.TableID]
	for attempt := 1; ; attempt++ {
		t, _, err := c.Table(ctx, r.Table)
		if err != nil {
			return catalog.Result{}, err
		}
		if first.Set && first.V != t.ID {
			return catalog.Result{}, &catalog.Error{
				Code: catalog.ErrTableNotExist, Message: fmt.Sprintf("table %s with id %d was dropped; id %d has its name", r.Table, first.V, t.ID),
			}
		}
		first = catalog.Some(t.ID)
		res, err := c.rescaleOnce(ctx, r, t)
		if !errors.Is(err, catalog.ErrVersionConflict) || r.ExpectedEpoch.Set {
			return res, err
		}
		if attempt >= r.Attempts {
			return res, fmt.Errorf("rescale of %s: %d attempts: %w", r.Table, attempt, err)
		}
	}
}

// rescaleOnce propagates and commits from one state of the table.
func (c *Client) rescaleOnce(ctx context.Context, r Rescale, t *catalog.Table) (catalog.Result, error) {
	if r.ExpectedEpoch.Set && r.ExpectedEpoch.V != t.Epoch {
		return catalog.Result{}, &catalog.Error{
			Code: catalog.ErrVersionConflict, Current: uint64(t.Epoch),
			Message: fmt.Sprintf("table %s is at layout epoch %d, not %d", t.Path, t.Epoch, r.ExpectedEpoch.V),
		}
	}
	tell := r.Propagate != nil && t.PropagatesRescale()
	if tell {
		// The lake must not get a count that the cluster would refuse.
		limit, err := c.bucketLimit(ctx, t)
		if err == nil {
			err = t.CheckRescale(r.Buckets, limit)
		}
		if err != nil {
			return catalog.Result{}, err
		}
		if err := r.Propagate(ctx, t); err != nil {
			return catalog.Result{}, fmt.Errorf("propagate the bucket count of %s: %w", t.Path, err)
		}
	}
	return c.Do(ctx, catalog.RescaleTable{
		Table: t.Path, TableID: catalog.Some(t.ID), Buckets: r.Buckets, ExpectedEpoch: catalog.Some(t.Epoch), Propagated: tell,
	})
}

// bucketLimit returns the current limit for the table: that of its database, or else of the
// cluster.
func (c *Client) bucketLimit(ctx context.Context, t *catalog.Table) (uint32, error) {
	db, m, err := c.Database(ctx, t.Database())
	if err != nil {
		return 0, err
	}
	if own := db.Limits.Buckets; own != 0 {
		return own, nil
	}
	at := api.Consistency{Level: api.AtLeast, Revision: m.Revision, Incarnation: m.Incarnation}
	st, err := pb.NewClusterClient(c).Status(ctx, &pb.StatusRequest{Consistency: api.ConsistencyToProto(at)})
	return cmp.Or(st.GetCluster().GetLimits().GetBuckets(), catalog.DefaultLimits.Buckets), err
}
