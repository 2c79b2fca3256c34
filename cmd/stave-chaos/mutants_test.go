package main

import (
	"context"
	"encoding/json"
	"flag"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
	"time"
)

var runMutants = flag.Bool("mutants", false,
	"apply each mutant in testdata/mutants and check that the suite detects it")

// mutant is a deliberate bug in one source file. Three optional fields specify which test must
// detect the bug:
//
//   - unit is a package whose tests must detect it. Use unit if another safeguard masks the bug in
//     the full system.
//   - simulate is the set of faults under which the simulation must detect it. Use simulate for
//     consensus bugs.
//   - script is a fault script that must detect it.
type mutant struct{ name, why, file, unit, simulate, script, old, new string }

func readMutant(file string) (mutant, error) {
	text, err := os.ReadFile(file)
	if err != nil {
		return mutant{}, err
	}

	m := mutant{name: strings.TrimSuffix(filepath.Base(file), ".txt")}
	head, rest, ok := strings.Cut(string(text), "--- old\n")
	m.old, m.new, _ = strings.Cut(rest, "\n--- new\n")
	m.new = strings.TrimSuffix(m.new, "\n")
	if !ok || m.old == "" {
		return m, fmt.Errorf(
			"%s: want '# why', 'file: NAME', optionally 'unit: PACKAGE', 'simulate: FAULTS' or 'script: NAME', "+
				"'--- old' and '--- new'",
			file,
		)
	}

	for line := range strings.Lines(head) {
		if f, ok := strings.CutPrefix(line, "file: "); ok {
			m.file = strings.TrimSpace(f)
		} else if u, ok := strings.CutPrefix(line, "unit: "); ok {
			m.unit = strings.TrimSpace(u)
		} else if k, ok := strings.CutPrefix(line, "simulate: "); ok {
			m.simulate = strings.TrimSpace(k)
		} else if s, ok := strings.CutPrefix(line, "script: "); ok {
			m.script = strings.TrimSpace(s)
		} else if w, ok := strings.CutPrefix(line, "# "); ok {
			m.why = strings.TrimSpace(w)
		}
	}
	return m, nil
}

// writeOverlay writes the mutated file and a go build overlay that substitutes it for the original.
func (m mutant) writeOverlay(dir string) (overlay string, err error) {
	path, err := filepath.Abs(filepath.Join("../..", m.file))
	if err != nil {
		return "", err
	}

	src, err := os.ReadFile(path)
	if err != nil {
		return "", err
	}
	if n := strings.Count(string(src), m.old); n != 1 {
		return "", fmt.Errorf("mutant %s: the old code occurs %d times in %s, want once", m.name, n, m.file)
	}

	changed := filepath.Join(dir, filepath.Base(m.file))
	if err := os.WriteFile(changed, []byte(strings.Replace(string(src), m.old, m.new, 1)), 0o644); err != nil {
		return "", err
	}

	text, err := json.Marshal(map[string]map[string]string{"Replace": {path: changed}})
	if err != nil {
		return "", err
	}

	overlay = filepath.Join(dir, "overlay.json")
	return overlay, os.WriteFile(overlay, text, 0o644)
}

func mutants(t *testing.T) []mutant {
	t.Helper()
	files, err := filepath.Glob("../../testdata/mutants/*.txt")
	if err != nil || len(files) < 24 {
		t.Fatalf("found %d mutants (error: %v), want at least 24", len(files), err)
	}

	var out []mutant
	for _, f := range files {
		m, err := readMutant(f)
		if err != nil {
			t.Fatal(err)
		}
		out = append(out, m)
	}
	return out
}

// failedLine matches the output of a test that failed or panicked, but not the output of a failed
// build.
var failedLine = regexp.MustCompile(`(?m)^\s*--- FAIL: |^panic: `)

// failedRun matches the output of stave-chaos for a failed run, up to its first problem.
var failedRun = regexp.MustCompile(`(?m)^FAIL .*\n.*`)

// mutantBudget is the time limit for detecting one mutant with stave-chaos.
const mutantBudget = 30 * time.Minute

