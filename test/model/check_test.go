package model

import (
	"fmt"
	"hash/maphash"
	"slices"
	"strings"
)

// step describes one transition. In its text field, "%s" stands for a node and "%d" for a number.
// The text is formatted lazily, because only a few steps are printed.
type step struct {
	text string
	args [3]uint8
	// fault is true if the step is a lost message, a crash or a new write. Recovery must not depend
	// on such steps.
	fault bool
}

func action(text string, args ...uint8) step {
	s := step{text: text}
	copy(s.args[:], args)
	return s
}

func fault(text string, args ...uint8) step {
	s := action(text, args...)
	s.fault = true
	return s
}

func (s step) format(nodes []string) string {
	var b strings.Builder
	args := s.args[:]
	for i, part := range strings.Split(s.text, "%") {
		if i > 0 {
			if part[0] == 's' {
				b.WriteString(nodes[args[0]])
			} else {
				fmt.Fprint(&b, args[0])
			}
			args = args[1:]
			part = part[1:]
		}
		b.WriteString(part)
	}
	return b.String()
}

// system is a transition system. S must consist only of arrays and numbers, so that == and hashing
// compare states by value.
type system[S comparable] struct {
	nodes []string // the names that replace "%s"
	setup string   // if set, it is printed before a counterexample
	start S
	// next calls emit for every possible step in a state, in a fixed order.
	next func(s S, emit func(step, S))
	// broken returns the property that a state violates, or intact.
	broken func(S) property
	// recovered, if set, enables the liveness check, and reports whether a state is its goal.
	recovered func(S) bool
	// mustRecover reports whether a recovered state must be reachable from a state without faults.
	mustRecover func(S) bool
	// stuck is the property that is violated if no such state is reachable.
	stuck property
}

// change returns a helper that emits one step from state s. The helper applies an edit to a copy of
// s and passes the copy to emit.
func change[S any](s S, emit func(step, S)) func(step, func(*S)) {
	return func(st step, edit func(*S)) {
		to := s
		edit(&to)
		emit(st, to)
	}
}

// outcome is the result of an exploration.
type outcome struct {
	states int
	depth  int      // number of steps to the farthest state
	broken property // the first violated property, if any
	trace  []string
}

// search stores the visited states as 64-bit hashes (hash compaction). With 20 million states, the
// probability of a collision, which would skip a state, is about 1 in 100,000.
type search[S comparable] struct {
	system[S]
	seed            maphash.Seed
	index           map[uint64]uint32 // keyed by state hash
	hashes          []uint64
	parent          []uint32
	queue           []S      // discovered states that have not been expanded yet
	edges           []edge   // every transition that is not a fault (recorded only for a liveness check)
	recoveredStates []uint32 // the recovered states
	obligedStates   []uint32 // the states that must recover
	violation       property
}

// edge is a transition between the states with two indexes.
type edge struct{ from, to uint32 }

// explore visits all states breadth first, so that a counterexample is as short as possible.
func explore[S comparable](sys system[S]) outcome {
	e := &search[S]{system: sys, seed: maphash.MakeSeed(), index: map[uint64]uint32{}}
	e.add(sys.start, 0)
	depth := 0
	at := uint32(0)
	for ; len(e.queue) > 0 && e.violation == intact; depth++ {
		level := e.queue
		e.queue = nil
		for _, s := range level {
			e.next(s, func(st step, to S) {
				i := e.add(to, at)
				if e.recovered != nil && !st.fault {
					e.edges = append(e.edges, edge{from: at, to: i})
				}
			})
			at++
			if e.violation != intact {
				break
			}
		}
	}

	out := outcome{states: len(e.hashes), depth: depth - 1, broken: e.violation}
	end := uint32(len(e.hashes) - 1)
	if e.violation == intact && e.recovered != nil {
		found := e.findRecoverable()
		if i := slices.IndexFunc(e.obligedStates, func(i uint32) bool { return !found[i] }); i >= 0 {
			out.broken = e.stuck
			end = e.obligedStates[i]
		}
	}
	if out.broken != intact {
		out.trace = e.trace(end)
	}
	return out
}

// add returns the index of a state, adding the state if it is new. It adds no more states after the
// first violation.
func (e *search[S]) add(s S, from uint32) uint32 {
	h := maphash.Comparable(e.seed, s)
	i, known := e.index[h]
	if known || e.violation != intact {
		return i
	}

	i = uint32(len(e.hashes))
	e.index[h] = i
	e.hashes = append(e.hashes, h)
	e.parent = append(e.parent, from)
	e.queue = append(e.queue, s)
	if e.recovered != nil && e.recovered(s) {
		e.recoveredStates = append(e.recoveredStates, i)
	} else if e.recovered != nil && e.mustRecover(s) {
		e.obligedStates = append(e.obligedStates, i)
	}

	e.violation = e.broken(s)
	return i
}

// findRecoverable reports, for each state, whether a recovered state is reachable from it without
// faults. It walks the edges backward.
func (e *search[S]) findRecoverable() []bool {
	into := make([]uint32, len(e.hashes)+1) // the predecessors of state i are from[into[i]:into[i+1]]
	for _, w := range e.edges {
		into[w.to]++
	}

	for i := range e.hashes {
		into[i+1] += into[i]
	}

	from := make([]uint32, len(e.edges))
	for _, w := range e.edges {
		into[w.to]--
		from[into[w.to]] = w.from
	}

	found := make([]bool, len(e.hashes))
	for _, i := range e.recoveredStates {
		found[i] = true
	}

	for queue := e.recoveredStates; len(queue) > 0; {
		i := queue[len(queue)-1]
		queue = queue[:len(queue)-1]
		for _, f := range from[into[i]:into[i+1]] {
			if !found[f] {
				found[f] = true
				queue = append(queue, f)
			}
		}
	}
	return found
}

// trace replays the path to a state and describes its steps.
func (e *search[S]) trace(end uint32) []string {
	var path []uint64
	for ; end != 0; end = e.parent[end] {
		path = append(path, e.hashes[end])
	}

	slices.Reverse(path)
	at := e.start
	var out []string
	for _, want := range path {
		from := at
		e.next(from, func(st step, to S) {
			if at == from && maphash.Comparable(e.seed, to) == want {
				at = to
				out = append(out, st.format(e.nodes))
			}
		})
	}
	return out
}
