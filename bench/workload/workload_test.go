package workload

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/google/go-cmp/cmp"

	"github.com/stavedb/stave/bench/cluster"
)

// The gap is the longest pause that ends after the fault. A write that started before the fault is
// not evidence of a recovery.
func TestAcks(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var a acks
		write := func(d time.Duration) {
			started := time.Now()
			time.Sleep(d)
			a.add(started)
		}

		write(0)
		write(9 * time.Second)
		failed := time.Now().Add(time.Millisecond)
		write(time.Second)
		write(3 * time.Second)
		write(time.Second)
		if got := a.longestGap(failed); got != 3*time.Second {
			t.Errorf("gap is %s, want 3s", got)
		}

		if got := a.startedAfter(failed); got != 2 {
			t.Errorf("%d writes started after the fault, want 2", got)
		}
	})
}

// An outage lasts until the last client has recovered.
func TestClientAcks(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := make(clientAcks, 3)
		write := func(times int, clients ...int) {
			for range times {
				time.Sleep(writeEvery)
				for _, i := range clients {
					c[i].add(time.Now())
				}
			}
		}

		write(1, 0, 1, 2)
		failed := time.Now()
		write(steadyWrites, 0, 2)
		if c.isSteadySince(failed) {
			t.Error("writes are steady although one client has not recovered")
		}

		write(steadyWrites, 0, 1, 2)
		if !c.isSteadySince(failed) {
			t.Error("writes are not steady although all clients have recovered")
		}
		if got, want := c.longestGap(failed), (steadyWrites+1)*writeEvery; got != want {
			t.Errorf("gap is %s, want %s", got, want)
		}
	})
}

// The countdown completes when the last watcher has seen the change.
func TestCountdown(t *testing.T) {
	var c countdown
	all := c.expect(2)
	c.countDelivery()
	select {
	case <-all:
		t.Fatal("the countdown completed after one of two watchers")
	default:
	}
	c.countDelivery()
	<-all
}

// A snapshot counts only if it started after the measurement did, and is no longer being written.
func TestAllSnapshotted(t *testing.T) {
	type files = map[string]time.Time
	now := time.Now()
	complete := now.Add(-snapshotIdle)
	before := []files{{"old": now.Add(-time.Hour)}, {}}
	for _, c := range []struct {
		name  string
		after []files
		want  bool
	}{
		{"every node", []files{{"new": complete}, {"new": complete}}, true},
		{"one node", []files{{"new": complete}, {}}, false},
		{"started earlier", []files{{"old": complete}, {"new": complete}}, false},
		{"still being written", []files{{"new": complete}, {"new": now}}, false},
	} {
		if got := allSnapshotted(before, c.after, now); got != c.want {
			t.Errorf("%s: allSnapshotted() = %t, want %t", c.name, got, c.want)
		}
	}
}

// Peers are measured with both topologies and Stave with its default one, and the systems take
// turns at each size.
func TestRunner_Keys(t *testing.T) {
	r := Runner{Systems: []cluster.Kind{cluster.Stave, cluster.Etcd}, Scale: Scale{Callers: []int{2, 3}}}
	var got []string
	for _, k := range r.keys(Workload{Name: "w", systems: everySystem, sizes: []int{1}, topologies: true}) {
		got = append(got, k.String())
	}
	want := []string{"w-2-stave", "w-2-etcd-leader", "w-2-etcd-spread", "w-3-stave", "w-3-etcd-leader", "w-3-etcd-spread"}
	if diff := cmp.Diff(want, got); diff != "" {
		t.Errorf("keys differ (-want +got):\n%s", diff)
	}
}
