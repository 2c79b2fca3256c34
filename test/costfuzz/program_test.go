package costfuzz

import (
	"cmp"
	"fmt"
	"maps"
	"runtime"
	"runtime/metrics"
	"slices"
	"strconv"
	"strings"
	"time"

	"golang.org/x/sys/unix"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/catalog/state"
	"github.com/stavedb/stave/fsm"
	"github.com/stavedb/stave/internal/base/opcode"
	"github.com/stavedb/stave/raftnode"
)

// A step generates commands of one kind. A parameter that is not set has its lowest value.
type step struct {
	kind   catalog.Kind
	params map[string]int
}

func (s step) String() string {
	out := s.kind.String()
	for _, name := range slices.Sorted(maps.Keys(s.params)) {
		out += fmt.Sprintf(" %s=%d", name, s.params[name])
	}
	return out
}

// with returns a copy of the step in which one parameter is changed.
func (s step) with(name string, value int) step {
	params := map[string]int{}
	maps.Copy(params, s.params)
	params[name] = value
	return step{s.kind, params}
}

// A program builds a state with all steps but the last, which is measured.
type program []step

func (p program) String() (out string) {
	for _, s := range p {
		out += s.String() + "\n"
	}
	return out
}

func parse(text string) (p program, err error) {
	kinds := state.Kinds()
	for line := range strings.Lines(text) {
		words := strings.Fields(line)
		if len(words) == 0 || words[0] == "#" {
			continue
		}

		i := slices.IndexFunc(kinds, func(k catalog.Kind) bool { return k.String() == words[0] })
		if i < 0 {
			return nil, fmt.Errorf("unknown command %s", words[0])
		}

		s := step{kinds[i], map[string]int{}}
		for _, word := range words[1:] {
			name, value, _ := strings.Cut(word, "=")
			s.params[name], err = strconv.Atoi(value)
			if err != nil {
				return nil, fmt.Errorf("parameter %s of %s: %w", name, s.kind, err)
			}
		}
		p = append(p, s)
	}
	return p, nil
}

// cost describes the decoding and execution of one command.
type cost struct {
	entry                     []byte
	kind                      catalog.Kind
	cpu                       time.Duration
	allocated, work           int64
	request                   int // size in bytes of the request that caused the command
	public, changed, rejected bool
}

func (c cost) String() string {
	return fmt.Sprintf("%.1f ms (%.0f%% of its budget), %d MiB allocated, %d KiB of work, request of %d bytes",
		c.cpu.Seconds()*1000, 100*c.slowness(), c.allocated>>20, c.work>>10, c.request)
}

// slowness is the CPU time relative to the budget of 100 ms plus 100 ms per MiB of the request.
func (c cost) slowness() float64 { return c.cpu.Seconds() / (0.1 + 0.1*float64(c.request)/(1<<20)) }

// unmetered is the CPU time relative to what the metered work accounts for: 20 ns per unit, and 100 µs.
// The entry limit, the scheduler and the snapshot trigger see nothing else. The leader proposes its own
// commands one at a time.
func (c cost) unmetered() float64 {
	if !c.public {
		return 0
	}
	return c.cpu.Seconds() / (100e-6 + 20e-9*float64(c.work))
}

// threadCPU measures commands. Unlike wall time, it excludes other processes and the garbage
// collector's background work. The search schedules itself by processCPU.
func threadCPU() time.Duration  { return clock(unix.CLOCK_THREAD_CPUTIME_ID) }
func processCPU() time.Duration { return clock(unix.CLOCK_PROCESS_CPUTIME_ID) }

func clock(id int32) time.Duration {
	var ts unix.Timespec
	unix.ClockGettime(id, &ts)
	return time.Duration(ts.Nano())
}

func allocatedBytes() int64 {
	sample := []metrics.Sample{{Name: "/gc/heap/allocs:bytes"}}
	metrics.Read(sample)
	return int64(sample[0].Value.Uint64())
}

// A runner executes programs. It is not safe for concurrent use.
type runner struct {
	// If scaled is true, repetitions and lists are cut short.
	scaled bool
	// ranges holds the parameters that the generators have read so far.
	ranges map[catalog.Kind]map[string][2]int
	// built holds the state after each step of the previous setup, which the next one may share.
	built   []*state.State
	setup   program
	decoder fsm.Decoder
}

