package raftnode

import (
	"context"
	"errors"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/catalog/state"
	"github.com/stavedb/stave/internal/syscmd"
	"github.com/stavedb/stave/raftnode/internal/writequeue"
)

// forwarder submits the sequenced commands of one client on a follower.
type forwarder struct {
	*cluster
	node *Node
	env  state.Envelope
}

func newForwarder(c *cluster) *forwarder {
	id := c.propose(c.leader(), syscmd.RegisterClient{Name: "test"}).Client
	c.converge()
	return &forwarder{c, c.followers()[0], state.Envelope{Client: id, Account: "a"}}
}

// put starts a write, and returns once it is blocked.
func (f *forwarder) put(ctx context.Context, key string, size int) <-chan Outcome {
	f.env.Sequence++
	list := []Submission{{Envelope: f.env, Command: catalog.PutKV{Key: key, Value: make([]byte, size)}}}
	out := make(chan Outcome, 1)
	go func() { out <- f.node.SubmitAll(ctx, list)[0] }()
	synctest.Wait()
	return out
}

// hold opens a message that is not sent until the returned function is called. Otherwise, the Go scheduler
// would decide which callers share it.
func (f *forwarder) hold() (m *mergedMessage, send func()) {
	leader, _ := f.node.replica.RemoteLeader()
	list := []Submission{{Envelope: f.env, Command: catalog.PutKV{}}}
	key := newMergeKey(f.node.proposer.queueOf(list), leader.Term, list)
	ctx, cancel := context.WithCancel(f.t.Context())
	m = &mergedMessage{waiting: 1, cancel: cancel, done: make(chan struct{})}

	g := f.node.dispatcher.merger // the node forwards its own commands too
	g.mu.Lock()
	defer g.mu.Unlock()
	g.open[key] = m

	return m, func() {
		g.mu.Lock()
		m.waiting--
		g.mu.Unlock()

		go g.sendMerged(ctx, leader, key, m)
		synctest.Wait()
	}
}

// Callers share a message and receive their own outcomes. Another account and a large command do not join it.
func TestMerger_SharesMessage(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		f := newForwarder(newCluster(t, 3, nil))
		m, send := f.hold()
		calls := []<-chan Outcome{f.put(t.Context(), "k", 1), f.put(t.Context(), "k", 1), f.put(t.Context(), "k", 1)}
		f.env.Account = "b"
		other := f.put(t.Context(), "other", 1)
		f.env.Account = "a"
		large := f.put(t.Context(), "large", maxMergedBytes.Get())
		if len(m.commands) != len(calls) {
			t.Errorf("the message has %d commands, want %d", len(m.commands), len(calls))
		}

		send()
		for i, call := range calls {
			if o := <-call; o.Err != nil || int(o.Result.Version) != i+1 {
				t.Errorf("caller %d received version %d and error %v", i+1, o.Result.Version, o.Err)
			}
		}

		if err := errors.Join((<-other).Err, (<-large).Err); err != nil {
			t.Error(err)
		}
	})
}

// Its caller could not recall the command from a message that another caller still waits for.
func TestMerger_CommandWithoutClientIsSentAlone(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		f := newForwarder(newCluster(t, 3, nil))
		m, send := f.hold()
		defer send()

		_, err := f.node.Submit(f.timeout(time.Second), state.Envelope{Account: f.env.Account}, catalog.PutKV{Key: "k"})
		if err != nil || len(m.commands) != 0 {
			t.Errorf("got error %v and %d commands in the shared message, want none", err, len(m.commands))
		}
	})
}

// A caller that gives up does not affect a caller with a later deadline, or without one.
func TestMerger_OneCallerGivesUp(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c, disks := newFaultyDiskCluster(t)
		f := newForwarder(c)
		for _, ctx := range []context.Context{t.Context(), c.timeout(time.Minute)} {
			repair := disks[c.leader().cfg.ID].Hang()
			_, send := f.hold()
			short := c.timeout(100 * time.Millisecond)
			before := f.put(short, "k", 1)
			patient := f.put(ctx, "k", 1)
			after := f.put(short, "k", 1)
			send()
			for _, call := range []<-chan Outcome{before, after} {
				if err := (<-call).Err; !errors.Is(err, ErrOutcomeUnknown) {
					t.Errorf("error after the deadline = %v, want ErrOutcomeUnknown", err)
				}
			}

			time.Sleep(100 * time.Millisecond)
			repair()
			if err := (<-patient).Err; err != nil {
				t.Errorf("the remaining caller failed: %v", err)
			}
		}
	})
}

func TestMerger_LastCallerCancelsMessage(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c, disks := newFaultyDiskCluster(t)
		f := newForwarder(c)
		defer disks[c.leader().cfg.ID].Hang()()

		m, send := f.hold()
		ctx, cancel := context.WithCancel(t.Context())
		call := f.put(ctx, "k", 1)
		send()
		cancel()
		synctest.Wait()
		if len(call) == 0 || m.outcomes == nil {
			t.Fatal("the message is still in flight")
		}

		if err := (<-call).Err; !errors.Is(err, ErrOutcomeUnknown) {
			t.Errorf("error = %v, want ErrOutcomeUnknown", err)
		}
	})
}

// The leader drops a forwarded command that is still queued at its caller's deadline. Otherwise, an
// overloaded leader would spend its time on commands that nobody waits for.
func TestMerger_LeaderDropsExpiredCommand(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c, disks := newFaultyDiskCluster(t)
		f := newForwarder(c)
		l := c.leader()
		repair := disks[l.cfg.ID].Hang()
		for range writequeue.MaxEntriesInFlight.Get() {
			f.put(t.Context(), "k", 1)
			time.Sleep(100 * time.Millisecond)
		}

		<-f.put(c.timeout(100*time.Millisecond), "expired", 1)
		time.Sleep(100 * time.Millisecond)
		repair()
		if err := (<-f.put(t.Context(), "k", 1)).Err; err != nil {
			t.Fatal(err)
		}
		if _, ok := l.fsm.State().KeyValue("expired"); ok {
			t.Error("the leader proposed a command after its deadline")
		}
	})
}

// A command that the leader cannot decode, such as one from a newer build, does not fail the other callers.
func TestMerger_UnknownCommandFailsAlone(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		f := newForwarder(newCluster(t, 3, nil))
		m, send := f.hold()
		before := f.put(t.Context(), "k", 1)
		m.commands = append(m.commands, []byte("unknown"))
		after := f.put(t.Context(), "k", 1)
		send()
		for i, o := range []Outcome{<-before, <-after} {
			if o.Err != nil || int(o.Result.Version) != i+1 {
				t.Errorf("caller %d received version %d and error %v", i+1, o.Result.Version, o.Err)
			}
		}

		if err := m.outcomes[1].Err; !isCode(err, catalog.ErrUnknownCommand) {
			t.Errorf("error = %v, want ErrUnknownCommand", err)
		}
	})
}
