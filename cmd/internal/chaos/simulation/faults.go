package simulation

import (
	"bytes"
	"context"
	"os"
	"path/filepath"
	"slices"
	"sync"
	"time"

	pb "github.com/stavedb/stave/api/stave/v1"
	"github.com/stavedb/stave/cmd/internal/chaos/cluster"
	"github.com/stavedb/stave/raftnode"
)

// fault is one kind of fault.
type fault struct {
	kind   string
	weight int // in the random selection
	do     func(ctx context.Context, s *simulation) error
}

var faults = []fault{
	{kind: "kill", weight: 3, do: func(_ context.Context, s *simulation) error {
		return s.world.kill(s.world.pickVictim())
	}},
	{kind: "stop", weight: 1, do: func(_ context.Context, s *simulation) error {
		s.world.stop(s.world.pickVictim())
		return nil
	}},
	{kind: "restart", weight: 3, do: restartSome},
	{kind: "restart-all", weight: 2, do: restartAll},
	{kind: "pause", weight: 2, do: func(_ context.Context, s *simulation) error {
		m := s.world.pickVictim()
		s.world.freeze(m, true)
		s.world.record("pause", "pause %s", m.name)
		return nil
	}},
	{kind: "isolate", weight: 3, do: func(_ context.Context, s *simulation) error {
		s.world.isolate(s.world.pickVictim())
		return nil
	}},
	{kind: "partition", weight: 4, do: func(_ context.Context, s *simulation) error {
		s.halve()
		return nil
	}},
	{kind: "one-way", weight: 3, do: oneWay},
	{kind: "reset", weight: 1, do: func(_ context.Context, s *simulation) error {
		s.resetConnections(s.world.pickVictim())
		return nil
	}},
	{kind: "slow", weight: 1, do: slow},
	{kind: "slow-disk", weight: 2, do: slowDisks},
	{kind: "narrow", weight: 2, do: narrowLinks},
	{kind: "degraded", weight: 4, do: degraded},
	{kind: "wipe", weight: 2, do: wipeFounder},
	{kind: "disk", weight: 4, do: faultyDisks},
	{kind: "clock", weight: 1, do: func(_ context.Context, s *simulation) error {
		m := s.world.pickVictim()
		by := time.Duration(s.world.rand.IntN(121)-60) * time.Minute
		m.clock.Jump(by)
		s.world.record("clock", "clock of %s: %s", m.name, by)
		return nil
	}},
	{kind: "transfer", weight: 1, do: transfer},
	{kind: "replace", weight: 6, do: func(_ context.Context, s *simulation) error { return s.replace() }},
	{kind: "lost", weight: 3, do: lostMachine},
	{kind: "return", weight: 6, do: oldReturns},
	{kind: "renew", weight: 1, do: renew},
	{kind: "set-back", weight: 2, do: setBack},
	{kind: "address", weight: 2, do: newAddress},
	{kind: "dns-slow", weight: 2, do: brokenDNS(cluster.DNSSlow)},
	{kind: "dns-failing", weight: 2, do: brokenDNS(cluster.DNSFailing)},
	{kind: "dns-changing", weight: 2, do: wrongDNS},
	{kind: "dns-move", weight: 2, do: newIP},
	{kind: "restore", weight: 2, do: restore},
	{kind: "restore-cut", weight: 3, do: isolateDuringRestore},
	{kind: "install", weight: 4, do: lostAckAfterInstall},
	{kind: "stuck-leader", weight: 3, do: stuckLeader},
	{kind: "blank", weight: 2, do: blankLog},
	{kind: "lost-responses", weight: 2, do: lostResponses},
	{kind: "stranded-leader", weight: 2, do: strandedLeader},
}

// trials are the faults that stay; see trial. Each run has one of them.
var trials = []fault{
	{kind: "sick-silent", weight: 1, do: sickness(planSilence)},
	{kind: "sick-disk", weight: 3, do: sickness(planFailedDisk)},
	{kind: "sick-sync", weight: 3, do: sickness(planSlowDisk)},
	{kind: "sick-apply", weight: 3, do: sickness(planSlowApply)},
	{kind: "sick-link", weight: 3, do: sickness(planNarrowLinks)},
	{kind: "sick-stalls", weight: 3, do: sickness(planStalls)},
	{kind: "client-stalls", weight: 1, do: sickness(planClientStalls)},
	{kind: "burst", weight: 2, do: sickness(planBurst)},
}

