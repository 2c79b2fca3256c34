package raftnode

import (
	"errors"
	"testing"
	"time"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/catalog/state"
	"github.com/stavedb/stave/internal/base/codec"
	"github.com/stavedb/stave/internal/consensus/raftnet"
	"github.com/stavedb/stave/internal/testing/testkit"
)

// A command that is too large for an entry is rejected without affecting the rest of the batch, on
// both a follower and the leader.
func TestNode_SubmitAll_OneTooLarge(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := newCluster(t, 3, nil)
		c.propose(c.leader(), catalog.CreateDatabase{Name: "shop"})
		for _, n := range append(c.followers(), c.leader()) {
			key := "k_" + n.cfg.ID
			out := n.SubmitAll(c.timeout(10*time.Second), []Submission{
				{Command: catalog.PutKV{Key: key, Value: []byte("a")}},
				{Command: catalog.PutKV{Key: "big", Value: make([]byte, 2<<20)}},
				{Command: catalog.PutKV{Key: key, Value: []byte("b")}},
			})
			if out[0].Err != nil || !isCode(out[1].Err, catalog.ErrTooLarge) || out[2].Err != nil || out[2].Result.Version != 2 {
				t.Errorf("%s: %+v", n.cfg.ID, out)
			}
		}
	})
}

// A batch that does not fit in one message to the leader is sent in several messages, in order.
func TestNode_SubmitAll_Large(t *testing.T) {
	testkit.Slow(t)
	inBubble(t, func(t *testing.T) {
		c := newCluster(t, 3, nil)
		f := c.followers()[0]
		for _, tt := range []struct{ commands, bytes int }{{maxForwarded + 1000, 1}, {10, 400 << 10}} {
			list := make([]Submission, tt.commands)
			for i := range list {
				list[i].Command = catalog.PutKV{Key: "k", Value: make([]byte, tt.bytes)}
			}

			last := catalog.Revision(0)
			for i, o := range f.SubmitAll(c.timeout(20*time.Second), list) {
				if o.Err != nil || o.Result.Revision <= last {
					t.Fatalf("batch of %d commands of %d bytes: command #%d has revision %d (previous: %d) and error %v",
						tt.commands, tt.bytes, i,
						o.Result.Revision, last, o.Err)
				}
				last = o.Result.Revision
			}
		}
	})
}

// A forwarded command is not exempt from the checks that only a leader task may skip.
func TestForward_AutomaticPartitionIsValidated(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := newCluster(t, 3, nil)
		f := c.followers()[0]
		table := timeTable("d.hours", "HOUR", 2, 3)
		c.propose(f, catalog.CreateDatabase{Name: "d"})
		c.propose(f, table)
		cmd := catalog.CreatePartitions{
			Table: "d.hours", Automatic: true, Specs: []catalog.PartitionSpec{{{Key: table.PartitionKeys[0], Value: "garbage"}}},
		}
		if _, err := f.Submit(c.timeout(time.Second), state.Envelope{}, cmd); !isCode(err,
			catalog.ErrPartitionSpecInvalid) {
			t.Errorf("forwarded command: err = %v, want PARTITION_SPEC_INVALID", err)
		}
	})
}

// A follower that loses its leader cannot know whether a write without a sequence number was executed. It
// says so as soon as it stops following that leader, and does not send the write again.
func TestForward_LostLeaderLeavesOutcomeUnknown(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := newCluster(t, 3, nil)
		old := c.leader()
		c.converge()
		f := c.followers()[0]
		c.propose(f, catalog.PutKV{Key: "connected"})

		const oneWay = 20 * time.Millisecond
		for _, n := range c.followers() {
			c.net.Delay(old.cfg.ID, n.cfg.ID, oneWay)
		}

		ctx := c.timeout(time.Minute)
		outcome := make(chan error, 1)
		go func() {
			_, err := f.Submit(ctx, state.Envelope{}, catalog.PutKV{Key: "k"})
			outcome <- err
		}()
		for {
			if _, applied := old.State().KeyValue("k"); applied {
				break
			}
			time.Sleep(oneWay / 10)
		}

		c.isolate(old.cfg.ID) // the response is still in the network
		lost := time.Now()
		if err := <-outcome; !errors.Is(err, ErrOutcomeUnknown) {
			t.Errorf("Submit = %v, want ErrOutcomeUnknown", err)
		}
		if took := time.Since(lost); took > 2*f.replica.ElectionTimeout() {
			t.Errorf("Submit returned %v after the leader was lost", took)
		}

		next := c.leaderExcept(old.cfg.ID)
		if res := c.propose(next, catalog.PutKV{Key: "k"}); res.Version != 2 {
			t.Errorf("the next write has version %d, want 2", res.Version)
		}
	})
}

// If the results do not fit in one response, the results that fit are returned and the rest are
// replaced with an unknown outcome. The replacements must never imply that nothing was changed,
// because the commands were executed.
func TestEncodeResults_TooLarge(t *testing.T) {
	results := make([]catalog.Result, maxForwarded)
	for i := range results {
		for j := range uint64(40) {
			results[i].Partitions = append(results[i].Partitions, catalog.IDRange{First: 1<<40 + 9*j, Count: 1 << 33})
		}
	}

	data, err := encodeResults(results, WriteTimes{})
	if err != nil || len(data) > raftnet.MaxPayload {
		t.Fatalf("encodeResults returned %d bytes and error %v, want at most MaxPayload bytes", len(data), err)
	}

	var response forwardResponse
	err = codec.Unmarshal(data, &response)
	got := response.Results
	if err != nil || len(got) != maxForwarded {
		t.Fatalf("decoded %d results with error %v, want maxForwarded results", len(got), err)
	}

	returned := 0
	for returned < len(got) && got[returned].Rejection.Code == catalog.Done && len(got[returned].Partitions) == 40 {
		returned++
	}

	if returned < maxForwarded/4 || returned == maxForwarded {
		t.Errorf("unexpected number of results returned: %d of %d", returned, maxForwarded)
	}

	for _, r := range got[returned:] {
		if !errors.Is(r.Err(), catalog.ErrOutcomeUnknown) {
			t.Fatalf("an omitted result has error %v, want an unknown outcome", r.Err())
		}
	}
}