func newRunner(scaled bool) *runner {
	tx := state.New().Begin()
	for i, cmd := range []catalog.Command{
		state.ActivateIncarnation{ClusterID: "c", Incarnation: catalog.Incarnation{Number: 1}, Level: state.CurrentLevel},
		catalog.SetLimits{Limits: catalog.Limits{Bytes: uint64(raftnode.QuotaFor(1 << 30))}},
		catalog.CreateDatabase{Name: "db"},
	} {
		tx.Apply(catalog.Revision(i+1), state.Envelope{Wall: 1}, cmd)
	}
	return &runner{scaled: scaled, ranges: map[catalog.Kind]map[string][2]int{}, built: []*state.State{tx.Publish()}}
}

// build returns the state that a setup produces. A step is repeated until it has no effect or has
// used the given time. The returned setup lists what was executed, and so builds the same state.
func (r *runner) build(setup program, limit time.Duration) (*state.State, program) {
	shared := 0
	for shared < min(len(setup), len(r.setup)) && setup[shared].String() == r.setup[shared].String() {
		shared++
	}

	clear(r.built[shared+1:])
	r.built = r.built[:shared+1]
	r.setup = r.setup[:shared]
	for _, s := range setup[shared:] {
		tx := r.built[len(r.built)-1].Begin()
		done := 0
		start := processCPU()
		for done < r.generator(s, nil, 0).size("repeat", 1, 1<<18) && (done == 0 || processCPU()-start < limit) {
			if costs := r.execute(tx, s, done); len(costs) == 0 || !costs[len(costs)-1].changed {
				break
			}
			done++
		}

		if done > 0 {
			if s.params["repeat"] > 0 {
				s = s.with("repeat", done)
			}
			r.built = append(r.built, tx.Publish())
			r.setup = append(r.setup, s)
		}
	}
	return r.built[len(r.built)-1], slices.Clone(r.setup)
}

// execute generates and applies one repetition of a step.
func (r *runner) execute(tx *state.Txn, s step, repetition int) (costs []cost) {
	g := r.generator(s, tx.View(), repetition)
	commands, entry := g.commands()
	parts := 0 // size of the earlier parts of the current row
	for _, cmd := range commands {
		if len(commands) > 1 { // the envelope depends on the earlier commands
			entry, _ = fsm.AppendEntry(nil, g.envelope(), cmd)
		}
		c := r.apply(tx, entry)
		c.request = cmp.Or(g.wireBytes, parts+len(entry))
		parts = 0
		if part, ok := cmd.(state.RestorePart); ok && part.More {
			parts = c.request
		}
		if c.kind == opcode.CancelWrite && g.session != 0 {
			c.changed = true // it stores a result
		}
		costs = append(costs, c)
	}
	return costs
}

func (r *runner) apply(tx *state.Txn, entry []byte) cost {
	runtime.LockOSThread()
	defer runtime.UnlockOSThread()

	c := cost{entry: entry, allocated: -allocatedBytes(), cpu: -threadCPU()}
	list, err := r.decoder.Decode(entry)
	if err != nil {
		panic(err)
	}

	res, _ := tx.Apply(tx.View().Revision()+1, list[0].Envelope, list[0].Command)
	c.cpu += threadCPU()
	c.allocated += allocatedBytes()
	c.kind = list[0].Command.Kind()
	c.changed = res.Changed
	c.rejected = res.Rejection.Code != catalog.Done ||
		res.FailedOp > 0
	c.public = state.IsPublic(list[0].Command)
	c.work = r.decoder.Work(0) + tx.Work()
	return c
}

// confirm applies the same entries twice more, and keeps each one's lowest cost. A single measurement
// may include a garbage collection or cold caches.
func (r *runner) confirm(state *state.State, costs []cost) {
	for range 2 {
		tx := state.Begin()
		for i, c := range costs {
			again := r.apply(tx, c.entry)
			costs[i].cpu = min(c.cpu, again.cpu)
			costs[i].allocated = min(c.allocated, again.allocated)
		}
	}
}
