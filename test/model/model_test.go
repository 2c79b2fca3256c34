package model

import (
	"flag"
	"fmt"
	"os"
	"path/filepath"
	"reflect"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/stavedb/stave/internal/testing/testkit"
)

var (
	full   = flag.Bool("full", false, "use the larger bounds of 'make suite NAME=model'")
	update = flag.Bool("update", false, "update the golden files")
)

// Directories are replaced and later come back. Nodes that restarted with an old state contact
// those directories.
func TestVoters(t *testing.T) {
	testkit.Slow(t)
	check(t, voterRules.system, []bounds{
		{terms: 2, entries: 4}, {terms: 2, entries: 5, delays: 1}, {terms: 3, entries: 5},
	}, map[string]property{
		"RequiresDirectory":   splitBrain,
		"CountsDirectories":   lostWrite,
		"ChangesOneVoter":     splitBrain,
		"VotesForAnyone":      neverElected,
		"KeepsLeader":         neverElected,
		"SyncsConfigurations": neverElected,
		"WithholdsRemoval":    neverElected,
	})
}

// Directories are copied, and the copies start next to the originals or in their place. Each start counts as a crash.
func TestCopies(t *testing.T) {
	testkit.Slow(t)
	check(t, copyRules.system, []bounds{{entries: 1, crashes: 3}, {entries: 2, crashes: 3}}, map[string]property{
		"BindsAddress":        outrankedOriginal,
		"DialsBack":           outrankedOriginal,
		"PrefersLiveOriginal": outrankedOriginal,
		"DoubtsNewCallers":    outrankedOriginal,
		"ChecksRuns":          lostEntries,
		"ChecksStored":        lostEntries,
	})
}

// A leader sends entries while it is still syncing them, and crashes.
func TestDisk(t *testing.T) {
	check(t, diskRules.system, []bounds{
		{terms: 2, entries: 3, crashes: 1}, {terms: 2, entries: 4, crashes: 2}, {terms: 3, entries: 4, crashes: 1},
	}, map[string]property{
		"AppliesSynced":   lostApplied,
		"AnnouncesSynced": lostApplied,
		"AppliesCompared": lostApplied,
		"RejectsBlank":    lostApplied,
	})
}

// Linearizable reads are confirmed by the terms of the voters.
func TestReads(t *testing.T) {
	check(t, readRules.system, []bounds{{terms: 2, entries: 2}, {terms: 2, entries: 4}, {terms: 3, entries: 3}},
		map[string]property{
			"WaitsForOpening":    staleRead,
			"ConfirmsAfterIndex": staleRead,
			"RequiresExactTerm":  staleRead,
			"ChecksItself":       staleRead,
		})
}

// A follower receives snapshots and delayed or repeated messages, and must recover.
func TestInstall(t *testing.T) {
	testkit.Slow(t)
	check(t, installRules.system, []bounds{{terms: 2, entries: 3}, {terms: 3, entries: 4}}, map[string]property{
		"SkipsCovered":        lostEntries,
		"SkipsPresent":        lostEntries,
		"CutsAtSnapshot":      neverFollows,
		"ReplacesDeleted":     neverFollows,
		"ClearsMismatchedLog": neverFollows,
	})
}

// The leader fails during a multi-part restore.
func TestRestore(t *testing.T) {
	testkit.Slow(t)
	check(t, restoreRules.system, []bounds{{entries: 4}, {entries: 8}}, map[string]property{
		"SwapsInLogOrder":   neverCommitted,
		"IdentifiesRestore": mixedStates,
		"ChecksParts":       mixedStates,
		"KeepsStaged":       divergedState,
	})
}

// The writes of a ZooKeeper session are lost, repeated and reordered, and the session moves to a
// new connection.
func TestOrder(t *testing.T) {
	check(t, orderRules.system, []bounds{{entries: 4}}, map[string]property{
		"RequiresNextSequence": outOfOrder,
		"SkipsDuplicates":      outOfOrder,
		"FencesConnection":     outOfOrder,
	})
}

// A node keeps the connection of a ZooKeeper client open while renewals are slow or lost.
func TestExpiry(t *testing.T) {
	check(t, expiryRules.system, []bounds{{entries: 2}, {entries: 10}}, map[string]property{
		"HoldsOutput":          hiddenExpiry,
		"CountsFromSubmission": hiddenExpiry,
		"AddsSlack":            hiddenExpiry,
	})
}

