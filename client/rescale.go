package client

import (
	"cmp"
	"context"
	"errors"
	"fmt"

	pb "github.com/stavedb/stave/api/stave/v1"
	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/internal/protocol/wire"
)

// Rescale is a request to change the default bucket count of a partitioned table. Some tables are
// mirrored to a lake table, which must be updated before the change is committed. An example is a
// Paimon table with a bucket key; see catalog.Table.PropagatesRescale. For all other tables, the
// request is equivalent to a catalog.RescaleTable command that is retried on conflicts.
type Rescale struct {
	// Table is the table path, "database.table".
	Table   string
	Buckets int32
	// If ExpectedEpoch is set and differs from the table's layout epoch, the rescale fails. Setting
	// it also disables retries, so any conflict is returned to the caller.
	ExpectedEpoch catalog.Opt[catalog.Epoch]
	// Propagate sets the new bucket count in the lake table. It is called before each commit
	// attempt with the latest table state, which it must not modify. It must be idempotent, because
	// it may be called several times, even if the lake already has the new count. If it returns an
	// error, the rescale is aborted and nothing is committed.
	//
	// Propagate is not called if the cluster would reject the rescale, or if the lake does not
	// store a count. For example, a Paimon table without a bucket key keeps its bucket count of -1.
	// If Propagate is nil and the lake needs the count, the cluster rejects the rescale.
	Propagate func(ctx context.Context, table *catalog.Table) error
	// Attempts is the maximum number of commit attempts. A commit is retried if another client
	// rescaled the table concurrently. The default is 3 and the maximum is 100.
	Attempts int
}

// Rescale changes a table's default bucket count using optimistic concurrency control. It reads the
// table, propagates the count to the lake, and commits only if the table ID and layout epoch are
// unchanged. On a conflict, it starts over.
//
// Rescale returns catalog.ErrTableNotExist if the table was dropped or replaced, and
// catalog.ErrVersionConflict if every attempt conflicted or ExpectedEpoch does not match. It also
// returns the errors of r.Propagate, and those of Client.Do for catalog.RescaleTable. Unless the
// error is catalog.ErrOutcomeUnknown, the table in the catalog is unchanged.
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
				Code:    catalog.ErrTableNotExist,
				Message: fmt.Sprintf("table %s with ID %d was dropped and recreated with ID %d", r.Table, first.V, t.ID),
			}
		}

		first = catalog.Some(t.ID)
		res, err := c.rescaleOnce(ctx, r, t)
		if !errors.Is(err, catalog.ErrVersionConflict) || r.ExpectedEpoch.Set {
			return res, err
		}
		if attempt >= r.Attempts {
			return res, fmt.Errorf("rescale of %s failed after %d attempts: %w", r.Table, attempt, err)
		}
	}
}

// rescaleOnce makes one attempt to propagate the bucket count to the lake and commit the rescale.
// The commit fails if the table's ID or layout epoch no longer matches t.
func (c *Client) rescaleOnce(ctx context.Context, r Rescale, t *catalog.Table) (catalog.Result, error) {
	if r.ExpectedEpoch.Set && r.ExpectedEpoch.V != t.Epoch {
		return catalog.Result{}, &catalog.Error{
			Code: catalog.ErrVersionConflict, Current: uint64(t.Epoch),
			Message: fmt.Sprintf("table %s is at layout epoch %d, not %d", t.Path, t.Epoch, r.ExpectedEpoch.V),
		}
	}

	propagate := r.Propagate != nil && t.PropagatesRescale()
	if propagate {
		// Do not propagate a bucket count that the cluster would reject.
		limit, err := c.bucketLimit(ctx, t)
		if err != nil {
			return catalog.Result{}, err
		}
		if err := t.CheckRescale(r.Buckets, limit); err != nil {
			return catalog.Result{}, err
		}
		if err := r.Propagate(ctx, t); err != nil {
			return catalog.Result{}, fmt.Errorf("propagate the bucket count of %s: %w", t.Path, err)
		}
	}

	return c.Do(ctx, catalog.RescaleTable{
		Table: t.Path, TableID: catalog.Some(t.ID), Buckets: r.Buckets, ExpectedEpoch: catalog.Some(t.Epoch),
		Propagated: propagate,
	})
}

// bucketLimit returns the bucket limit of the table's database. If the database has no limit, it
// returns the cluster's limit.
func (c *Client) bucketLimit(ctx context.Context, t *catalog.Table) (uint32, error) {
	db, m, err := c.Database(ctx, t.Database())
	if err != nil {
		return 0, err
	}
	if own := db.Limits.Buckets; own != 0 {
		return own, nil
	}
	at := wire.Consistency{Level: wire.AtLeast, Revision: m.Revision, Incarnation: m.Incarnation}
	st, err := pb.NewClusterClient(c).Status(ctx, &pb.StatusRequest{Consistency: wire.ConsistencyToProto(at)})
	return cmp.Or(st.GetCluster().GetLimits().GetBuckets(), catalog.DefaultLimits.Buckets), err
}
