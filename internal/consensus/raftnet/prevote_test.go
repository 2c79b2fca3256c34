package raftnet

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/raft"
)

const testDelay = 2 * time.Second

// delaying returns a cluster whose nodes delay requests for pre-votes. The voter
// cannot lead.
func delaying(t *testing.T) (c *clusterOf, leader, voter, candidate *node) {
	c = newCluster(t, 3, clusterOptions{preVoteDelay: testDelay})
	leader = c.leader()
	voter, candidate = c.others(leader)[0], c.others(leader)[1]
	await(t, "both have the log", func() bool {
		return voter.raft.AppliedIndex() == leader.raft.LastIndex() && candidate.raft.AppliedIndex() == leader.raft.LastIndex()
	})
	voter.trans.SetCandidacy(false)
	return c, leader, voter, candidate
}

// preVote sends a request to the voter as the candidate's raft would, and returns the
// answer and the time it took.
func (c *clusterOf) preVote(voter, candidate *node) (*raft.RequestPreVoteResponse, time.Duration) {
	c.t.Helper()
	begin := time.Now()
	var resp raft.RequestPreVoteResponse
	err := candidate.trans.ask(candidate.trans.ctx, idOf(voter.id), laneRaft, methodPreVote, &raft.RequestPreVoteRequest{
		RPCHeader: from(candidate.id), Term: candidate.raft.CurrentTerm() + 1,
		LastLogIndex: candidate.raft.LastIndex(), LastLogTerm: candidate.raft.CurrentTerm(),
	}, &resp)
	if err != nil {
		c.t.Fatal(err)
	}
	return &resp, time.Since(begin)
}

// A request for a pre-vote waits while the voter follows another leader, but no longer
// than PreVoteDelay.
func TestTransport_PreVoteDelayed(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c, leader, voter, candidate := delaying(t)
		resp, took := c.preVote(voter, candidate)
		if resp.Granted || took < testDelay || took > testDelay+testDelay/8 {
			t.Errorf("with a leader: granted %t after %s, want false after %s", resp.Granted, took, testDelay)
		}
		candidate.trans.SetCandidacy(false)
		c.isolate(leader)
		lost := make(chan time.Time, 1)
		go func() {
			for voter.raft.Leader() != "" { //nolint:staticcheck // only checks whether there is a leader
				time.Sleep(time.Millisecond)
			}
			lost <- time.Now()
		}()
		resp, _ = c.preVote(voter, candidate)
		behind := time.Since(<-lost)
		if !resp.Granted || behind < testDelay/8-testDelay/64 || behind > testDelay/4 {
			t.Errorf("leader lost: granted %t %s later, want true %s later", resp.Granted, behind, testDelay/8)
		}
		// No request is delayed when the voter follows no leader.
		if resp, took = c.preVote(voter, candidate); !resp.Granted || took > testDelay/64 {
			t.Errorf("without a leader: granted %t after %s, want true at once", resp.Granted, took)
		}
		c.net.HealAll()
		c.close()
	})
}

// A delayed request does not delay other messages for raft, and ends with the
// transport.
func TestTransport_DelayedPreVoteIsAlone(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c, leader, voter, candidate := delaying(t)
		asked := make(chan error, 1)
		go func() {
			var resp raft.RequestPreVoteResponse
			asked <- candidate.trans.RequestPreVote(idOf(voter.id), "", &raft.RequestPreVoteRequest{
				RPCHeader: from(candidate.id), Term: candidate.raft.CurrentTerm() + 1,
			}, &resp)
		}()
		synctest.Wait()
		c.net.CutBoth(leader.id, candidate.id) // only the voter makes a majority
		for range 5 {
			if err := leader.raft.Apply([]byte("x"), time.Second).Error(); err != nil {
				t.Fatal(err)
			}
		}
		select {
		case err := <-asked:
			t.Errorf("answered meanwhile: %v", err)
		default:
		}
		c.net.HealAll()
		c.close()
		if err := <-asked; err == nil {
			t.Error("answered by a transport that was closed")
		}
	})
}
