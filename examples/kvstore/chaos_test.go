package main

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"flag"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"
)

var chaos = flag.String(
	"chaos",
	"",
	"`path` of stave-chaos; enables TestChaosFindsBugs, which needs network namespaces",
)

// bug is a mistake that a server could have, as a list of replacements in one file.
type bug struct {
	name    string
	file    string // the default is service.go
	edits   [][2]string
	checker string // the one that must report it
	finding string // matches the start of that report; the default matches a row
	// tableBuckets, if set, replaces the bucket count of the table.
	tableBuckets string
}

const (
	appendRow = `_, err := s.machine.Tablet.Append(ctx, w.Route, w.Rows...)`
	checkRead = `if _, err := s.machine.Tablet.CatchUp(ctx, r.Route); err != nil {`
	readRow   = `s.machine.Tablet.CatchUpReplica(ctx, r.Route.Bucket)`
	readRoute = `w.Header().Set(bucketHeader, strconv.Itoa(int(route.Bucket)))`
	putRoute  = `request[i].Route = b.Route.Request()`

	keyColumn      = `columnsOf("", string(r.Key))`
	wrongKeyColumn = `columnsOf(string(r.Key), "")`
)

// withoutSafeguards is applied with every bug, because these calls stop several of them before they reach a checker.
// CheckRows rejects a row in the wrong bucket, and the check of permissions keeps readers off an isolated machine.
var withoutSafeguards = [][2]string{
	{`m.Handle("GET /rows/{partition}/{key}", reader, `, `m.HandleUnchecked("GET /rows/{partition}/{key}", `},
	{`s.machine.Tablet.CheckRows(ctx, w.Route, w.Rows...)`, `error(nil)`},
	{`s.machine.Tablet.CheckRows(ctx, r.Route, row{Key: r.Key}.encode())`, `error(nil)`},
}

var bugs = []bug{
	{
		name:    "drops writes",
		checker: "lost-rows",
		edits: [][2]string{
			{appendRow, `if strings.HasSuffix(string(w.Rows[0]), "77") { return nil }; ` + appendRow},
		},
	},
	{
		name:    "acknowledges before the commit",
		checker: "lost-rows|stale-reads",
		edits: [][2]string{{appendRow, `_, err := s.machine.Tablet.CatchUp(ctx, w.Route)
			if err == nil { go s.machine.Tablet.Append(context.Background(), w.Route, w.Rows...) }`}},
	},
	{
		name:    "skips the lease check",
		checker: "stale-reads",
		edits: [][2]string{{checkRead, `
			if lease, ok := s.machine.Tablet.Lease(); ok { ownID.Store(0, lease.ID) }
			self, _ := ownID.Load(0)
			if replica, _ := s.machine.Tablet.Replica(r.Route.Bucket); self != replica.Leader {
				return getResponse{}, catalog.ErrNotLeaderOrFollower
			}
			if _, err := ` + readRow + `; err != nil {`}, {`func columnsOf(`, "var ownID sync.Map\nfunc columnsOf("}},
	},
	{
		name:    "routes by the table's count without a route check",
		checker: "one-bucket",
		edits: [][2]string{
			{readRoute, `addr := s.misroute(ctx, &route, key); ` + readRoute},
			{`route.Addr()`, `addr`},
			{putRoute, `batch.Addr = s.misroute(ctx, &b.Route, writes[b.Rows[0]].Key); ` + putRoute},
			{`func columnsOf(`, `
			func (s *service) misroute(ctx context.Context, route *routing.Route, key string) string {
				current, _, err := s.node.Client().Table(ctx, table, client.Stale())
				if err != nil { return "" }
				route.Bucket = int32(crc32.ChecksumIEEE([]byte(key)) % uint32(current.Buckets)) % route.Count
				got, _, err := s.node.Client().Partition(ctx, table, route.Name(), client.Stale())
				if err != nil { return "" }
				leader, _ := got.Partition.Placement.Leader(int(route.Bucket))
				servers, _, _ := s.node.Client().Servers(ctx, client.Stale())
				for _, server := range servers {
					if server.ID == leader { return server.Listeners[0] }
				}
				return ""
			}
			func columnsOf(`},
		},
	},
	{
		name:    "serves reads from a deposed leader",
		checker: "stale-reads",
		edits: [][2]string{{
			checkRead, `
			_, err = s.machine.Tablet.CatchUp(ctx, r.Route)
			if err == nil { hasLed.Store(r.Route.Bucket, true) }
			if _, wasLeader := hasLed.Load(r.Route.Bucket); !wasLeader {`,
		}, {`func columnsOf(`, "var hasLed sync.Map\nfunc columnsOf("}},
	},
	{
		name:    "reshard skips the last rows of a range",
		file:    "reshard.go",
		checker: "lost-rows",
		edits:   [][2]string{{`range saved.Rows {`, `range saved.Rows[:max(0, len(saved.Rows)-1)] {`}},
	},
	{
		name:    "reshard drops deletions",
		file:    "reshard.go",
		checker: "lost-rows|stale-reads",
		finding: `key \d+ of partition \d+: the deleted value`,
		edits: [][2]string{
			{`if _, err := b.saveRecent(); err != nil {`, `
			var unsaved [][]byte
			b.mu.Lock()
			next := b.applied
			for _, r := range b.recent {
				if !r.IsDeleted { unsaved = append(unsaved, r.encode()) }
			}
			b.mu.Unlock()
			if err := error(nil); err != nil {`},
			{`return emit(page)`, `page.Offset = next; page.Rows = append(page.Rows, unsaved...); return emit(page)`},
		},
	},
	{
		name:    "reshard skips the deletions in the log",
		file:    "reshard.go",
		checker: "lost-rows|stale-reads",
		finding: `key \d+ of partition \d+: the deleted value`,
		edits:   [][2]string{{`return columnsOf(`, `if r.IsDeleted { return nil, tablet.ErrNoRow }; return columnsOf(`}},
	},
	{
		name:    "reshard copies to the wrong bucket",
		file:    "reshard.go",
		checker: "reshards",
		finding: `the reshard from 4 to 1 buckets .* a row belongs to bucket`,
		edits:   [][2]string{{keyColumn, wrongKeyColumn}},
	},
	{
		name:         "reshard copies from one bucket to the wrong one",
		file:         "reshard.go",
		checker:      "lost-rows",
		tableBuckets: "1",
		edits:        [][2]string{{keyColumn, wrongKeyColumn}},
	},
}

