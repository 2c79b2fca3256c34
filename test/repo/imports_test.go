package repo

import (
	"fmt"
	"go/parser"
	"go/token"
	"io/fs"
	"maps"
	"os"
	"path"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"
	"github.com/google/go-cmp/cmp/cmpopts"
)

const module = "github.com/stavedb/stave"

// allowedImports lists the packages of this module that each package may import, not counting test
// files. A new package needs a row here. ARCHITECTURE.md explains the table.
var allowedImports = map[string][]string{
	".": {
		"api/stave/v1", "certs", "client", "raftnode", "internal/server/backup", "internal/consensus",
		"internal/consensus/raftnet", "internal/server", "internal/zookeeper", "internal/base/configerr", "internal/base/platform",
		"internal/server/seams", "internal/server/gateway", "internal/server/rpc", "catalog/znode", "internal/zookeeper/sasl",
		"internal/base/dnscache",
	},
	"api":          {"catalog", "routing", "api/stave/v1"},
	"api/stave/v1": {},
	"catalog": {
		"catalog/datatype", "catalog/internal/ident", "catalog/internal/rowhash", "catalog/znode", "internal/base/opcode",
	},
	"catalog/datatype":         {"catalog/internal/ident"},
	"catalog/internal/ident":   {},
	"catalog/internal/rowhash": {},
	"catalog/internal/tree":    {},
	"catalog/state": {
		"catalog", "catalog/datatype", "catalog/internal/rowhash", "catalog/internal/tree", "catalog/znode",
		"internal/base/codec", "internal/base/opcode",
	},
	"catalog/znode": {"internal/base/codec"},
	"certs":         {"internal/base/platform"},
	"client": {
		"api", "api/stave/v1", "internal/protocol/wire", "catalog", "certs", "routing", "internal/protocol/autopartition",
		"internal/protocol/sequence", "internal/base/platform", "internal/base/dnscache",
	},
	"fsm": {
		"catalog", "snapshots", "watch", "internal/base/codec", "catalog/state", "internal/base/opcode",
	},
	"internal/base/admission":         {},
	"internal/protocol/autopartition": {"catalog", "catalog/datatype"},
	"internal/server/backup":          {},
	"internal/base/codec":             {},
	"internal/base/configerr":         {},
	"internal/consensus": {
		"certs", "internal/consensus/failpoint", "internal/consensus/raftlog", "internal/consensus/raftnet", "internal/base/dnscache",
	},
	"internal/base/dnscache": {},
	"internal/consensus/raftlog": {
		"internal/consensus/failpoint", "internal/base/latency", "internal/base/platform",
	},
	"internal/consensus/raftnet":   {"certs", "internal/base/admission", "internal/base/latency", "internal/base/codec"},
	"internal/consensus/failpoint": {},
	"internal/protocol/feed":       {"catalog", "routing", "internal/protocol/guard"},
	"internal/server/gateway": {
		"api", "api/stave/v1", "catalog", "certs", "internal/base/admission", "internal/server/gateway/console", "internal/server/rpc",
		"internal/server", "internal/protocol/wire", "raftnode",
	},
	"internal/server/gateway/console": {},
	"internal/protocol/guard":         {"catalog", "routing"},
	"routing/internal/javahash":       {},
	"internal/base/latency":           {},
	"internal/testing/memnet":         {"internal/consensus/raftnet"},
	"internal/base/opcode":            {},
	"internal/base/platform":          {},
	"internal/server/rpc": {
		"api", "api/stave/v1", "catalog", "certs", "internal/base/admission", "internal/server", "internal/protocol/wire",
		"catalog/state", "internal/base/platform", "raftnode",
	},
	"internal/server/seams":      {"raftnode"},
	"internal/protocol/sequence": {"catalog"},
	"internal/server": {
		"api", "api/stave/v1", "catalog", "internal/base/admission", "internal/protocol/autopartition", "internal/protocol/feed", "catalog/state",
		"catalog/znode", "internal/protocol/wire", "raftnode", "routing", "routing/sink", "watch",
		"internal/base/latency",
	},
	"internal/protocol/wire": {"api", "api/stave/v1", "catalog", "catalog/datatype", "catalog/znode"},
	"internal/zookeeper": {
		"catalog", "raftnode", "internal/base/admission", "catalog/state", "catalog/znode", "internal/zookeeper/sasl",
		"internal/base/platform",
	},
	"internal/zookeeper/sasl": {},
	"raftnode": {
		"internal/protocol/autopartition", "catalog", "certs", "fsm", "snapshots", "watch", "internal/base/admission",
		"internal/consensus", "internal/base/codec", "internal/consensus/raftlog", "internal/consensus/raftnet",
		"internal/base/configerr", "internal/base/platform", "catalog/state", "catalog/znode", "internal/protocol/sequence",
		"internal/base/latency",
	},
	"routing":      {"catalog", "routing/internal/javahash", "catalog/datatype"},
	"routing/sink": {"catalog", "routing", "routing/internal/javahash"},
	"s3backup":     {},
	"snapshots":    {"catalog", "internal/base/codec", "catalog/state"},
	"stavetest":    {".", "client", "internal/testing/memnet", "internal/server/seams"},
	"tablet": {
		"api", "api/stave/v1", "internal/protocol/wire", "catalog", "client", "internal/base/codec", "internal/protocol/feed", "routing",
		"internal/protocol/guard",
	},
	"watch": {"catalog", "catalog/state", "internal/base/opcode"},
}

