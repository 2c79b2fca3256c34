// Package knob declares the budgets, batch sizes and limits that the simulation shrinks, so that the
// code that handles a reached limit runs all the time. The idea is that of FoundationDB's knobs; see
// Zhou et al., "FoundationDB: A Distributed Unbundled Transactional Key Value Store", section 4.
//
// Outside the simulation, a knob is a constant. The shrunken values apply to the whole process,
// because all replicas of a state machine, and both ends of a protocol, must agree on them.
package knob

import (
	"fmt"
	"hash/fnv"
	"math"
	"math/rand/v2"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
)

// Integer is the type of a knob's value.
type Integer interface {
	~int | ~int32 | ~int64 | ~uint32 | ~uint64
}

// Knob is a limit. It is immutable.
type Knob[T Integer] struct {
	name     string
	standard T
	least    T
}

// New returns a knob. The name has the form "package.variable". Stave must be correct, and make
// progress, for every value from least to standard. least must be at least 1.
func New[T Integer](name string, standard, least T) *Knob[T] {
	return &Knob[T]{name: name, standard: standard, least: least}
}

// Get returns the value of the knob. It is safe for concurrent use.
func (k *Knob[T]) Get() T {
	s := active.Load()
	if s == nil {
		return k.standard
	}
	return T(s.choose(k.name, int64(k.standard), int64(k.least)))
}

// active is nil except during a simulation.
var active atomic.Pointer[Setting]

// Setting assigns a value to every knob.
type Setting struct {
	seed   uint64
	except []string
	values sync.Map // from name to int64, for the knobs that have been used
}

// Shrink derives the values of all knobs from a seed, until Restore is called. Knobs whose names
// start with one of the prefixes in except keep their standard values. No node or client may be
// running in the process during either call.
func Shrink(seed uint64, except ...string) *Setting {
	s := &Setting{seed: seed, except: except}
	active.Store(s)
	return s
}

// Restore returns all knobs to their standard values.
func (s *Setting) Restore() { active.CompareAndSwap(s, nil) }

func (s *Setting) choose(name string, standard, least int64) int64 {
	if value, ok := s.values.Load(name); ok {
		return value.(int64)
	}
	value := s.draw(name, standard, least)
	s.values.Store(name, value)
	return value
}

// draw depends only on the seed and the name, so that a new knob does not change the others.
func (s *Setting) draw(name string, standard, least int64) int64 {
	if slices.ContainsFunc(s.except, func(prefix string) bool { return strings.HasPrefix(name, prefix) }) {
		return standard
	}

	hash := fnv.New64a()
	_, _ = hash.Write([]byte(name)) // a hash never fails
	r := rand.New(rand.NewPCG(s.seed, hash.Sum64()))

	switch r.IntN(4) {
	case 0: // a small limit can keep the load from ever reaching the next one
		return standard
	case 1:
		return least
	default: // on a logarithmic scale, with a bias toward small values
		factor := math.Pow(float64(standard)/float64(least), r.Float64()*r.Float64())
		return int64(float64(least) * factor)
	}
}

// String lists the knobs that have been used, with their values.
func (s *Setting) String() string {
	var lines []string
	for name, value := range s.values.Range {
		lines = append(lines, fmt.Sprintf("%s=%d", name, value))
	}
	slices.Sort(lines)
	return strings.Join(lines, "\n")
}
