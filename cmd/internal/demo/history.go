package demo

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

// The table clicks has no rows. It seems to have outgrown its last count, so the leader rescales it.
const (
	clicks        = "demo.clicks"
	clicksComment = "The past days and all sizes of this table are made up. It has no rows."
	clicksTarget  = "256MiB"
	clicksDays    = 30

	firstDayBytes = 490 << 20
	dailyGrowth   = 1.05

	day = 24 * time.Hour
)

// history makes up a month of growth for clicks, because a demo cannot wait that long.
type history struct {
	// firstDay is the date of the first partition. It is nil until the table has been created.
	firstDay atomic.Pointer[time.Time]
}

// size is like tablet.Sizer.Size, for a bucket of clicks.
func (h *history) size(r tablet.Replica) (bytes int64, ok bool) {
	first := h.firstDay.Load()
	date, err := time.Parse(time.DateOnly, r.Partition)
	if first == nil || err != nil {
		return 0, false
	}

	index := int(date.Sub(*first) / day)
	dayBytes := firstDayBytes * math.Pow(dailyGrowth, float64(min(index, clicksDays-1)))
	finished := min(max(time.Since(date).Hours()/day.Hours(), 0), 1)

	return int64(finished * dayBytes / float64(r.Count) * skewOf(r)), true
}

// skewOf returns the factor by which a bucket differs from the mean of its partition.
func skewOf(r tablet.Replica) float64 {
	const amplitude = 0.15
	angle := 2 * math.Pi * float64(r.Bucket.Bucket) / float64(r.Count)
	phase := float64(r.Bucket.Partition % 360) // routing.NoPartition is too large to add to an angle
	return 1 + amplitude*math.Sin(angle+phase)
}

// create creates the table with its past partitions.
func (h *history) create(ctx context.Context, c *client.Client) error {
	first := time.Now().UTC().Truncate(day).AddDate(0, 0, -clicksDays)
	h.firstDay.Store(&first)

	days := func(from, end int) catalog.Command {
		cmd := catalog.CreatePartitions{Table: clicks}
		for i := from; i < end; i++ {
			cmd.Specs = append(cmd.Specs, daySpec(first.AddDate(0, 0, i).Format(time.DateOnly)))
		}
		return cmd
	}
	table := catalog.CreateTable{
		Table: clicks, Comment: clicksComment, PartitionKeys: []string{"dt"}, BucketKeys: []string{"user_id"},
		Columns: []catalog.NewColumn{
			{Name: "user_id", Type: "BIGINT"}, {Name: "url", Type: "STRING"}, {Name: "dt", Type: "STRING"},
		},
		Buckets: catalog.Some[int32](2), ReplicationFactor: replicationFactor,
		Properties: []catalog.Property{
			{Key: catalog.PropAutoUnit, Value: "DAY"},
			{Key: catalog.PropAutoFormat, Value: "yyyy-MM-dd"},
			{Key: catalog.PropAutoRetention, Value: "60"},
			{Key: catalog.PropTargetSize, Value: clicksTarget},
			{Key: catalog.PropMaxBuckets, Value: "32"},
		},
	}
	return doAll(ctx, c,
		table,
		days(0, 10),
		catalog.RescaleTable{Table: clicks, Buckets: 3},
		days(10, 16),
		catalog.RescaleTable{Table: clicks, Buckets: 4},
		days(16, clicksDays),
	)
}

// startSchedule enables automatic partitioning of clicks once its sizes have been reported. The leader then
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
	size, err := pb.NewCatalogClient(c).GetTableSize(ctx, &pb.GetTableSizeRequest{Table: clicks})
	if err != nil || size.GetUnknownBuckets() > 0 {
		return false, err
	}

	_, err = c.Do(ctx, catalog.AlterTable{
		Table: clicks, Set: []catalog.Property{{Key: catalog.PropAutoEnabled, Value: "true"}},
	})
	return err == nil, err
}