// edit writes a changed copy of a file, and returns its path.
func edit(t *testing.T, file string, edits [][2]string) string {
	source := string(must(os.ReadFile(file)))
	for _, edit := range edits {
		if strings.Count(source, edit[0]) != 1 {
			t.Fatalf("%s does not have exactly one %q", file, edit[0])
		}
		source = strings.Replace(source, edit[0], edit[1], 1)
	}
	for name, path := range map[string]string{"strings.": "strings", "crc32.": "hash/crc32"} {
		if strings.Contains(source, name) && !strings.Contains(source, strconv.Quote(path)) {
			source = strings.Replace(source, "import (", "import (\n\""+path+"\"", 1)
		}
	}

	edited := filepath.Join(t.TempDir(), file)
	if err := os.WriteFile(edited, []byte(source), 0o600); err != nil {
		t.Fatal(err)
	}
	return edited
}

// files maps the paths of the files that the bug changes to those of their changed copies.
func (b bug) files(t *testing.T) map[string]string {
	edits := map[string][][2]string{"service.go": slices.Clone(withoutSafeguards)}
	file := cmp.Or(b.file, "service.go")
	edits[file] = append(edits[file], b.edits...)
	if b.tableBuckets != "" {
		edits["server.go"] = [][2]string{{"Buckets:           4", "Buckets: " + b.tableBuckets}}
	}

	files := map[string]string{}
	for name, list := range edits {
		files[must(filepath.Abs(name))] = edit(t, name, list)
	}
	return files
}

// TestChaosFindsBugs rarely runs, so it would not notice that a bug no longer fits the code.
func TestBugs_Fit(t *testing.T) {
	for _, b := range bugs {
		t.Run(b.name, func(t *testing.T) { b.files(t) })
	}
}

// build compiles the example with a bug, and returns the path of the binary.
func (b bug) build(t *testing.T) string {
	dir := t.TempDir()
	overlay := filepath.Join(dir, "overlay.json")
	if err := os.WriteFile(overlay, must(json.Marshal(map[string]any{"Replace": b.files(t)})), 0o600); err != nil {
		t.Fatal(err)
	}

	binary := filepath.Join(dir, "kvstore")
	if out, err := exec.Command("go", "build", "-overlay", overlay, "-o", binary, ".").CombinedOutput(); err != nil {
		t.Fatalf("%v\n%s", err, out)
	}
	return binary
}

// stave-chaos finds each bug within two minutes, and its report shows the finding. It waits another minute for a
// reshard that keeps failing.
func TestChaosFindsBugs(t *testing.T) {
	if *chaos == "" {
		t.Skip("needs -chaos")
	}

	for _, b := range bugs {
		t.Run(b.name, func(t *testing.T) {
			program := b.build(t) + " " + strings.TrimSpace(string(must(os.ReadFile("chaos.args"))))
			reports := t.TempDir()

			ctx, cancel := context.WithTimeout(t.Context(), 3*time.Minute)
			defer cancel()
			out, err := exec.CommandContext(ctx, *chaos, "run", "../../testdata/scripts/partition/each_node_isolated.txt",
				"--program", program, "--table", table, "--report", reports, "--quiet").CombinedOutput()
			t.Logf("%s", out)
			if exit, ok := errors.AsType[*exec.ExitError](err); !ok || exit.ExitCode() != 1 {
				t.Fatalf("stave-chaos returned %v, want the exit code 1", err)
			}

			want := cmp.Or(b.finding, `key \d+ of partition \d+`)
			finding := regexp.MustCompile(`(?:` + b.checker + `): (` + want + `)`).FindSubmatch(out)
			if finding == nil {
				t.Fatalf("the checker %s did not report %q", b.checker, want)
			}
			report := must(os.ReadFile(filepath.Join(reports, "partition", "each_node_isolated", "report.html")))
			if !strings.Contains(string(report), string(finding[1])) {
				t.Errorf("the report does not show %s", finding[1])
			}
		})
	}
}
