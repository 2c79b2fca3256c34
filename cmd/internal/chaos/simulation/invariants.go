package simulation

import (
	"bytes"
	"context"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"time"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/catalog/state"
	"github.com/stavedb/stave/cmd/internal/chaos/cluster"
	"github.com/stavedb/stave/cmd/internal/chaos/history"
	"github.com/stavedb/stave/internal/testing/world"
	"github.com/stavedb/stave/snapshots"
)

// inspector checks the states, snapshots and terms of all nodes. Unlike a caller, it looks inside them.
type inspector struct {
	sim *Simulation

	// Only run uses these maps.
	terms  map[*world.Process]uint64
	loaded map[string]bool // the machine and directory names of snapshots

	mu          sync.Mutex
	hashes      map[point]seenHash
	incarnation uint64           // the latest one that any node has reached
	revision    catalog.Revision // the highest one that any node has reached
	comparisons int
	problems    map[string][]string // by checker
}

// The names of the inspector's checkers.
const (
	hashChecker      = "hashes"
	invariantChecker = "invariants"
)

// maxProblems limits the problems of each checker. Once nodes differ, they do so at every revision.
const maxProblems = 20

// point identifies a revision within an incarnation. All nodes must have the same state at a given
// point.
type point struct {
	incarnation catalog.Incarnation
	revision    catalog.Revision
}

type seenHash struct {
	hash uint64
	by   string
}

func newInspector(s *Simulation) *inspector {
	return &inspector{
		sim: s, terms: map[*world.Process]uint64{}, loaded: map[string]bool{}, hashes: map[point]seenHash{},
		problems: map[string][]string{},
	}
}

func (i *inspector) reportf(checker, format string, args ...any) {
	i.mu.Lock()
	defer i.mu.Unlock()
	if len(i.problems[checker]) < maxProblems {
		i.problems[checker] = append(i.problems[checker], fmt.Sprintf(format, args...))
	}
}

// conclude adds the verdicts to a report, after all nodes have stopped.
func (i *inspector) conclude(r *history.Report) {
	r.Hashes = i.comparisons
	r.Add(invariantChecker, fmt.Sprintf("%d states are valid, and every snapshot loads", len(i.hashes)),
		i.problems[invariantChecker]...)
	r.Add(hashChecker, fmt.Sprintf("%d state hashes are equal between nodes, and terms never decrease", i.comparisons),
		i.problems[hashChecker]...)
}

// checkState checks the invariants of the first state that it sees at a point, and that all later
// ones are equal to it.
func (i *inspector) checkState(by string, st *state.State) {
	if st.Revision() == 0 {
		return
	}

	at := point{incarnation: st.Incarnation(), revision: st.Revision()}
	i.mu.Lock()
	first, known := i.hashes[at]
	if known {
		i.comparisons++
	} else {
		i.hashes[at] = seenHash{hash: st.Hash(), by: by}
	}
	i.incarnation = max(i.incarnation, at.incarnation.Number)
	i.revision = max(i.revision, at.revision)
	i.mu.Unlock()

	if known {
		if first.hash != st.Hash() {
			i.reportf(hashChecker, "at revision %d of incarnation %s, %s has state hash %016x but %s has %016x",
				at.revision, at.incarnation, first.by, first.hash, by, st.Hash())
		}
		return
	}

	if err := st.Check(); err != nil {
		i.reportf(invariantChecker, "invariant violated on %s at revision %d: %v", by, at.revision, err)
	}
}

// latestIncarnation changes before any caller can see the effect of a restore.
func (i *inspector) latestIncarnation() uint64 {
	i.mu.Lock()
	defer i.mu.Unlock()
	return i.incarnation
}

func (i *inspector) highestRevision() catalog.Revision {
	i.mu.Lock()
	defer i.mu.Unlock()
	return i.revision
}

// run checks terms and snapshots until ctx is done. It looks often enough to see every snapshot before
// newer ones replace it.
func (i *inspector) run(ctx context.Context) {
	for ctx.Err() == nil {
		for _, p := range i.sim.running() {
			i.checkTerm(p)
			i.loadNewSnapshots(p)
		}
		cluster.Sleep(ctx, i.sim.cluster.Config().SnapshotInterval)
	}
}

func (i *inspector) checkTerm(p *process) {
	switch term := p.openNode().Status().Term; { // 0 while Raft is reopening or closing
	case term >= i.terms[p.Process]:
		i.terms[p.Process] = term
	case term > 0:
		i.reportf(hashChecker, "%s went from term %d back to %d", p.machine.Name, i.terms[p.Process], term)
	}
}

func (i *inspector) loadNewSnapshots(p *process) {
	parent := filepath.Join(p.Dir, "snapshots", "snapshots")
	dirs, _ := os.ReadDir(parent) // the directory of a killed process is gone
	for _, dir := range dirs {
		name := "snapshot " + dir.Name() + " of " + p.machine.Name
		if i.loaded[name] || strings.HasSuffix(dir.Name(), ".tmp") {
			continue
		}
		content, err := os.ReadFile(filepath.Join(parent, dir.Name(), "state.bin"))
		if err != nil {
			continue // it has just been deleted
		}

		i.loaded[name] = true
		i.loadSnapshot(name, content)
	}
}

// loadSnapshot checks that a snapshot loads, and checks its state.
func (i *inspector) loadSnapshot(name string, content []byte) {
	i.sim.cluster.Count("snapshots-loaded")
	snapshot, err := snapshots.Read(bytes.NewReader(content), state.CurrentLevel)
	if err != nil {
		i.reportf(invariantChecker, "%s does not load: %v", name, err)
		return
	}
	i.checkState(name, snapshot.State)
}

// applyObserver implements fsm.Observer for one machine.
type applyObserver struct {
	sim     *Simulation
	machine *machine
}

func (o applyObserver) BeforeCommand(cmd catalog.Command) {
	if put, ok := cmd.(catalog.PutKV); ok && put.Key == burstKey && o.sim.isBurstCostly.Load() {
		time.Sleep(burstCost)
	}

	// Sleep in steps, so that healing takes effect.
	const step = 100 * time.Millisecond
	for slept := time.Duration(0); ; slept += step {
		remaining := time.Duration(o.machine.applyDelay.Load()) - slept
		if remaining <= 0 {
			return
		}
		time.Sleep(min(remaining, step))
	}
}

func (o applyObserver) AfterEntry(st *state.State) {
	o.sim.inspector.checkState(o.machine.Name, st)
	o.machine.catchUp.recordEntry(st.Revision())
}
