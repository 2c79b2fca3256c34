package history

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/stavedb/stave/admin"
	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/client"
	"github.com/stavedb/stave/cmd/internal/chaos/cluster"
	"github.com/stavedb/stave/internal/testing/tabletserver"
	"github.com/stavedb/stave/routing"
)

// The table of the Appends workload.
const (
	RowTable    = "rows.log"
	RowBuckets  = 3
	RowReplicas = 3
)

// isrTimeout is the time limit for the buckets of a healthy cluster to recover.
const isrTimeout = time.Minute

// CreateRowTable waits for the tablet servers of a new cluster, and creates RowTable on them. It
// does nothing if the cluster has no replicating tablet servers.
func CreateRowTable(ctx context.Context, c *cluster.Cluster, h *History) error {
	if !c.ReplicatesRows() {
		return nil
	}

	s := newSubject(c, h, "log", mix{counts: []int32{RowBuckets}, writePauses: 2, tail: 10})
	err := pollTablets(ctx, c, isrTimeout, func(ctx context.Context, cl *client.Client, started []bool) error {
		if i := slices.Index(started, false); i >= 0 {
			return fmt.Errorf("tablet server %d has not started", i)
		}
		if err := s.create(ctx, cl); err != nil {
			return err
		}
		return s.chooseKeys(ctx, cl)
	})
	if err != nil {
		return fmt.Errorf("create table %s: %w", RowTable, err)
	}

	h.rowTable = s
	return AwaitISR(ctx, c, RowReplicas, isrTimeout)
}

// FinishRowTable writes and reads every bucket of RowTable in a healed cluster, if there is such a table.
func FinishRowTable(ctx context.Context, h *History) error {
	s := h.rowTable
	if s == nil {
		return nil
	}
	return s.finish(ctx, s.writeAll, s.readAll)
}

// chooseKeys gives the subject one writer for each bucket, in the order of the buckets.
func (s *Subject) chooseKeys(ctx context.Context, cl *client.Client) error {
	layout, err := cl.CompleteLayout(ctx, s.table)
	if err != nil {
		return err
	}

	for key := int32(0); len(s.writers) < int(s.counts[0]); key++ {
		route, err := layout.Route(columnsOf(key), new(routing.Scratch))
		if err != nil {
			return err
		}
		if int(route.Bucket) == len(s.writers) {
			s.writers = append(s.writers, s.newWriter(key))
		}
	}
	return nil
}

// AwaitISR waits until every bucket of RowTable has a leader and an ISR of the given size, and is
// not moving. The current process of each member must have registered, so that the ISR reflects
// every disk failure. If the size is 0, it waits until no bucket has a leader.
func AwaitISR(ctx context.Context, c *cluster.Cluster, size int, within time.Duration) error {
	return pollTablets(ctx, c, within, func(ctx context.Context, cl *client.Client, started []bool) error {
		t, _, err := cl.Table(ctx, RowTable)
		if err != nil {
			return err
		}
		if t.Placement == nil {
			return errors.New("the table has no replicas")
		}

		for i, b := range t.Placement.Buckets() {
			isMoving := len(b.Replicas) != RowReplicas
			hasOldMember := slices.ContainsFunc(b.ISR, func(id catalog.ServerID) bool { return !started[id] })
			lacksLeader := size > 0 && b.Leader == catalog.NoServer
			if lacksLeader || len(b.ISR) != size || isMoving || hasOldMember {
				return fmt.Errorf("bucket %d is %+v, want %d started servers in the ISR; started: %v", i, b,
					size, started)
			}
		}
		return nil
	})
}

// AwaitTablets waits until all running tablet servers have registered.
func AwaitTablets(ctx context.Context, c *cluster.Cluster, within time.Duration) error {
	return pollTablets(ctx, c, within, func(_ context.Context, _ *client.Client, started []bool) error {
		for i, id := range c.Tablets() {
			if !started[i] && !c.IsDown(id) {
				return fmt.Errorf("%s has not started", id)
			}
		}
		return nil
	})
}

// pollTablets calls check until it succeeds. The started argument reports which tablet servers had
// registered before the call.
func pollTablets(
	ctx context.Context, c *cluster.Cluster, within time.Duration,
	check func(ctx context.Context, cl *client.Client, started []bool) error,
) error {
	cl, err := c.Client(nil)
	if err != nil {
		return err
	}
	defer func() { _ = cl.Close() }()

	servers := tabletserver.NewClient(c.Dial)
	defer servers.Close()

	started := make([]bool, len(c.Tablets()))
	return cluster.Until(ctx, within, func(ctx context.Context) string {
		for i, id := range c.Tablets() {
			if started[i] || c.IsDown(id) {
				continue
			}

			call, cancel := context.WithTimeout(ctx, time.Second)
			err := servers.Started(call, c.APIAddr(id))
			cancel()
			started[i] = err == nil
		}
		if err := check(ctx, cl, started); err != nil {
			cluster.Sleep(ctx, 200*time.Millisecond) // frequent polls would dominate a simulation
			return err.Error()
		}
		return ""
	})
}

// recoverBuckets delivers the delayed ISR changes of a healed cluster, and waits until every bucket
// has a full ISR.
func recoverBuckets(ctx context.Context, c *cluster.Cluster, h *History) error {
	if !c.ReplicatesRows() {
		return nil
	}

	err := pollTablets(ctx, c, isrTimeout, func(ctx context.Context, _ *client.Client, _ []bool) error {
		return c.DeliverISRChanges(ctx)
	})
	if err != nil {
		return fmt.Errorf("the buckets did not recover: %w", err)
	}

	if err := OperatorOf(c, h).awaitRegistered(ctx); err != nil {
		return fmt.Errorf("the buckets did not recover: %w", err)
	}

	if c.Counts()["new-group"] > 0 {
		if err := finishForeignRestore(ctx, c, h); err != nil {
			return fmt.Errorf("the buckets did not recover: %w", err)
		}
	}

	if err := AwaitISR(ctx, c, RowReplicas, isrTimeout); err != nil {
		return fmt.Errorf("the buckets did not recover: %w", err)
	}
	return nil
}

// finishForeignRestore takes the steps that a restore may leave to the operator. After a recovery from quorum loss, an
// earlier backup is from another Raft group. Its restore has a long grace period, and cannot rely on the state that it
// replaces.
func finishForeignRestore(ctx context.Context, c *cluster.Cluster, h *History) error {
	return pollTablets(ctx, c, recoverTimeout, func(ctx context.Context, cl *client.Client, _ []bool) error {
		table, _, err := cl.Table(ctx, RowTable)
		if err != nil {
			return err
		}
		if err := OperatorOf(c, h).recoverIfStranded(ctx, cl); err != nil {
			return err
		}

		for i, b := range table.Placement.Buckets() {
			if b.Leader == catalog.NoServer {
				return fmt.Errorf("bucket %d is %+v, want a leader", i, b)
			}

			// A bucket that was moving has kept its old and its new replicas, and the restore has forgotten the move.
			if len(b.Replicas) > RowReplicas {
				_, err := admin.New(cl).Rebalance(ctx, admin.RebalanceOptions{})
				return errors.Join(fmt.Errorf("bucket %d is %+v, want %d replicas", i, b, RowReplicas), err)
			}
		}
		return nil
	})
}
