package raftnode

import (
	"cmp"
	"log/slog"
	"runtime/debug"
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

// warnUntested logs a warning for each of testedModules that the binary links in another version.
func warnUntested(log *slog.Logger, info *debug.BuildInfo) {
	for _, m := range info.Deps {
		tested, ok := testedModules[m.Path]
		if !ok {
			continue
		}

		linked := cmp.Or(m.Replace, m)
		if linked.Path != m.Path || linked.Version != tested {
			log.Warn("the application links an untested version of a consensus library; pin it with a replace directive",
				"module", m.Path, "linked", linked.Path+" "+linked.Version, "tested", tested)
		}
	}
}
