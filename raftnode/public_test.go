package raftnode

import (
	"errors"
	"math"
	"testing"
	"time"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/catalog/state"
	"github.com/stavedb/stave/internal/base/opcode"
	"github.com/stavedb/stave/internal/syscmd"
)

// disguisedCommand is an internal command whose Kind method returns the kind of a public command.
type disguisedCommand struct{ state.NewTerm }

func (disguisedCommand) Kind() catalog.Kind { return opcode.PutKV }

func TestNode_RejectsInternalCommands(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := newCluster(t, 3, nil)
		term := state.NewTerm{Term: 1 << 40, Leader: "n1"}
		for _, n := range []*Node{c.leader(), c.followers()[0]} {
			for _, cmd := range []catalog.Command{
				term, &term,
				struct{ state.NewTerm }{term},
				struct{ catalog.Command }{term},
				disguisedCommand{term},
				nil, (*state.NewTerm)(nil),
				state.ActivateIncarnation{},
				state.SetFeatureLevel{},
				state.Checksum{},
				state.AnnounceMember{},
				state.ForgetMember{},
				state.BeginRestore{},
				state.RestorePart{},
				state.CommitRestore{},
				state.AbortRestore{},
				state.RenewLeases{},
				state.ExpireServers{},
				state.ExpireClients{},
				state.StepRebalance{},
				state.SweepDropped{},
				syscmd.CancelWrite{Rejection: catalog.Error{Code: catalog.ErrNotLeader}},
			} {
				rejected := func(res catalog.Result, err error) {
					t.Helper()
					if !isCode(err, catalog.ErrInvalidArgument) || res.Revision != 0 {
						t.Fatalf("%T at %s: revision %d, error %v; want INVALID_ARGUMENT without a log entry", cmd,
							n.cfg.ID, res.Revision, err)
					}
				}

				ctx := c.timeout(5 * time.Second)
				put := catalog.PutKV{Key: "k"}
				rejected(n.Submit(ctx, state.Envelope{}, cmd))
				rejected(n.Propose(ctx, cmd))
				out := n.SubmitAll(ctx, []Submission{{Command: put}, {Command: cmd}, {Command: put}})
				rejected(out[1].Result, out[1].Err)
				if out[0].Err != nil || out[2].Err != nil || out[2].Result.Revision <= out[0].Result.Revision {
					t.Fatalf("the commands before and after %T did not succeed in order: %+v", cmd, out)
				}
			}
		}

		l := c.leader()
		task := l.role.currentLeadership().fenced(catalog.CreatePartitions{Table: "shop.orders", Automatic: true})
		if res, err := l.Submit(c.timeout(time.Second), task.Envelope, task.Command); !isCode(err,
			catalog.ErrInvalidArgument) || res.Revision != 0 {
			t.Errorf("the partition task's command returned an unexpected result: revision %d, error %v", res.Revision, err)
		}
	})
}

// Propose rejects nil and internal commands.
func TestNode_Propose_InternalCommands(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := newCluster(t, 3, nil)
		l := c.leader()
		for _, cmd := range []catalog.Command{
			nil,
			state.NewTerm{Term: math.MaxUint64, Leader: "n1"},
			state.ActivateIncarnation{Incarnation: catalog.Incarnation{Number: math.MaxUint64}},
			state.SetFeatureLevel{},
			state.Checksum{},
			state.AnnounceMember{NodeID: "n1"},
			state.ForgetMember{NodeID: "n1"},
			state.RenewLeases{},
			state.ExpireServers{},
			state.ExpireClients{},
			state.StepRebalance{},
			state.SweepDropped{Max: 1, Before: math.MaxInt64},
		} {
			if _, err := l.Propose(t.Context(), cmd); !errors.Is(err, catalog.ErrInvalidArgument) {
				t.Errorf("%T: %v", cmd, err)
			}
		}

		if err := l.TransferLeadership(t.Context(), c.followers()[0].cfg.ID); err != nil {
			t.Errorf("no other node can become leader: %v", err)
		}
		c.propose(c.leader(), catalog.PutKV{Key: "a"})
	})
}
