package raftnode

import (
	"bytes"
	"os"
	"runtime/debug"
	"strings"
	"testing"

	"github.com/stavedb/stave/internal/consensus"
)

func TestConfig_RejectsUntestedRaft(t *testing.T) {
	const raft = "github.com/hashicorp/raft"
	_, tested, _ := strings.Cut(testedModules[raft][0], "@")
	for name, tc := range map[string]struct {
		module   debug.Module
		rejected bool
	}{
		"tested":     {debug.Module{Path: raft, Version: tested}, false},
		"unrelated":  {debug.Module{Path: raft + "-autopilot", Version: "v9.0.0"}, false},
		"pinned":     {debug.Module{Path: raft, Version: "v1.9.0", Replace: &debug.Module{Path: raft, Version: tested}}, false},
		"upgraded":   {debug.Module{Path: raft, Version: "v1.9.0"}, true},
		"downgraded": {debug.Module{Path: raft, Version: tested, Replace: &debug.Module{Path: raft, Version: "v1.6.0"}}, true},
		"fork":       {debug.Module{Path: raft, Version: tested, Replace: &debug.Module{Path: "a.b/raft", Version: tested}}, true},
		"directory":  {debug.Module{Path: raft, Version: tested, Replace: &debug.Module{Path: "../raft"}}, true},
	} {
		cfg := Config{ID: "n1", Dir: "data", RaftAddr: "127.0.0.1:1"}
		cfg.buildInfo = &debug.BuildInfo{Deps: []*debug.Module{&tc.module}}
		if err := cfg.Validate(); (err != nil) != tc.rejected {
			t.Errorf("%s: Validate() = %v, want an error: %t", name, err, tc.rejected)
		}

		cfg.AllowUntestedRaft = true
		if err := cfg.Validate(); err != nil {
			t.Errorf("%s: with AllowUntestedRaft, Validate() = %v", name, err)
		}
	}
}

func TestTestedModules_MatchGoMod(t *testing.T) {
	mod, err := os.ReadFile("../go.mod")
	if err != nil {
		t.Fatal(err)
	}
	for library, tested := range testedModules {
		requirement := strings.Replace(tested[0], "@", " ", 1)
		if !bytes.Contains(mod, []byte(requirement+"\n")) {
			t.Errorf("go.mod does not require %s", requirement)
		}
		if consensus.LibrarySources()[library] == "" {
			t.Errorf("the source directory of %s is unknown", library)
		}
	}
}

// The test binary of a package other than main lists no dependencies. An application's tests must still fail
// if its program would not start.
func TestLinkedModules_WithoutBuildInformation(t *testing.T) {
	const raft = "github.com/hashicorp/raft"
	tested := testedModules[raft][0]

	for name, tc := range map[string]struct {
		dir      string
		rejected bool
	}{
		"tested":             {"/go/pkg/mod/" + tested, false},
		"tested, trimpath":   {tested, false},
		"upgraded":           {"/go/pkg/mod/" + raft + "@v1.9.0", true},
		"upgraded, trimpath": {raft + "@v1.9.0", true},
		"fork":               {"/go/pkg/mod/my" + tested, true},
		"vendored":           {"/ci/job@v2/vendor/" + raft, false},
	} {
		linked := linkedModules(&debug.BuildInfo{}, map[string]string{raft: tc.dir})
		if err := checkModules(linked); (err != nil) != tc.rejected {
			t.Errorf("%s: checkModules() = %v, want an error: %t", name, err, tc.rejected)
		}
	}
}
