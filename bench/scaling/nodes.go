package scaling

import (
	"context"
	"errors"
	"fmt"
	"time"

	pb "github.com/stavedb/stave/api/stave/v1"
	"github.com/stavedb/stave/bench/cluster"
	"github.com/stavedb/stave/bench/load"
)

// callColumns are the columns of one kind of call: the throughput, and the CPU time per call on the
// leader and on one other node.
type callColumns struct{ rate, leader, other Column }

func columnsOf(call string) callColumns {
	return callColumns{
		rate:   Column{Name: call + "s/s", Kind: Rate},
		leader: Column{Name: "leader µs/" + call, Kind: Cost},
		other:  Column{Name: "other µs/" + call, Kind: Cost},
	}
}

var (
	writes     = columnsOf("write")
	reads      = columnsOf("read")
	staleReads = columnsOf("stale read")

	// NodeColumns are the columns that Nodes reports.
	NodeColumns = []Column{
		writes.rate, writes.leader, writes.other, reads.rate, reads.leader, reads.other,
		staleReads.rate, staleReads.other, emptyMemory,
	}
	emptyMemory = Column{Name: "MB empty", Kind: Cost}
)

// Nodes measures an empty cluster of the given shape. The point's size is the number of nodes.
// Reads go to a non-voter if there is one, and to a follower otherwise.
func (o Options) Nodes(ctx context.Context, shape cluster.Shape) Point {
	return o.measure(ctx, shape.Voters+shape.Readers, shape, settle, recordResident(emptyMemory), measureCalls)
}

func measureCalls(ctx context.Context, b *testbed) (err error) {
	leader, err := b.Leader(ctx)
	if err != nil {
		return err
	}

	other := len(b.Endpoints()) - 1 // non-voters come last
	if other == leader {
		other = 0
	}

	value := make([]byte, 200)
	err = b.measureCosts(ctx, writes, leader, other, func(ctx context.Context, caller, _ int) error {
		_, err := b.client.Put(ctx, fmt.Sprint("k", caller), value)
		return err
	})
	if err != nil {
		return err
	}

	conn, err := b.dial(other) // the client would choose the node itself
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, conn.Close()) }()

	read := func(level pb.ConsistencyLevel) load.Op {
		return func(ctx context.Context, _, _ int) error {
			_, err := pb.NewKVClient(conn).Get(ctx, &pb.GetRequest{Key: "k0", Consistency: &pb.Consistency{Level: level}})
			return err
		}
	}

	linearizable := read(pb.ConsistencyLevel_CONSISTENCY_LEVEL_LINEARIZABLE)
	if err := b.measureCosts(ctx, reads, leader, other, linearizable); err != nil {
		return err
	}
	return b.measureCosts(ctx, staleReads, leader, other, read(pb.ConsistencyLevel_CONSISTENCY_LEVEL_STALE))
}

// measureCosts measures one kind of call. It has no warm-up, so that the CPU time and the calls cover the
// same period.
func (b *testbed) measureCosts(ctx context.Context, c callColumns, leader, other int, op load.Op) error {
	before, err := b.CPUTime()
	if err != nil {
		return err
	}

	r, err := b.run(ctx, 0, op)
	if err != nil {
		return fmt.Errorf("%s: %w", c.rate.Name, err)
	}

	after, err := b.CPUTime()
	if err != nil {
		return err
	}

	perCall := func(node int) float64 {
		return float64(after[node]-before[node]) / float64(time.Microsecond) / float64(len(r.Latencies))
	}
	v := b.point.Values
	v[c.rate] = r.PerSecond()
	v[c.leader] = perCall(leader)
	v[c.other] = perCall(other)
	return nil
}
