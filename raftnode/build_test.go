package raftnode

import (
	"bytes"
	"log/slog"
	"os"
	"runtime/debug"
	"testing"
)

func TestWarnUntested(t *testing.T) {
	const raft = "github.com/hashicorp/raft"
	tested := testedModules[raft]
	for name, tc := range map[string]struct {
		module debug.Module
		warn   bool
	}{
		"tested":     {debug.Module{Path: raft, Version: tested}, false},
		"unrelated":  {debug.Module{Path: raft + "-autopilot", Version: "v9.0.0"}, false},
		"pinned":     {debug.Module{Path: raft, Version: "v1.9.0", Replace: &debug.Module{Path: raft, Version: tested}}, false},
		"upgraded":   {debug.Module{Path: raft, Version: "v1.9.0"}, true},
		"downgraded": {debug.Module{Path: raft, Version: tested, Replace: &debug.Module{Path: raft, Version: "v1.6.0"}}, true},
		"fork":       {debug.Module{Path: raft, Version: tested, Replace: &debug.Module{Path: "a.b/raft", Version: tested}}, true},
		"directory":  {debug.Module{Path: raft, Version: tested, Replace: &debug.Module{Path: "../raft"}}, true},
	} {
		var log bytes.Buffer
		warnUntested(slog.New(slog.NewTextHandler(&log, nil)), &debug.BuildInfo{Deps: []*debug.Module{&tc.module}})
		if warned := log.Len() > 0; warned != tc.warn {
			t.Errorf("%s: logged %q, want a warning: %t", name, &log, tc.warn)
		}
	}
}

func TestTestedModules_MatchGoMod(t *testing.T) {
	mod, err := os.ReadFile("../go.mod")
	if err != nil {
		t.Fatal(err)
	}
	for path, version := range testedModules {
		if !bytes.Contains(mod, []byte(path+" "+version+"\n")) {
			t.Errorf("go.mod does not require %s %s", path, version)
		}
	}
}