// The free variable lists the directory trees that may import any package. These trees contain the
// binary, the examples and the test harness. The test tree is not listed, because other modules could
// import it. It may contain only test files.
var free = []string{"cmd/", "examples/", "cmd/internal/cli/", "internal/testing/"}

// banned lists the forbidden imports of each tree that has to be deterministic. A ban also
// covers the subpackages of an import.
var banned = map[string][]string{
	"catalog": {
		"crypto/rand", "github.com/hashicorp", "google.golang.org", "log", "math/rand",
		"net", "os", "path/filepath", "syscall", "unsafe",
	},
}

// The packages of this module import each other only as the table allows.
func TestImports(t *testing.T) {
	chdirRoot(t)
	problems, err := checkImports(os.DirFS("."))
	if err != nil {
		t.Fatal(err)
	}
	for _, p := range problems {
		t.Error(p)
	}
}

// ARCHITECTURE.md shows the same table, with the generated api/stave/v1 counted as part of api.
func TestImports_Documented(t *testing.T) {
	chdirRoot(t)
	page, err := os.ReadFile("ARCHITECTURE.md")
	if err != nil {
		t.Fatal(err)
	}

	_, table, _ := strings.Cut(string(page), "## Packages and dependencies")
	table, _, _ = strings.Cut(table, "\n## ")
	shown := map[string][]string{}
	for _, row := range regexp.MustCompile("(?m)^\\| `(\\S+)` \\| .* \\| (.*) \\|$").FindAllStringSubmatch(table, -1) {
		switch row[2] {
		case "anything":
		case "nothing":
			shown[row[1]] = nil
		default:
			shown[row[1]] = slices.Sorted(slices.Values(strings.Split(row[2], ", ")))
		}
	}

	want := map[string][]string{}
	for pkg, list := range allowedImports {
		if pkg != "api/stave/v1" {
			want[pkg] = slices.Sorted(slices.Values(slices.DeleteFunc(slices.Clone(list), func(p string) bool {
				return p == "api/stave/v1"
			})))
		}
	}

	if diff := cmp.Diff(want, shown, cmpopts.EquateEmpty()); diff != "" {
		t.Errorf("the table in ARCHITECTURE.md differs (-imports_test.go +ARCHITECTURE.md):\n%s", diff)
	}
}

// checkImports returns a sorted list of problems. Each forbidden import is a problem, and so is
// each package that has no row in allowedImports.
func checkImports(tree fs.FS) ([]string, error) {
	found := map[string]bool{}
	err := fs.WalkDir(tree, ".", func(name string, d fs.DirEntry, err error) error {
		switch {
		case err != nil:
			return err
		case d.IsDir():
			return skipForeign(tree, name)
		case !strings.HasSuffix(name, ".go"), strings.HasSuffix(name, "_test.go"), isFree(name):
			return nil
		}

		imports, err := importsOf(tree, name)
		if err != nil {
			return err
		}

		pkg := path.Dir(name)
		if _, known := allowedImports[pkg]; !known {
			found[fmt.Sprintf("%s: package has no row in the table of imports_test.go", pkg)] = true
			return nil
		}

		for _, imported := range imports {
			if !allowed(pkg, imported) {
				found[fmt.Sprintf("%s: must not import %s", name, imported)] = true
			}
		}
		return nil
	})
	return slices.Sorted(maps.Keys(found)), err
}

// skipForeign skips directories that are not part of this module: other modules, test data, and
// directories that the go command ignores.
func skipForeign(tree fs.FS, dir string) error {
	base := path.Base(dir)
	if dir == "." {
		return nil
	}
	if base == "testdata" || strings.HasPrefix(base, ".") || strings.HasPrefix(base, "_") {
		return fs.SkipDir
	}
	if _, err := fs.Stat(tree, path.Join(dir, "go.mod")); err == nil {
		return fs.SkipDir
	}
	return nil
}

