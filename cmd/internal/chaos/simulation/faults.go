package simulation

import (
	"context"
	"errors"
	"sync"
	"time"

	"github.com/stavedb/stave/cmd/internal/chaos/cluster"
	"github.com/stavedb/stave/internal/testing/testdisk"
)

// The faults in this file aim at particular steps of the consensus protocol.

// StrandLeader leaves the leader alone with a non-voter. It is used to late responses, so it is slow to
// step down. A reader keeps asking it for a key that the other side writes.
func (s *Simulation) StrandLeader(ctx context.Context) error {
	return s.whenStable(ctx, func(leader *machine) error {
		joining, cancel := context.WithTimeout(ctx, membershipTimeout)
		defer cancel()
		nonVoter := s.startGuest()
		if err := s.operator.Add(joining, nonVoter.id, nonVoter.currentAddr); err != nil {
			return err
		}
		pollUntil(ctx, convergeTimeout, func() bool { return reachesLeader(ctx, nonVoter) })

		for _, other := range s.others(leader) {
			s.must(s.cluster.Delay(other.Name, leader.Name, 150*time.Millisecond))
		}
		cluster.Sleep(ctx, time.Second)
		s.partition([]*machine{leader, nonVoter})

		// The calls overlap, because those that start before the election block for longer than the old
		// leader lasts.
		var calls sync.WaitGroup
		key := "stranded/" + nonVoter.id
		for range 20 {
			other := pick(s.rand, s.others(leader)).process()
			calls.Go(func() {
				s.putAt(other, key, false, callTimeout)
				s.history.ReadDirectly(0, s.clients.grpcTo(leader).conn, key)
			})
			cluster.Sleep(ctx, 100*time.Millisecond)
		}
		calls.Wait()

		s.heal()
		s.removeGuest(ctx)
		return nil
	})
}

// IsolateDuringRestore cuts the leader off at a random step of a restore. A leader that is isolated beforehand would
// never start, because it needs a quorum to authorize the call.
func (s *Simulation) IsolateDuringRestore(ctx context.Context) error {
	s.Backup(ctx)
	l := s.leader()
	if l == nil {
		return nil
	}

	var restoring sync.WaitGroup
	restoring.Go(func() { s.restoreSaved(ctx, l, 300*time.Millisecond) })
	cluster.Sleep(ctx, time.Duration(s.rand.IntN(40))*time.Millisecond)
	s.isolate(l)
	s.load.Quiet.Store(s.rand.IntN(3) > 0) // if writes continue, the next leader soon has a longer log
	restoring.Wait()
	return nil
}

// Backup takes a snapshot on the first running node that can serve one. Otherwise, it keeps the previous one.
func (s *Simulation) Backup(ctx context.Context) {
	ctx, cancel := context.WithTimeout(ctx, time.Second)
	defer cancel()
	for _, p := range s.running() {
		snapshot, err := s.saveSnapshot(ctx, s.clients.grpcTo(p.machine))
		if err == nil {
			s.saved = snapshot
			return
		}
	}
}

// Restore makes one attempt to restore the last Backup. The history has the outcome.
func (s *Simulation) Restore(ctx context.Context) error {
	if s.saved == nil {
		return errors.New("there is no backup")
	}
	s.restoreSaved(ctx, s.pickVictim(), writeTimeout)
	return nil
}

// restoreSaved restores the most recently saved snapshot through the node on the given machine.
func (s *Simulation) restoreSaved(ctx context.Context, at *machine, within time.Duration) {
	if s.saved == nil || at == nil || at.process().openNode() == nil {
		return
	}

	ctx, cancel := context.WithTimeout(ctx, within)
	defer cancel()

	_ = s.restoreSnapshot(ctx, s.clients.grpcTo(at), s.saved) // the history has the outcome
}

// LoseAckAfterInstall isolates a member until it needs a snapshot. It then drops the member's
// acknowledgment of the first entries after the snapshot. As a result, the leader does not know
// that the member has those entries.
func (s *Simulation) LoseAckAfterInstall(ctx context.Context) error {
	l := s.leader()
	if l == nil {
		return nil
	}

	m := pick(s.rand, s.others(l))
	n := m.process().openNode()
	if n == nil {
		return nil
	}

	s.isolate(m)
	cluster.Sleep(ctx, 3*time.Second)
	s.load.Quiet.Store(s.rand.IntN(3) > 0)
	cluster.Sleep(ctx, 300*time.Millisecond)
	before := n.Status().SnapshotsInstalled
	s.connect()
	s.must(s.cluster.Delay(m.Name, l.Name, 60*time.Millisecond))

	if !pollUntil(ctx, 2*time.Second, func() bool { return n.Status().SnapshotsInstalled > before }) {
		return nil // the member did not need a snapshot
	}

	s.record("install", "%s installed a snapshot", m.Name)
	at := n.Status().LastIndex
	if pollUntil(ctx, 4*time.Second, func() bool { return n.Status().LastIndex > at }) {
		s.must(s.cluster.Reset(m.Name))
	}
	return nil
}

// StallLeaderQuorum makes the leader of a five-node cluster lose its quorum. Two followers have stalled
// disks but still respond to heartbeats, and a third follower is partitioned from the leader. Three
// nodes have working disks, and one of them can reach the other two, so writes must still succeed.
func (s *Simulation) StallLeaderQuorum(ctx context.Context) error {
	return s.whenStable(ctx, func(leader *machine) error {
		others := s.others(leader)
		s.rand.Shuffle(len(others), func(i, k int) { others[i], others[k] = others[k], others[i] })
		s.must(s.cluster.Disk(testdisk.Stalled, names(others[:2])...))
		s.cut(leader, others[2])
		s.cut(others[2], leader)
		return s.checkWritable("the leader lost its quorum, with three of five nodes healthy")
	})
}