// lostResponses lets the clients' requests through for a while, but discards the responses.
func lostResponses(ctx context.Context, s *simulation) error {
	w := s.world
	w.record("lost-responses", "responses to clients are lost")
	w.cutResponses(true)
	cluster.Sleep(ctx, time.Duration(w.rand.IntN(5000))*time.Millisecond)
	for _, m := range w.all() {
		w.net.Reset(m.name, cluster.ClientHost)
	}
	w.cutResponses(false)
	return nil
}

// strandedLeader leaves the leader alone with a non-voter. It is used to late responses, so it is slow to
// step down. A reader keeps asking it for a key that the other side writes.
func strandedLeader(ctx context.Context, s *simulation) error {
	return s.whenStable(ctx, func(leader *machine) error {
		w := s.world
		joining, cancel := context.WithTimeout(ctx, membershipTimeout)
		defer cancel()
		nonVoter := s.startGuest()
		s.operator.add(joining, nonVoter)
		pollUntil(ctx, convergeTimeout, func() bool { return reachesLeader(ctx, nonVoter) })

		for _, other := range w.others(leader) {
			if other != nonVoter {
				w.net.Delay(other.name, leader.name, 150*time.Millisecond)
			}
		}
		cluster.Sleep(ctx, time.Second)
		w.partition([]*machine{leader, nonVoter})

		// The calls overlap, because those that start before the election block for longer than the old
		// leader lasts.
		var calls sync.WaitGroup
		k := w.calls.caller(14)
		key := "stranded/" + nonVoter.id
		for range 20 {
			other := pick(w.rand, w.others(leader)).process()
			calls.Go(func() {
				k.putAt(other, key, false)
				k.read(w.clients.grpcTo(leader), key)
			})
			cluster.Sleep(ctx, 100*time.Millisecond)
		}
		calls.Wait()

		if err := w.heal(); err != nil {
			return err
		}
		s.removeGuest(ctx)
		return nil
	})
}

// pickSome returns a random subset of the given machines. The subset may be empty.
func (s *simulation) pickSome(all []*machine) []*machine {
	return slices.DeleteFunc(slices.Clone(all), func(*machine) bool { return s.world.rand.IntN(2) == 0 })
}

func (s *simulation) halve() { s.world.partition(s.pickSome(s.world.all())) }

func (s *simulation) restart(all []*machine) error {
	for _, m := range all {
		if err := s.world.kill(m); err != nil {
			return err
		}
	}
	for _, m := range all {
		s.world.start(m)
	}
	return nil
}

func restartSome(_ context.Context, s *simulation) error {
	return s.restart(s.pickSome(s.world.members()))
}

func restartAll(_ context.Context, s *simulation) error { return s.restart(s.world.members()) }

func oneWay(_ context.Context, s *simulation) error {
	m := s.world.pickVictim()
	out := s.world.rand.IntN(2) == 0
	for _, o := range s.world.all() {
		if o == m {
			continue
		}
		if s.world.rand.IntN(4) == 0 {
			continue // some links stay intact
		}

		if out {
			s.world.cut(m, o, true)
		} else {
			s.world.cut(o, m, true)
		}
	}

	s.world.record("one-way", "one-way %s, outgoing blocked=%t", m.name, out)
	return nil
}

func (s *simulation) resetConnections(m *machine) {
	for _, o := range s.world.all() {
		s.world.net.Reset(m.name, o.name)
	}
	s.world.record("reset", "reset %s", m.name)
}

func slow(_ context.Context, s *simulation) error {
	for _, a := range s.world.all() {
		for _, b := range s.world.all() {
			if a != b {
				s.world.net.Delay(a.name, b.name, time.Duration(s.world.rand.IntN(80))*time.Millisecond)
			}
		}
	}
	s.world.record("slow", "slow links")
	return nil
}

// faultyDisks makes the disks of some members stall or fail.
func faultyDisks(_ context.Context, s *simulation) error {
	modes := []cluster.DiskMode{
		cluster.DiskStall, cluster.DiskStall, cluster.DiskFull, cluster.DiskReadOnly, cluster.DiskBroken,
	}
	mode := pick(s.world.rand, modes)
	for _, m := range s.pickSome(s.world.members()) {
		if m.process() != nil {
			if err := m.process().disk.Set(mode); err != nil {
				return err
			}
			s.world.record("disk-"+string(mode), "disk of %s: %s", m.name, mode)
		}
	}
	return nil
}

func transfer(ctx context.Context, s *simulation) error {
	ctx, cancel := context.WithTimeout(ctx, 3*time.Second)
	defer cancel()
	_, err := s.operator.cluster.TransferLeadership(ctx, &pb.TransferLeadershipRequest{})
	s.world.record("transfer", "transfer: %v", err)
	return nil
}

