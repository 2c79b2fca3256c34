package raftnet

import (
	"errors"
	"fmt"
	"io"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/google/go-cmp/cmp"
	"github.com/hashicorp/raft"

	"github.com/stavedb/stave/internal/testing/memnet"
	"github.com/stavedb/stave/internal/testing/testkit"
)

// transportPair returns a transport whose messages the test receives, and a sender that is
// connected to it.
func transportPair(t *testing.T, o testOwner) (tr *Transport, l sender, stop func()) {
	net := memnet.New()
	tr = newTransport(newMux(t, net, "n1", nil), o)
	l = sender{newTransport(newMux(t, net, "l", nil), testOwner{})}
	return tr, l, func() {
		_ = l.Close()
		_ = tr.Close()
	}
}

// A restarted node receives the first vote request, even though the candidate had connections to
// the previous process.
func TestTransport_VoteAfterRestart(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		net := memnet.New()
		candidate := newTransport(newMux(t, net, "n1", nil), testOwner{})
		defer candidate.Close()

		for range 3 {
			voter := newMux(t, net, "n2", nil)
			tr := newTransport(voter, testOwner{})
			go func() {
				for _, response := range []any{&raft.RequestVoteResponse{Granted: true}, &raft.AppendEntriesResponse{}} {
					select {
					case rpc := <-tr.Consumer():
						rpc.Respond(response, nil)
					case <-tr.ctx.Done():
					}
				}
			}()

			var resp raft.RequestVoteResponse
			if err := candidate.RequestVote(idOf("n2"), "", &raft.RequestVoteRequest{RPCHeader: from("n1")},
				&resp); err != nil || !resp.Granted {
				t.Fatalf("the vote request was not delivered: %v", err)
			}
			if err := candidate.AppendEntries(idOf("n2"), "", &raft.AppendEntriesRequest{RPCHeader: from("n1"), Term: 1},
				&raft.AppendEntriesResponse{}); err != nil {
				t.Fatal(err)
			}

			net.Crash("n2")
			_ = tr.Close()
			_ = voter.Close()
			synctest.Wait() // a real process takes longer to start
		}
	})
}

// While Raft is blocked on the disk, the dispatcher does not accumulate messages that the sender
// has abandoned and resent.
func TestTransport_Superseded(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		tr, l, stop := transportPair(t, testOwner{})
		calls := map[string]func() error{
			"append": func() error {
				req := &raft.AppendEntriesRequest{RPCHeader: from("l"), Term: 1, PrevLogEntry: 1, PrevLogTerm: 1}
				return l.AppendEntries(idOf("n1"), "", req, &raft.AppendEntriesResponse{})
			},
			"heartbeat": func() error {
				return l.AppendEntries(idOf("n1"), "", &raft.AppendEntriesRequest{RPCHeader: from("l"), Term: 1},
					&raft.AppendEntriesResponse{})
			},
			"snapshot": func() error {
				req := &raft.InstallSnapshotRequest{
					RPCHeader: from("l"), Size: 1 << 20, Configuration: raft.EncodeConfiguration(raft.Configuration{}),
				}
				return l.InstallSnapshot(idOf("n1"), "", req, &raft.InstallSnapshotResponse{}, io.LimitReader(zeros{}, 1<<20))
			},
			"vote": func() error {
				return l.RequestVote(idOf("n1"), "", &raft.RequestVoteRequest{RPCHeader: from("l")}, &raft.RequestVoteResponse{})
			},
		}

		results := make(chan error, len(calls))
		for round := range 10 {
			for name, call := range calls {
				l.reachability.set(idOf("n1"), 0, false)
				l.reachability.set(idOf("n1"), 1, false)
				go func() {
					err := call()
					if err != nil {
						err = fmt.Errorf("%s: %w", name, err)
					}
					results <- err
				}()
			}

			synctest.Wait()
			if round == 9 {
				break
			}

			l.BlockOutbound(true)
			for range calls {
				if err := <-results; !errors.Is(err, errBlocked) {
					t.Errorf("abandoned request returned %v, want errBlocked", err)
				}
			}

			l.BlockOutbound(false)
			synctest.Wait()
		}

		for range calls {
			rpc := <-tr.Consumer()
			switch req := rpc.Command.(type) {
			case *raft.InstallSnapshotRequest:
				if k, err := io.Copy(io.Discard, rpc.Reader); k != req.Size || err != nil {
					t.Errorf("Raft received an unexpected snapshot: %d bytes, error %v", k, err)
				}
				rpc.Respond(&raft.InstallSnapshotResponse{}, nil)
			case *raft.RequestVoteRequest:
				rpc.Respond(&raft.RequestVoteResponse{}, nil)
			default:
				rpc.Respond(&raft.AppendEntriesResponse{}, nil)
			}
			if err := <-results; err != nil {
				t.Errorf("the last request failed: %v", err)
			}
		}

		synctest.Wait()
		select {
		case rpc := <-tr.Consumer():
			t.Errorf("Raft received an unexpected additional message: %+v", rpc.Command)
		default:
		}
		stop()
	})
}

