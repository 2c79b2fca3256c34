package repo

import (
	"fmt"
	"maps"
	"os"
	"path"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"

	"github.com/stavedb/stave/internal/testing/testkit"
)

const module = "github.com/stavedb/stave"

// importGraph maps each package of the main module to the imports of its non-test files. Packages of
// this module are named by their directory, as in "./client".
type importGraph map[string][]string

// layering maps a group of packages to its layer. A group is a directory with its subdirectories,
// except those that are groups themselves.
type layering map[string]int

// isolationRules lists what the packages in a directory must not depend on, even indirectly, although
// the layers would allow it.
var isolationRules = map[string][]string{
	"./client":             nodeOnly,
	"./tablet":             nodeOnly,
	"./internal/consensus": {"./catalog"},
}

// nodeOnly contains what a program without a node must not link.
var nodeOnly = []string{
	"./catalog/state", "./fsm", "./snapshots", "./raftnode", "./internal/consensus",
	"github.com/hashicorp/raft", "github.com/grpc-ecosystem/grpc-gateway",
}

// nondeterministic contains what the packages in catalog must not import.
var nondeterministic = []string{
	"crypto/rand", "github.com/hashicorp", "google.golang.org", "log", "math/rand",
	"net", "os", "path/filepath", "syscall", "unsafe",
	"./internal/base/admission", "./internal/base/dnscache", "./internal/base/latency", "./internal/base/platform",
}

func TestImports_FollowLayers(t *testing.T) {
	chdirRoot(t)
	for _, problem := range checkImports(readImports(t), readLayers(t)) {
		t.Error(problem)
	}
}

// readLayers reads the table in ARCHITECTURE.md, which is the only description of the layers.
func readLayers(t *testing.T) layering {
	t.Helper()
	row := regexp.MustCompile("(?m)^\\| (\\d+) \\| (`.*`) \\|$")

	layers := layering{}
	for _, cells := range row.FindAllStringSubmatch(readFile(t, "ARCHITECTURE.md"), -1) {
		layer := testkit.Must(strconv.Atoi(cells[1]))(t)
		for quoted := range strings.SplitSeq(cells[2], ", ") {
			dir := strings.Trim(quoted, "`")
			if _, err := os.Stat(dir); err != nil {
				t.Errorf("layer %d in ARCHITECTURE.md: %v", layer, err)
			}
			layers["./"+dir] = layer
		}
	}
	return layers
}

func readImports(t *testing.T) importGraph {
	t.Helper()
	graph := importGraph{}
	for _, file := range testkit.Must(parseSources())(t) {
		if file.isTest() || isInNestedModule(file.dir()) {
			continue
		}

		pkg := "./" + file.dir()
		imports := graph[pkg]
		for _, spec := range file.syntax.Imports {
			imported := testkit.Must(strconv.Unquote(spec.Path.Value))(t)
			if dir, ours := relative(imported); ours {
				imported = "./" + dir
			}
			if !slices.Contains(imports, imported) {
				imports = append(imports, imported)
			}
		}
		graph[pkg] = imports
	}
	return graph
}

func isInNestedModule(dir string) bool {
	for ; dir != "."; dir = path.Dir(dir) {
		if _, err := os.Stat(path.Join(dir, "go.mod")); err == nil {
			return true
		}
	}
	return false
}

// isWithin reports whether pkg is one of the given packages, or below one of them.
func isWithin(pkg string, trees ...string) bool {
	return slices.ContainsFunc(trees, func(tree string) bool {
		return pkg == tree || strings.HasPrefix(pkg, tree+"/")
	})
}

// groupOf returns the innermost group that contains pkg, or "".
func (l layering) groupOf(pkg string) string {
	innermost := ""
	for group := range l {
		if isWithin(pkg, group) && len(group) > len(innermost) {
			innermost = group
		}
	}
	return innermost
}

// dependencies returns the direct and indirect imports of pkg.
func (g importGraph) dependencies(pkg string) []string {
	found := slices.Clone(g[pkg])
	for i := 0; i < len(found); i++ {
		for _, imported := range g[found[i]] {
			if !slices.Contains(found, imported) {
				found = append(found, imported)
			}
		}
	}
	return found
}

// checkImports returns the violations of all rules, ordered by package.
func checkImports(graph importGraph, layers layering) []string {
	var problems []string
	for _, pkg := range slices.Sorted(maps.Keys(graph)) {
		problems = append(problems, checkLayer(pkg, graph[pkg], layers)...)
		problems = append(problems, checkDeterminism(pkg, graph[pkg])...)
		problems = append(problems, checkIsolation(pkg, graph.dependencies(pkg))...)
	}
	return problems
}

func checkLayer(pkg string, imports []string, layers layering) []string {
	group := layers.groupOf(pkg)
	if group == "" {
		return []string{pkg + " is in no layer of ARCHITECTURE.md"}
	}

	var problems []string
	for _, imported := range imports {
		other := layers.groupOf(imported)
		if other != "" && other != group && layers[other] >= layers[group] {
			problems = append(problems,
				fmt.Sprintf("%s (layer %d) must not import %s (layer %d)", pkg, layers[group], imported, layers[other]))
		}
	}
	return problems
}

func checkDeterminism(pkg string, imports []string) []string {
	if !isWithin(pkg, "./catalog") {
		return nil
	}

	var problems []string
	for _, imported := range imports {
		// net/netip only parses and compares addresses.
		if isWithin(imported, nondeterministic...) && imported != "net/netip" {
			problems = append(problems, fmt.Sprintf("%s must be deterministic, but imports %s", pkg, imported))
		}
	}
	return problems
}

func checkIsolation(pkg string, dependencies []string) []string {
	var problems []string
	for tree, forbidden := range isolationRules {
		for _, dependency := range dependencies {
			if isWithin(pkg, tree) && isWithin(dependency, forbidden...) {
				problems = append(problems, fmt.Sprintf("%s must not depend on %s", pkg, dependency))
			}
		}
	}
	return problems
}

func TestImports_FindsViolations(t *testing.T) {
	layers := layering{"./catalog": 1, "./certs": 1, "./routing": 2, "./client": 3, "./.": 4, "./routing/tool": 5}
	graph := importGraph{
		"./.":             {"./client"},
		"./catalog":       {"fmt", "time", "network", "net/netip", "log/slog", "math/rand/v2", "net"},
		"./catalog/state": {"./catalog"},
		"./certs":         {"os", "./catalog", "./."},
		"./client":        {"./routing"},
		"./common":        nil,
		"./routing":       {"./catalog/state", "./routing/tool"},
		"./routing/tool":  {"./certs"},
	}

	want := []string{
		"./catalog must be deterministic, but imports log/slog",
		"./catalog must be deterministic, but imports math/rand/v2",
		"./catalog must be deterministic, but imports net",
		"./certs (layer 1) must not import ./catalog (layer 1)",
		"./certs (layer 1) must not import ./. (layer 4)",
		"./client must not depend on ./catalog/state",
		"./common is in no layer of ARCHITECTURE.md",
		"./routing (layer 2) must not import ./routing/tool (layer 5)",
	}
	if diff := cmp.Diff(want, checkImports(graph, layers)); diff != "" {
		t.Errorf("problems (-want +got):\n%s", diff)
	}
}
