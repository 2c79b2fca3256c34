package raftnode

import (
	"cmp"
	"errors"
	"maps"
	"path"
	"runtime/debug"
	"slices"
	"strings"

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

// testedModules lists the libraries whose undocumented behavior Stave relies on. For each, it lists the
// modules that have passed "make qualify" in its place, as path@version, starting with the one in go.mod.
// An application's go.mod can select other versions.
var testedModules = map[string][]string{
	"github.com/hashicorp/raft":     {"github.com/hashicorp/raft@v1.7.3"},
	"github.com/hashicorp/raft-wal": {"github.com/hashicorp/raft-wal@v0.4.2"},
}

// linkedModules returns the module that the binary links for each key of testedModules, as
// path@version. It omits a library whose version is unknown.
//
// The build information may be nil, and lists no dependencies in the test binary of a package other than
// main. The version then comes from the name of the library's source directory, if that is in the module cache.
func linkedModules(info *debug.BuildInfo, sourceDirs map[string]string) map[string]string {
	linked := map[string]string{}
	for library, dir := range sourceDirs {
		if strings.Contains(path.Base(dir), "@v") {
			linked[library] = moduleInCache(dir, testedModules[library])
		}
	}
	if info == nil {
		return linked
	}

	for _, m := range info.Deps {
		if _, ok := testedModules[m.Path]; ok {
			actual := cmp.Or(m.Replace, m)
			linked[m.Path] = actual.Path + "@" + actual.Version
		}
	}
	return linked
}

// moduleInCache returns the candidate that is stored in a directory of the module cache, or else the directory.
func moduleInCache(dir string, candidates []string) string {
	for _, module := range candidates {
		if strings.HasSuffix("/"+dir, "/"+module) {
			return module
		}
	}
	return dir
}

// checkModules returns an error for each result of linkedModules that is not in testedModules.
func checkModules(linked map[string]string) error {
	var errs []error
	for _, library := range slices.Sorted(maps.Keys(linked)) {
		tested := testedModules[library]
		if slices.Contains(tested, linked[library]) {
			continue
		}

		replacement := strings.Replace(tested[0], "@", " ", 1)
		errs = append(errs, configerr.Errorf("the application links %s, which is untested and may lose data: "+
			"add 'replace %s => %s' to its go.mod, or set %s",
			linked[library], library, replacement, field("AllowUntestedRaft")))
	}
	return errors.Join(errs...)
}
