package writequeue

import (
	"time"

	"github.com/stavedb/stave/internal/base/knob"
	"github.com/stavedb/stave/internal/base/latency"
)

// These constants affect only latency and throughput. Check a change with test/latency.
const (
	// entryCost is roughly the CPU time that an entry takes on three nodes, apart from its commands. It is
	// the most that sharing an entry saves on a fast disk, so it sets the scale of the waits there.
	entryCost = time.Millisecond
	// fastEntry is the latency of an entry below which a light load does not wait. An idle process's timers
	// fire up to a millisecond late, which would cost such an entry more than it saves.
	fastEntry = 5 * time.Millisecond
	// maxGathering limits the wait for callers, because the estimates stay high after a disk has stalled.
	maxGathering = 10 * time.Millisecond
	// skipGathering is the number of entries for which the leader does not wait for callers after they have
	// not returned in time. Callers that do not write in a loop then rarely pay for a useless wait, and the
	// leader still notices soon when the load changes.
	skipGathering = 16
)

var (
	// fullEntry is the number of commands at which the fixed cost of an entry no longer dominates, so that
	// waiting for more would add latency for little throughput.
	fullEntry = knob.New("writequeue.fullEntry", 64, 2)
	// fewCommands is the number of commands in two consecutive entries below which the load is light: there
	// is little to merge, and CPU time to spare. Two entries count, because callers may take turns.
	fewCommands = knob.New("writequeue.fewCommands", 8, 1)
)

// pacer decides when the leader proposes its next entry. This is the only place where a write waits for
// other writes: clients and followers pass commands on at once, and the entries are far enough apart that
// they do not queue for a disk. test/latency measures the result.
//
// There are two rules:
//
//   - A second entry starts halfway through the first. If both started together, a command that just
//     missed them would wait for a whole round trip.
//   - After an entry has completed, the leader briefly waits for as many commands as it has just
//     responded to. Callers that write in a loop would otherwise form two groups that take turns, and each
//     write would take two syncs. See Iyer and Druschel, "Anticipatory scheduling", 2001.
type pacer struct {
	latency  latency.Estimate // from proposing an entry until it has been applied
	proposed time.Time        // when the latest entry was proposed
	size     int              // commands in that entry, unless there is a backlog
	arrived  int              // commands since then
	backlog  bool             // whether an entry has left commands behind

	// The leader has responded to a number of commands, and waits for the missing ones until the deadline.
	responded, missing int
	deadline           time.Time
	waited             bool // whether a command was delayed by that
	skip               int  // entries until the leader waits again
}

func (p *pacer) arrive(commands int) {
	p.arrived += commands
	p.missing -= commands
}

// delay returns how long the waiting commands should still wait. The sync argument is the duration of a
// log sync.
func (p *pacer) delay(now time.Time, inFlight int, sync time.Duration) (d time.Duration) {
	fastHardware := sync < entryCost && p.latency.Get() < fastEntry
	lightLoad := !p.backlog && p.size+p.arrived < fewCommands.Get()
	if fastHardware && lightLoad {
		return 0
	}

	full := p.backlog || p.arrived >= fullEntry.Get()
	if inFlight > 0 {
		gap := max(p.latency.Get()/2, sync)
		if !full { // a few commands are not worth an entry, unless the wait is mostly for the network
			gap = max(gap, 2*sync, entryCost)
		}
		d = p.proposed.Add(gap).Sub(now)
	}

	// Many callers do better in two groups, because one can use the CPU while the other waits for the disk.
	divide := inFlight == 0 && full && p.missing <= p.responded/2
	gathering := p.missing > 0 && !p.backlog && !divide
	if left := p.deadline.Sub(now); gathering && left > max(d, 0) {
		d = left
		p.waited = true
	}
	return d
}

// propose records an entry. The backlog argument is true if commands did not fit in it.
func (p *pacer) propose(now time.Time, backlog bool) {
	timedOut := p.waited && !now.Before(p.deadline)
	if timedOut && p.missing > p.responded/4 {
		p.skip = skipGathering
	}
	p.size = p.arrived
	p.proposed = now
	p.backlog = backlog
	p.arrived = 0
	p.missing = 0
	p.waited = false
}

// complete records that an entry with the given number of commands has been applied.
func (p *pacer) complete(now, proposed time.Time, commands int, sync time.Duration) {
	p.latency.Add(now.Sub(proposed))
	if p.skip > 0 {
		p.skip--
		return
	}
	p.responded = max(p.missing, 0) + commands
	p.missing = p.responded

	// Waiting pays only while it is shorter than the extra entry that it avoids.
	patience := min(p.latency.Get()/2, (sync+entryCost)/2, maxGathering)
	p.deadline = now.Add(patience)
}
