package simulation

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing/synctest"
	"time"

	"github.com/stavedb/stave"
	pb "github.com/stavedb/stave/api/stave/v1"
	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/cmd/internal/chaos/cluster"
	"github.com/stavedb/stave/raftnode"
)

// mistakes are the faults of an operator. Each run has one of them. A mistake must be harmless or get an
// error that names the next step, and every member must serve again once it is undone.
var mistakes = []fault{
	{kind: "mistake-copy", weight: 3, do: mistake(startCopies)},
	{kind: "mistake-swap", weight: 1, do: mistake(swapDirectories)},
	{kind: "mistake-rollback", weight: 2, do: mistake(rollBackRunning)},
	{kind: "mistake-neighbor", weight: 2, do: mistake(confuseClusters)},
	{kind: "mistake-volumes", weight: 1, do: mistake(detachVolumes)},
	{kind: "mistake-flags", weight: 1, do: mistake(keepStaleFlags)},
	{kind: "mistake-steps", weight: 2, do: mistake(repeatSteps)},
}

// gossipTime is long enough for all members to learn each other's runs and stored indexes.
const gossipTime = 1500 * time.Millisecond

// mistake returns the fault for a function that makes a mistake and undoes it.
func mistake(makeAndUndo func(context.Context, *simulation) error) func(context.Context, *simulation) error {
	return func(ctx context.Context, s *simulation) error {
		return s.whenStable(ctx, func(*machine) error {
			s.world.stopRetired() // they have seen no recent start, so they would accept a copy
			cluster.Sleep(ctx, gossipTime)
			if err := makeAndUndo(ctx, s); err != nil {
				return err
			}
			return s.checkUnharmed(ctx)
		})
	}
}

// checkUnharmed checks that every member serves. Some damage only shows after a restart.
func (s *simulation) checkUnharmed(ctx context.Context) error {
	if err := restartSome(ctx, s); err != nil {
		return err
	}
	for _, m := range s.world.members() {
		s.world.start(m)
	}

	for _, m := range s.world.members() {
		if !pollUntil(ctx, convergeTimeout, func() bool { return reachesLeader(ctx, m) }) {
			return fmt.Errorf("%s does not serve after the mistake was undone; %s", m.name, s.world.describe())
		}
	}
	return nil
}

// expectExit checks that a process exits with an error that contains one of the given next steps.
func (s *simulation) expectExit(ctx context.Context, m *machine, nextSteps ...string) {
	p := m.process()
	pollUntil(ctx, writeTimeout, func() bool { return p.exitErr() != nil })
	s.expectError(m.name, p.exitErr(), nextSteps...)
}

func (s *simulation) expectError(what string, err error, texts ...string) {
	matches := func(text string) bool { return err != nil && strings.Contains(err.Error(), text) }
	if !slices.ContainsFunc(texts, matches) {
		s.world.calls.Violation("%s: error %v, want one with any of %q", what, err, texts)
	}
}

// newStranger returns a machine that is on the same network and has a valid certificate, but is not a member.
func (w *world) newStranger(id string) *machine {
	return w.addMachine(&machine{id: id, retired: true, lost: true, stranger: true})
}

// pickMembers returns between one and limit members.
func (s *simulation) pickMembers(limit int) []*machine {
	members := s.world.members()
	s.world.rand.Shuffle(len(members), func(i, k int) { members[i], members[k] = members[k], members[i] })
	return members[:1+s.world.rand.IntN(min(limit, len(members)))]
}

// copyRunning copies the directory of a running machine at one instant, as a volume snapshot does.
func copyRunning(to string, m *machine) error {
	synctest.Wait()
	return copyDir(to, m.dir)
}

// withDirectories runs members on other directories during check. It leaves them stopped, with their own.
func (s *simulation) withDirectories(dirs map[*machine]string, check func(*machine)) error {
	w := s.world
	affected := slices.DeleteFunc(w.members(), func(m *machine) bool { return dirs[m] == "" })
	own := map[*machine]string{}
	for _, m := range affected {
		if err := w.kill(m); err != nil {
			return err
		}
		own[m] = m.dir
		m.dir = dirs[m]
	}

	for _, m := range affected {
		w.start(m)
	}
	for _, m := range affected {
		check(m)
	}
	for _, m := range affected {
		w.stop(m)
		m.dir = own[m]
	}
	return nil
}

// The ways in which an operator configures the copies in a drill.
const (
	copyWithNewAddresses = "new addresses"
	copyWithSameSettings = "the original's settings"
	copyWithFalseMove    = "a declared move"
)

// startCopies starts copies of some directories on other machines.
func startCopies(ctx context.Context, s *simulation) error {
	w := s.world
	originals := s.pickMembers(w.nodes)
	how := pick(w.rand, []string{copyWithNewAddresses, copyWithSameSettings, copyWithFalseMove})
	w.record("mistake", "start %d copies with %s", len(originals), how)

	var copies []*machine
	peers := w.addresses()
	for _, original := range originals {
		m := w.newStranger(original.id)
		if err := copyRunning(m.dir, original); err != nil {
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
			w.stop(m)
		}
	}
	for _, m := range copies {
		w.start(m)
	}
	cluster.Sleep(ctx, time.Duration(w.rand.IntN(3000))*time.Millisecond)
	for _, m := range originals {
		w.start(m)
	}

	for _, m := range copies {
		s.expectExit(ctx, m, "stave recover drill")
	}
	w.stopRetired()
	return nil
}

func swapDirectories(ctx context.Context, s *simulation) error {
	w := s.world
	a := w.pickVictim()
	b := pick(w.rand, w.others(a))
	w.record("mistake", "swap the directories of %s and %s", a.name, b.name)
	w.stop(a)
	w.stop(b)

	return s.withDirectories(map[*machine]string{a: b.dir, b: a.dir}, func(m *machine) {
		s.expectExit(ctx, m, "its own directory")
	})
}

