package sizing

import (
	"slices"
	"testing"
	"time"

	"github.com/stavedb/stave/catalog"
)

// A majority of the days was needed for a rescale, so the weekends kept a table at one bucket.
func TestRescale_FollowsTheWeekdays(t *testing.T) {
	c := newDailyTable(t)
	c.passDays(1, 1, 1, 1, 1, 1, 1)
	c.wantCount(1)

	c.passDays(20, 20, 20, 20, 20)
	for range 10 {
		c.wantCount(20)
		c.passDays(1, 1)
		c.wantCount(20)
		c.passDays(20, 20, 20, 20, 20)
	}
}

// The count followed each peak up and down, too late for both.
func TestRescale_KeepsTheCountThroughAMonthlyPeak(t *testing.T) {
	for _, busyDays := range []int{2, 6} {
		c := newDailyTable(t)
		for range 12 {
			c.passDays(slices.Repeat([]int64{4}, 30-busyDays)...)
			c.passDays(slices.Repeat([]int64{16}, busyDays)...)
		}

		c.wantCount(16)
		if rescales := len(c.table().History) - 1; rescales != 1 {
			t.Errorf("%d busy days a month caused %d rescales, want 1", busyDays, rescales)
		}
	}
}

// Partitions that had lost their rows counted as small ones, and 20 buckets became 1.
func TestRescale_RemembersRowsThatWereRemoved(t *testing.T) {
	for name, remove := range map[string]func(*testCatalog, catalog.ObjectRef){
		"shrunk":  func(c *testCatalog, o catalog.ObjectRef) { c.fill(o, 1000) },
		"emptied": func(c *testCatalog, o catalog.ObjectRef) { c.fill(o, 0) },
		"dropped": (*testCatalog).drop,
		"shrunk under a new leader": func(c *testCatalog, _ catalog.ObjectRef) {
			c.sizes = Sizes{}
			for o := range c.view().objects(c.table()) {
				c.runLeader()
				c.fill(o.ref(), 1000)
			}
		},
	} {
		t.Run(name, func(t *testing.T) {
			c := newDailyTable(t)
			for i := range 2 * windowDays {
				remove(c, c.passDays(20)[0])
				if i >= 2 {
					c.wantCount(20)
				}
			}
		})
	}
}

// Nothing says how large the partitions from before the target have been.
func TestRescale_DoesNotTrustLateMeasurements(t *testing.T) {
	c := newDailyTable(t)
	c.fillDays(-10, 1, 1, 1, 1, 1, 1, 1, 1, 1, 1)
	c.wantCount(4)

	c.passDays(1, 1)
	c.wantCount(4)

	c.passDays(1)
	c.wantCount(1)
}

// A nightly job loads each partition after its day, and the partition expires on the next day.
func TestRescale_CountsRowsThatArriveLate(t *testing.T) {
	c := newDailyTable(t)
	yesterday := c.passDays(0)[0]
	for range 10 {
		c.fill(yesterday, 20*mib)
		c.runLeader()

		today := c.passDays(1)[0]
		c.drop(yesterday)
		yesterday = today
	}

	c.wantCount(20)
	if len(c.records) != 11 {
		t.Errorf("11 days added %d entries to the log, want one each", len(c.records))
	}
}

func TestRescale_KeepsTheCountThroughAPause(t *testing.T) {
	c := newDailyTable(t)
	c.passDays(20, 20, 20, 20, 20, 1, 1)
	c.passDays(make([]int64, 2*windowDays)...)
	c.passDays(1, 1, 20, 20)
	if rescales := len(c.table().History) - 1; rescales != 1 {
		t.Errorf("the history is %+v, want one rescale", c.table().History)
	}
}

func TestRecordPeriods_RecordsEachPeriodOnce(t *testing.T) {
	const days = 2 * windowDays
	c := newDailyTable(t)
	for range days {
		o := c.passDays(4)[0]
		c.fill(o, 4*mib+mib/4) // the last rows
		c.advance(time.Second)
		c.runLeader()
	}

	for _, r := range c.records {
		if len(r.Sizes) != 1 {
			t.Fatalf("an entry is %+v, want one size", r)
		}
	}
	if kept := len(c.table().PeriodSizes); len(c.records) != days || kept != windowDays {
		t.Errorf("%d sizes entered the log and %d are kept, want %d and %d", len(c.records), kept, days, windowDays)
	}
}

func TestRecordPeriods_WaitsForRoom(t *testing.T) {
	c := newDailyTable(t)
	c.fillDays(-1, 4)
	c.must(catalog.SetLimits{Database: "d", Limits: catalog.Limits{Bytes: 1}})
	c.runLeader() // fails if a command is rejected

	c.must(catalog.SetLimits{Database: "d", Limits: catalog.Limits{Bytes: mib}})
	c.runLeader()
	if len(c.records) != 1 {
		t.Errorf("the log has %+v, want one entry", c.records)
	}
}