// replace submits a job to the operator to replace a member's machine. Half of the time, it also
// kills that machine immediately.
func (s *simulation) replace() error {
	m := pick(s.world.rand, s.world.members())
	joinsFirst := !s.sameIDs && s.world.rand.IntN(2) == 0
	if !s.operator.submit(job{old: m, sameID: s.sameIDs, joinsFirst: joinsFirst}) {
		return nil
	}
	if s.world.rand.IntN(2) == 0 {
		return s.world.kill(m)
	}
	return nil
}

// lostMachine takes a machine down permanently. The operator starts a new machine but leaves it to
// the leader to remove the old node.
func lostMachine(_ context.Context, s *simulation) error {
	if s.sameIDs {
		return nil
	}
	if !s.operator.pause() {
		return nil
	}
	m := pick(s.world.rand, s.world.members())
	s.world.mu.Lock()
	m.retired = true
	m.lost = true
	s.world.mu.Unlock()
	s.world.record("lost", "the machine of %s is lost", m.name)
	err := s.world.kill(m)
	s.operator.jobs <- job{old: m, lost: true} // the operator resumes when it finishes this job
	return err
}

// oldReturns restarts machines that were replaced earlier, using their old directories. At the same
// time, it partitions the network and restarts some members.
func oldReturns(ctx context.Context, s *simulation) error {
	var old []*machine
	for _, m := range s.world.all() {
		if s.world.isRetired(m) && !m.lost {
			old = append(old, m)
		}
	}

	if len(old) == 0 {
		return s.replace()
	}

	s.halve()
	for _, m := range old {
		s.world.start(m)
	}

	cluster.Sleep(ctx, time.Duration(s.world.rand.IntN(500))*time.Millisecond)
	return s.restart(s.pickSome(s.world.members()))
}

// renew replaces every machine in turn and then restarts all nodes, as in a hardware upgrade. If
// the replacement nodes have new IDs, all addresses in their startup configuration are out of date
// by then.
func renew(ctx context.Context, s *simulation) error {
	if err := s.world.heal(); err != nil {
		return err
	}

	for _, m := range s.world.members() {
		replacement := job{old: m, sameID: s.sameIDs, joinsFirst: !s.sameIDs}
		submitted := pollUntil(ctx, membershipTimeout, func() bool { return s.operator.submit(replacement) })
		if !submitted {
			return nil
		}
	}

	if !pollUntil(ctx, membershipTimeout, s.operator.pause) {
		return nil
	}
	defer s.operator.resume()

	s.world.record("renew", "all machines replaced; restarting all nodes")
	return restartAll(ctx, s)
}

// setBack starts a member from an older copy of its directory, and checks that the copy is
// rejected. The operator then replaces the node. The original directory cannot be reinstated,
// because a member that did not see the node's last start may have accepted the copy. In that case,
// the two directories have diverged.
//
// Machines that were replaced earlier are stopped first. They did not see the node's last start
// either, so they and the copy could form a majority of an old configuration.
func setBack(ctx context.Context, s *simulation) error {
	if err := s.world.heal(); err != nil {
		return err
	}
	if !s.operator.pause() {
		return nil
	}

	s.world.stopRetired()

	m := s.world.pickVictim()
	if ok, err := s.rollBack(ctx, m); !ok || err != nil {
		s.operator.resume()
		return err
	}

	// Let the copy reach the other followers before it reaches the leader.
	if l := s.world.leader(); l != nil && s.world.rand.IntN(2) == 0 {
		s.world.cut(l, m, true)
		s.world.start(m)
		cluster.Sleep(ctx, time.Second)
		s.world.connect()
	}

	s.world.start(m)
	s.world.record("set-back", "%s with an older copy of its directory", m.name)
	if !pollUntil(ctx, 5*time.Second, func() bool { return m.process().exitErr() != nil }) {
		s.world.calls.Violation("%s is running on an older copy of its directory", m.name)
	}

	s.operator.jobs <- job{old: m, sameID: s.sameIDs} // the operator resumes when it finishes this job
	pollUntil(ctx, membershipTimeout, func() bool { return s.world.isRetired(m) })
	return nil
}

