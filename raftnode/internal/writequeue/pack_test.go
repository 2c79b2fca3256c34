package writequeue

import (
	"errors"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/catalog/state"
	"github.com/stavedb/stave/fsm"
	"github.com/stavedb/stave/internal/base/admission"
	"github.com/stavedb/stave/internal/base/healthcode"
	"github.com/stavedb/stave/internal/base/latency"
	"github.com/stavedb/stave/internal/consensus"
	"github.com/stavedb/stave/internal/testing/testkit"
)

const (
	// commandTime is how long the log takes to apply a command.
	commandTime = time.Millisecond
	// budgetBytes is enough for about two seconds of commands.
	budgetBytes = 64 << 10
)

// leader is a packer with a log that applies one entry at a time, in virtual time. The revision in a command's
// result is its sequence number.
type leader struct {
	*Packer
	t        *testing.T
	entries  chan func()   // in flight
	syncTime time.Duration // the delay before each entry is applied
	machine  latency.Meter

	mu       sync.Mutex
	executed map[catalog.ClientID][]uint64 // sequence numbers, in log order
}

func newLeader(t *testing.T) *leader {
	l := &leader{t: t, entries: make(chan func(), MaxEntriesInFlight.Get()), executed: map[catalog.ClientID][]uint64{}}
	l.Packer = NewPacker(l, admission.NewBudget(budgetBytes), NewRecorder(func(Times, int) {}))
	go func() {
		for apply := range l.entries {
			apply()
		}
	}()

	t.Cleanup(func() {
		l.Close()
		close(l.entries)
	})
	return l
}

func (l *leader) SyncLatency() time.Duration { return 0 }

func (l *leader) ApplyTime() time.Duration { return l.machine.Read().Busy }

func (l *leader) Propose(entry []byte, outcome func(any, error)) error {
	if n := l.InFlight(); n > MaxEntriesInFlight.Get() {
		l.t.Errorf("%d entries are in flight, want at most %d", n, MaxEntriesInFlight.Get())
	}
	l.entries <- func() { outcome(l.apply(entry)) }
	return nil
}

// apply skips the rest of an entry after fsm.MaxEntryWork, like the state machine.
func (l *leader) apply(entry []byte) (*fsm.Response, error) {
	list, err := new(fsm.Decoder).Decode(entry)
	if err != nil {
		return nil, err
	}

	const work = int64(commandTime / TimePerWork)
	list = list[:min(len(list), int(fsm.MaxEntryWork.Get()/work))]
	r := &fsm.Response{Duration: time.Duration(len(list)) * commandTime}
	time.Sleep(l.syncTime)
	l.machine.Start()
	time.Sleep(r.Duration)
	l.machine.Stop()

	l.mu.Lock()
	defer l.mu.Unlock()
	for _, s := range list {
		l.executed[s.Envelope.Client] = append(l.executed[s.Envelope.Client], s.Envelope.Sequence)
		r.Results = append(r.Results, catalog.Result{Revision: catalog.Revision(s.Envelope.Sequence)})
		r.Work = append(r.Work, work)
	}
	return r, nil
}

// writer is an account with one client. The Command.Index of a command is its sequence number.
type writer struct {
	leader *leader
	name   string
	client catalog.ClientID

	sent     int
	rejected int
	calls    []*Call
}

// send submits one call, and does not wait for it.
func (w *writer) send(count int, timeout time.Duration) {
	t := w.leader.t
	commands := make([]Command, count)
	for i := range commands {
		w.sent++
		env := state.Envelope{Client: w.client, Sequence: uint64(w.sent)}
		data := testkit.Must(fsm.AppendCommand(nil, env, catalog.PutKV{Key: "k"}))(t)
		commands[i] = Command{Data: data, Index: w.sent, Deadline: time.Now().Add(timeout)}
	}

	call, rejected, err := w.leader.Add(Key{Principal: admission.Principal{Name: w.name}}, commands, 0)
	if len(rejected) > 0 && !errors.Is(err, catalog.ErrBusy) {
		t.Errorf("Add rejected %d commands of %s with %v, want ErrBusy", len(rejected), w.name, err)
	}

	w.rejected += len(rejected)
	if call != nil {
		w.calls = append(w.calls, call)
	}
}

// tally counts a writer's commands by their outcome.
type tally struct{ executed, dropped, failed int }

