package raftnode

import (
	"errors"
	"math"
	"testing"
	"time"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/internal/base/codec"
	"github.com/stavedb/stave/internal/testing/testkit"
)

// Every node reports the activity of all members. Writes and elections are the same for all
// members, while reads are counted per member.
func TestNode_QueryActivity(t *testing.T) {
	testkit.Slow(t)
	inBubble(t, func(t *testing.T) {
		c := newCluster(t, 3, nil)
		l := c.leader()
		c.converge()
		time.Sleep(2 * ActivityInterval)
		c.writeKeys(l, "key", 7)
		l.Monitor().CountReads(15)
		time.Sleep(2 * ActivityInterval)
		got := c.followers()[0].Monitor().QueryActivity(t.Context())
		for id, a := range got {
			var writes, reads, elections uint32
			for _, i := range a.Intervals[1:] { // the cluster was bootstrapped during the first interval
				writes += i.Writes
				reads += i.Reads
				elections += i.Elections
			}

			wantReads := uint32(0)
			if id == l.cfg.ID {
				wantReads = 15
			}
			if len(a.Intervals) < 3 || writes < 7 || reads != wantReads || elections != 0 ||
				a.End%catalog.Millis(ActivityInterval.Milliseconds()) != 0 || a.DiskSize == 0 || len(a.Health) != 0 {
				t.Errorf("%s has unexpected activity: %d writes, %d reads, %d elections in %+v", id, writes, reads, elections, a)
			}
		}

		if len(got) != 3 {
			t.Errorf("QueryActivity returned an unexpected number of members: %d", len(got))
		}

		away := c.followers()[0]
		c.isolate(away.cfg.ID)
		if _, ok := l.Monitor().QueryActivity(t.Context())[away.cfg.ID]; ok {
			t.Error("QueryActivity returned an entry for an unreachable member")
		}
		c.net.HealAll()
	})
}

// A node retains one hour of activity and never modifies a slice that it has returned.
func TestActivity_Add(t *testing.T) {
	var a activity
	a.add(1, Interval{Writes: 1})
	before := a.now.Intervals
	for i := range activityKept {
		a.add(catalog.Millis(i), Interval{Writes: 2})
	}
	if len(a.now.Intervals) != activityKept || a.now.Intervals[0].Writes != 2 || before[0].Writes != 1 {
		t.Errorf("got %d intervals starting with %+v, and the previously returned slice is %+v; "+
			"want the oldest interval dropped and the previous slice unchanged",
			len(a.now.Intervals), a.now.Intervals[0], before)
	}
}

func TestTotals_Since(t *testing.T) {
	was := totals{incarnation: catalog.Incarnation{Number: 1}, revision: 100, epoch: 3, reads: 5}
	for name, tt := range map[string]struct {
		now  totals
		want Interval
	}{
		"counted":  {totals{was.incarnation, 110, 4, 7}, Interval{Writes: 10, Reads: 2, Elections: 1}},
		"restored": {totals{catalog.Incarnation{Number: 2}, 500, 9, 6}, Interval{Reads: 1}},
		"bounded":  {totals{was.incarnation, math.MaxInt64, 3, 5}, Interval{Writes: math.MaxUint32}},
	} {
		if got := tt.now.subtract(was); got != tt.want {
			t.Errorf("%s: subtract() = %+v, want %+v", name, got, tt.want)
		}
	}
}

func TestUntilNext(t *testing.T) {
	for after, want := range map[time.Duration]time.Duration{
		0: 10 * time.Second, 4 * time.Second: 6 * time.Second, 9 * time.Second: 11 * time.Second,
	} {
		if got := untilNext(time.Unix(1_000_000, 0).Add(after)); got != want {
			t.Errorf("untilNext at %s past an interval boundary = %s, want %s", after, got, want)
		}
	}
}

func TestActivity_EncodingLimits(t *testing.T) {
	for _, tt := range []struct {
		intervals, issues int
		want              error
	}{
		{activityKept, maxIssues, nil},
		{activityKept + 1, 0, codec.ErrLimit},
		{0, maxIssues + 1, codec.ErrLimit},
	} {
		a := Activity{Intervals: make([]Interval, tt.intervals), Health: make([]HealthIssue, tt.issues)}
		if _, err := codec.Marshal(&a); !errors.Is(err, tt.want) {
			t.Errorf("Marshal with %d intervals and %d issues = %v, want %v", tt.intervals, tt.issues, err, tt.want)
		}
	}
}