// If an append starts within the follower's snapshot, the entries that the snapshot covers are
// removed before the append reaches Raft. This holds even if other messages arrive while the append
// is waiting.
func TestTransport_AppendWithinSnapshot(t *testing.T) {
	tests := []struct {
		name       string
		prev, last uint64 // range of the append
		wantPrev   uint64
		want       []uint64
	}{
		{"before", 3, 12, 0, []uint64{11, 12}},
		{"all of it", 3, 9, 0, nil},
		{"at the end", 10, 12, 0, []uint64{11, 12}},
		{"behind", 11, 12, 11, []uint64{12}},
	}

	for _, tt := range tests {
		t.Run(tt.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				tr, l, stop := transportPair(t, testOwner{snapshotEnd: func() uint64 { return 10 }})
				req := &raft.AppendEntriesRequest{RPCHeader: from("l"), Term: 2, PrevLogEntry: tt.prev, PrevLogTerm: 1}
				for i := tt.prev + 1; i <= tt.last; i++ {
					req.Entries = append(req.Entries, &raft.Log{Index: i, Term: 2})
				}

				done := make(chan error, 2)
				go func() { done <- l.AppendEntries(idOf("n1"), "", req, &raft.AppendEntriesResponse{}) }()
				synctest.Wait()
				go func() {
					done <- l.RequestVote(idOf("n1"), "", &raft.RequestVoteRequest{RPCHeader: from("l")}, &raft.RequestVoteResponse{})
				}()

				synctest.Wait()
				rpc := <-tr.Consumer()
				a := rpc.Command.(*raft.AppendEntriesRequest)
				var got []uint64
				for _, e := range a.Entries {
					got = append(got, e.Index)
				}

				if d := cmp.Diff(tt.want, got); d != "" || a.PrevLogEntry != tt.wantPrev {
					t.Errorf("previous index = %d, want %d; entries diff: %s", a.PrevLogEntry, tt.wantPrev, d)
				}

				rpc.Respond(&raft.AppendEntriesResponse{}, nil)
				(<-tr.Consumer()).RespChan <- raft.RPCResponse{Response: &raft.RequestVoteResponse{}}
				if err := errors.Join(<-done, <-done); err != nil {
					t.Error(err)
				}
				stop()
			})
		})
	}
}

