package raftnet

import (
	"fmt"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/raft"
)

// A pipeline stops at the first unsuccessful response, and every later append fails. The library's
// response reader stops after that response, but the library's sending goroutine may not have
// noticed yet.
func TestPipeline_StopsAtFirstFailure(t *testing.T) {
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
			// The follower lacks the previous entry, so it rejects the append.
			req := &raft.AppendEntriesRequest{
				RPCHeader: from(l.id), Term: l.raft.CurrentTerm(), PrevLogEntry: 100 + i, PrevLogTerm: 1,
			}
			_, err = p.AppendEntries(req, &raft.AppendEntriesResponse{})
		}

		if err == nil || time.Since(start) > time.Second {
			t.Errorf("the last append returned an unexpected result: %v after %v", err, time.Since(start))
		}
		if f := <-p.Consumer(); f.Response().Success {
			t.Errorf("last response = %+v, want a failure that stops the reader", f.Response())
		}
		if err := p.Close(); err != nil {
			t.Error(err)
		}
		c.close()
	})
}

// Closing a pipeline stops the library's response reader. The library's sending goroutine normally
// stops the reader, but that goroutine may have been terminated.
func TestPipeline_CloseStopsReader(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newCluster(t, 3, clusterOptions{})
		l := c.leader()
		p, err := l.trans.AppendEntriesPipeline(idOf(c.others(l)[0].id), "")
		if err != nil {
			t.Fatal(err)
		}
		if _, err := p.AppendEntries(&raft.AppendEntriesRequest{RPCHeader: from(l.id), Term: l.raft.CurrentTerm()},
			&raft.AppendEntriesResponse{}); err != nil {
			t.Fatal(err)
		}

		time.Sleep(time.Second) // let the response arrive
		if err := p.Close(); err != nil {
			t.Error(err)
		}

		synctest.Wait()
		select {
		case f := <-p.Consumer():
			if f.Response().Success || f.Response().Term > f.Request().Term {
				t.Errorf("last response = %+v, want a failure that stops the reader", f.Response())
			}
		default:
			t.Error("the pipeline delivered no final response, so the response reader would wait forever")
		}
		c.close()
	})
}

// Followers apply a write soon after the caller gets the result. This holds even if no other write
// follows and CommitTimeout is long. It also holds if one follower responds long before the others.
func TestPipeline_NotifiesOfCommits(t *testing.T) {
	for _, late := range []time.Duration{0, 20 * time.Millisecond} {
		synctest.Test(t, func(t *testing.T) {
			c := newCluster(t, 3, clusterOptions{raft: func(conf *raft.Config) { conf.CommitTimeout = time.Second }})
			l := c.leader()
			others := c.others(l)
			time.Sleep(5 * time.Second) // wait until both followers have a pipeline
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
						t.Errorf("with a disk delay of %s, the last command on %s is %s, want %d", late, f.id, got[len(got)-1], i)
					}
				}
			}
			c.close()
		})
	}
}

// A write that follows a pause is announced without delay. While writes follow each other closely,
// each one carries the commit index of the previous one instead.
func TestPipeline_DelaysOnlyFrequentNotifications(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newCluster(t, 3, clusterOptions{raft: func(conf *raft.Config) { conf.CommitTimeout = time.Hour }})
		l := c.leader()
		time.Sleep(5 * time.Second) // wait until both followers have a pipeline
		for i := range 5 {
			if err := l.raft.Apply(fmt.Append(nil, i), time.Second).Error(); err != nil {
				t.Fatal(err)
			}
			time.Sleep(notifyAfter / 2)
			for _, f := range c.others(l) {
				if applied := slices.Contains(f.fsm.list(), fmt.Sprint(i)); applied != (i == 0) {
					t.Errorf("%s has applied write %d: %t, want %t", f.id, i, applied, i == 0)
				}
			}
		}
		c.close()
	})
}

// A leader's commit index is valid only for followers in the same term, because a later term may
// have different entries at those indexes.
func TestTransport_CommittedInTerm(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newCluster(t, 3, clusterOptions{})
		l := c.leader()
		term := l.raft.CurrentTerm()
		if got := l.trans.commitIndex(term); got == 0 || got != l.raft.CommitIndex() {
			t.Errorf("committed() on the leader = %d, want its commit index", got)
		}
		if got := l.trans.commitIndex(term - 1); got != 0 {
			t.Errorf("committed() for an earlier term = %d, want 0", got)
		}

		if got := c.others(l)[0].trans.commitIndex(term); got != 0 {
			t.Errorf("committed() on a follower = %d, want 0", got)
		}
		c.close()
	})
}
