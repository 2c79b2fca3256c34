package costfuzz

import (
	"cmp"
	"fmt"
	"maps"
	"math"
	"math/rand/v2"
	"slices"
	"time"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/catalog/state"
)

// An objective rates a cost. A rating above the limit is a finding.
type objective struct {
	name  string
	rate  func(cost) float64
	limit float64
}

var objectives = []objective{
	{"time", cost.slowness, 1},
	{"unmetered time", cost.unmetered, 2}, // short times vary more
	{"allocation", func(c cost) float64 { return float64(c.allocated) / float64(128<<20+128*c.request) }, 1},
}

// worst returns the highest-rated cost among the commands of a kind, which must have one.
func (o objective) worst(kind catalog.Kind, costs []cost) cost {
	costs = slices.DeleteFunc(slices.Clone(costs), func(c cost) bool { return c.kind != kind })
	return slices.MaxFunc(costs, func(a, b cost) int { return cmp.Compare(o.rate(a), o.rate(b)) })
}

// A niche holds cases that compete with each other. Cheap commands have niches of their own, because
// they build the states in which others are slow.
type niche struct {
	kind               catalog.Kind
	variant, objective int
	rejected           bool
}

// An elite is the best case of a niche.
type elite struct {
	niche
	program program
	cost    cost
	found   time.Duration // CPU time since the start of the process
	spent   time.Duration // on mutations of this niche
}

// String returns the case in the format of the corpus.
func (e *elite) String() string {
	return fmt.Sprintf("# %s rated %.2f after %s: %s\n%s",
		objectives[e.objective].name, e.rating(), e.found.Round(time.Second), e.cost, e.program)
}

func (e *elite) last() step { return e.program[len(e.program)-1] }

func (e *elite) rating() float64 { return objectives[e.objective].rate(e.cost) }

func (e *elite) exceeds() bool { return e.rating() > objectives[e.objective].limit }

// fitness prefers the shorter of two similar cases, so that findings are easy to read.
func (e *elite) fitness() float64 {
	size := 0
	for _, s := range e.program {
		size += 3 + len(s.params)
	}
	return e.rating() * math.Pow(0.995, float64(size))
}

type search struct {
	*runner
	rand   *rand.Rand
	elites []*elite
	niches map[niche]*elite
	spent  map[catalog.Kind]time.Duration // on measuring
	cases  int
	// suspects holds every case that exceeded a limit, because noise can win a niche from a real finding.
	suspects []elite
}

func newSearch(seed uint64) *search {
	s := &search{
		runner: newRunner(false), rand: rand.New(rand.NewPCG(seed, 0)),
		niches: map[niche]*elite{}, spent: map[catalog.Kind]time.Duration{},
	}
	for _, kind := range state.Kinds() {
		s.try(s.built[0], nil, step{kind: kind})
	}
	return s
}

// try measures a step, and keeps the case in each niche where it is the best.
func (s *search) try(state *state.State, setup program, last step) []cost {
	s.cases++
	defer func(start time.Duration) { s.spent[last.kind] += processCPU() - start }(processCPU())

	costs := s.execute(state.Begin(), last, 0)
	confirmed := false
	variants := s.ranges[last.kind]["variant"]
	for i := 0; i < len(objectives) && len(costs) > 0; i++ {
		c := objectives[i].worst(last.kind, costs)
		e := &elite{
			niche:   niche{last.kind, min(max(last.params["variant"], variants[0]), variants[1]), i, c.rejected},
			program: append(slices.Clip(setup), last), cost: c, found: processCPU(),
		}
		old, ok := s.niches[e.niche]
		wins := !ok || e.fitness() > old.fitness()
		if !confirmed && (wins || e.exceeds()) {
			s.confirm(state, costs)
			confirmed = true
			i--
			continue
		}
		if e.exceeds() {
			s.suspects = append(s.suspects, *e)
		}

		switch {
		case !wins:
		case ok:
			if e.rating() < 1.5*old.rating() { // a large gain deserves a closer look
				e.spent = old.spent
			}
			*old = *e
		default:
			s.niches[e.niche] = e
			s.elites = append(s.elites, e)
		}
	}
	return costs
}

func choose[T any](s *search, list []T) T { return list[s.rand.IntN(len(list))] }

