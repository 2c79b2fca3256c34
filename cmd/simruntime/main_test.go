package main

import (
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stavedb/stave/internal/testing/testkit"
)

// The test fails with a version of Go that the patches do not fit, so that CI notices when seeds stop repeating.
func TestOverlay_SeedDeterminesABubble(t *testing.T) {
	testkit.Slow(t)
	overlay := testkit.Must(prepare())(t)
	probe := filepath.Join(t.TempDir(), "probe")
	if out, err := exec.Command(
		"go",
		"build",
		"-overlay",
		overlay,
		"-o",
		probe,
		"./testdata/probe",
	).CombinedOutput(); err != nil {
		t.Fatalf("%v\n%s", err, out)
	}

	run := func(seed string, args ...string) string {
		cmd := exec.CommandContext(t.Context(), probe, args...)
		cmd.Env = append(cmd.Environ(), "SIMRUNTIME_SEED="+seed)
		return string(testkit.Must(cmd.Output())(t))
	}

	var all []string
	for _, seed := range []string{"1", "2", "3", "4"} {
		first := run(seed)
		if again := run(seed, "disturbed"); again != first {
			t.Errorf("seed %s gives %s and then %s", seed, first, again)
		}
		if strings.Contains(strings.Join(all, ""), first) {
			t.Errorf("seed %s gives the same result as an earlier one", seed)
		}
		all = append(all, first)
	}

	if !strings.Contains(strings.Join(all, ""), "lost=true") {
		t.Errorf("no seed yields between two critical sections: %v", all)
	}
}

func TestPatchedSources_UnsupportedGo(t *testing.T) {
	root := t.TempDir()
	other := toolchain{GOROOT: root, GOMODCACHE: "/modules", GOVERSION: "go1.99"}
	testkit.NoError(t, os.MkdirAll(filepath.Join(root, "src/runtime"), 0o755))
	testkit.NoError(t, os.WriteFile(other.path(patches[0].file), []byte("package runtime\n"), 0o644))

	downloaded := toolchain{GOROOT: filepath.Join(root, "go1.99"), GOMODCACHE: root, GOVERSION: "go1.99"}
	for want, installed := range map[string]toolchain{"go1.99 is not supported": other, "go.dev/dl": downloaded} {
		if _, err := installed.patchedSources(); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("got %v, want an error with %q", err, want)
		}
	}
}