// rollBack stops a member and switches it to an older copy of its directory. It ensures that the
// member has restarted since the copy was taken, and that the leader has seen this restart. If the
// member finds no leader, rollBack returns false and leaves the directory unchanged.
func (s *simulation) rollBack(ctx context.Context, m *machine) (bool, error) {
	if !pollUntil(ctx, convergeTimeout, func() bool { return knowsLeader(m) }) {
		return false, nil
	}
	if err := s.world.kill(m); err != nil {
		return false, err
	}

	older := m.dir + ".older"
	if err := copyDir(older, m.dir); err != nil {
		return false, err
	}

	s.world.start(m)
	if !pollUntil(ctx, convergeTimeout, func() bool { return reachesLeader(ctx, m) }) {
		return false, nil
	}
	if err := s.world.kill(m); err != nil {
		return false, err
	}

	m.dir = older
	s.world.freeze(m, true)
	defer s.world.freeze(m, false)

	for range s.world.rand.IntN(4) { // restart the copy while it is isolated; the cluster must still reject it afterward
		s.world.start(m)
		if err := s.world.kill(m); err != nil {
			return false, err
		}
	}
	return true, nil
}

// reachesLeader reports whether the leader has handled a message of the node on machine m. Only then has it
// recorded the node's start: a heartbeat can arrive before that.
func reachesLeader(ctx context.Context, m *machine) bool {
	n := m.process().openNode()
	if n == nil {
		return false
	}
	ctx, cancel := context.WithTimeout(ctx, time.Second)
	defer cancel()
	_, err := n.Read(ctx, raftnode.Linearizable)
	return err == nil
}

// knowsLeader reports whether the node on machine m knows of a leader.
func knowsLeader(m *machine) bool {
	n := m.process().openNode()
	return n != nil && n.Status().Leader != ""
}

// newAddress restarts some members at new addresses with their existing directories. The startup
// configuration contains the new addresses, but the other nodes read it only when they restart.
//
// The startup configuration normally lists the initial nodes. If no initial node is a running
// member with an unchanged address, the moved nodes might not find the others. In that case, each
// moved node is configured with the current members instead.
func newAddress(_ context.Context, s *simulation) error {
	moved := s.pickSome(s.world.members())
	if len(moved) == 0 {
		moved = s.world.members()[:1]
	}

	for _, m := range moved {
		if err := s.world.kill(m); err != nil {
			return err
		}
		s.world.move(m)
	}

	members := s.world.addresses()
	for _, m := range moved {
		canBeFound := func(o *machine) bool {
			return m.initial[o.id] != "" && o.process() != nil && !slices.Contains(moved, o)
		}
		if !slices.ContainsFunc(s.world.members(), canBeFound) {
			m.initial = members
		}
		s.world.start(m)
	}
	return nil
}

// restore saves a snapshot, waits, and restores the most recently saved snapshot.
func restore(ctx context.Context, s *simulation) error {
	s.save(ctx)
	cluster.Sleep(ctx, time.Duration(s.world.rand.IntN(2000))*time.Millisecond)
	s.restoreSaved(ctx, s.world.pickVictim(), 10*time.Second)
	return nil
}

// isolateDuringRestore cuts the leader off at a random step of a restore. A leader that is isolated beforehand would
// never start, because it needs a quorum to authorize the call.
func isolateDuringRestore(ctx context.Context, s *simulation) error {
	s.save(ctx)
	l := s.world.leader()
	if l == nil {
		return nil
	}

	var restoring sync.WaitGroup
	restoring.Go(func() { s.restoreSaved(ctx, l, 300*time.Millisecond) })
	cluster.Sleep(ctx, time.Duration(s.world.rand.IntN(40))*time.Millisecond)
	s.world.isolate(l)
	s.world.calls.quiet.Store(s.world.rand.IntN(3) > 0) // if writes continue, the next leader soon has a longer log
	restoring.Wait()
	return nil
}

// save takes a snapshot on the first running node that can serve one.
func (s *simulation) save(ctx context.Context) {
	ctx, cancel := context.WithTimeout(ctx, time.Second)
	defer cancel()
	for _, p := range s.world.running() {
		snapshot, err := s.world.saveSnapshot(ctx, s.world.clients.grpcTo(p.machine))
		if err == nil {
			s.saved = snapshot
			return
		}
	}
}

// restoreSaved restores the most recently saved snapshot through the node on the given machine.
func (s *simulation) restoreSaved(ctx context.Context, at *machine, within time.Duration) {
	if s.saved == nil || at == nil || at.process().openNode() == nil {
		return
	}

	ctx, cancel := context.WithTimeout(ctx, within)
	defer cancel()

	_ = s.world.restoreSnapshot(ctx, s.world.clients.grpcTo(at), s.saved) // the history has the outcome
}

