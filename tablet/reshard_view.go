package tablet

import (
	"context"
	"fmt"
	"maps"
	"time"

	"golang.org/x/sync/semaphore"

	pb "github.com/stavedb/stave/api/stave/v1"
	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/internal/protocol/wire"
	"github.com/stavedb/stave/routing"
)

// viewLifetime is how long a successorView is used before it is read again.
const viewLifetime = time.Second

// successorView is what the cluster has said about a reshard. It is immutable.
type successorView struct {
	// readTime is when the request was sent.
	readTime time.Time
	layout   *routing.Layout
	target   *routing.LayoutPartition
	copies   []catalog.BucketCopy
	// rate is catalog.Limits.ReshardRate.
	rate int64
	// samplesOnly is catalog.Reshard.SamplesOnly.
	samplesOnly bool
}

// successorViews shares the views between the buckets of a server, so that the requests do not grow with their number.
type successorViews struct {
	*core
	// reading protects latest, and is held during a request.
	reading *semaphore.Weighted
	latest  map[catalog.ObjectRef]*successorView
}

func newSuccessorViews(c *core) *successorViews {
	return &successorViews{core: c, reading: semaphore.NewWeighted(1), latest: map[catalog.ObjectRef]*successorView{}}
}

// recent returns a view that is at most viewLifetime old.
func (vs *successorViews) recent(ctx context.Context, successor catalog.ObjectRef) (*successorView, error) {
	return vs.after(ctx, successor, time.Now().Add(-viewLifetime))
}

// after returns a view that includes all changes up to the given time.
func (vs *successorViews) after(ctx context.Context, successor catalog.ObjectRef, t time.Time) (*successorView, error) {
	if err := vs.reading.Acquire(ctx, 1); err != nil {
		return nil, err
	}
	defer vs.reading.Release(1)

	if view := vs.latest[successor]; view != nil && view.readTime.After(t) {
		return view, nil
	}

	view, err := vs.read(ctx, successor)
	if err != nil {
		return nil, fmt.Errorf("read the successor: %w", err)
	}

	maps.DeleteFunc(vs.latest, func(_ catalog.ObjectRef, old *successorView) bool {
		return time.Since(old.readTime) > viewLifetime
	})
	vs.latest[successor] = view
	return view, nil
}

func (vs *successorViews) read(ctx context.Context, successor catalog.ObjectRef) (*successorView, error) {
	ctx, cancel := context.WithTimeout(ctx, vs.cfg.TTL)
	defer cancel()

	view := &successorView{readTime: time.Now()}
	req := &pb.GetSuccessorRequest{ServerId: int32(vs.cfg.ID), TableId: uint64(successor.Table), CompactSchemas: true}
	if successor.Partition.Set {
		req.PartitionId = new(uint64(successor.Partition.V))
	}
	res, err := pb.NewPlacementClient(vs.client).GetSuccessor(ctx, req)
	if err != nil {
		return nil, err
	}

	view.layout, err = successorLayout(res)
	if err != nil {
		return nil, err
	}
	view.target = view.layout.Known()[0]
	view.rate = int64(res.GetReshardRate())
	view.samplesOnly = res.GetSamplesOnly()
	for _, c := range res.GetCopies() {
		view.copies = append(view.copies, wire.BucketCopyFromProto(c))
	}
	return view, nil
}

func successorLayout(res *pb.GetSuccessorResponse) (*routing.Layout, error) {
	table, err := wire.TableFromProto(res.GetTable())
	if err != nil {
		return nil, err
	}

	var partitions []*catalog.Partition
	if res.GetPartition() != nil {
		partitions = append(partitions, wire.PartitionFromProto(res.GetPartition()))
	}

	var servers []*catalog.Server
	for _, message := range res.GetServers() {
		server, err := wire.ServerFromProto(message)
		if err != nil {
			return nil, err
		}
		servers = append(servers, server)
	}
	return routing.NewLayout(catalog.Incarnation{}, 0, table, partitions, servers)
}

// replicas returns how often the successor writes each row.
func (v *successorView) replicas() int64 { return int64(max(v.layout.Table().Replication, 1)) }