func isFree(name string) bool {
	return slices.ContainsFunc(free, func(prefix string) bool { return strings.HasPrefix(name, prefix) })
}

func importsOf(tree fs.FS, name string) ([]string, error) {
	src, err := fs.ReadFile(tree, name)
	if err != nil {
		return nil, fmt.Errorf("read source: %w", err)
	}

	file, err := parser.ParseFile(token.NewFileSet(), filepath.FromSlash(name), src, parser.ImportsOnly)
	if err != nil {
		return nil, fmt.Errorf("parse imports: %w", err)
	}

	var out []string
	for _, spec := range file.Imports {
		imported, err := strconv.Unquote(spec.Path.Value)
		if err != nil {
			return nil, fmt.Errorf("import path of %s: %w", name, err)
		}
		out = append(out, imported)
	}
	return out, nil
}

func allowed(pkg, imported string) bool {
	if imported == module {
		return slices.Contains(allowedImports[pkg], ".")
	}
	if ours, ok := strings.CutPrefix(imported, module+"/"); ok {
		return slices.Contains(allowedImports[pkg], ours)
	}
	if imported == "net/netip" { // allowed, because it only parses and compares addresses
		return true
	}

	tree, _, _ := strings.Cut(pkg, "/")
	return !slices.ContainsFunc(banned[tree], func(b string) bool {
		return imported == b || strings.HasPrefix(imported, b+"/")
	})
}

// checkImports reports forbidden imports, banned packages and missing rows, and nothing else. The
// test tree violates each rule once.
func TestImports_FindsViolations(t *testing.T) {
	dir := t.TempDir()
	for name, src := range map[string]string{
		"catalog/state.go":         `package catalog; import ("fmt"; "time"; "github.com/tidwall/btree")`,
		"catalog/noise.go":         `package catalog; import ("log/slog"; "math/rand/v2"; "network"; "net")`,
		"catalog/apply.go":         `package catalog; import "github.com/stavedb/stave/fsm/watch"`,
		"catalog/state_test.go":    `package catalog; import ("os"; "github.com/stavedb/stave/raftnode")`,
		"fsm/fsm.go":               `package fsm; import ("os"; "github.com/stavedb/stave/catalog"; "github.com/stavedb/stave/internal/server")`,
		"common/common.go":         `package common; import "github.com/stavedb/stave/catalog"`,
		"cmd/internal/cli/main.go": `package main; import "github.com/stavedb/stave/fsm"`,
		"internal/testing/a.go":    `package testkit; import "github.com/stavedb/stave/raftnode"`,
		"test/kit/a.go":            `package testkit; import "github.com/stavedb/stave/raftnode"`,
		"internal/new/a.go":        `package new`,
		"watch/testdata/a.go":      `package broken; import "github.com/stavedb/stave/fsm"`,
		"bench/go.mod":             "module bench",
		"bench/main.go":            `package main; import "github.com/stavedb/stave/fsm"`,
	} {
		file := filepath.Join(dir, filepath.FromSlash(name))
		if err := os.MkdirAll(filepath.Dir(file), 0o755); err != nil {
			t.Fatal(err)
		}
		if err := os.WriteFile(file, []byte(src+"\n"), 0o644); err != nil {
			t.Fatal(err)
		}
	}

	got, err := checkImports(os.DirFS(dir))
	if err != nil {
		t.Fatal(err)
	}

	want := []string{
		"catalog/apply.go: must not import github.com/stavedb/stave/fsm/watch",
		"catalog/noise.go: must not import log/slog",
		"catalog/noise.go: must not import math/rand/v2",
		"catalog/noise.go: must not import net",
		"common: package has no row in the table of imports_test.go",
		"fsm/fsm.go: must not import github.com/stavedb/stave/internal/server",
		"internal/new: package has no row in the table of imports_test.go",
		"test/kit: package has no row in the table of imports_test.go",
	}

	if diff := cmp.Diff(want, got); diff != "" {
		t.Errorf("problems (-want +got):\n%s", diff)
	}
}

// Every package that appears in a row of allowedImports also has its own row, so that a typo in the
// table cannot allow an unintended import.
func TestImports_TableIsClosed(t *testing.T) {
	for pkg, may := range allowedImports {
		for _, ours := range may {
			if _, ok := allowedImports[ours]; !ok || ours == pkg {
				t.Errorf("row %s refers to %s, which has no row", pkg, ours)
			}
		}
	}
}
