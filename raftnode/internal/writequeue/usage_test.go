package writequeue

import (
	"fmt"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stavedb/stave/internal/base/latency"
)

// A call that takes several entries, or whose last commands time out, still has all of its time in one phase or another.
func TestCall_TimesAddUp(t *testing.T) {
	for name, timeout := range map[string]time.Duration{"executed": time.Minute, "dropped": 50 * time.Millisecond} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				const commands = 300
				l := newLeader(t)
				l.syncTime = 7 * time.Millisecond
				w := &writer{leader: l, name: "bulk", client: 1}

				start := time.Now()
				w.send(commands, timeout)
				outcomes := w.wait()

				got := w.calls[0].Times()
				if took := time.Since(start); got.Queue+got.Replication+got.Apply != took {
					t.Errorf("Times() = %+v, want a sum of %s", got, took)
				}
				if want := time.Duration(outcomes.executed) * commandTime; got.Apply != want {
					t.Errorf("Times().Apply = %s, want %s", got.Apply, want)
				}
				if got.Replication == 0 || got.Replication%l.syncTime != 0 {
					t.Errorf("Times().Replication = %s, want %s for each entry", got.Replication, l.syncTime)
				}
				if total := l.recorder.Load().Total; total.Commands != commands || total.Times.Apply != commands*got.Apply {
					t.Errorf("the total is %+v, want %d commands with the times %+v", total, commands, got)
				}
			})
		})
	}
}

func TestRecorder_ReportsFewOfManyAccounts(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const accounts = 10_000
		r := NewRecorder(func(Times, int) {})
		record := func(account int, work int64) {
			c := &Call{queue: &queue{}, commands: make([]Command, 1), work: work}
			c.queue.Name = fmt.Sprint(account)
			r.record(c, time.Now())
		}

		for i := range accounts {
			record(i, int64(i))
		}
		time.Sleep(latency.WindowHalf)
		record(5000, 6000) // only the sum of both halves is the highest

		load := r.Load()
		if load.Total.Commands != accounts+1 || len(load.Busiest) != maxBusiest {
			t.Fatalf("Load() = %+v, want %d commands and %d accounts", load, accounts+1, maxBusiest)
		}
		if first, second := load.Busiest[0], load.Busiest[1]; first.Account != "5000" || second.Account != "9999" {
			t.Errorf("the busiest accounts are %+v and %+v, want 5000 and 9999", first, second)
		}

		time.Sleep(2 * latency.WindowHalf)
		if load := r.Load(); load.Total.Commands != 0 || len(load.Busiest) != 0 {
			t.Errorf("Load() of an idle leader = %+v, want no commands", load)
		}
	})
}
