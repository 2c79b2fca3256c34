package kv

import (
	"context"
	"slices"
	"sync"

	"github.com/stavedb/stave/client"
	pb "github.com/stavedb/stave/examples/bucketkv/v1"
	"github.com/stavedb/stave/routing"
)

// batch is a set of rows that can be sent together: rows of one bucket, routed with one count.
type batch struct {
	route routing.Route
	rows  []int
}

// PutAll stores many rows, with one call per server. It returns nil if all are stored. Otherwise it
// returns one entry per row: an error if the row may not be stored, else nil. It waits for earlier
// calls with the same keys.
func (t *Table) PutAll(ctx context.Context, rows [][]routing.Value, values [][]byte) []error {
	names := make([]string, 0, len(rows))
	for _, row := range rows {
		if name, err := t.rowName(row); err == nil { // a row without a name has no route either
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
	servers := map[string][]*batch{} // by address; empty for batches without a leader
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

// putBatches sends the batches of one server. If a bucket was refused or not answered, putNow sends
// its rows one by one, with retries and new routes.
func (t *Table) putBatches(ctx context.Context, addr string, list []*batch, rows [][]routing.Value, values [][]byte, errs []error) {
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

// putMany makes one call and returns the outcome of each batch, or nil without an answer.
func (t *Table) putMany(ctx context.Context, addr string, list []*batch, rows [][]routing.Value, values [][]byte) []*pb.Outcome {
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
