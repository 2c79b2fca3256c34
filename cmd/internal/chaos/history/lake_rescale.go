package history

import (
	"context"
	"errors"
	"fmt"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/client"
)

const maxLakeBuckets = 3

// lakeLayout is what the lake stores about the buckets of its table.
type lakeLayout struct {
	buckets int32
	token   catalog.Revision
}

// propagate is a client.PropagateFunc.
func (l *Lake) propagate(_ context.Context, _ *catalog.Table, pending catalog.PendingRescale) error {
	if pending.Token < l.layout.token {
		return client.ErrLakeFenced
	}
	l.layout = lakeLayout{buckets: pending.Buckets, token: pending.Token}
	return nil
}

var errLakeTimeout = errors.New("the write to the lake timed out")

// propagateLate is a client.PropagateFunc whose write lands in settleRescales.
func (l *Lake) propagateLate(_ context.Context, _ *catalog.Table, pending catalog.PendingRescale) error {
	l.lateWrites = append(l.lateWrites, pending)
	return errLakeTimeout
}

// nextRescale returns a rescale to a count that the lake does not have.
func (l *Lake) nextRescale(propagate client.PropagateFunc) client.Rescale {
	return client.Rescale{Table: LakeTable, Buckets: l.layout.buckets%maxLakeBuckets + 1, Propagate: propagate}
}

// Rescale changes the bucket count, and adds a partition if there are few. If isLate is true, the write to the lake
// times out, and lands in the next call of Recover.
func (l *Lake) Rescale(ctx context.Context, isLate bool) error {
	propagate := l.propagate
	if isLate {
		propagate = l.propagateLate
	}

	rescale := l.nextRescale(propagate)
	_, err := l.currentClient().Rescale(ctx, rescale)
	if err != nil && !errors.Is(err, errLakeTimeout) {
		return err
	}
	l.cluster.Record("rescale", "rescale %s to %d buckets", LakeTable, rescale.Buckets)

	list, err := l.list(ctx)
	if err != nil {
		return err
	}
	if len(list.Partitions) >= maxPartitions {
		return nil
	}
	return l.AddPartition(ctx)
}

// RecreateInRescale drops LakeTable and creates it again, between the start of a rescale and its write to the lake.
func (l *Lake) RecreateInRescale(ctx context.Context) error {
	var isRecreated bool
	var recreateErr error
	propagate := func(call context.Context, t *catalog.Table, pending catalog.PendingRescale) error {
		if !isRecreated {
			isRecreated = true
			recreateErr = l.recreate(ctx, t.Buckets)
		}
		return l.propagate(call, t, pending)
	}

	err := retry(ctx, "start a rescale", func(ctx context.Context) error {
		_, err := l.currentClient().Rescale(ctx, l.nextRescale(propagate))
		if isRecreated {
			return nil // the rescale may fail, because its table is gone
		}
		return err
	})
	if err := errors.Join(err, recreateErr); err != nil {
		return err
	}
	return l.settleRescales(ctx)
}

func (l *Lake) recreate(ctx context.Context, buckets int32) error {
	if err := l.DropTable(ctx); err != nil {
		return err
	}
	l.ExcuseRows()
	l.cluster.Record("recreate", "drop and create %s", LakeTable)
	return l.createTable(ctx, buckets)
}

// settleRescales finishes a pending rescale, lets the late writes land, and compares the bucket counts.
func (l *Lake) settleRescales(ctx context.Context) error {
	var layout client.RescaleResult
	err := retry(ctx, "finish the rescale of "+LakeTable, func(ctx context.Context) (err error) {
		layout, err = l.currentClient().FinishRescale(ctx, LakeTable, l.propagate)
		return err
	})
	if err != nil {
		return err
	}

	for _, pending := range l.lateWrites {
		_ = l.propagate(ctx, nil, pending) // its caller has given up
	}
	l.lateWrites = nil

	if layout.BucketCount != l.layout.buckets {
		return fmt.Errorf("table %s has %d buckets and its lake has %d, but no rescale is pending",
			LakeTable, layout.BucketCount, l.layout.buckets)
	}
	return nil
}
