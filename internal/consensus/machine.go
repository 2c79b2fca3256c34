package consensus

import (
	"cmp"
	"errors"
	"io"
	"math/rand/v2"
	"sync/atomic"

	"github.com/hashicorp/raft"

	"github.com/stavedb/stave/internal/consensus/failpoint"
)

// machine wraps the StateMachine for hashicorp/raft.
type machine struct {
	StateMachine
	r          *Replica
	restoreErr error         // error of the last Restore, which hashicorp/raft does not return
	applied    atomic.Uint64 // total weight of the entries since the last Restore
	bytes      atomic.Uint64 // total size of the entries since the last Restore

	// The persisting channel is a semaphore with capacity 1. An ownSnapshot holds it from Persist
	// until Release.
	persisting chan struct{}
	restores   atomic.Uint64 // incremented with the persisting semaphore held
}

var errSnapshotOutdated = errors.New("a newer snapshot was installed")

// ownSnapshot is a snapshot taken by this replica, as opposed to one received from the leader.
//
// After writing a snapshot, hashicorp/raft sets its last snapshot index without checking whether a
// newer snapshot has been installed in the meantime. If the replica later became leader, it would
// fail to find the entry that precedes its log and would resend its snapshot forever. To prevent
// this, a snapshot installation waits for an ownSnapshot that is being persisted, and causes one
// that has not started persisting to fail.
type ownSnapshot struct {
	raft.FSMSnapshot
	m        *machine
	restores uint64 // value of m.restores when the state was captured
	holding  bool   // whether this snapshot holds m.persisting
}

// Snapshot implements raft.FSM.
func (m *machine) Snapshot() (raft.FSMSnapshot, error) {
	s, err := m.StateMachine.Snapshot()
	if err != nil {
		return nil, err
	}
	return &ownSnapshot{FSMSnapshot: s, m: m, restores: m.restores.Load()}, nil
}

// Persist implements raft.FSMSnapshot. Acquiring the semaphore any earlier could deadlock: before
// Persist is called, the snapshot needs the hashicorp/raft main goroutine, which is blocked while
// another snapshot is being installed.
func (s *ownSnapshot) Persist(sink raft.SnapshotSink) error {
	s.m.persisting <- struct{}{}
	s.holding = true
	if s.m.restores.Load() != s.restores {
		return errSnapshotOutdated
	}
	return s.FSMSnapshot.Persist(sink)
}

// Release implements raft.FSMSnapshot.
func (s *ownSnapshot) Release() {
	s.FSMSnapshot.Release()
	if s.holding {
		<-s.m.persisting
	}
}

// Restore implements raft.FSM. hashicorp/raft calls it at startup, and later from its FSM
// goroutine.
func (m *machine) Restore(source io.ReadCloser) error {
	m.persisting <- struct{}{}
	m.restores.Add(1)
	<-m.persisting
	failpoint.Hit(failpoint.RestoreBegin)
	m.restoreErr = m.StateMachine.Restore(source)
	m.applied.Store(0)
	m.bytes.Store(0)
	if m.restoreErr == nil && m.r.current.Load() != nil { // the snapshot came from a leader
		m.r.installs.Add(1)
	}
	failpoint.Hit(failpoint.RestoreDone)
	return m.restoreErr
}

// Apply implements raft.FSM.
func (m *machine) Apply(l *raft.Log) any { return m.ApplyBatch([]*raft.Log{l})[0] }

// ApplyBatch implements raft.BatchingFSM. It first waits until the entries are durable on this
// node, because hashicorp/raft counts the leader toward the quorum as soon as the log store accepts
// an entry, which may be before the entry is synced. On a leader, it then notifies the followers, so
// that all nodes apply the entries at the same time.
func (m *machine) ApplyBatch(logs []*raft.Log) []any {
	m.r.stores.WaitSynced(logs[len(logs)-1].Index)
	if i := m.r.current.Load(); i != nil {
		i.trans.Committed()
	}

	weigh := m.r.cfg.Snapshots.Weigh
	for _, l := range logs {
		m.bytes.Add(uint64(len(l.Data)))
		if weigh == nil {
			m.applied.Add(1)
		} else if l.Type == raft.LogCommand {
			m.applied.Add(weigh(l.Data))
		}
	}
	return m.StateMachine.ApplyBatch(logs)
}

// takeSnapshots takes a snapshot when one is due or when the newest snapshot is corrupt. It
// replaces the hashicorp/raft policy, which counts entries and ignores their size. The first check
// happens early, so that a node that restarts frequently still takes snapshots. The interval has up
// to 50% jitter, so that members do not all write snapshots at the same time.
func (i *instance) takeSnapshots(m *machine) {
	policy := i.r.cfg.Snapshots
	limit := cmp.Or(policy.Bytes, logBytes)
	interval := policy.Interval / 5
	for saved, savedBytes := uint64(0), uint64(0); i.r.Sleep(interval + rand.N(interval/2)); interval = policy.Interval {
		all := m.applied.Load()
		threshold := policy.Threshold
		bytes := m.bytes.Load()
		if policy.Work != nil {
			all, threshold = policy.Work()
		}

		saved, savedBytes = min(saved, all), min(savedBytes, bytes) // a Restore resets the counters
		grown := bytes - savedBytes
		if i.r.snaps.broken.Load() == nil && all-saved < threshold && (grown < limit || grown < i.r.snaps.size()) {
			continue
		}

		restores := m.restores.Load()
		if err := i.finish(i.raft.Snapshot()); err != nil {
			if m.restores.Load() == restores { // hashicorp/raft does not wrap errSnapshotOutdated
				i.r.log.Warn("failed to take a snapshot; retrying", "error", err)
			}
			continue
		}

		saved = all
		savedBytes = bytes
	}
}
