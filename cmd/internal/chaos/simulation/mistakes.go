package simulation

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"math"
	"slices"
	"strings"
	"time"

	"github.com/stavedb/stave"
	"github.com/stavedb/stave/admin"
	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/cmd/internal/chaos/cluster"
	"github.com/stavedb/stave/cmd/internal/chaos/history"
	"github.com/stavedb/stave/raftnode"
)

// gossipTime is long enough for all members to learn each other's runs and stored indexes.
const gossipTime = 1500 * time.Millisecond

// MakeMistake calls a method that makes a mistake of an operator in a healthy cluster, and undoes it. A mistake must
// be harmless or get an error that names the next step, and every member must serve again once it is undone.
func (s *Simulation) MakeMistake(ctx context.Context, makeAndUndo func(*Simulation, context.Context) error) error {
	return s.whenStable(ctx, func(*machine) error {
		s.stopRetired() // they have seen no recent start, so they would accept a copy
		cluster.Sleep(ctx, gossipTime)
		if err := makeAndUndo(s, ctx); err != nil {
			return err
		}
		return s.checkUnharmed(ctx)
	})
}

// checkUnharmed checks that every member serves. Some damage only shows after a restart.
func (s *Simulation) checkUnharmed(ctx context.Context) error {
	s.restart(s.pickSome(s.members()))
	for _, m := range s.members() {
		s.start(m)
	}

	for _, m := range s.members() {
		if !pollUntil(ctx, convergeTimeout, func() bool { return reachesLeader(ctx, m) }) {
			return fmt.Errorf("%s does not serve after the mistake was undone; %s", m.Name, s.describe())
		}
	}
	return nil
}

// expectExit checks that a process exits with an error that contains one of the given next steps.
func (s *Simulation) expectExit(ctx context.Context, m *machine, nextSteps ...string) {
	p := m.process()
	pollUntil(ctx, writeTimeout, func() bool { return p.exitErr() != nil })
	s.expectError(m.Name, p.exitErr(), nextSteps...)
}

func (s *Simulation) expectError(what string, err error, texts ...string) {
	matches := func(text string) bool { return err != nil && strings.Contains(err.Error(), text) }
	if !slices.ContainsFunc(texts, matches) {
		s.history.Violation("%s: error %v, want one with any of %q", what, err, texts)
	}
}

// newStranger returns a machine that is on the same network and has a valid certificate, but is not a member.
func (s *Simulation) newStranger(id string) *machine {
	return s.addMachine(&machine{id: id, isStranger: true})
}

// pickMembers returns between one and limit members.
func (s *Simulation) pickMembers(limit int) []*machine {
	members := s.members()
	s.rand.Shuffle(len(members), func(i, k int) { members[i], members[k] = members[k], members[i] })
	return members[:1+s.rand.IntN(min(limit, len(members)))]
}

// withDirectories runs members on other directories during check. It leaves them stopped, with their own.
func (s *Simulation) withDirectories(dirs map[*machine]string, check func(*machine)) {
	affected := slices.DeleteFunc(s.members(), func(m *machine) bool { return dirs[m] == "" })
	own := map[*machine]string{}
	for _, m := range affected {
		s.kill(m)
		own[m] = m.Dir()
		m.SetDir(dirs[m])
	}

	for _, m := range affected {
		s.start(m)
	}
	for _, m := range affected {
		check(m)
	}
	for _, m := range affected {
		s.stop(m)
		m.SetDir(own[m])
	}
}

// The ways in which an operator configures the copies in a drill.
const (
	copyWithNewAddresses = "new addresses"
	copyWithSameSettings = "the original's settings"
	copyWithFalseMove    = "a declared move"
)

// StartCopies starts copies of some directories on other machines.
func (s *Simulation) StartCopies(ctx context.Context) error {
	originals := s.pickMembers(s.nodes)
	how := pick(s.rand, []string{copyWithNewAddresses, copyWithSameSettings, copyWithFalseMove})
	s.record("mistake", "start %d copies with %s", len(originals), how)

	var copies []*machine
	peers := s.addresses()
	for _, original := range originals {
		m := s.newStranger(original.id)
		if err := original.CopyDir(m.Dir()); err != nil {
			return err
		}
		if how != copyWithSameSettings {
			peers[m.id] = m.addr
		}
		if how == copyWithFalseMove {
			m.movedFrom = original.addr
		}
		m.tune = func(cfg *stave.Config) {
			cfg.Peers = peers
			cfg.AdvertiseRaft = peers[m.id]
		}
		copies = append(copies, m)
	}

	if how != copyWithFalseMove { // the declared move of a stopped node is not a mistake
		for _, m := range s.pickSome(originals) {
			s.stop(m)
		}
	}
	for _, m := range copies {
		s.start(m)
	}
	cluster.Sleep(ctx, time.Duration(s.rand.IntN(3000))*time.Millisecond)
	for _, m := range originals {
		s.start(m)
	}

	for _, m := range copies {
		s.expectExit(ctx, m, "stave snapshot restore")
	}
	s.stopRetired()
	return nil
}

// SwapDirectories starts two members with each other's directories.
func (s *Simulation) SwapDirectories(ctx context.Context) error {
	a := s.pickVictim()
	b := pick(s.rand, s.others(a))
	s.record("mistake", "swap the directories of %s and %s", a.Name, b.Name)
	s.stop(a)
	s.stop(b)

	s.withDirectories(map[*machine]string{a: b.Dir(), b: a.Dir()}, func(m *machine) {
		s.expectExit(ctx, m, "its own directory")
	})
	return nil
}

