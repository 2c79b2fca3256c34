package raftnode

import (
	"testing"
	"time"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/catalog/state"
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
	testkit.FullOnly(t)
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

// The leader adds a fence to a forwarded command. That fence must not make the command look like it
// came from a leader task.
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