// wait waits for all calls. It checks that each command has one outcome, and that those with a result are exactly
// those in the log.
func (w *writer) wait() (out tally) {
	t := w.leader.t
	t.Helper()

	var acknowledged []uint64
	for _, c := range w.calls {
		<-c.Done()
		for index, result := range c.Results() {
			if int(result.Revision) != index {
				t.Errorf("command %d of %s has the result of command %d", index, w.name, result.Revision)
			}
			acknowledged = append(acknowledged, uint64(index))
		}
		out.dropped += len(c.Dropped())
		out.failed += len(c.Remaining())
	}

	out.executed = len(acknowledged)
	if n := out.executed + out.dropped + out.failed + w.rejected; n != w.sent {
		t.Errorf("%s has %d outcomes for %d commands", w.name, n, w.sent)
	}

	w.leader.mu.Lock()
	defer w.leader.mu.Unlock()
	executed := slices.Sorted(slices.Values(w.leader.executed[w.client]))
	if !slices.Equal(executed, acknowledged) {
		t.Errorf("the %d commands of %s in the log differ from the %d with a result", len(executed), w.name, out.executed)
	}
	return out
}

// Two accounts offer three and twelve times what the log can apply. The log stays busy, they share it equally, and a
// third account hardly notices.
func TestPacker_Overload(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const (
			duration = 3 * time.Second
			interval = 10 * time.Millisecond
			capacity = int(interval / commandTime)
			timeout  = 500 * time.Millisecond
		)
		l := newLeader(t)
		heavy := &writer{leader: l, name: "hog1", client: 1}
		heavier := &writer{leader: l, name: "hog2", client: 2}
		light := &writer{leader: l, name: "light", client: 3}

		// Nothing overtakes the entries in flight. The command is in the one after them.
		maxLatency := time.Duration(MaxEntriesInFlight.Get()+1) * time.Duration(fsm.MaxEntryWork.Get()) * TimePerWork
		end := time.Now().Add(duration)
		var load sync.WaitGroup
		load.Go(func() {
			for ; time.Now().Before(end); time.Sleep(interval) {
				heavy.send(3*capacity, timeout)
				heavier.send(12*capacity, timeout)
			}
		})

		for ; time.Now().Before(end); time.Sleep(5 * interval) {
			start := time.Now()
			light.send(1, time.Minute)
			light.wait()
			if took := time.Since(start); took > maxLatency {
				t.Errorf("a command of the light account took %s, want at most %s", took, maxLatency)
			}
		}
		load.Wait()

		if got := light.wait(); got.executed != light.sent {
			t.Errorf("the light account sent %d commands, with the outcomes %+v", light.sent, got)
		}
		for _, w := range []*writer{heavy, heavier} {
			got := w.wait()
			if share := int(duration/commandTime) / 2; got.executed < share*9/10 {
				t.Errorf("%d commands of %s were executed, want about %d", got.executed, w.name, share)
			}
			if w.rejected == 0 || got.dropped == 0 || got.failed > 0 {
				t.Errorf("%s has %d rejections and the outcomes %+v, want rejections, drops and no failure",
					w.name, w.rejected, got)
			}
		}

		if used := l.budget.Used(); used != 0 {
			t.Errorf("%d bytes of the budget are in use after all calls have ended", used)
		}
		checkReportsOverload(t, l, "hog")
	})
}

// checkReportsOverload checks that the packer blames an account with the given prefix, and recovers after a minute.
func checkReportsOverload(t *testing.T, l *leader, prefix string) {
	t.Helper()
	got := l.Conditions()
	if len(got) != 1 || got[0].Code != healthcode.Overloaded || !strings.Contains(got[0].Message, prefix) {
		t.Errorf("conditions = %v, want one that names an account with the prefix %q", got, prefix)
	}

	time.Sleep(time.Minute + time.Second)
	if got := l.Conditions(); len(got) > 0 {
		t.Errorf("conditions after the overload = %v, want none", got)
	}
}

// When the term ends, the entries in flight still get their results, and the backlog never enters the log.
func TestPacker_CloseWithBacklog(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		l := newLeader(t)
		w := &writer{leader: l, name: "app", client: 1}
		for range 100 {
			w.send(10, time.Minute)
		}

		time.Sleep(100 * commandTime)
		l.Close()
		if got := w.wait(); got.executed == 0 || got.failed == 0 {
			t.Errorf("outcomes = %+v, want both executed and failed commands", got)
		}
		for i, c := range w.calls {
			if len(c.Remaining()) > 0 && !errors.Is(c.Err(), consensus.ErrNotLeader) {
				t.Errorf("call %d failed with %v, want ErrNotLeader", i, c.Err())
			}
		}

		call, rejected, err := l.Add(Key{}, make([]Command, 1), 0)
		if call != nil || len(rejected) != 1 || !errors.Is(err, consensus.ErrNotLeader) {
			t.Errorf("Add after Close = %v, %v, %v, want a rejection with ErrNotLeader", call, rejected, err)
		}
		if used := l.budget.Used(); used != 0 {
			t.Errorf("%d bytes of the budget are in use after Close", used)
		}
	})
}
