package costfuzz

import (
	"cmp"
	"flag"
	"math"
	"os"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stavedb/stave/catalog/state"
	"github.com/stavedb/stave/internal/testing/testkit"
)

var (
	duration = flag.Duration("duration", 0, "replay the corpus at full size, and then search for this much CPU time")
	seed     = flag.Uint64("seed", 1, "random seed of the search")
	corpus   = flag.String("corpus", "testdata/corpus.txt", "cases to start from")
)

// readCorpus returns cases that are separated by blank lines. Each starts with a comment.
func readCorpus(t *testing.T) (names []string, programs []program) {
	t.Helper()
	data, err := os.ReadFile(*corpus)
	if err != nil {
		t.Fatal(err)
	}

	for text := range strings.SplitSeq(string(data), "\n\n") {
		name, _, _ := strings.Cut(strings.TrimPrefix(text, "# "), "\n")
		if p, err := parse(text); err != nil {
			t.Fatalf("%s: %v", name, err)
		} else if len(p) > 0 {
			names = append(names, name)
			programs = append(programs, p)
		}
	}
	return names, programs
}

func TestGenerators_CoverEveryKind(t *testing.T) {
	for _, kind := range state.Kinds() {
		if generators[kind] == nil {
			t.Errorf("%s has no generator", kind)
		}
	}
}

// CPU times are too noisy for every test run, so this test only checks that the cases still run,
// and what they do to a small state.
func TestCorpus_Scaled(t *testing.T) {
	testkit.Slow(t)
	const maxAllocated = 64 << 20
	r := newRunner(true)
	names, programs := readCorpus(t)
	for i, p := range programs {
		state, _ := r.build(p[:len(p)-1], math.MaxInt64)
		tx := state.Begin()
		costs := r.execute(tx, p[len(p)-1], 0)
		if len(costs) == 0 {
			t.Errorf("%s: no command was generated", names[i])
		}

		for _, c := range costs {
			if c.allocated > maxAllocated {
				t.Errorf("%s: allocates %d bytes, limit %d", names[i], c.allocated, maxAllocated)
			}
		}

		if err := tx.Publish().Check(); err != nil {
			t.Errorf("%s: %v", names[i], err)
		}
	}
}

func TestSearch(t *testing.T) {
	if *duration == 0 {
		t.Skip("run with -duration, or make suite NAME=overload")
	}

	s := newSearch(*seed)
	names, programs := readCorpus(t)
	for i, p := range programs {
		state, setup := s.build(p[:len(p)-1], math.MaxInt64)
		last := p[len(p)-1]
		t.Logf("%s: %s", names[i], objectives[0].worst(last.kind, s.try(state, setup, last)))
	}

	t.Logf("searching with seed %d", *seed)
	reported := map[niche]float64{}
	for start := processCPU(); processCPU()-start < *duration; {
		s.next()
		for _, e := range s.elites {
			if e.rating() > max(objectives[e.objective].limit, 1.2*reported[e.niche]) {
				reported[e.niche] = e.rating()
				t.Logf("found:\n%s", e)
			}
		}
	}

	t.Logf("measured %d cases in %s of CPU time; the worst follow", s.cases, processCPU().Round(time.Second))
	slices.SortFunc(s.elites, func(a, b *elite) int {
		return cmp.Or(cmp.Compare(a.objective, b.objective), cmp.Compare(b.rating(), a.rating()))
	})

	for _, e := range s.elites {
		if e.rating() > 0.2 {
			t.Logf("\n%s", e)
		}
	}

	for _, e := range s.findings() {
		t.Errorf("exceeded the limit in a second measurement:\n%s", e)
	}
}

func TestFindings_NicheWonByNoise(t *testing.T) {
	defer func(saved []objective) { objectives = saved }(objectives)
	objectives = []objective{{"size", func(c cost) float64 { return float64(c.request) }, math.Inf(1)}}
	s := newSearch(1)
	e := s.elites[0]
	objectives[0].limit = e.rating() - 1
	e.cost.request += 1000
	s.try(s.built[0], nil, e.last())
	if s.findings()[e.niche] == nil {
		t.Error("a case above the limit was not reported")
	}

	objectives[0].limit++
	if found := s.findings(); len(found) > 0 {
		t.Errorf("cases within the limit were reported: %v", found)
	}
}