// Messages that arrive while Raft is starting get a response as soon as Raft has started.
// Otherwise, the leader would treat the node as unreachable.
func TestTransport_ReceivedBeforeRaft(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		net := memnet.New()
		leader := newTransport(newMux(t, net, "n1", nil), testOwner{})
		opening := NewTransport(TransportConfig{Mux: newMux(t, net, "n2", nil), Owner: testOwner{}})
		done := make(chan error, 1)
		go func() {
			done <- leader.AppendEntries(idOf("n2"), "", &raft.AppendEntriesRequest{RPCHeader: from("n1"), Term: 2},
				&raft.AppendEntriesResponse{})
		}()

		synctest.Wait() // the message has arrived, but Raft has not started yet
		opening.SetRaft(fakeRaft{})
		synctest.Wait()
		select {
		case rpc := <-opening.Consumer():
			rpc.Respond(&raft.AppendEntriesResponse{}, nil)
		default:
			t.Error("Raft did not receive the message")
		}

		if err := <-done; err != nil {
			t.Error(err)
		}

		for _, tr := range []*Transport{leader, opening} {
			if err := tr.Close(); err != nil {
				t.Error(err)
			}
		}
	})
}

// A snapshot is not passed to Raft if the node already has the snapshot's entries, because Raft
// would delete the log after the snapshot. This applies both to a follower and to a candidate in
// the snapshot's term.
func TestTransport_CoveredSnapshot(t *testing.T) {
	for name, past := range map[string]fakeRaft{
		"follows": {role: raft.Follower, term: 7, leader: "n1"}, "stands": {role: raft.Candidate, term: 7},
		"earlier term": {term: 6},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				net := memnet.New()
				leader := newTransport(newMux(t, net, "n1", nil), testOwner{})
				follower := newTransport(newMux(t, net, "n2", nil), testOwner{covers: func(index, term uint64) bool {
					return index == 5 && term == 6
				}})
				follower.SetRaft(past)
				var resp raft.InstallSnapshotResponse
				req := &raft.InstallSnapshotRequest{
					RPCHeader: from("n1"), SnapshotVersion: 1, Term: 7, LastLogIndex: 5, LastLogTerm: 6, Size: 4,
					Configuration: raft.EncodeConfiguration(raft.Configuration{}),
				}

				if err := leader.InstallSnapshot(idOf("n2"), "", req, &resp, strings.NewReader("data")); err != nil ||
					!resp.Success || resp.Term != past.term {
					t.Errorf("InstallSnapshot() = %+v, %v; want success in the node's term", resp, err)
				}

				for _, tr := range []*Transport{leader, follower} {
					if err := tr.Close(); err != nil {
						t.Error(err)
					}
				}
			})
		})
	}
}

// A node that is not allowed to campaign never starts a new term, regardless of which messages it
// receives and how long it goes without a message. It still votes and accepts entries.
func TestTransport_NoCandidacy(t *testing.T) {
	testkit.Slow(t)
	tests := []struct {
		name    string
		silence func(*Transport)
	}{
		{"candidacy forbidden", func(tr *Transport) { tr.SetCandidacy(false) }},
		{"outbound blocked", func(tr *Transport) { tr.BlockOutbound(true) }},
	}

	for _, tt := range tests {
		t.Run(tt.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				c := newCluster(t, 3, clusterOptions{})
				l := c.leader()
				quiet := c.others(l)[0]
				tt.silence(quiet.trans)
				term := quiet.raft.CurrentTerm()
				if err := l.raft.LeadershipTransferToServer(idOf(quiet.id), "").Error(); err == nil {
					t.Error("leadership was transferred to the ineligible node")
				}

				c.isolate(quiet)
				time.Sleep(30 * time.Second)
				if got := quiet.raft.CurrentTerm(); got != term {
					t.Errorf("term changed from %d to %d, want no change", term, got)
				}

				c.net.HealAll()
				l = c.leader()
				poller.Await(t, "the node catches up", func() bool { return quiet.raft.AppliedIndex() >= l.raft.AppliedIndex() })

				// One of the other nodes can be elected with this node's vote.
				c.isolate(l)
				for _, o := range c.others(l) {
					if o != quiet {
						c.leader(o)
					}
				}

				c.net.HealAll()
				c.close()
			})
		})
	}
}