// best returns the best of a few random elites.
func (s *search) best(priority func(*elite) float64) *elite {
	few := []*elite{choose(s, s.elites), choose(s, s.elites), choose(s, s.elites), choose(s, s.elites)}
	return slices.MaxFunc(few, func(a, b *elite) int { return cmp.Compare(priority(a), priority(b)) })
}

// next explores the neighborhood of one elite. Large states are slow to build, so it tries many
// commands on each, and allows larger states as the search continues.
func (s *search) next() {
	parent := s.best(func(e *elite) float64 { return math.Sqrt(min(e.rating(), 1)) / (e.spent.Seconds() + 0.05) })
	start := processCPU()
	setup := slices.Clone(parent.program[:len(parent.program)-1])
	for s.rand.IntN(3) > 0 {
		setup = s.mutateSetup(setup, parent.last())
	}

	state, setup := s.build(setup, min(start/200, 20*time.Second))
	deadline := 2*processCPU() - start + 5*time.Millisecond
	s.try(state, setup, parent.last())
	for first := true; first || processCPU() < deadline; first = false {
		s.try(state, setup, s.mutate(parent.last()))
		s.try(state, setup, s.anyStep())
	}
	parent.spent += processCPU() - start
}

func (s *search) mutateSetup(setup program, last step) program {
	const maxSteps = 10
	i := s.rand.IntN(len(setup) + 1)
	donor := choose(s, s.elites)

	// Commands mostly depend on rows that commands of their own block of kinds have written.
	for related := s.rand.IntN(2) == 0; related && donor.kind/16 != last.kind/16; {
		donor = choose(s, s.elites)
	}

	switch how := s.rand.IntN(10); {
	case len(setup) > maxSteps || how == 0:
		return slices.Delete(setup, i, min(i+1, len(setup)))
	case how == 1:
		return slices.Clone(donor.program)
	case how == 2:
		return slices.Insert(setup, i, donor.program...)
	case how < 5 || len(setup) == 0:
		added := choose(s, []step{donor.last(), {kind: donor.kind}})
		return append(setup, s.mutate(s.mutate(added)))
	case how == 5:
		i %= len(setup)
		setup[i] = setup[i].with("repeat", s.value(setup[i], "repeat"))
	default:
		setup[i%len(setup)] = s.mutate(setup[i%len(setup)])
	}
	return setup
}

// anyStep returns the measured step of an elite, or a mutation of it. It shares time among the kinds.
func (s *search) anyStep() step {
	last := s.best(func(e *elite) float64 { return -s.spent[e.kind].Seconds() }).last()
	if s.rand.IntN(2) == 0 {
		return last
	}
	return s.mutate(last)
}

// mutate changes a few parameters.
func (s *search) mutate(st step) step {
	names := slices.Sorted(maps.Keys(s.ranges[st.kind]))
	for ok := len(names) > 0; ok; ok = s.rand.IntN(3) > 0 {
		name := choose(s, names)
		st = st.with(name, s.value(st, name))
		if st.params[name] == s.ranges[st.kind][name][0] {
			delete(st.params, name)
		}
	}
	return st
}

// value favors the ends of a parameter's range, and is otherwise uniform on a logarithmic scale.
func (s *search) value(st step, name string) int {
	low := s.ranges[st.kind][name][0]
	high := s.ranges[st.kind][name][1]
	return min(max(low, choose(s, []int{
		low, high, high, low + 1,
		low + int(math.Pow(float64(high-low+1), s.rand.Float64())),
		low + int(math.Pow(float64(high-low+1), s.rand.Float64())),
		int(math.Round(float64(max(st.params[name], 1)) * math.Pow(4, 2*s.rand.Float64()-1))),
	})), high)
}

// findings measures the suspects again, and returns the first of each niche that still exceeds its limit. A virtual
// machine can be several times slower for seconds, which outlasts confirm.
func (s *search) findings() map[niche]*elite {
	found := map[niche]*elite{}
	for _, e := range s.suspects {
		if found[e.niche] != nil {
			continue
		}
		state, _ := s.build(e.program[:len(e.program)-1], math.MaxInt64)
		costs := s.execute(state.Begin(), e.last(), 0)
		s.confirm(state, costs)
		e.cost = objectives[e.objective].worst(e.kind, costs)
		if e.exceeds() {
			found[e.niche] = &e
		}
	}
	return found
}
