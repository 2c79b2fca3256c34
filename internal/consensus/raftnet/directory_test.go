package raftnet

import (
	"errors"
	"fmt"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/raft"

	"github.com/stavedb/stave/internal/testing/memnet"
)

// headerOf returns the header that Raft puts in a node's messages. The address comes from the
// transport.
func headerOf(node string, t *Transport) raft.RPCHeader {
	id := raft.ServerID(t.LocalAddr())
	return raft.RPCHeader{
		ProtocolVersion: raft.ProtocolVersionMax, ID: []byte(id), Addr: t.EncodePeer(id, raft.ServerAddress(node)),
	}
}

// newReplacedNode returns two transports for a node that was replaced. The old transport
// belongs to the node's old machine, which has come back. The current transport belongs to its new
// machine. They have the same node ID but different directories, and both are reachable.
func newReplacedNode(t *testing.T, net *memnet.Network, node string) (old, current *Transport) {
	t.Helper()
	open := func(directory string) *Transport {
		return newTransport(newMux(t, net, directory, func(c *MuxConfig) { c.Self.Node = node }), testOwner{})
	}
	return open("old"), open("new")
}

// Messages for a directory never use a connection to another directory with the same node ID. If
// one of the two directories does not respond, only that directory is marked as unreachable.
func TestTransport_Replaced_Connections(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		net := memnet.New()
		l := newTransport(newMux(t, net, "n1", nil), testOwner{})
		old, current := newReplacedNode(t, net, "n2")
		const rounds = 4
		for i, tr := range []*Transport{old, current} {
			go func() {
				for range rounds {
					rpc := <-tr.Consumer()
					rpc.Respond(&raft.AppendEntriesResponse{Term: uint64(i)}, nil)
				}
			}()
		}

		for range rounds { // later rounds reuse existing connections
			for i, tr := range []*Transport{old, current} {
				var resp raft.AppendEntriesResponse
				err := l.AppendEntries(raft.ServerID(tr.LocalAddr()), "n2", &raft.AppendEntriesRequest{
					RPCHeader: headerOf("n1", l), Term: 7,
				}, &resp)
				if err != nil || resp.Term != uint64(i) {
					t.Errorf("message to %s got an unexpected response: term %d, error %v", tr.LocalAddr(), resp.Term, err)
				}
			}
		}

		net.CutBoth("n1", "old")
		if err := l.AppendEntries(raft.ServerID(old.LocalAddr()), "n2", &raft.AppendEntriesRequest{Term: 7},
			&raft.AppendEntriesResponse{}); err == nil {
			t.Error("a partitioned node responded")
		}
		if !l.reachability.isLost(raft.ServerID(old.LocalAddr()), 7) ||
			l.reachability.isLost(raft.ServerID(current.LocalAddr()), 7) {
			t.Error("want only the old directory to be marked as unreachable")
		}

		for _, tr := range []*Transport{l, old, current} {
			_ = tr.Close()
		}
	})
}

// A voter that has voted for one directory of a node rejects the other directory in the same term.
func TestTransport_Replaced_Vote(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newCluster(t, 3, clusterOptions{raft: func(conf *raft.Config) {
			conf.HeartbeatTimeout = time.Hour
			conf.ElectionTimeout = time.Hour
			conf.LeaderLeaseTimeout = time.Hour
		}})
		old, current := newReplacedNode(t, c.net, "n2")
		for _, tt := range []struct {
			from *Transport
			want bool
		}{{old, true}, {current, false}, {old, true}} {
			req := &raft.RequestVoteRequest{RPCHeader: headerOf("n2", tt.from), Term: 9, LastLogIndex: 100, LastLogTerm: 8}
			var resp raft.RequestVoteResponse
			if err := tt.from.RequestVote(idOf("n1"), "n1", req, &resp); err != nil || resp.Granted != tt.want {
				t.Errorf("RequestVote from directory %s: granted = %t, error = %v; want granted = %t", tt.from.LocalAddr(),
					resp.Granted, err, tt.want)
			}
		}

		_ = old.Close()
		_ = current.Close()
		c.close()
	})
}

// A newly promoted voter can be elected even if the other nodes do not know about the promotion
// yet. In this test, the leader that promoted it is lost, and the new voter has the longest log.
func TestTransport_VoteForNewVoter(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newCluster(t, 3, clusterOptions{nonvoters: 1})
		l := c.leader()
		other := c.nodes[0]
		added := c.nodes[2]
		if l == other {
			other = c.nodes[1]
		}

		poller.Await(t, "all have the log", func() bool {
			return other.raft.AppliedIndex() == l.raft.LastIndex() && added.raft.AppliedIndex() == l.raft.LastIndex()
		})

		c.isolate(other)
		if err := l.raft.AddVoter(idOf(added.id), raft.ServerAddress(added.id), 0, time.Second).Error(); err != nil {
			t.Fatal(err)
		}

		poller.Await(
			t,
			"the node applies its promotion",
			func() bool { return added.raft.AppliedIndex() == l.raft.LastIndex() },
		)
		c.net.HealAll()
		c.isolate(l)
		c.leader(other, added)
		c.net.HealAll()
		c.close()
	})
}

// The owner of a Raft instance can transfer leadership itself. It stops accepting writes, waits
// until the target has all of them, and makes the target start an election.
func TestTransport_StartElection(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newCluster(t, 3, clusterOptions{})
		l := c.leader()
		for round := range 5 {
			target := c.others(l)[round%2]
			term := l.raft.CurrentTerm()
			for i := range 20 {
				if err := l.raft.Apply(fmt.Append(nil, round, " ", i), time.Second).Error(); err != nil {
					t.Fatal(err)
				}
			}

			poller.Await(t, "target has the log", func() bool { return target.raft.LastIndex() == l.raft.LastIndex() })
			start := time.Now()
			if err := l.trans.StartElection(dirOf(target.id)); err != nil {
				t.Fatal(err)
			}

			poller.Await(t, "target is the leader", func() bool { return target.raft.State() == raft.Leader })
			if took := time.Since(start); took > 50*time.Millisecond || target.raft.CurrentTerm() != term+1 {
				t.Errorf("%s became leader after %v in term %d, want immediately in term %d", target.id, took,
					target.raft.CurrentTerm(), term+1)
			}
			l = target
		}

		if err := l.raft.Apply([]byte("last"), time.Second).Error(); err != nil {
			t.Fatal(err)
		}

		for _, n := range c.nodes {
			poller.Await(t, n.id+" has all writes", func() bool {
				return len(n.fsm.list()) == len(l.fsm.list()) && len(n.fsm.list()) > 100
			})
		}

		l.trans.BlockOutbound(true)
		if err := l.trans.StartElection(dirOf("n1")); !errors.Is(err, errBlocked) {
			t.Errorf("StartElection with outbound messages blocked = %v, want errBlocked", err)
		}

		l.trans.BlockOutbound(false)
		c.close()
	})
}
