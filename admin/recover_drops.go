package admin

import (
	"context"
	"fmt"
	"slices"

	pb "github.com/stavedb/stave/api/stave/v1"
	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/client"
	"github.com/stavedb/stave/internal/base/plural"
	"github.com/stavedb/stave/internal/protocol/autopartition"
)

// dropExpired drops the partitions that have expired on schedule since the restored state: their rows are deleted, and
// they are older than their retention. That loss was intended, so it needs no consent. It returns a transient error if
// it has dropped any.
func (a *Admin) dropExpired(ctx context.Context, withoutCopy []*pb.Bucket, now catalog.Millis) error {
	deleted := map[string][]*pb.Bucket{}
	var tables []string
	for _, b := range withoutCopy {
		if b.PartitionId == nil || b.GetState().GetRecovery() != pb.Recovery_RECOVERY_MANUAL {
			continue
		}
		if deleted[b.GetTable()] == nil {
			tables = append(tables, b.GetTable())
		}
		deleted[b.GetTable()] = append(deleted[b.GetTable()], b)
	}

	dropped := 0
	for _, table := range tables {
		n, err := a.dropExpiredOf(ctx, table, deleted[table], now)
		if err != nil {
			return err
		}
		dropped += n
	}

	if dropped > 0 {
		return notYet("expired partitions were dropped")
	}
	return nil
}

func (a *Admin) dropExpiredOf(
	ctx context.Context,
	table string,
	buckets []*pb.Bucket,
	now catalog.Millis,
) (int, error) {
	t, _, err := a.client.Table(ctx, table)
	if err != nil || !t.AutoPartitioned() {
		return 0, err
	}
	schedule, err := autopartition.NewStrategy(t)
	if err != nil {
		return 0, err
	}

	counts := map[uint64]int32{}
	for _, b := range buckets {
		counts[b.GetPartitionId()]++
	}

	// The buckets of a partition are consecutive.
	buckets = slices.CompactFunc(buckets, func(x, y *pb.Bucket) bool { return x.GetPartitionId() == y.GetPartitionId() })
	dropped := 0
	for _, b := range buckets {
		if !schedule.HasExpired(b.GetPartition(), now) {
			continue
		}

		// A deletion covers all buckets. If it does not, a disk was lost, and the other buckets still have rows.
		row, _, err := a.client.Partition(ctx, table, b.GetPartition())
		if err != nil {
			return dropped, err
		}
		if int(counts[b.GetPartitionId()]) < row.Partition.Placement.Len() {
			continue
		}

		ids := []catalog.PartitionID{catalog.PartitionID(b.GetPartitionId())}
		if _, err := a.client.Do(ctx, catalog.DropPartitions{Table: table, IDs: ids, IfExists: true}); err != nil {
			return dropped, err
		}
		a.reportf("dropped partition '%s' of %s again, which has expired since the restored state", b.GetPartition(), table)
		dropped++
	}
	return dropped, nil
}

// reportHeld names the drops that a restore has repeated, although they may have been undone since.
func (a *Admin) reportHeld(ctx context.Context) error {
	chunks, err := retryValue(ctx, a, "list the drops", func(ctx context.Context) ([]*pb.ListDroppedResponse, error) {
		all := &pb.ListDroppedRequest{}
		return client.Collect[pb.ListDroppedResponse](ctx, a.client, pb.Catalog_ListDropped_FullMethodName, all)
	})
	if err != nil {
		return err
	}

	var held []*pb.WaitingObject
	for _, chunk := range chunks {
		held = append(held, chunk.GetObjects()...)
	}
	held = slices.DeleteFunc(held, func(o *pb.WaitingObject) bool { return !o.GetIsHeld() })
	if len(held) > 0 {
		a.reportf("the restored state has %s that may have been undone since, such as that of %s; "+
			"their rows are kept until you run 'stave undrop' or 'stave purge'",
			plural.Count(len(held), "drop"), describeWaiting(held[0]))
	}
	return nil
}

func describeWaiting(o *pb.WaitingObject) string {
	switch {
	case o.GetPartition() != "":
		return fmt.Sprintf("partition '%s' of table %s", o.GetPartition(), o.GetTable())
	case o.GetTable() != "":
		return "table " + o.GetTable()
	}
	return "database " + o.GetDatabase()
}