// Every mutant still applies to the current code. With -mutants, it must also compile.
func TestMutants_Fit(t *testing.T) {
	for _, m := range mutants(t) {
		overlay, err := m.writeOverlay(t.TempDir())
		if err != nil || m.why == "" {
			t.Errorf("%s: %v", m.name, err)
		} else if *runMutants {
			build := exec.CommandContext(t.Context(), "go", "build", "-overlay", overlay, "../../"+filepath.Dir(m.file))
			if out, err := build.CombinedOutput(); err != nil {
				t.Errorf("%s does not compile: %v\n%s", m.name, err, out)
			}
		}
	}
}

// The suite detects every mutant. Random faults in virtual time detect most of them, and the
// scripts detect the rest.
func TestMutants(t *testing.T) {
	if !*runMutants {
		t.Skip("takes a minute per mutant; run it with 'make suite NAME=mutants' or -mutants")
	}

	for _, m := range mutants(t) {
		t.Run(m.name, func(t *testing.T) {
			dir := t.TempDir()
			overlay, err := m.writeOverlay(dir)
			if err != nil {
				t.Fatal(err)
			}

			started := time.Now()
			problem := m.detect(t, overlay)
			took := time.Since(started).Round(time.Second)
			if problem == "" {
				t.Fatalf("%s\nthis mutant was not detected within %s", m.why, took)
			}
			t.Logf("%s\ndetected after %s: %.400s", m.why, took, problem)
		})
	}
}

// detect returns the first problem that the mutant causes, or "" if there is none.
func (m mutant) detect(t *testing.T, overlay string) string {
	if m.unit != "" {
		return m.runUnitTests(t, overlay)
	}

	bin := buildMutant(t, overlay, "stave-chaos")
	ctx, cancel := context.WithTimeout(t.Context(), mutantBudget)
	defer cancel()

	for _, args := range m.attempts() {
		args = append(args, "--net=sim", "--fail-fast", "--report", filepath.Dir(overlay))
		cmd := exec.CommandContext(ctx, bin, args...)
		out, _ := cmd.CombinedOutput() // the exit code does not say whether a run has failed
		if found := failedRun.Find(out); found != nil {
			return string(found)
		}
	}
	return ""
}

// attempts returns the command lines of stave-chaos that may detect the mutant, in order.
func (m mutant) attempts() (all [][]string) {
	switch {
	case m.simulate != "":
		return [][]string{{"random", "--nemesis", m.simulate, "--duration=8s", "--seed=1", "--seeds=1000"}}
	case m.script != "":
		for seed := 1; seed <= 6; seed++ {
			all = append(all, []string{"run", filepath.Join(scriptsDir, m.script+".txt"), fmt.Sprint("--seed=", seed)})
		}
	default:
		for seed := 1; seed <= 3; seed++ {
			all = append(all, []string{"random", "--archive", "--duration=15s", fmt.Sprint("--seed=", seed)})
			all = append(all, []string{"run", scriptsDir, fmt.Sprint("--seed=", seed)})
		}
	}
	return all
}

func (m mutant) runUnitTests(t *testing.T, overlay string) string {
	pkg, tests, _ := strings.Cut(m.unit, " ") // a pattern of tests may follow the package
	out, err := exec.Command("go", "test", "-failfast", "-overlay", overlay, "-run", tests, "../../"+pkg).CombinedOutput()
	if err == nil || !failedLine.Match(out) || strings.Contains(string(out), "panic: test timed out") {
		t.Logf("the tests of %s: %v\n%s", m.unit, err, out)
		return ""
	}
	return firstProblem(string(out))
}

// buildMutant builds a binary in cmd with an overlay, and returns its path.
func buildMutant(t *testing.T, overlay, name string) string {
	t.Helper()
	bin := filepath.Join(filepath.Dir(overlay), name)
	if out, err := exec.Command("go", "build", "-overlay", overlay, "-o", bin,
		"../../cmd/"+name).CombinedOutput(); err != nil {
		t.Fatalf("build %s: %v\n%s", name, err, out)
	}
	return bin
}

// firstProblem returns the first line of test output that describes a problem.
func firstProblem(out string) string {
	lines := strings.Split(out, "\n")
	for _, l := range lines {
		if strings.Contains(l, "_test.go:") || strings.HasPrefix(l, "panic:") {
			return strings.TrimSpace(l)
		}
	}
	return "?"
}