// A bucket is resharded while it is read and written. Leaders change, and messages are delayed and repeated.
func TestReshard(t *testing.T) {
	check(t, reshardRules.system, []bounds{
		{terms: 2, entries: 2, crashes: 1}, {terms: 3, entries: 3, crashes: 2},
	}, map[string]property{
		"ReportsCommittedRows": wrongCopy,
		"SkipsRepeatedRows":    wrongCopy,
		"LogsPosition":         wrongCopy,
		"CountsSurvivingRows":  wrongCopy,
		"AwaitsWriters":        wrongCopy,
		"PausesReads":          staleRead,
		"NamesSeal":            wrongCopy,
		"ForgetsReports":       wrongCopy,
		"LiftsSeal":            staysPaused,
	})
}

// check explores a model with all rules on, and expects every property to hold. It then turns off
// one rule at a time, and expects a violation of the property listed for that rule. The rules
// are the fields of R. The counterexamples are compared with golden files. Without the -full flag,
// only the first of the given bounds is used.
func check[R any, S comparable](
	t *testing.T, build func(R, bounds) system[S], within []bounds, want map[string]property,
) {
	for i, b := range within {
		if i == 0 || *full {
			checkHolds(t, fmt.Sprintf("%+v", b), build(allRules[R](), b))
		}
	}
	checkRules(t, func(rules R, rule string) (system[S], property) { return build(rules, within[0]), want[rule] })
}

// allRules returns the rules in which every rule is on.
func allRules[R any]() R {
	var all R
	rules := reflect.ValueOf(&all).Elem()
	for i := range rules.NumField() {
		rules.Field(i).SetBool(true)
	}
	return all
}

// checkHolds expects every property of a system to hold.
func checkHolds[S comparable](t *testing.T, name string, sys system[S]) {
	begin := time.Now()
	o := explore(sys)
	elapsed := time.Since(begin).Round(time.Millisecond)
	t.Logf("all rules on, %s: %d states, depth %d, %s", name, o.states, o.depth, elapsed)
	if o.broken != intact {
		t.Errorf("a property is violated with all rules on: %s:\n%s", o.broken, strings.Join(o.trace, "\n"))
	}
}

// checkRules turns off one rule at a time. The build function returns the system without that
// rule, and the property that it must violate.
func checkRules[R any, S comparable](t *testing.T, build func(rules R, rule string) (system[S], property)) {
	all := allRules[R]()
	rules := reflect.ValueOf(&all).Elem()
	table, err := os.ReadFile("../../docs/internals/model.md")
	if err != nil {
		t.Fatal(err)
	}

	var found strings.Builder
	for i := range rules.NumField() {
		name := rules.Type().Field(i).Name
		rules.Field(i).SetBool(false)
		sys, want := build(all, name)
		o := exploreUntil(sys, want)
		rules.Field(i).SetBool(true)
		if o.broken != want || o.broken == intact {
			t.Errorf("without rule %s: violated property = %q, want %q", name, o.broken, want)
		}

		row := fmt.Sprintf(`(?m)^\| .+ \| .*\b%s\b.* \|$`, name)
		if !regexp.MustCompile(row).Match(table) {
			t.Errorf("docs/internals/model.md does not say where %s is implemented", name)
		}
		printOutcome(&found, "Without "+name, sys.setup, o)
	}

	t.Logf("\n%s", &found)
	compare(t, found.String())
}

func printOutcome(w *strings.Builder, title, setup string, o outcome) {
	fmt.Fprintf(w, "%s, %s (%d steps, %d states):\n", title, o.broken, len(o.trace), o.states)
	if setup != "" {
		fmt.Fprintf(w, "  [%s]\n", setup)
	}
	for _, step := range o.trace {
		fmt.Fprintf(w, "  %s\n", step)
	}
}

// exploreUntil explores until the wanted property is violated, ignoring other violations.
func exploreUntil[S comparable](sys system[S], want property) outcome {
	broken := sys.broken
	sys.broken = func(s S) property {
		if p := broken(s); p == want {
			return p
		}
		return intact
	}
	if sys.stuck != want {
		sys.recovered = nil
	}
	return explore(sys)
}

// compare checks the counterexamples against the golden file of the test.
func compare(t *testing.T, got string) {
	t.Helper()
	file := filepath.Join("testdata", strings.TrimPrefix(t.Name(), "Test")+".txt")
	if *update {
		if err := os.WriteFile(file, []byte(got), 0o644); err != nil {
			t.Fatal(err)
		}
	}

	want, err := os.ReadFile(file)
	if err != nil {
		t.Fatal(err)
	}
	if got != string(want) {
		t.Errorf("counterexamples differ from %s; read them, then run with -update", file)
	}
}
