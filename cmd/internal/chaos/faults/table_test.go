package faults

import (
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stavedb/stave/cmd/internal/chaos/cluster"
	"github.com/stavedb/stave/internal/testing/testkit"
	"github.com/stavedb/stave/internal/testing/world"
)

func TestTable_NamesAreUnique(t *testing.T) {
	for _, f := range Table {
		if found := testkit.Must(Lookup(f.Name))(t); found != f {
			t.Errorf("two faults are named %s", f.Name)
		}
	}
}

// newClusters returns a cluster of each kind. None of their hosts is running.
func newClusters(t *testing.T) []*cluster.Cluster {
	simulation := cluster.NewSim(cluster.Config{Dir: t.TempDir(), Nodes: 5, Simulation: true})
	for i := range 5 {
		host := fmt.Sprint("n", i+1)
		simulation.AddNode(host, func(*world.Machine) cluster.NodeSetup { return nil })
		simulation.SetMember(host, true)
	}

	return []*cluster.Cluster{
		simulation,
		cluster.NewSim(cluster.Config{Dir: t.TempDir(), Nodes: 5, Spares: 1}),
		cluster.NewSim(cluster.Config{Dir: t.TempDir(), Nodes: 1, Tablets: 3, NoSync: true}),
		cluster.NewSim(cluster.Config{Dir: t.TempDir(), Nodes: 3, Tablets: 4, Lake: true}),
	}
}

// schedule returns the lines of a random script without running them.
func schedule(t *testing.T, c *cluster.Cluster, s Schedule, seed uint64) (lines []string) {
	s.Hold = time.Second
	scheduler := NewScheduler(c, s, seed, func(line string) error {
		lines = append(lines, line)
		if line == "recover" {
			time.Sleep(time.Second)
		}
		return nil
	})
	testkit.NoError(t, scheduler.Run(t.Context(), func() bool { return false }))
	return lines
}

// callOf returns the fault and the arguments in a line, or nil if the line is another command.
func callOf(line string) (*Fault, []string) {
	words := strings.Fields(strings.TrimPrefix(line, "? "))
	if len(words) == 0 {
		return nil, nil
	}
	f, _ := Lookup(words[0])
	return f, words[1:]
}

func TestScheduler_DrawsValidCallsOfEveryFault(t *testing.T) {
	testkit.Slow(t)
	synctest.Test(t, func(t *testing.T) {
		drawn := map[*Fault]bool{}
		for _, c := range newClusters(t) {
			var lines []string
			for seed := range uint64(4) { // one seed may leave a fault out
				lines = append(lines, schedule(t, c, Schedule{Duration: 30 * time.Minute}, seed+1)...)
			}
			for _, line := range lines {
				f, words := callOf(line)
				if f == nil {
					continue
				}

				drawn[f] = true
				_, parseErr := f.Parse(c.Config(), words)
				if err := errors.Join(parseErr, f.CheckSupport(c)); err != nil {
					t.Errorf("%s: %v", line, err)
				}
			}
		}

		for _, f := range Table {
			needsPackets := slices.Contains(f.Needs, cluster.Rejects)
			if want := f.IsRandom() && !needsPackets; drawn[f] != want {
				t.Errorf("%s was drawn: %t, want %t", f.Name, drawn[f], want)
			}
		}
	})
}

func TestScheduler_SeedDeterminesScript(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		for _, c := range newClusters(t) {
			s := Schedule{Duration: 20 * time.Second}
			first := schedule(t, c, s, 1)
			if again := schedule(t, c, s, 1); !slices.Equal(first, again) {
				t.Errorf("one seed gave two scripts:\n%q\n%q", first, again)
			}
			if slices.Equal(first, schedule(t, c, s, 2)) {
				t.Errorf("two seeds gave the same script: %q", first)
			}
		}
	})
}

func TestScheduler_DrawsOnlySelectedFaults(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := Schedule{Duration: time.Minute, Only: []string{"kill", "sick-disk", "ring"}, Except: []string{"ring"}}
		var names []string
		for _, line := range schedule(t, newClusters(t)[0], s, 1) {
			if f, _ := callOf(line); f != nil {
				names = append(names, f.Name)
			}
		}

		slices.Sort(names)
		if want := []string{"backup", "kill", "sick-disk"}; !slices.Equal(slices.Compact(names), want) {
			t.Errorf("the script calls %v, want %v", slices.Compact(names), want)
		}
	})
}

func TestScheduler_RunsOneTrialAndOneMistakePerPeriod(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		simulation := newClusters(t)[0]
		for seed := range uint64(20) {
			var count weights
			for _, line := range schedule(t, simulation, Schedule{Duration: 2 * trialPeriod}, seed) {
				if f, _ := callOf(line); f != nil {
					count[asTrial] += min(1, f.weight[asTrial])
					count[asMistake] += min(1, f.weight[asMistake])
				}
			}
			if count[asTrial] != 2 || count[asMistake] != 2 {
				t.Errorf("seed %d has %d trials and %d mistakes, want 2 of each", seed, count[asTrial], count[asMistake])
			}
		}
	})
}

// Two servers that lose their rows in one round would break a guarantee that Stave does not give.
func TestScheduler_DamagesOneTabletServerPerRound(t *testing.T) {
	damaging := strings.Fields(`power-cycle blackout wipe restore-dir old-copy-first stop-in-turn failing-disk
		unreadable-record outdated-isr failing-disk-stays unreadable-record-stays rebuild-while-trimming`)

	synctest.Test(t, func(t *testing.T) {
		withoutSync := newClusters(t)[2]
		damaged := map[string]bool{}
		for _, line := range schedule(t, withoutSync, Schedule{Duration: 5 * time.Minute}, 1) {
			if line == "recover" {
				clear(damaged)
			}
			if f, words := callOf(line); f != nil && slices.Contains(damaging, f.Name) {
				damaged[words[len(words)-1]] = true
			}
			if len(damaged) > 1 {
				t.Fatalf("%s: one round damages %v", line, damaged)
			}
		}
	})
}

func TestDrawArgs_AreValidWithoutVictim(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := rand.New(rand.NewPCG(1, 1))
		clusters := newClusters(t)
		for _, f := range Table {
			i := slices.IndexFunc(clusters, func(c *cluster.Cluster) bool { return f.CheckSupport(c.Config()) == nil })
			words := testkit.Must(f.DrawArgs(clusters[i], r))(t)
			if _, err := f.Parse(clusters[i].Config(), words); err != nil || slices.Contains(words, "victim") {
				t.Errorf("%s %v: error = %v, want valid arguments that name their hosts", f.Name, words, err)
			}
		}
	})
}