// rollBackRunning puts back copies that were taken from running nodes. At least one member is left to notice.
func rollBackRunning(ctx context.Context, s *simulation) error {
	w := s.world
	older := map[*machine]string{}
	for _, m := range s.pickMembers(w.nodes - 1) {
		older[m] = m.dir + ".snapshot"
		if err := copyRunning(older[m], m); err != nil {
			return err
		}
	}

	if err := s.checkProgress(ctx, w.pickVictim(), catalog.PutKV{Key: "bulk"}); err != nil {
		return err
	}
	cluster.Sleep(ctx, gossipTime)

	w.record("mistake", "roll back %d directories", len(older))
	return s.withDirectories(older, func(m *machine) { s.expectExit(ctx, m, "put its latest directory back") })
}

// confuseClusters starts a second cluster that has a member's node ID, and mixes the two up.
func confuseClusters(ctx context.Context, s *simulation) error {
	w := s.world
	ctx, cancel := context.WithTimeout(ctx, membershipTimeout)
	defer cancel()

	member := w.pickVictim()
	neighbor := w.newStranger(member.id)
	defer w.stopRetired()
	w.start(neighbor)
	if !pollUntil(ctx, convergeTimeout, func() bool { return reachesLeader(ctx, neighbor) }) {
		return fmt.Errorf("a second cluster does not start; %s", w.describe())
	}

	w.record("mistake", "restore the snapshot of the second cluster at %s, and add its node", neighbor.name)
	var snapshot bytes.Buffer
	_, err := neighbor.process().openNode().Snapshot(ctx, raftnode.Linearizable, &snapshot)
	if err != nil {
		return err
	}
	err = retryTransient(ctx, func() error { return upload(ctx, w.clients.grpcTo(member).conn, snapshot.Bytes()) })
	s.expectError("restore another cluster's snapshot", err, "as a copy")

	_, err = s.operator.cluster.AddMember(ctx, &pb.AddMemberRequest{NodeId: neighbor.id, RaftAddress: neighbor.addr})
	s.expectError("add another cluster's node", err, "with an empty data directory")

	w.record("mistake", "start %s with the directory of %s", member.name, neighbor.name)
	w.stop(neighbor)
	err = s.withDirectories(map[*machine]string{member: neighbor.dir}, func(m *machine) {
		s.expectExit(ctx, m, "belongs to the member at "+neighbor.addr)
	})
	if err != nil {
		return err
	}

	// The second cluster's configuration lists the first one's nodes.
	neighbor.initial = w.addresses()
	w.start(neighbor)
	w.start(member)
	cluster.Sleep(ctx, gossipTime)
	if !reachesLeader(ctx, neighbor) {
		return fmt.Errorf("the second cluster was harmed; %s", w.describe())
	}
	return nil
}

func retryTransient(ctx context.Context, call func() error) error {
	for {
		err := typedError(call())
		if !isTransient(err) || ctx.Err() != nil {
			return err
		}
		cluster.Sleep(ctx, 200*time.Millisecond)
	}
}

// detachVolumes starts all members, or some, with empty directories and the settings of the Helm chart.
func detachVolumes(ctx context.Context, s *simulation) error {
	w := s.world
	detached := w.members()
	if w.rand.IntN(2) == 0 {
		detached = s.pickMembers(w.nodes)
	}
	w.record("mistake", "start %d nodes without their volumes", len(detached))

	empty := map[*machine]string{}
	for _, m := range detached {
		empty[m] = m.dir + ".empty"
		m.tune = func(cfg *stave.Config) { cfg.RequireExisting = true }
	}
	return s.withDirectories(empty, func(m *machine) {
		m.tune = nil
		cluster.Sleep(ctx, time.Second)
		if m.process().openNode() != nil {
			w.calls.Violation("%s has opened an empty directory", m.name)
		}
	})
}

// keepStaleFlags gives members, for the rest of the run, the settings of procedures that are long over.
func keepStaleFlags(ctx context.Context, s *simulation) error {
	const formerOperator = "former-operator"
	w := s.world
	stale := s.pickMembers(w.nodes)
	w.record("mistake", "restart %d nodes with stale flags", len(stale))
	for _, m := range stale {
		m.tune = func(cfg *stave.Config) {
			cfg.AwaitRestore = true
			cfg.InitialOperators = []string{formerOperator}
		}
	}

	if err := s.restart(stale); err != nil {
		return err
	}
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

// repeatSteps interrupts each step of two runbooks, and then runs it twice.
func repeatSteps(ctx context.Context, s *simulation) error {
	w := s.world
	ctx, cancel := context.WithTimeout(ctx, membershipTimeout)
	defer cancel()

	w.record("mistake", "interrupt and repeat steps")
	guest := s.startGuest()
	defer s.removeGuest(ctx)
	s.save(ctx)

	steps := []func(context.Context){
		func(ctx context.Context) { s.operator.add(ctx, guest) },
		func(ctx context.Context) { s.operator.promote(ctx, guest) },
		func(ctx context.Context) { s.operator.remove(ctx, guest) },
		func(ctx context.Context) { s.restoreSaved(ctx, w.pickVictim(), writeTimeout) },
	}
	for _, step := range steps {
		impatient, interrupt := context.WithTimeout(ctx, logUniform(w.rand, time.Millisecond, 100*time.Millisecond))
		step(impatient)
		interrupt()

		step(ctx)
		step(ctx)
	}
	if ctx.Err() != nil {
		return fmt.Errorf("repeated steps did not succeed within %s; %s", membershipTimeout, w.describe())
	}
	return nil
}