// Only a node's current leader can make it start an election.
func TestTransport_TimeoutNow_NotTheLeader(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newCluster(t, 3, clusterOptions{})
		l := c.leader()
		other := c.others(l)[0]
		term := l.raft.CurrentTerm()
		probe := c.sender("probe")
		err := probe.TimeoutNow(idOf(other.id), "", &raft.TimeoutNowRequest{RPCHeader: from("probe")},
			&raft.TimeoutNowResponse{})
		other.trans.Campaign(dirOf(l.id), term-1)
		other.trans.Campaign(dirOf(c.others(l)[1].id), term)
		time.Sleep(time.Second)
		if err == nil || l.raft.State() != raft.Leader || l.raft.CurrentTerm() != term {
			t.Errorf("request returned %v and the term is %d, want an error and the same leader in term %d", err,
				l.raft.CurrentTerm(), term)
		}

		other.trans.Campaign(dirOf(l.id), term)
		poller.Await(t, "the node is the leader", func() bool { return other.raft.State() == raft.Leader })
		_ = probe.Close()
		c.close()
	})
}

// A response that acknowledges entry 12 waits until that entry is on disk, even if an earlier message
// stored it. Other responses do not wait, and a heartbeat overtakes a response that does.
func TestTransport_AcknowledgesOnlySynced(t *testing.T) {
	appendAfter := func(prev, last uint64) func(sender) error {
		return func(l sender) error {
			req := &raft.AppendEntriesRequest{RPCHeader: from("l"), Term: 2, PrevLogEntry: prev, PrevLogTerm: min(prev, 2)}
			for i := prev + 1; i <= last; i++ {
				req.Entries = append(req.Entries, &raft.Log{Index: i, Term: 2})
			}
			return l.AppendEntries(idOf("n1"), "", req, new(raft.AppendEntriesResponse))
		}
	}

	snapshot := func(l sender) error {
		return l.InstallSnapshot(idOf("n1"), "", &raft.InstallSnapshotRequest{
			RPCHeader: from("l"), SnapshotVersion: 1, Term: 2, LastLogIndex: 12, LastLogTerm: 2, Size: 4,
			Configuration: raft.EncodeConfiguration(raft.Configuration{}),
		}, new(raft.InstallSnapshotResponse), strings.NewReader("data"))
	}

	for _, tt := range []struct {
		name  string
		send  func(sender) error
		waits bool
	}{
		{"append", appendAfter(11, 12), true},
		{"empty append", appendAfter(12, 12), true},
		{"append from within the snapshot", appendAfter(3, 12), true},
		{"covered snapshot", snapshot, true},
		{"synced entries", appendAfter(10, 11), false},
	} {
		synctest.Test(t, func(t *testing.T) {
			synced := make(chan struct{})
			tr, l, stop := transportPair(t, testOwner{
				snapshotEnd: func() uint64 { return 10 },
				covers:      func(_, _ uint64) bool { return true },
				unsynced: func(index uint64) <-chan struct{} {
					if index < 12 {
						return nil
					}
					return synced
				},
			})
			defer stop()

			// exchange sends a request, lets Raft accept it, and leaves time for the response.
			exchange := func(send func(sender) error) <-chan error {
				done := make(chan error, 1)
				go func() { done <- send(l) }()
				select {
				case rpc := <-tr.Consumer():
					rpc.Respond(&raft.AppendEntriesResponse{Success: true}, nil)
				case <-time.After(time.Second): // the dispatcher responds itself
				}
				time.Sleep(time.Second)
				return done
			}

			first := exchange(tt.send)
			duplicate := exchange(tt.send)
			heartbeat := exchange(appendAfter(0, 0))
			for _, done := range []<-chan error{first, duplicate} {
				if waits := len(done) == 0; waits != tt.waits {
					t.Errorf("%s: waits for the sync: %t, want %t", tt.name, waits, tt.waits)
				}
			}
			if len(heartbeat) == 0 {
				t.Errorf("%s: a heartbeat waits for the sync", tt.name)
			}

			close(synced)
			if err := errors.Join(<-first, <-duplicate, <-heartbeat); err != nil {
				t.Errorf("%s: %v", tt.name, err)
			}
		})
	}
}