// lostAckAfterInstall isolates a member until it needs a snapshot. It then drops the member's
// acknowledgment of the first entries after the snapshot. As a result, the leader does not know
// that the member has those entries.
func lostAckAfterInstall(ctx context.Context, s *simulation) error {
	l := s.world.leader()
	if l == nil {
		return nil
	}

	m := pick(s.world.rand, s.world.others(l))
	n := m.process().openNode()
	if n == nil {
		return nil
	}

	s.world.isolate(m)
	cluster.Sleep(ctx, 3*time.Second)
	s.world.calls.quiet.Store(s.world.rand.IntN(3) > 0)
	cluster.Sleep(ctx, 300*time.Millisecond)
	before := n.Status().SnapshotsInstalled
	s.world.connect()
	s.world.record("heal", "connect, quiet=%t", s.world.calls.quiet.Load())
	s.world.net.Delay(m.name, l.name, 60*time.Millisecond)
	defer s.world.net.Delay(m.name, l.name, s.world.latency)

	if !pollUntil(ctx, 2*time.Second, func() bool { return n.Status().SnapshotsInstalled > before }) {
		return nil // the member did not need a snapshot
	}

	s.world.record("install", "%s installed a snapshot", m.name)
	at := n.Status().LastIndex
	if pollUntil(ctx, 4*time.Second, func() bool { return n.Status().LastIndex > at }) {
		s.resetConnections(m)
	}
	return nil
}

// stuckLeader makes the leader of a five-node cluster lose its quorum. Two followers have stalled
// disks but still respond to heartbeats, and a third follower is partitioned from the leader. Three
// nodes have working disks, and one of them can reach the other two, so writes must still succeed.
func stuckLeader(ctx context.Context, s *simulation) error {
	l := s.world.leader()
	if l == nil || len(s.world.members()) != 5 {
		return nil
	}
	if err := s.world.heal(); err != nil {
		return err
	}
	if !s.operator.pause() {
		return nil
	}
	defer s.operator.resume()

	if err := s.readEverywhere(ctx); err != nil {
		return err
	}

	l = s.world.leader()
	others := s.world.others(l)
	if l == nil || len(others) != 4 {
		return nil
	}

	s.world.rand.Shuffle(len(others), func(i, k int) { others[i], others[k] = others[k], others[i] })
	for _, m := range others[:2] {
		if err := m.process().disk.Set(cluster.DiskStall); err != nil {
			return err
		}
	}

	s.world.cut(l, others[2], true)
	s.world.cut(others[2], l, true)
	s.world.record("stuck-leader",
		"disks of %s and %s stall, %s cannot reach %s", others[0].name, others[1].name, l.name, others[2].name)
	return s.checkWritable("the leader lost its quorum, with three of five nodes healthy")
}

// blankLog truncates the newest log file of a stopped member. The member must then fail to start,
// because it lacks entries that it acknowledged. Afterward, blankLog restores the file.
func blankLog(ctx context.Context, s *simulation) error {
	m := s.world.pickVictim()
	if m.process().openNode() == nil {
		return nil
	}
	if err := s.world.kill(m); err != nil {
		return err
	}

	logs, err := filepath.Glob(filepath.Join(m.dir, "raft", "wal", "*.wal"))
	if err != nil || len(logs) == 0 {
		return err
	}

	name := logs[len(logs)-1]
	content, err := os.ReadFile(name)
	if err != nil {
		return err
	}

	afterHeader := content[min(len(content), 64):]
	if len(bytes.Trim(afterHeader, "\x00")) == 0 {
		return nil // the file never had an entry
	}
	if err := os.Truncate(name, 0); err != nil {
		return err
	}

	s.world.start(m)
	s.world.record("blank", "start %s with %s truncated", m.name, filepath.Base(name))
	pollUntil(ctx, 3*time.Second, func() bool { return m.process().exitErr() != nil || m.process().openNode() != nil })
	if m.process().openNode() != nil {
		s.world.calls.Violation("%s started although its newest log file was blank", m.name)
	}
	if err := s.world.kill(m); err != nil {
		return err
	}

	name = filepath.Join(m.dir, "raft", "wal", filepath.Base(name))
	return os.WriteFile(name, content, 0o600)
}

// pollUntil waits up to d for a condition to become true, and reports whether it did.
func pollUntil(ctx context.Context, d time.Duration, holds func() bool) bool {
	for end := time.Now().Add(d); !holds(); cluster.Sleep(ctx, 5*time.Millisecond) {
		if time.Now().After(end) {
			return false
		}
	}
	return true
}
