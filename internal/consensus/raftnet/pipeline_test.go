package raftnet

import (
	"fmt"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/raft"
)

// A pipeline ends at the first answer that is not a success, and so does every later append.
// After that answer raft's reader reads no more, and raft's sender may not have noticed it
// yet.
func TestPipeline_NobodyTakesAnswers(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newCluster(t, 3, clusterOptions{})
		l := c.leader()
		to := idOf(c.others(l)[0].id)
		p, err := l.trans.AppendEntriesPipeline(to, "")
		if err != nil {
			t.Fatal(err)
		}
		start := time.Now()
		for i := range uint64(20) {
			// The append is of an earlier term, so the follower refuses it.
			_, err = p.AppendEntries(&raft.AppendEntriesRequest{RPCHeader: from(l.id), PrevLogEntry: i + 1, PrevLogTerm: 1}, &raft.AppendEntriesResponse{})
		}
		if err == nil || time.Since(start) > time.Second {
			t.Errorf("the last append ended with %v after %v", err, time.Since(start))
		}
		if f := <-p.Consumer(); f.Response().Success {
			t.Errorf("the last answer is %+v, at which raft goes on", f.Response())
		}
		if err := p.Close(); err != nil {
			t.Error(err)
		}
		c.close()
	})
}

// A pipeline that is closed ends raft's reader of answers, which raft's sender does not do
// if it has been ended itself.
func TestPipeline_CloseEndsReader(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newCluster(t, 3, clusterOptions{})
		l := c.leader()
		p, err := l.trans.AppendEntriesPipeline(idOf(c.others(l)[0].id), "")
		if err != nil {
			t.Fatal(err)
		}
		if _, err := p.AppendEntries(&raft.AppendEntriesRequest{RPCHeader: from(l.id), Term: l.raft.CurrentTerm()}, &raft.AppendEntriesResponse{}); err != nil {
			t.Fatal(err)
		}
		time.Sleep(time.Second) // the answer has arrived
		if err := p.Close(); err != nil {
			t.Error(err)
		}
		synctest.Wait()
		select {
		case f := <-p.Consumer():
			if f.Response().Success || f.Response().Term > f.Request().Term {
				t.Errorf("the last answer is %+v, at which raft goes on", f.Response())
			}
		default:
			t.Error("raft's reader would wait forever")
		}
		c.close()
	})
}

// Followers apply a write soon after its caller has the result, even if no other write
// follows and raft's own timer is far off, and also if a follower answers long before the
// others.
func TestPipeline_NotifiesOfCommits(t *testing.T) {
	for _, late := range []time.Duration{0, 20 * time.Millisecond} {
		synctest.Test(t, func(t *testing.T) {
			c := newCluster(t, 3, clusterOptions{raft: func(conf *raft.Config) { conf.CommitTimeout = time.Second }})
			l := c.leader()
			others := c.others(l)
			time.Sleep(5 * time.Second) // until both have a pipeline
			l.log.setHold(late)
			others[1].log.setHold(late)
			for i := range 20 {
				time.Sleep(100 * time.Millisecond)
				if err := l.raft.Apply(fmt.Append(nil, i), time.Second).Error(); err != nil {
					t.Fatal(err)
				}
				time.Sleep(3*time.Millisecond + 2*late)
				for _, f := range others {
					if got := f.fsm.list(); got[len(got)-1] != fmt.Sprint(i) {
						t.Errorf("the slower disks take %s: %s has %s, not yet %d", late, f.id, got[len(got)-1], i)
					}
				}
			}
			c.close()
		})
	}
}

// A leader's commit index is valid only for followers of its own term: a later term may have
// other entries at these indexes.
func TestTransport_CommittedInTerm(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newCluster(t, 3, clusterOptions{})
		l := c.leader()
		term := l.raft.CurrentTerm()
		if got := l.trans.committed(term); got == 0 || got != l.raft.CommitIndex() {
			t.Errorf("the leader tells %d", got)
		}
		if got := l.trans.committed(term - 1); got != 0 {
			t.Errorf("for an earlier term the leader tells %d", got)
		}
		if got := c.others(l)[0].trans.committed(term); got != 0 {
			t.Errorf("a follower tells %d", got)
		}
		c.close()
	})
}
