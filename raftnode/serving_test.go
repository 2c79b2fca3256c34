package raftnode

import (
	"context"
	"errors"
	"testing"
	"time"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/fsm/watch"
	"github.com/stavedb/stave/internal/base/opcode"
	"github.com/stavedb/stave/internal/consensus"
)

// On an isolated node, subscriptions are closed, reads that use WhileServing are canceled, and new
// subscriptions are rejected. Once the node has a leader again, a subscription can resume from the
// last delivered revision.
func TestNode_Watch_Isolated(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := newCluster(t, 3, nil)
		l := c.leader()
		f := c.followers()[0]
		c.converge()
		from := f.State().Revision()
		sub, err := f.Watch(watch.Options{From: from})
		if err != nil {
			t.Fatal(err)
		}
		defer sub.Close()

		c.isolate(f.cfg.ID)
		c.propose(l, catalog.CreateDatabase{Name: "shop"})
		read := make(chan error, 1)
		go func() {
			ctx, release := f.WhileServing(c.timeout(time.Minute))
			defer release()
			_, err := f.Read(ctx, AtLeast(from+1000))
			read <- err
		}()

		var b watch.Batch
		for err == nil {
			b, err = sub.Next(c.timeout(20 * time.Second))
		}

		if !errors.Is(err, catalog.ErrUnavailable) {
			t.Errorf("the subscription was closed with an unexpected error %v after delivering %+v", err, b)
		}

		time.Sleep(time.Second)
		select {
		case err := <-read:
			if !errors.Is(err, catalog.ErrUnavailable) {
				t.Errorf("pending read returned %v, want ErrUnavailable", err)
			}
		default:
			t.Error("a read is still pending")
		}

		if _, err := f.Watch(watch.Options{From: from}); !errors.Is(err, catalog.ErrUnavailable) {
			t.Errorf("Watch on an isolated node = %v, want ErrUnavailable", err)
		}

		reason := func() string {
			ctx, release := f.WhileServing(c.timeout(time.Minute))
			defer release()
			<-ctx.Done()
			return context.Cause(ctx).Error()
		}

		before := reason()
		time.Sleep(5 * time.Second)
		if reason() == before {
			t.Errorf("the reason is still %q after 5 s, want the current time without a leader", before)
		}

		c.net.HealAll()
		c.until("the node is no longer isolated", func() bool { return f.CheckServing() == nil })
		time.Sleep(time.Second)
		again, err := f.Watch(watch.Options{From: sub.Last()})
		if err != nil {
			t.Fatal(err)
		}
		defer again.Close()

		for b.Event == nil || b.Event.Kind != opcode.CreateDatabase {
			b, err = again.Next(c.timeout(20 * time.Second))
			if err != nil {
				t.Fatal(err)
			}
		}
	})
}

func TestAgeLimit(t *testing.T) {
	const timeout = 500 * time.Millisecond
	now := time.Now()
	// peer returns a voter that has reported the given ages, one second apart.
	peer := func(id string, ages ...time.Duration) consensus.Peer {
		p := consensus.Peer{Member: consensus.Member{ID: id, Directory: id, Voter: true}}
		for i, age := range ages {
			s := &consensus.Sample{Arrived: now.Add(-time.Duration(len(ages)-1-i) * time.Second)}
			s.Age = age
			s.Leader = "n1"
			p.Samples = append(p.Samples, s)
		}
		return p
	}
	leader := peer("n1", 0)
	leaderWithoutN3 := peer("n1", 0)
	leaderWithoutN3.Latest().Unresponsive = []string{"n3"}
	oldAndSilent := peer("n3", time.Minute)
	oldAndSilent.Latest().Arrived = now.Add(-2500 * time.Millisecond)

	for name, tc := range map[string]struct {
		facts  servingFacts
		others []consensus.Peer
		want   time.Duration
	}{
		"healthy majority": {others: []consensus.Peer{leader, peer("n3", timeout)}, want: 2 * time.Second},
		"resuming": {
			facts: servingFacts{wasTooOld: true}, others: []consensus.Peer{leader, peer("n3", timeout)}, want: time.Second,
		},
		"leader": {
			facts: servingFacts{leads: true}, others: []consensus.Peer{peer("n1"), peer("n3")}, want: 30 * time.Second,
		},
		"needed follower":               {others: []consensus.Peer{leaderWithoutN3, peer("n3")}, want: 30 * time.Second},
		"cut off":                       {others: []consensus.Peer{peer("n1"), peer("n3")}, want: 2 * time.Second},
		"cut off while another was old": {others: []consensus.Peer{peer("n1"), oldAndSilent}, want: 2 * time.Second},
		"another is half as old": {
			others: []consensus.Peer{leader, peer("n3", 1500*time.Millisecond)}, want: 30 * time.Second,
		},
		"another was old just now": {
			others: []consensus.Peer{leader, peer("n3", 2*time.Second, 0, 0)}, want: 30 * time.Second,
		},
		"another was old earlier": {
			others: []consensus.Peer{leader, peer("n3", time.Minute, 0, 0, 0, 0)}, want: 2 * time.Second,
		},
	} {
		facts := tc.facts
		facts.age = 3 * time.Second
		facts.timeout = timeout
		facts.peers = consensus.PeerTable{Now: now, Self: peer("n2"), Others: tc.others}
		if got := ageLimit(facts); got != tc.want {
			t.Errorf("%s: ageLimit() = %s, want %s", name, got, tc.want)
		}
	}
}
