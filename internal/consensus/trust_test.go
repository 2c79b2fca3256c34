package consensus

import (
	"context"
	"errors"
	"testing"
	"time"

	"github.com/hashicorp/raft"

	"github.com/stavedb/stave/certs"
	"github.com/stavedb/stave/internal/base/tlscreds"
	"github.com/stavedb/stave/internal/consensus/raftnet"
	"github.com/stavedb/stave/internal/testing/testkit"
)

func newTLSCluster(t *testing.T) *cluster {
	t.Helper()
	ca := certs.Issue{Dir: t.TempDir(), ValidFor: time.Hour, Overwrite: true}
	if err := ca.CA(); err != nil {
		t.Fatal(err)
	}

	return newCluster(t, 3, func(cfg *Config) {
		dir, err := ca.Node(cfg.ID, nil)
		if err == nil {
			cfg.TLS, err = tlscreds.Open(tlscreds.Files(certs.InDir(dir)))
		}
		if err != nil {
			t.Fatal(err)
		}
	})
}

// roles returns the leader and the followers once all have the same entries.
func (c *cluster) roles() (leader *Replica, followers []*Replica) {
	leader = c.leader()
	if err := propose(leader, "entry", time.Second); err != nil {
		c.t.Fatal(err)
	}
	c.awaitConvergence()
	for _, r := range c.replicas {
		if r != leader {
			followers = append(followers, r)
		}
	}
	return leader, followers
}

// forgedRuns is a RunChecker that claims to have seen a fixed set of runs for every directory.
type forgedRuns [2]raftnet.Run

func (f forgedRuns) Known(string) raftnet.PeerHistory                          { return raftnet.PeerHistory{Runs: f} }
func (forgedRuns) Verify(context.Context, raftnet.Peer) *raftnet.RejectedError { return nil }
func (forgedRuns) Check(raftnet.Peer, raftnet.PeerHistory, bool) error         { return nil }
func (forgedRuns) RecordAddress(raftnet.Peer)                                  {}
func (forgedRuns) Record(raftnet.Peer)                                         {}

func TestTrust_RemovedMember(t *testing.T) {
	testkit.Slow(t)
	for _, attack := range []string{
		"own directory", "new directory", "member's directory", "forged rollback", "forged duplicate",
	} {
		t.Run(attack, func(t *testing.T) {
			inBubble(t, func(t *testing.T) {
				c := newTLSCluster(t)
				leader, followers := c.roles()
				follower, removed := followers[0], followers[1]
				if err := leader.RemoveMember(removed.cfg.ID); err != nil {
					t.Fatal(err)
				}

				c.stop(removed.cfg.ID)
				cfg := raftnet.MuxConfig{
					Network: removed.cfg.Network, TLS: removed.cfg.TLS, Listen: removed.cfg.Listen, Self: removed.self(),
					Resolver: (*resolver)(removed),
				}
				switch attack {
				case "new directory":
					cfg.Self.Directory = "new"
				case "member's directory":
					cfg.Self.Directory = follower.DirectoryID()
					cfg.Self.Run.Number = 9
				case "forged rollback":
					cfg.Runs = forgedRuns{{Number: 9, Token: 9}}
				case "forged duplicate":
					leader.checkDuplicate(introduction{
						Peer: cfg.Self, Cluster: "other", HasLeader: true, Members: []raftnet.Peer{leader.self(), follower.self()},
					}, "")
				}

				mux, err := raftnet.Listen(cfg)
				if err != nil {
					t.Fatal(err)
				}
				defer mux.Close()

				mux.SetCluster(leader.GroupID())
				trans := raftnet.NewTransport(raftnet.TransportConfig{Mux: mux})
				defer trans.Close()

				id := []byte(cfg.Self.Directory)
				req := &raft.AppendEntriesRequest{
					RPCHeader: raft.RPCHeader{ProtocolVersion: raft.ProtocolVersionMax, ID: id, Addr: id}, Term: 1000,
				}
				for _, r := range []*Replica{leader, follower} {
					err := trans.AppendEntries(raft.ServerID(r.DirectoryID()), "", req, new(raft.AppendEntriesResponse))
					if err == nil || r.Status().Term >= req.Term || r.Err() != nil {
						t.Errorf("%s: append returned %v, term = %d, Err() = %v; want a rejection that has no effect", r.cfg.ID, err,
							r.Status().Term, r.Err())
					}
				}

				if got := leader.addrs.peer(Member{Directory: follower.DirectoryID()}); got != follower.self() {
					t.Errorf("the address book has an unexpected entry for the follower: %+v", got)
				}
			})
		})
	}
}

// A follower misses the replacement of a member. Afterward, the follower can reach only the new
// member.
func TestTrust_LaggingFollowerElectsUnknownMember(t *testing.T) {
	testkit.Slow(t)
	inBubble(t, func(t *testing.T) {
		c := newTLSCluster(t)
		leader, followers := c.roles()
		lagging := followers[0].cfg.ID
		replaced := followers[1].cfg.ID
		c.stop(lagging)
		opened := c.start("n4", "n4")
		c.until("n4 is added", func() bool { return leader.AddMember(t.Context(), "n4", "n4:7001") == nil })
		opened()
		c.roles()
		if err := errors.Join(leader.PromoteMember("n4"), leader.RemoveMember(replaced)); err != nil {
			t.Fatal(err)
		}

		c.stop(replaced)
		c.stop(leader.cfg.ID)
		time.Sleep(5 * time.Second) // n4 steps down
		c.start(lagging, lagging)()
		c.roles()
	})
}
