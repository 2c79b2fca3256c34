package raftnode

import (
	"cmp"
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
	b := Build{unknown, unknown, unknown}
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
