package raftnode

import (
	"cmp"
	"runtime/debug"

	"github.com/stavedb/stave/internal/base/configerr"
)

// Build identifies the running binary, which is either stave or an application that embeds a node.
// It contains the version of the main module, the commit, and the commit time. Unknown fields are
// set to "unknown".
type Build struct {
	Version, Commit, Date string
}

// ReadBuild returns the build information of the running binary.
func ReadBuild() Build {
	const unknown = "unknown"
	b := Build{Version: unknown, Commit: unknown, Date: unknown}
	info, ok := debug.ReadBuildInfo()
	if !ok {
		return b
	}

	b.Version = cmp.Or(info.Main.Version, unknown)
	for _, s := range info.Settings {
		switch s.Key {
		case "vcs.revision":
			b.Commit = s.Value
		case "vcs.time":
			b.Date = s.Value
		}
	}
	return b
}

// testedModules lists the libraries whose undocumented behavior Stave relies on, with the versions
// that are tested. An application's go.mod can select other versions.
var testedModules = map[string]string{
	"github.com/hashicorp/raft":     "v1.7.3",
	"github.com/hashicorp/raft-wal": "v0.4.2",
}

// checkModules returns an error if the binary links another version of one of testedModules.
func checkModules(info *debug.BuildInfo) error {
	for _, m := range info.Deps {
		tested, ok := testedModules[m.Path]
		if !ok {
			continue
		}

		linked := cmp.Or(m.Replace, m)
		if linked.Path != m.Path || linked.Version != tested {
			return configerr.Errorf("the application links %s %s, which is untested and may lose data: "+
				"add 'replace %s => %s %s' to its go.mod, or set %s",
				linked.Path, linked.Version, m.Path, m.Path, tested, field("AllowUntestedRaft"))
		}
	}
	return nil
}
