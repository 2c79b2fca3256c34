package kv

import (
	"context"
	"errors"
	"fmt"
	"sync"

	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/status"

	"github.com/stavedb/stave/api"
	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/client"
	pb "github.com/stavedb/stave/examples/bucketkv/v1"
	"github.com/stavedb/stave/routing"
)

// Table reads and writes the rows of one table on the servers that lead their buckets. It is safe
// for concurrent use.
type Table struct {
	client *client.Client
	path   string
	router *client.Router
	keys   *routing.TableKeys

	mu    sync.Mutex
	conns map[string]*grpc.ClientConn
}

// OpenTable opens a table, which must have a primary key. Puts on the table create missing
// partitions.
func OpenTable(ctx context.Context, c *client.Client, path string) (*Table, error) {
	r, err := c.OpenRouter(ctx, path)
	if err != nil {
		return nil, err
	}
	l, err := r.Layout(ctx)
	if err != nil {
		return nil, errors.Join(err, r.Close())
	}
	if l.Keys().PrimaryKey() == nil {
		return nil, errors.Join(fmt.Errorf("table %s has no primary key", path), r.Close())
	}
	return &Table{client: c, path: path, router: r, keys: l.Keys(), conns: map[string]*grpc.ClientConn{}}, nil
}

// Close closes the router and all connections.
func (t *Table) Close() error {
	err := t.router.Close()
	t.mu.Lock()
	defer t.mu.Unlock()
	for _, c := range t.conns {
		err = errors.Join(err, c.Close())
	}
	return err
}

// Put stores a row and returns its route. Puts are idempotent, so Put retries until it gets a
// response.
func (t *Table) Put(ctx context.Context, row []routing.Value, value []byte) (routing.Route, error) {
	key, err := t.key(row)
	if err != nil {
		return routing.Route{}, err
	}
	return t.call(ctx, row, func(ctx context.Context, kv pb.BucketKVClient, b *pb.Bucket) error {
		_, err := kv.Put(ctx, &pb.PutRequest{Bucket: b, Rows: []*pb.Row{{Key: key, Value: value}}})
		return err
	}, client.CreatePartition())
}

// Get reads a row by its key columns. It returns nil if the row or its partition does not exist.
func (t *Table) Get(ctx context.Context, row []routing.Value) (*pb.Row, routing.Route, error) {
	key, err := t.key(row)
	if err != nil {
		return nil, routing.Route{}, err
	}

	var out *pb.Row
	route, err := t.call(ctx, row, func(ctx context.Context, kv pb.BucketKVClient, b *pb.Bucket) error {
		r, err := kv.Get(ctx, &pb.GetRequest{Bucket: b, Key: key})
		out = r.GetRow()
		return err
	})
	if errors.Is(err, catalog.ErrPartitionNotExists) {
		return nil, route, nil
	}
	return out, route, err
}

func (t *Table) key(row []routing.Value) ([]byte, error) { return t.keys.PrimaryKey().Append(nil, row) }

// call sends a request to the leader of a row's bucket, and returns the route of the last attempt.
// Puts and gets are idempotent, so the router also retries after a lost response.
func (t *Table) call(
	ctx context.Context, row []routing.Value, f func(context.Context, pb.BucketKVClient, *pb.Bucket) error,
	opts ...client.RouteOption,
) (route routing.Route, err error) {
	err = t.router.Do(ctx, row, func(ctx context.Context, r routing.Route) error {
		route = r
		conn, err := t.conn(r.Addr())
		if err != nil {
			return err
		}
		err = f(ctx, pb.NewBucketKVClient(conn), bucketOf(&r))
		return errorOf(err)
	}, append(opts, client.Idempotent())...)
	return route, err
}

// bucketOf converts a route to a pb.Bucket that includes the route's bucket count.
func bucketOf(r *routing.Route) *pb.Bucket {
	b := &pb.Bucket{TableId: uint64(r.Table), Bucket: r.Bucket, BucketCount: r.Count}
	if r.Partition != routing.NoPartition {
		id := uint64(r.Partition)
		b.PartitionId = &id
	}
	return b
}

// errorOf converts a gRPC error from a tablet server to a Stave error. It returns
// catalog.ErrNetwork if the server did not respond.
func errorOf(err error) error { return api.ErrorFromStatus(status.Convert(err)) }

// conn returns the connection to the bucket leader at addr. An empty address means that the bucket
// has no leader.
func (t *Table) conn(addr string) (*grpc.ClientConn, error) {
	if addr == "" {
		return nil, &catalog.Error{Code: catalog.ErrLeaderNotAvailable, Message: "the bucket has no leader"}
	}

	t.mu.Lock()
	defer t.mu.Unlock()

	if c := t.conns[addr]; c != nil {
		return c, nil
	}

	c, err := grpc.NewClient("passthrough:///"+addr, grpc.WithTransportCredentials(insecure.NewCredentials()))
	if err != nil {
		return nil, err
	}

	t.conns[addr] = c
	return c, nil
}
