// Package world simulates machines in one process. It is the foundation of package stavetest, of the
// sim backend of stave-chaos, and of the simulation.
//
// A [Machine] has a name on an in-memory network, a directory, a disk and a clock. It runs one [Program]
// at a time, and each run is a [Process]. A node that the program starts with its context uses the machine's
// network, disk and clock, and a tablet server that it starts with its context uses the machine's page cache.
//
// # Crashes
//
// Goroutines cannot be killed, so [Machine.Kill] takes away everything through which they could have an effect:
//
//   - The process loses its connections, and cannot open new ones.
//   - A node's writes to its log and its stable store are lost if they are in the first half of their sync.
//     Set a sync time on the machine's disk, or no write is ever in flight.
//   - In a testing/synctest bubble, the machine continues with a copy of its directory, which is taken while all
//     goroutines are blocked. The process then shuts down in a directory that nobody reads.
//
// [Machine.Crash] also loses the page cache, which holds the records that a tablet server has appended to a log since
// the last completed Log.Sync. That works with any tablet.LogStore: the machine records the end of each sync in a
// subdirectory of tablet.Config.Dir, and truncates the log to it when the log is next opened. Records that survive a
// Kill are still unsynced.
//
// Other files are complete at a crash, because writing them takes no virtual time. So are the truncations and trims
// of a log.
package world

import (
	"crypto/rand"
	"fmt"
	"strings"
	"sync"
	"testing/synctest"

	"github.com/stavedb/stave/internal/testing/memnet"
)

// World is a set of machines and their network. It is safe for concurrent use. A World that is used
// inside a synctest bubble must be created inside that bubble.
type World struct {
	Network *memnet.Network

	processes sync.WaitGroup // including those that have crashed
	// waiting holds a token during synctest.Wait, which allows one caller. A mutex would stop the virtual clock.
	waiting chan struct{}

	mu       sync.Mutex
	machines map[string]*Machine
}

// New returns a world without machines.
func New() *World {
	return &World{Network: memnet.New(), waiting: make(chan struct{}, 1), machines: map[string]*Machine{}}
}

// AddMachine adds a stopped machine with a healthy disk. The name must be new. A crash creates
// directories next to dir, which need not exist.
func (w *World) AddMachine(name, dir string) *Machine {
	m := &Machine{Name: name, Clock: NewClock(), world: w, dir: dir, boot: rand.Text()}

	w.mu.Lock()
	defer w.mu.Unlock()
	w.machines[name] = m
	return m
}

// Machine returns the machine with the given name, or nil if there is none.
func (w *World) Machine(name string) *Machine {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.machines[name]
}

// Close abandons the processes that are still running, as a crash would, and waits until all programs have returned.
func (w *World) Close() {
	w.mu.Lock()
	for _, m := range w.machines {
		if p := m.process.Swap(nil); p != nil {
			p.abandon()
		}
	}
	w.mu.Unlock()

	w.processes.Wait()
}

// awaitBlocked waits until all other goroutines in the bubble are blocked. Outside a bubble, it returns false.
func (w *World) awaitBlocked() (isInBubble bool) {
	w.waiting <- struct{}{}
	defer func() { <-w.waiting }()

	defer func() {
		cause := recover()
		if cause != nil && !strings.Contains(fmt.Sprint(cause), "not in a bubble") {
			panic(cause)
		}
	}()
	synctest.Wait()
	return true
}
