package raftnet

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/raft"
)

const testDelay = 2 * time.Second

// newDelayingCluster returns a cluster whose nodes delay pre-vote requests, along with three of
// its nodes. The node returned as the voter is not allowed to campaign.
func newDelayingCluster(t *testing.T) (c *raftCluster, leader, voter, candidate *node) {
	c = newCluster(t, 3, clusterOptions{preVoteDelay: testDelay})
	leader = c.leader()
	voter = c.others(leader)[0]
	candidate = c.others(leader)[1]
	poller.Await(t, "both have the log", func() bool {
		return voter.raft.AppliedIndex() == leader.raft.LastIndex() &&
			candidate.raft.AppliedIndex() == leader.raft.LastIndex()
	})
	voter.trans.SetCandidacy(false)
	return c, leader, voter, candidate
}

// preVote sends a pre-vote request from the candidate to the voter, and returns the response and
// its latency.
func (c *raftCluster) preVote(voter, candidate *node) (*raft.RequestPreVoteResponse, time.Duration) {
	c.t.Helper()
	begin := time.Now()
	var resp raft.RequestPreVoteResponse
	err := candidate.trans.roundTrip(candidate.trans.ctx, idOf(voter.id), connRaft, methodPreVote,
		&raft.RequestPreVoteRequest{
			RPCHeader: from(candidate.id), Term: candidate.raft.CurrentTerm() + 1,
			LastLogIndex: candidate.raft.LastIndex(), LastLogTerm: candidate.raft.CurrentTerm(),
		}, &resp)
	if err != nil {
		c.t.Fatal(err)
	}
	return &resp, time.Since(begin)
}

// A pre-vote request is delayed while the voter follows another leader, for at most PreVoteDelay.
func TestTransport_PreVoteDelayed(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c, leader, voter, candidate := newDelayingCluster(t)
		resp, took := c.preVote(voter, candidate)
		if resp.Granted || took < testDelay || took > testDelay+testDelay/8 {
			t.Errorf("with a leader: granted = %t after %s, want false after %s", resp.Granted, took, testDelay)
		}

		candidate.trans.SetCandidacy(false)
		c.isolate(leader)
		lost := make(chan time.Time, 1)
		go func() {
			for voter.raft.Leader() != "" { // only checks whether there is a leader
				time.Sleep(time.Millisecond)
			}
			lost <- time.Now()
		}()

		resp, _ = c.preVote(voter, candidate)
		behind := time.Since(<-lost)
		if !resp.Granted || behind < testDelay/8-testDelay/64 || behind > testDelay/4 {
			t.Errorf("granted = %t at %s after the leader was lost, want true after %s", resp.Granted, behind, testDelay/8)
		}

		// Requests are not delayed when the voter has no leader.
		resp, took = c.preVote(voter, candidate)
		if !resp.Granted || took > testDelay/64 {
			t.Errorf("without a leader: granted = %t after %s, want true immediately", resp.Granted, took)
		}

		c.net.HealAll()
		c.close()
	})
}

// A delayed request does not delay other Raft messages, and fails when the transport is closed.
func TestTransport_DelayedPreVoteDoesNotBlockOthers(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c, leader, voter, candidate := newDelayingCluster(t)
		asked := make(chan error, 1)
		go func() {
			var resp raft.RequestPreVoteResponse
			asked <- candidate.trans.RequestPreVote(idOf(voter.id), "", &raft.RequestPreVoteRequest{
				RPCHeader: from(candidate.id), Term: candidate.raft.CurrentTerm() + 1,
			}, &resp)
		}()

		synctest.Wait()
		c.net.CutBoth(leader.id, candidate.id) // the leader now needs the voter for its quorum
		for range 5 {
			if err := leader.raft.Apply([]byte("x"), time.Second).Error(); err != nil {
				t.Fatal(err)
			}
		}

		select {
		case err := <-asked:
			t.Errorf("the delayed request completed early: %v", err)
		default:
		}

		c.net.HealAll()
		c.close()
		if err := <-asked; err == nil {
			t.Error("a closed transport responded")
		}
	})
}
