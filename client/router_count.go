package client

import (
	"context"
	"errors"
	"fmt"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/routing"
	"github.com/stavedb/stave/routing/sink"
)

// CountSource returns a sink.CountSource that reads the cluster's metadata. Its Create method
// creates a missing partition, and returns the partition's ID and bucket count from the same
// layout.
//
// The source is tied to the table that the router currently has cached. If that table is dropped
// and recreated, every call fails with catalog.ErrTableNotExist, and the caller must create a new
// sink.Channels.
func (r *Router) CountSource() sink.CountSource {
	s := countSource{r: r}
	if l := r.layout.current.Load(); l != nil {
		s.table = catalog.Some(l.Table().ID)
	}
	return s
}

type countSource struct {
	r     *Router
	table catalog.Opt[catalog.TableID]
}

// Lookup implements sink.CountSource. It neither creates the partition nor waits for it to be
// created.
func (s countSource) Lookup(ctx context.Context, partition string) (sink.PartitionCount, error) {
	l, err := s.read(ctx, partition, false)
	if err != nil {
		return sink.PartitionCount{}, err
	}
	out := sink.PartitionCount{Default: l.Table().Buckets}
	if p, ok := l.Partition(partition); ok {
		out.Exists, out.Partition, err = true, bucketsOf(p), p.Err
	}
	return out, err
}

// Create implements sink.CountSource.
func (s countSource) Create(ctx context.Context, partition string) (routing.PartitionBuckets, error) {
	l, err := s.read(ctx, partition, true)
	if err != nil {
		return routing.PartitionBuckets{}, err
	}
	p, ok := l.Partition(partition)
	if !ok {
		return routing.PartitionBuckets{}, &catalog.Error{
			Code: catalog.ErrPartitionNotExists, Message: "partition '" + partition + "' does not exist",
		}
	}
	return bucketsOf(p), p.Err
}

// read queries the cluster directly, because the router's cache may be stale. For example, the
// caller may have learned from a watch that a partition was recreated, while the router still has
// the old partition cached.
func (s countSource) read(ctx context.Context, partition string, create bool) (*routing.Layout, error) {
	ctx, cancel := s.r.c.withDefaultTimeout(ctx)
	defer cancel()
	l, err := s.r.find.get(ctx, lookupKey{partition, create, s.table}, true)
	if !create && errors.Is(err, catalog.ErrPartitionNotExists) {
		l, err = s.r.Layout(ctx) // the failed lookup still refreshed the table record
	}
	if err == nil && s.table.Set && s.table.V != l.Table().ID {
		err = &catalog.Error{
			Code:    catalog.ErrTableNotExist,
			Message: fmt.Sprintf("table %s with ID %d was dropped and recreated with ID %d", s.r.path, s.table.V, l.Table().ID),
		}
	}
	return l, err
}

func bucketsOf(p *routing.LayoutPartition) routing.PartitionBuckets {
	return routing.PartitionBuckets{ID: p.ID, Name: p.Name, Count: p.Count}
}
