package consensus

import (
	"cmp"
	"errors"
	"io"
	"math/rand/v2"
	"sync/atomic"

	"github.com/hashicorp/raft"

	"github.com/stavedb/stave/internal/failpoint"
)

// machine wraps the state machine for raft.
type machine struct {
	StateMachine
	r          *Replica
	restoreErr error         // why the last Restore failed: raft does not report it
	applied    atomic.Uint64 // total weight of the entries since the last Restore
	bytes      atomic.Uint64 // total size of these entries

	// persisting is a semaphore (capacity 1) held by a snapshot from Persist to Release; see ownSnapshot.
	persisting chan struct{}
	restores   atomic.Uint64 // incremented while persisting is held
}

var errSnapshotOutdated = errors.New("a newer snapshot was installed")

// ownSnapshot is a snapshot that this replica takes. When one is written, raft sets its last
// snapshot index without checking whether it has installed a newer snapshot meanwhile. As leader it
// would then not find the entry before its log, and send its snapshot forever. So an installation
// either waits until raft has released the snapshot, or makes it fail.
type ownSnapshot struct {
	raft.FSMSnapshot
	m        *machine
	restores uint64 // when the state was captured
	holding  bool   // m.persisting
}

// Snapshot implements raft.FSM.
func (m *machine) Snapshot() (raft.FSMSnapshot, error) {
	s, err := m.StateMachine.Snapshot()
	if err != nil {
		return nil, err
	}
	return &ownSnapshot{FSMSnapshot: s, m: m, restores: m.restores.Load()}, nil
}

// Persist implements raft.FSMSnapshot. The exclusion cannot start earlier: until now raft needed
// its main goroutine, which an installation blocks.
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

// Restore implements raft.FSM. Raft calls it when it opens, and later on its goroutine for the state
// machine.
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

// ApplyBatch waits until the entries are on this node's own disk. Raft counts the leader as a
// holder of an entry as soon as the log store has accepted it, which may be before it is on the
// disk.
func (m *machine) ApplyBatch(logs []*raft.Log) []any {
	m.r.stores.WaitSynced(logs[len(logs)-1].Index)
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

// takeSnapshots writes a snapshot when one is due, or when the newest one is damaged. Raft's own
// rule counts entries and ignores their size. The first check comes early, for a node that never
// runs for long. The intervals differ by up to a half, so that not all members write at the same
// time.
func (i *instance) takeSnapshots(m *machine) {
	policy := i.r.cfg.Snapshots
	limit := cmp.Or(policy.Bytes, logBytes)
	interval := policy.Interval / 5
	for saved, savedBytes := uint64(0), uint64(0); i.r.Sleep(interval + rand.N(interval/2)); interval = policy.Interval {
		all, bytes := m.applied.Load(), m.bytes.Load()
		saved, savedBytes = min(saved, all), min(savedBytes, bytes) // a Restore resets the counters
		grown := bytes - savedBytes
		if i.r.snaps.broken.Load() == nil && all-saved < policy.Threshold && (grown < limit || grown < i.r.snaps.size()) {
			continue
		}
		restores := m.restores.Load()
		if err := i.finish(i.raft.Snapshot()); err != nil {
			if m.restores.Load() == restores { // raft does not wrap errSnapshotOutdated
				i.r.log.Warn("failed to take a snapshot, trying again", "error", err)
			}
			continue
		}
		saved, savedBytes = all, bytes
	}
}
