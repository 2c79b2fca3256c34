package kv

import (
	"context"
	"fmt"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/client"
	pb "github.com/stavedb/stave/examples/bucketkv/v1"
	"github.com/stavedb/stave/routing"
)

// PutAll stores many rows in order, with one request per server. It returns the route of each row's
// last attempt. The errors are nil if all rows are stored. Otherwise, there is one per row, and a row
// with a non-nil error may not have been stored. PutAll waits for earlier puts of the same keys.
func (t *Table) PutAll(ctx context.Context, rows [][]routing.Value, values [][]byte) ([]routing.Route, []error) {
	routes := make([]routing.Route, len(rows))
	send := func(ctx context.Context, batch client.RowBatch) error {
		req := &pb.PutManyRequest{}
		for _, b := range batch.Buckets {
			put := &pb.PutRequest{Bucket: bucketOf(&b.Route)}
			for _, i := range b.Rows {
				key, err := t.key(rows[i])
				if err != nil {
					return &catalog.Error{Code: catalog.ErrInvalidArgument, Message: err.Error()}
				}
				put.Rows = append(put.Rows, &pb.Row{Key: key, Value: values[i]})
				routes[i] = b.Route
			}
			req.Buckets = append(req.Buckets, put)
		}
		return t.putMany(ctx, batch, req)
	}
	return routes, t.router.DoAll(ctx, rows, send, client.CreatePartition(), client.Idempotent())
}

// putMany sends the request for a batch, and records which of its buckets have failed.
func (t *Table) putMany(ctx context.Context, batch client.RowBatch, req *pb.PutManyRequest) error {
	conn, err := t.conn(batch.Addr)
	if err != nil {
		return err
	}

	res, err := pb.NewBucketKVClient(conn).PutMany(ctx, req)
	if err != nil {
		return errorOf(err)
	}
	if n := len(res.GetOutcomes()); n != len(batch.Buckets) {
		return fmt.Errorf("%s has sent %d outcomes for %d buckets", batch.Addr, n, len(batch.Buckets))
	}

	for i, outcome := range res.GetOutcomes() {
		if code := catalog.Code(outcome.GetCode()); code != catalog.Done {
			batch.Buckets[i].Err = &catalog.Error{Code: code, Message: outcome.GetMessage()}
		}
	}
	return nil
}
