package client

import (
	"context"
	"errors"

	pb "github.com/stavedb/stave/api/stave/v1"
	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/client/internal/call"
	"github.com/stavedb/stave/client/internal/router"
	"github.com/stavedb/stave/internal/protocol/wire"
)

// routerCluster implements router.Cluster.
type routerCluster struct{ *Client }

func (c routerCluster) ReadLayout(ctx context.Context, table string, names []string) (router.Snapshot, error) {
	res, err := pb.NewCatalogClient(c).GetLayout(ctx, layoutRequest(table, names))
	if err != nil {
		return router.Snapshot{}, err
	}
	return layoutFromProto(res)
}

func (c routerCluster) EnsureLayout(
	ctx context.Context, table string, id catalog.TableID, names []string,
) (router.Snapshot, error) {
	res, err := pb.NewCatalogClient(c).EnsureLayout(ctx, &pb.EnsureLayoutRequest{
		Table: table, TableId: new(uint64(id)), Names: names, CompactSchemas: true,
	})
	if err != nil {
		return router.Snapshot{}, err
	}
	return layoutFromProto(res)
}

func layoutRequest(table string, names []string, opts ...ReadOption) *pb.GetLayoutRequest {
	return &pb.GetLayoutRequest{Consistency: consistency(opts), Table: table, Names: names, CompactSchemas: true}
}

func layoutFromProto(res *pb.GetLayoutResponse) (out router.Snapshot, err error) {
	meta := metaOf(res.GetHeader())
	out.Incarnation = meta.Incarnation
	out.Revision = meta.Revision
	out.Table, err = wire.TableFromProto(res.GetTable())
	if err != nil {
		return router.Snapshot{}, err
	}

	for _, p := range res.GetPartitions() {
		out.Partitions = append(out.Partitions, wire.PartitionFromProto(p))
	}

	for _, p := range res.GetServers() {
		s, err := wire.ServerFromProto(p)
		if err != nil {
			return router.Snapshot{}, err
		}
		out.Servers = append(out.Servers, s)
	}

	for _, p := range res.GetPastPartitions() {
		out.Past = append(out.Past, wire.PastPartitionFromProto(p))
	}
	return out, nil
}

func (c routerCluster) WithDefaultTimeout(ctx context.Context) (context.Context, context.CancelFunc) {
	return c.calls.WithDefaultTimeout(ctx)
}

func (c routerCluster) Life() context.Context { return c.calls.Life() }

func (c routerCluster) Go(f func()) bool { return c.calls.Go(func(context.Context) { f() }) }

func (c routerCluster) StopReason(ctx context.Context) error { return c.calls.StopReason(ctx) }

func (c routerCluster) TimeoutError(ctx context.Context, lookup string, latest error) error {
	failed, ok := errors.AsType[*CallError](latest)
	if !ok {
		return c.calls.Fail(call.Failure{Method: lookup, Last: c.calls.CheckReachable()}, c.calls.StopReason(ctx))
	}

	f := call.Failure{Method: lookup, Attempts: failed.Attempts, Addresses: failed.Addresses, Last: failed.Last}
	for _, a := range failed.AddressErrors {
		f.AddressErrors = append(f.AddressErrors, call.AddressError(a))
	}
	return c.calls.Fail(f, c.calls.StopReason(ctx))
}

func (c routerCluster) ClosedError(lookup string) error {
	return c.calls.Fail(call.Failure{Method: lookup}, c.calls.CloseReason())
}

func (routerCluster) ErrClosed() error { return ErrClosed }
