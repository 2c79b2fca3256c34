package model

import (
	"fmt"
	"hash/maphash"
	"slices"
	"strings"
)

// step describes one transition: "%s" stands for a node, "%d" for a number. The text is
// formatted only for the few steps that are printed.
type step struct {
	text string
	args [3]uint8
	// fault marks steps that a cluster must not need in order to recover: lost messages,
	// crashes, new writes.
	fault bool
}

func say(text string, args ...uint8) step {
	s := step{text: text}
	copy(s.args[:], args)
	return s
}

func fault(text string, args ...uint8) step {
	s := say(text, args...)
	s.fault = true
	return s
}

func (s step) in(nodes []string) string {
	var b strings.Builder
	args := s.args[:]
	for i, part := range strings.Split(s.text, "%") {
		if i > 0 {
			if part[0] == 's' {
				b.WriteString(nodes[args[0]])
			} else {
				fmt.Fprint(&b, args[0])
			}
			args, part = args[1:], part[1:]
		}
		b.WriteString(part)
	}
	return b.String()
}

// system is a set of states and the steps between them. S must have only arrays and
// numbers, so that == and the hash compare states.
type system[S comparable] struct {
	nodes []string // the names that replace "%s"
	start S
	// next calls emit for every possible step in a state, in a fixed order.
	next func(s S, emit func(step, S))
	// broken returns the promise that a state breaks, or intact.
	broken func(S) promise
	// recovered, if set, describes states one of which must be reachable without a fault
	// from every state for which judged returns true. If none is reachable, stuck is the
	// broken promise.
	recovered, judged func(S) bool
	stuck             promise
}

// change turns emit into a function that emits a changed copy of s.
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
	depth  int     // steps to the farthest state
	broken promise // the first broken promise, or intact
	trace  []string
}

// search holds the states found so far by 64-bit hashes. Among 20 million states the
// probability that any two share a hash, and one is missed, is about 1 in 100,000.
type search[S comparable] struct {
	system[S]
	seed   maphash.Seed
	index  map[uint64]uint32 // by hash
	hashes []uint64
	parent []uint32
	queue  []S         // found states whose steps were not taken yet
	ways   [][2]uint32 // every step without a fault, if recovered is set
	good   []uint32    // the recovered states
	must   []uint32    // the judged states
	bad    promise
}

// explore visits all states breadth first, so that the trace to a broken promise is as
// short as possible.
func explore[S comparable](sys system[S]) outcome {
	e := &search[S]{system: sys, seed: maphash.MakeSeed(), index: map[uint64]uint32{}}
	e.add(sys.start, 0)
	depth, at := 0, uint32(0)
	for ; len(e.queue) > 0 && e.bad == intact; depth++ {
		level := e.queue
		e.queue = nil
		for _, s := range level {
			e.next(s, func(st step, to S) {
				if i := e.add(to, at); e.recovered != nil && !st.fault {
					e.ways = append(e.ways, [2]uint32{at, i})
				}
			})
			at++
			if e.bad != intact {
				break
			}
		}
	}
	out := outcome{states: len(e.hashes), depth: depth - 1, broken: e.bad}
	end := uint32(len(e.hashes) - 1)
	if e.bad == intact && e.recovered != nil {
		found := e.recovering()
		if i := slices.IndexFunc(e.must, func(i uint32) bool { return !found[i] }); i >= 0 {
			out.broken, end = e.stuck, e.must[i]
		}
	}
	if out.broken != intact {
		out.trace = e.trace(end)
	}
	return out
}

// add returns the number of a state. After the first state that breaks a promise it adds
// no more states.
func (e *search[S]) add(s S, from uint32) uint32 {
	h := maphash.Comparable(e.seed, s)
	i, known := e.index[h]
	if known || e.bad != intact {
		return i
	}
	i = uint32(len(e.hashes))
	e.index[h] = i
	e.hashes = append(e.hashes, h)
	e.parent = append(e.parent, from)
	e.queue = append(e.queue, s)
	if e.recovered != nil && e.recovered(s) {
		e.good = append(e.good, i)
	} else if e.recovered != nil && e.judged(s) {
		e.must = append(e.must, i)
	}
	e.bad = e.broken(s)
	return i
}

// recovering reports for each state whether a recovered state can be reached from it
// without faults. It walks the ways backwards.
func (e *search[S]) recovering() []bool {
	into := make([]uint32, len(e.hashes)+1) // ways into state i: from[into[i]:into[i+1]]
	for _, w := range e.ways {
		into[w[1]]++
	}
	for i := range e.hashes {
		into[i+1] += into[i]
	}
	from := make([]uint32, len(e.ways))
	for _, w := range e.ways {
		into[w[1]]--
		from[into[w[1]]] = w[0]
	}
	found := make([]bool, len(e.hashes))
	for _, i := range e.good {
		found[i] = true
	}
	for queue := e.good; len(queue) > 0; {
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

// trace repeats the steps to a state and describes them.
func (e *search[S]) trace(end uint32) []string {
	var way []uint64
	for ; end != 0; end = e.parent[end] {
		way = append(way, e.hashes[end])
	}
	slices.Reverse(way)
	at := e.start
	var out []string
	for _, want := range way {
		from := at
		e.next(from, func(st step, to S) {
			if at == from && maphash.Comparable(e.seed, to) == want {
				at = to
				out = append(out, st.in(e.nodes))
			}
		})
	}
	return out
}
