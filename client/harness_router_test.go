package client

import (
	"context"
	"errors"
	"fmt"
	"sync/atomic"
	"testing"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	pb "github.com/stavedb/stave/api/stave/v1"
	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/internal/protocol/wire"
	"github.com/stavedb/stave/internal/syscmd"
	"github.com/stavedb/stave/routing"
)

const orders = "shop.orders"

// errDown is the error of a node that does not respond.
var errDown = status.Error(codes.Unavailable, "the node is down")

func (n *fakeNode) GetTable(_ context.Context, r *pb.GetTableRequest) (*pb.TableResponse, error) {
	f := n.f
	f.mu.Lock()
	defer f.mu.Unlock()

	if f.before != nil {
		if err := f.before(n, r); err != nil {
			return nil, wireError(err)
		}
	}

	t, ok := f.state.Table(r.GetTable())
	if !ok {
		return nil, wireError(&catalog.Error{Code: catalog.ErrTableNotExist, Message: "no such table"})
	}
	return &pb.TableResponse{Header: f.header(), Table: wire.TableToProto(t)}, nil
}

func (n *fakeNode) GetDatabase(_ context.Context, r *pb.GetDatabaseRequest) (*pb.DatabaseResponse, error) {
	f := n.f
	f.mu.Lock()
	defer f.mu.Unlock()
	d, ok := f.state.Database(r.GetName())
	if !ok {
		return nil, wireError(&catalog.Error{Code: catalog.ErrDatabaseNotExist, Message: "no such database"})
	}
	return &pb.DatabaseResponse{Header: f.header(), Database: wire.DatabaseToProto(d)}, nil
}

// do applies a command, and returns an error if the command is rejected.
func (f *fake) do(cmd catalog.Command) error {
	f.mu.Lock()
	defer f.mu.Unlock()
	r := f.apply(wire.Ref{}, cmd)
	return r.Err()
}

func (f *fake) must(cmds ...catalog.Command) {
	f.t.Helper()
	for _, cmd := range cmds {
		if err := f.do(cmd); err != nil {
			f.t.Fatalf("%s: %v", cmd.Kind(), err)
		}
	}
}

func createOrders(buckets int32) catalog.CreateTable {
	return catalog.CreateTable{
		Table: orders, Columns: []catalog.NewColumn{{Name: "a", Type: "INT"}, {Name: "dt", Type: "STRING"}},
		PrimaryKey: []string{"a", "dt"}, PartitionKeys: []string{"dt"}, BucketKeys: []string{"a"},
		Buckets: catalog.Some(buckets),
	}
}

// keyed creates a table with a bucket key.
func (f *fake) keyed(buckets int32) *fake {
	f.t.Helper()
	f.must(catalog.CreateDatabase{Name: "shop", IfNotExists: true}, createOrders(buckets))
	return f
}

func specs(names ...string) (out []catalog.PartitionSpec) {
	for _, n := range names {
		out = append(out, catalog.PartitionSpec{{Key: "dt", Value: n}})
	}
	return out
}

func createDTs(names ...string) catalog.CreatePartitions {
	return catalog.CreatePartitions{Table: orders, Specs: specs(names...)}
}

func dropDTs(names ...string) catalog.DropPartitions {
	return catalog.DropPartitions{Table: orders, Specs: specs(names...)}
}

func rescaleTo(n int32) catalog.RescaleTable { return catalog.RescaleTable{Table: orders, Buckets: n} }

func rowOf(a int32, dt string) []routing.Value {
	return []routing.Value{routing.Int(a), routing.String(dt)}
}

// traffic counts layout reads and partition creations.
type traffic struct{ layouts, creations atomic.Int64 }

func (f *fake) traffic() *traffic {
	var n traffic
	f.hook(func(_ *fakeNode, req any) error {
		switch req.(type) {
		case *pb.GetLayoutRequest:
			n.layouts.Add(1)
		case *pb.CreatePartitionsRequest:
			n.creations.Add(1)
		}
		return nil
	}, nil)
	return &n
}

func openRouter(t testing.TB, c *Client, o RouterOptions) *Router {
	t.Helper()
	r, err := c.OpenRouterWith(t.Context(), orders, o)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = r.Close() })
	return r
}

func mustRoute(t testing.TB, r *Router, row []routing.Value, opts ...RouteOption) routing.Route {
	t.Helper()
	out, err := r.Route(t.Context(), row, opts...)
	if err != nil {
		t.Fatal(err)
	}
	return out
}

func wantCode(t testing.TB, what string, err error, want catalog.Code) {
	t.Helper()
	if !errors.Is(err, want) {
		t.Errorf("%s: error = %v, want %v", what, err, want)
	}
}

func registered(id catalog.ServerID) syscmd.RegisterServer {
	return syscmd.RegisterServer{
		ID: id, DirectoryID: fmt.Sprint("dir", id), Listeners: []string{fmt.Sprint("s", id, ":1")}, TTL: 10_000,
		Storage: catalog.StorageShared,
	}
}

// ordersOn creates the keyed table with n replicas of each bucket.
func ordersOn(n int, buckets int32) catalog.CreateTable {
	c := createOrders(buckets)
	c.Properties = []catalog.Property{
		{Key: catalog.PropReplication, Value: fmt.Sprint(n)},
	}
	return c
}

var noRef wire.Ref
