package router

import (
	"context"
	"strings"
	"time"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/internal/protocol/autopartition"
	"github.com/stavedb/stave/routing"
)

// IsPast implements client.Router.IsPast.
func (r *Router) IsPast(ctx context.Context, row []routing.Value, now time.Time) (bool, error) {
	return withCurrentKeys(ctx, r, func(l *routing.Layout) (bool, error) { return isPast(l, row, now) })
}

func isPast(l *routing.Layout, row []routing.Value, now time.Time) (bool, error) {
	s, err := autopartition.NewStrategy(l.Table())
	if err != nil {
		return false, err
	}

	name, err := partitionOf(l, row)
	if err != nil {
		return false, err
	}
	return s.IsPast(strings.Split(name, "$")[s.KeyIndex], catalog.Millis(now.UnixMilli())), nil
}

// Historical implements client.Router.Historical.
func (r *Router) Historical(ctx context.Context, row []routing.Value) (routing.HistoricalRoute, error) {
	ctx, cancel := r.cluster.WithDefaultTimeout(ctx)
	defer cancel()

	return withCurrentKeys(ctx, r, func(l *routing.Layout) (routing.HistoricalRoute, error) {
		return r.historicalIn(ctx, l, row)
	})
}

func (r *Router) historicalIn(
	ctx context.Context, l *routing.Layout, row []routing.Value,
) (routing.HistoricalRoute, error) {
	name, err := partitionOf(l, row)
	if err != nil {
		return routing.HistoricalRoute{}, err
	}
	if name == catalog.HistoricalPartition { // there is no fallback for the historical partition itself
		return routing.HistoricalRoute{}, &routing.UnknownPartitionError{Table: r.path, Name: name}
	}
	if _, known := l.Partition(catalog.HistoricalPartition); !known {
		l, err = r.finder.get(ctx, lookupKey{name: catalog.HistoricalPartition}, anyLookup)
		if err != nil {
			return routing.HistoricalRoute{}, err
		}
	}

	count, err := r.pastCount(ctx, name)
	if err != nil {
		return routing.HistoricalRoute{}, err
	}

	var s routing.Scratch
	return l.Historical(row, count, &s)
}

func (r *Router) pastCount(ctx context.Context, partition string) (int32, error) {
	got, err := r.cluster.ReadLayout(ctx, r.path, []string{partition})
	switch {
	case err != nil:
		return 0, err
	case len(got.Partitions) > 0:
		return 0, &catalog.Error{
			Code: catalog.ErrPartitionAlreadyExists, Message: "partition '" + partition + "' of table " + r.path + " exists",
		}
	case len(got.Past) > 0:
		return routing.PastCount(got.Table, partition, got.Past[0].Buckets)
	}
	return routing.PastCount(got.Table, partition, 0)
}
