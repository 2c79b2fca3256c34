package jepsen

import (
	"bytes"
	"flag"
	"hash/fnv"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"testing/synctest"

	"github.com/stavedb/stave/test/jepsen/testcluster"
	"github.com/stavedb/stave/test/jepsen/testscript"
)

var (
	runners  = flag.String("runner", "", "what all scripts run on: sim, proc or both; default: a few of them on sim")
	seedFlag = flag.Uint64("seed", 1, "seed of workloads and faults")
	keepDir  = flag.String("keep", "", "directory for the histories of failing runs; default: a temporary one")
)

// fewScripts run with all other tests; "make scripts" runs every script.
var fewScripts = []string{"isolated_leader.txt", "kill_majority.txt", "stale_route.txt"}

// keptIn returns the directory where a failing run stores its history.
func keptIn(t *testing.T) string {
	t.Helper()
	if *keepDir != "" {
		return filepath.Join(*keepDir, strings.ReplaceAll(t.Name(), "/", "_"))
	}
	dir, err := os.MkdirTemp("", "stave-history-") //nolint:usetesting // the directory stays if it has files
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = os.Remove(dir) }) // this fails if it has files
	return dir
}

// Every script of testdata/scripts passes: its faults violate no guarantee of the cluster.
func TestScripts(t *testing.T) {
	files, err := filepath.Glob("../../testdata/scripts/*/*.txt")
	if err != nil || len(files) == 0 {
		t.Fatalf("scripts: %v, %v", files, err)
	}
	for _, kind := range []string{"sim", "proc"} {
		few := *runners == "" && kind == "sim"
		if *runners != kind && *runners != "both" && !few {
			continue
		}
		for _, file := range files {
			if few && !slices.Contains(fewScripts, filepath.Base(file)) {
				continue
			}
			name := strings.TrimSuffix(filepath.Base(filepath.Dir(file))+"/"+filepath.Base(file), ".txt")
			t.Run(kind+"/"+name, func(t *testing.T) {
				text, err := os.ReadFile(file)
				if err != nil {
					t.Fatal(err)
				}
				if only, why := testscript.OnlyIn(text); only != "" && only != kind {
					t.Skipf("only in %s: %s", only, why)
				}
				dir, keep := t.TempDir(), keptIn(t)
				if kind == "sim" {
					t.Parallel() // each test has its own virtual time
					synctest.Test(t, func(t *testing.T) { runScript(t, kind, file, dir, keep) })
				} else {
					runScript(t, kind, file, dir, keep)
				}
			})
		}
	}
}

// encrypted selects half of the tests for a cluster with certificates. The next seed selects the
// other half.
func encrypted(name string) bool {
	h := fnv.New32a()
	_, _ = h.Write([]byte(name))
	return (uint64(h.Sum32())+*seedFlag)%2 == 0
}

func runScript(t *testing.T, kind, file, dir, keep string) {
	r := &testscript.Runner{Kind: kind, CLI: inProcess, Dir: dir, Seed: *seedFlag, TLS: encrypted(t.Name()), Keep: keep, Open: func(cfg testcluster.Config) (*testcluster.Cluster, error) {
		if kind == "sim" {
			return testcluster.NewSim(cfg), nil
		}
		cfg.Command = nodeProcess
		return testcluster.NewProc(cfg)
	}}
	var log bytes.Buffer
	err := r.Run(t.Context(), file, &log)
	if err != nil {
		t.Errorf("%v\n%s\nagain: go test ./test/jepsen -run '%s' -runner %s -seed %d", err, log.String(), t.Name(), kind, *seedFlag)
	} else if testing.Verbose() {
		t.Log(log.String())
	}
}
