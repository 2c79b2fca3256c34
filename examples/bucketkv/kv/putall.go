package kv

import (
	"context"
	"slices"
	"sync"

	"github.com/stavedb/stave/client"
	pb "github.com/stavedb/stave/examples/bucketkv/v1"
	"github.com/stavedb/stave/routing"
)

// batch is a set of rows that can be sent together, because they were routed to the same bucket
// with the same bucket count.
type batch struct {
	route routing.Route
	rows  []int
}

// PutAll stores many rows, sending one request per server. It returns nil if all rows are stored.
// If any row fails, it returns a slice with one element per row. A non-nil element means that the
// row may not have been stored. PutAll waits for earlier puts of the same keys.
func (t *Table) PutAll(ctx context.Context, rows [][]routing.Value, values [][]byte) []error {
	names := make([]string, 0, len(rows))
	for _, row := range rows {
		if name, err := t.rowName(row); err == nil { // an invalid row is reported by RouteAll below
			names = append(names, name)
		}
	}

	turn := t.order.Enter(names...)
	defer turn.Leave()

	if err := turn.Wait(ctx); err != nil {
		return slices.Repeat([]error{err}, len(rows))
	}

	routes, errs := t.router.RouteAll(ctx, rows, client.CreatePartition())
	if errs == nil {
		errs = make([]error, len(rows))
	}

	batches := map[routing.BatchKey]*batch{}
	servers := map[string][]*batch{} // keyed by leader address, or by "" for batches that have no leader
	for i := range rows {
		if errs[i] != nil {
			continue
		}
		b := batches[routes[i].BatchKey()]
		if b == nil {
			b = &batch{route: routes[i]}
			batches[routes[i].BatchKey()] = b
			addr := b.route.Addr()
			servers[addr] = append(servers[addr], b)
		}
		b.rows = append(b.rows, i)
	}

	var wg sync.WaitGroup
	for addr, list := range servers {
		wg.Go(func() { t.putBatches(ctx, addr, list, rows, values, errs) })
	}

	wg.Wait()
	for _, err := range errs {
		if err != nil {
			return errs
		}
	}
	return nil
}

// putBatches sends the batches for one server. If a batch is rejected or gets no response, its rows
// are sent one by one with putNow, which retries with new routes.
func (t *Table) putBatches(
	ctx context.Context, addr string, list []*batch, rows [][]routing.Value, values [][]byte, errs []error,
) {
	done := t.putMany(ctx, addr, list, rows, values)
	for i, b := range list {
		if done != nil && done[i].GetCode() == 0 {
			continue
		}
		for _, row := range b.rows {
			_, errs[row] = t.putNow(ctx, rows[row], values[row])
		}
	}
}

// putMany sends one request and returns the outcome of each batch, or nil if there is no response.
func (t *Table) putMany(
	ctx context.Context, addr string, list []*batch, rows [][]routing.Value, values [][]byte,
) []*pb.Outcome {
	req := &pb.PutManyRequest{}
	for _, b := range list {
		put := &pb.PutRequest{Bucket: bucketOf(&b.route)}
		for _, row := range b.rows {
			key, err := t.key(rows[row])
			if err != nil {
				return nil
			}
			put.Rows = append(put.Rows, &pb.Row{Key: key, Value: values[row]})
		}
		req.Buckets = append(req.Buckets, put)
	}

	conn, err := t.conn(addr)
	if err != nil {
		return nil
	}

	res, err := pb.NewBucketKVClient(conn).PutMany(ctx, req)
	if err != nil || len(res.GetOutcomes()) != len(list) {
		return nil
	}
	return res.GetOutcomes()
}