// RollBackRunning puts back copies that were taken from running nodes. At least one member is left to notice.
func (s *Simulation) RollBackRunning(ctx context.Context) error {
	older := map[*machine]string{}
	for _, m := range s.pickMembers(s.nodes - 1) {
		older[m] = m.Dir() + ".snapshot"
		if err := m.CopyDir(older[m]); err != nil {
			return err
		}
	}

	if err := s.checkProgress(ctx, s.pickVictim(), catalog.PutKV{Key: "bulk"}); err != nil {
		return err
	}
	cluster.Sleep(ctx, gossipTime)

	s.record("mistake", "roll back %d directories", len(older))
	s.withDirectories(older, func(m *machine) { s.expectExit(ctx, m, "put its latest directory back") })
	return nil
}

// ConfuseClusters starts a second cluster that has a member's node ID, and mixes the two up.
func (s *Simulation) ConfuseClusters(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, membershipTimeout)
	defer cancel()

	member := s.pickVictim()
	neighbor := s.newStranger(member.id)
	defer s.stopRetired()
	s.start(neighbor)
	if !pollUntil(ctx, convergeTimeout, func() bool { return reachesLeader(ctx, neighbor) }) {
		return fmt.Errorf("a second cluster does not start; %s", s.describe())
	}

	s.record("mistake", "restore the snapshot of the second cluster at %s, and add its node", neighbor.Name)
	var snapshot bytes.Buffer
	_, err := neighbor.process().openNode().Snapshot(ctx, raftnode.Linearizable, &snapshot)
	if err != nil {
		return err
	}
	err = retryTransient(ctx, func() error { return upload(ctx, s.clients.grpcTo(member).conn, snapshot.Bytes()) })
	s.expectError("restore another cluster's snapshot", err, "as a copy")

	err = admin.New(s.clients.batched).AddMember(ctx, neighbor.id, neighbor.addr)
	s.expectError("add another cluster's node", err, "with an empty data directory")

	s.record("mistake", "start %s with the directory of %s", member.Name, neighbor.Name)
	s.stop(neighbor)
	s.withDirectories(map[*machine]string{member: neighbor.Dir()}, func(m *machine) {
		s.expectExit(ctx, m, "belongs to the member at "+neighbor.addr)
	})

	// The second cluster's configuration lists the first one's nodes.
	neighbor.initial = s.addresses()
	s.start(neighbor)
	s.start(member)
	cluster.Sleep(ctx, gossipTime)
	if !reachesLeader(ctx, neighbor) {
		return fmt.Errorf("the second cluster was harmed; %s", s.describe())
	}
	return nil
}

func retryTransient(ctx context.Context, call func() error) error {
	for {
		err := history.TypedError(call())
		if !isTransient(err) || ctx.Err() != nil {
			return err
		}
		cluster.Sleep(ctx, 200*time.Millisecond)
	}
}

// DetachVolumes starts all members, or some, with empty directories and the settings of the Helm chart.
func (s *Simulation) DetachVolumes(ctx context.Context) error {
	detached := s.members()
	if s.rand.IntN(2) == 0 {
		detached = s.pickMembers(s.nodes)
	}
	s.record("mistake", "start %d nodes without their volumes", len(detached))

	empty := map[*machine]string{}
	for _, m := range detached {
		empty[m] = m.Dir() + ".empty"
		m.tune = func(cfg *stave.Config) { cfg.RequireExisting = true }
	}
	s.withDirectories(empty, func(m *machine) {
		m.tune = nil
		cluster.Sleep(ctx, time.Second)
		if m.process().openNode() != nil {
			s.history.Violation("%s has opened an empty directory", m.Name)
		}
	})
	return nil
}

// KeepStaleFlags gives members, for the rest of the run, the settings of procedures that are long over.
func (s *Simulation) KeepStaleFlags(ctx context.Context) error {
	const formerOperator = "former-operator"
	stale := s.pickMembers(s.nodes)
	s.record("mistake", "restart %d nodes with stale flags", len(stale))
	for _, m := range stale {
		m.tune = func(cfg *stave.Config) {
			cfg.AwaitRestore = true
			cfg.InitialOperators = []string{formerOperator}
		}
	}

	s.restart(stale)
	for _, m := range stale {
		if err := s.checkProgress(ctx, m, catalog.DeleteKV{Key: "bulk", IfExists: true}); err != nil {
			return err
		}
		if _, ok := m.process().openNode().State().Principal(formerOperator); ok {
			return errors.New("a stale flag has created an operator")
		}
	}
	return nil
}

// RepeatSteps interrupts each step of two runbooks, and then runs it twice.
func (s *Simulation) RepeatSteps(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, membershipTimeout)
	defer cancel()

	s.record("mistake", "interrupt and repeat steps")
	guest := s.startGuest()
	defer s.removeGuest(ctx)
	s.Backup(ctx)

	steps := []func(context.Context){
		func(ctx context.Context) { _ = s.operator.Add(ctx, guest.id, guest.currentAddr) },
		func(ctx context.Context) { _ = s.operator.Promote(ctx, guest.id) },
		func(ctx context.Context) { s.operator.remove(ctx, guest) },
		func(ctx context.Context) { s.restoreSaved(ctx, s.pickVictim(), writeTimeout) },
	}
	for _, step := range steps {
		patience := time.Duration(math.Pow(100, s.rand.Float64()) * float64(time.Millisecond))
		impatient, interrupt := context.WithTimeout(ctx, patience)
		step(impatient)
		interrupt()

		step(ctx)
		step(ctx)
	}
	if ctx.Err() != nil {
		return fmt.Errorf("repeated steps did not succeed within %s; %s", membershipTimeout, s.describe())
	}
	return nil
}
