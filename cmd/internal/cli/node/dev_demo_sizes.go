package node

import (
	"context"
	"errors"
	"log/slog"
	"math"
	"sync/atomic"
	"time"

	pb "github.com/stavedb/stave/api/stave/v1"
	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/client"
	"github.com/stavedb/stave/internal/base/platform"
	"github.com/stavedb/stave/tablet"
)

// The growing table has outgrown its last count, so the leader rescales it. One of its days had a hot key, which causes
// advice.
const (
	growingTable  = "demo.clicks"
	growingTarget = "256MiB"
	growingDays   = 30

	firstDayBytes = 490 << 20
	dailyGrowth   = 1.05

	hotDay    = 19
	hotBucket = 2
	hotFactor = 6

	// sampleBucketBytes is the mean size of the buckets of the other sample tables.
	sampleBucketBytes = 48 << 20

	day = 24 * time.Hour
)

// demoStore stores no rows, but reports sizes as if the sample tables had some. All tablet servers share it.
type demoStore struct {
	tablet.SharedStore
	tablet.ClaimDirectory

	// firstDay is the date of the growing table's first partition. It is nil until that table has been loaded.
	firstDay atomic.Pointer[time.Time]
}

// Size implements tablet.Sizer.
func (s *demoStore) Size(r tablet.Replica) (bytes int64, ok bool) {
	switch r.Table {
	case growingTable:
		return s.growingSize(r)
	case demoTable, demoCustomers:
		return int64(sampleBucketBytes * skewOf(r)), true
	}
	return 0, true
}

func (s *demoStore) growingSize(r tablet.Replica) (bytes int64, ok bool) {
	first := s.firstDay.Load()
	date, err := time.Parse(time.DateOnly, r.Partition)
	if first == nil || err != nil {
		return 0, false
	}

	index := int(date.Sub(*first) / day)
	dayBytes := firstDayBytes * math.Pow(dailyGrowth, float64(min(index, growingDays-1)))
	finished := min(max(time.Since(date).Hours()/day.Hours(), 0), 1)

	size := finished * dayBytes / float64(r.Count) * skewOf(r)
	if index == hotDay && r.Bucket.Bucket == hotBucket {
		size *= hotFactor
	}
	return int64(size), true
}

// skewOf returns the factor by which a bucket differs from the mean of its partition.
func skewOf(r tablet.Replica) float64 {
	const amplitude = 0.15
	angle := 2 * math.Pi * float64(r.Bucket.Bucket) / float64(r.Count)
	phase := float64(r.Bucket.Partition % 360) // routing.NoPartition is too large to add to an angle
	return 1 + amplitude*math.Sin(angle+phase)
}

// loadGrowingTable creates the table with its past partitions unless it exists, and lets the store report their sizes.
func loadGrowingTable(ctx context.Context, c *client.Client, store *demoStore) (*catalog.Table, error) {
	t, _, err := c.Table(ctx, growingTable)
	isNew := errors.Is(err, catalog.ErrTableNotExist)
	if isNew {
		t, err = createGrowingTable(ctx, c)
	}
	if err != nil {
		return nil, err
	}

	first := time.UnixMilli(int64(t.CreateTime)).UTC().Truncate(day).AddDate(0, 0, -growingDays)
	store.firstDay.Store(&first)
	if !isNew {
		return t, nil
	}

	days := func(from, end int) catalog.Command {
		cmd := catalog.CreatePartitions{Table: growingTable}
		for i := from; i < end; i++ {
			value := first.AddDate(0, 0, i).Format(time.DateOnly)
			cmd.Specs = append(cmd.Specs, catalog.PartitionSpec{{Key: "dt", Value: value}})
		}
		return cmd
	}
	for _, cmd := range []catalog.Command{
		days(0, 10),
		catalog.RescaleTable{Table: growingTable, Buckets: 3},
		days(10, 16),
		catalog.RescaleTable{Table: growingTable, Buckets: 4},
		days(16, growingDays),
	} {
		if _, err := c.Do(ctx, cmd); err != nil {
			return nil, err
		}
	}
	return t, nil
}

func createGrowingTable(ctx context.Context, c *client.Client) (*catalog.Table, error) {
	if _, err := c.Do(ctx, catalog.CreateDatabase{Name: "demo", IfNotExists: true}); err != nil {
		return nil, err
	}

	_, err := c.Do(ctx, catalog.CreateTable{
		Table: growingTable, PartitionKeys: []string{"dt"}, BucketKeys: []string{"user_id"},
		Columns: []catalog.NewColumn{
			{Name: "user_id", Type: "BIGINT"}, {Name: "url", Type: "STRING"}, {Name: "dt", Type: "STRING"},
		},
		Buckets: catalog.Some[int32](2), ReplicationFactor: 2,
		Properties: []catalog.Property{
			{Key: catalog.PropAutoUnit, Value: "DAY"},
			{Key: catalog.PropAutoFormat, Value: "yyyy-MM-dd"},
			{Key: catalog.PropAutoRetention, Value: "60"},
			{Key: catalog.PropTargetSize, Value: growingTarget},
			{Key: catalog.PropMaxBuckets, Value: "32"},
		},
	})
	if err != nil {
		return nil, err
	}

	t, _, err := c.Table(ctx, growingTable)
	return t, err
}

// startSchedule enables automatic partitioning of the growing table once its sizes have been reported. The leader then
// rescales the table before it creates today's partition, which would otherwise keep the old count.
func startSchedule(ctx context.Context, c *client.Client, log *slog.Logger) {
	const pollInterval = 250 * time.Millisecond
	for platform.Sleep(ctx, pollInterval) == nil {
		isDone, err := tryStartSchedule(ctx, c)
		if isDone || errors.Is(err, catalog.ErrTableNotExist) {
			return
		}
		if err != nil {
			log.Debug("the demo cannot enable automatic partitioning, retrying", "error", err)
		}
	}
}

func tryStartSchedule(ctx context.Context, c *client.Client) (isDone bool, err error) {
	size, err := pb.NewCatalogClient(c).GetTableSize(ctx, &pb.GetTableSizeRequest{Table: growingTable})
	if err != nil || size.GetUnknownBuckets() > 0 {
		return false, err
	}

	_, err = c.Do(ctx, catalog.AlterTable{
		Table: growingTable, Set: []catalog.Property{{Key: catalog.PropAutoEnabled, Value: "true"}},
	})
	return err == nil, err
}
