package sizing

import (
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stavedb/stave/catalog"
)

func TestRescale_UsesOnlyFinishedPartitionsWithRows(t *testing.T) {
	for _, tt := range []struct {
		name  string
		first int
		sizes []int64
		want  int32
	}{
		{name: "three days", first: -3, sizes: []int64{16, 16, 16}, want: 16},
		{name: "today is unfinished", first: -2, sizes: []int64{16, 16, 16}, want: 4},
		{name: "partitions were created ahead", first: -3, sizes: []int64{16, 16, 16, 1, 1, 1, 1, 1}, want: 16},
		{name: "empty days", first: -9, sizes: []int64{16, 16, 16, 0, 0, 0, 0, 0, 0}, want: 16},
		{name: "only empty days", first: -5, sizes: []int64{0, 0, 0, 0, 0}, want: 4},
		{name: "not reported", first: -7, sizes: []int64{1, 1, 1, Unknown, Unknown, Unknown, Unknown}, want: 4},
		{name: "five weeks count", first: -35, sizes: []int64{8, 8, 8, 1, 1, 1, 1, 1, 1}, want: 8},
		{name: "too long ago", first: -36, sizes: []int64{16, 16, 16}, want: 4},
	} {
		t.Run(tt.name, func(t *testing.T) {
			c := newDailyTable(t)
			c.fillDays(tt.first, tt.sizes...)
			c.wantCount(tt.want)
		})
	}
}

func TestRescale_NeedsAllBucketsOfAPartition(t *testing.T) {
	c := newDailyTable(t)
	for range 7 {
		c.report(c.create(c.today()), mib)
		c.advance(24 * time.Hour)
		c.runLeader()
	}
	c.wantCount(4)
}

func TestRescale_IgnoresTheDailyCycleOfHours(t *testing.T) {
	c := newDailyTable(t, catalog.PropAutoUnit+"=hour")
	for hour := range 3 * hoursPerDay {
		size := int64(4 * mib)
		if isNight := hour%hoursPerDay < 16; isNight {
			size = mib / 4
		}
		c.fill(c.create(noon.Add(time.Duration(hour)*time.Hour).Format("2006010215")), size)
		c.advance(time.Hour)
		c.wantCount(4)
	}
}

func TestRescale_FollowsOneBusyMonth(t *testing.T) {
	c := newDailyTable(t, catalog.PropAutoUnit+"=month")
	c.fill(c.create("202602"), 64*mib)
	c.fill(c.create("202603"), 16*mib)
	c.fill(c.create("202702"), mib)
	c.wantCount(16)
}

func TestRescale_WeighsThePartitionsOfAPeriodBySize(t *testing.T) {
	c := newTestCatalog(t, []string{"region", "dt"}, catalog.PropAutoEnabled+"=true", catalog.PropAutoKey+"=dt")
	addDay := func(offset int) {
		c.fill(c.create("eu", day(offset)), 2*mib)
		c.fill(c.create("asia", day(offset)), 2*mib)
		c.fill(c.create("us", day(offset)), 16*mib)
		c.fill(c.create("moon", day(offset)), 0)
	}

	addDay(0)
	addDay(-1)
	addDay(-2)
	c.wantCount(4)

	addDay(-3)
	c.wantCount(14)
}

func TestRescale_KeepsAManualCountForThreePartitions(t *testing.T) {
	c := newDailyTable(t)
	c.passDays(4, 4, 4, 4)
	c.must(catalog.RescaleTable{Table: path, Buckets: 32})
	c.wantCount(32)

	// This starts an epoch too, but neither ends nor renews the manual rescale.
	c.must(catalog.CreatePartitions{
		Table: path, Specs: []catalog.PartitionSpec{{{Key: "dt", Value: day(10)}}}, Buckets: 5,
	})
	for _, o := range c.passDays(4, 4) {
		c.drop(o) // they count nevertheless
	}
	c.wantCount(32)

	c.passDays(4)
	c.wantCount(4)
}

func TestRescale_ReshardsDoNotEndAManualCount(t *testing.T) {
	c := newDailyTable(t)
	c.passDays(4, 4, 4, 4)
	c.must(catalog.RescaleTable{Table: path, Buckets: 32})
	for offset := range 4 {
		c.fill(c.reshard(offset, 32), 4*mib)
	}
	c.wantCount(32)
}

func TestRescale_ReshardsDoNotExtendAManualCount(t *testing.T) {
	c := newDailyTable(t)
	c.must(catalog.RescaleTable{Table: path, Buckets: 2})
	c.fillDays(-3, 16, 16, 16)
	for offset := -3; offset < 0; offset++ {
		c.fill(c.reshard(offset, 16), 16*mib) // as advised
	}
	c.wantCount(16)
}

func TestRescale_UnknownSizesDoNotEndAManualCount(t *testing.T) {
	c := newDailyTable(t)
	c.passDays(4, 4, 4, 4)
	c.must(catalog.RescaleTable{Table: path, Buckets: 32})
	c.passDays(4, 4, Unknown) // the last one may be empty
	c.wantCount(32)
}

func TestRescale_StaysWithinTheReplicaLimit(t *testing.T) {
	c := newDailyTable(t, catalog.PropReplication+"=3")
	c.must(catalog.SetLimits{Database: "d", Limits: catalog.Limits{Replicas: 32}})
	c.fillDays(-3, 16, 16, 16)
	c.wantCount(10)
	c.create(day(0))
}

func TestRescale_KeepsTheCountIfTheLimitIsBelowTheRange(t *testing.T) {
	c := newDailyTable(t)
	c.must(catalog.SetLimits{Database: "d", Limits: catalog.Limits{Buckets: 6}})
	c.must(catalog.AlterTable{Table: path, Set: propertiesOf([]string{catalog.PropMinBuckets + "=8"})})
	c.wantCount(4)
	c.wantAdvice("allow at most 6; lower the former or raise the latter")
}

func TestRescale_NeedsRoomForAPartition(t *testing.T) {
	c := newDailyTable(t)
	c.fillDays(-3, 1000, 1000, 1000)
	c.must(catalog.SetLimits{Database: "d", Limits: catalog.Limits{Bytes: 16 << 10}})
	c.wantCount(4)
	c.create(day(0))

	c.must(catalog.SetLimits{Database: "d", Limits: catalog.Limits{Bytes: 1}})
	c.wantCount(4)
	if advice := c.view().Review(c.table(), c.now).Advice; !strings.Contains(advice[0], "quota") {
		t.Errorf("advice = %q, want the quota first", advice)
	}

	c.must(catalog.SetLimits{Database: "d", Limits: catalog.Limits{Bytes: mib}})
	c.wantCount(1000)
}

func TestRescale_DoesNotFollowAHotKey(t *testing.T) {
	for siblingBytes, want := range map[int64]int32{1000: 4, mib: 4, 2 * mib: 8} {
		c := newDailyTable(t)
		for offset := -3; offset < 0; offset++ {
			c.report(c.create(day(offset)), 100*mib, siblingBytes, siblingBytes, siblingBytes)
		}
		c.wantCount(want)

		for range 7 {
			siblings := slices.Repeat([]int64{siblingBytes * 4 / int64(want)}, int(want-1))
			c.report(c.create(c.today()), append(siblings, 100*mib)...)
			c.advance(24 * time.Hour)
			c.wantCount(want)
		}
	}
}
