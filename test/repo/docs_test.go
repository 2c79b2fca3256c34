package repo

import (
	"bytes"
	"cmp"
	"context"
	_ "embed"
	"flag"
	"fmt"
	"math/rand/v2"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"
)

var runExamples = flag.Bool("examples", false,
	"run the shell examples of README.md and docs; needs curl, python3 and node")

// example is a fenced code block in a Markdown page.
type example struct {
	page string
	line int
	// note is the HTML comment right before the block.
	note, language, text string
	// follows is true if this block comes directly after the previous block.
	follows bool
}

func (e example) String() string { return fmt.Sprintf("%s:%d", e.page, e.line) }

var fence = regexp.MustCompile("(?ms)(?:^<!-- ([^>]*) -->\n+)?^```(\\w*)\n(.*?)^```$")

func examplesOf(t *testing.T, page string) []example {
	t.Helper()
	text, err := os.ReadFile(page)
	if err != nil {
		t.Fatal(err)
	}

	var out []example
	end := 0
	for _, m := range fence.FindAllSubmatchIndex(text, -1) {
		part := func(i int) string { return string(text[max(m[2*i], 0):max(m[2*i+1], 0)]) }
		follows := len(out) > 0 && len(bytes.TrimSpace(text[end:m[0]])) == 0
		out = append(out, example{page, 1 + strings.Count(string(text[:m[4]]), "\n"), part(1), part(2), part(3), follows})
		end = m[1]
	}
	return out
}

// documentation returns the README and the pages in docs, in the order in which their examples run.
func documentation(t *testing.T) []string {
	t.Helper()
	const first = "docs/guides/getting-started.md"
	const last = "docs/guides/tutorial.md" // it directs the CLI to a cluster of its own
	pages, err := filepath.Glob("docs/*/*.md")
	if err != nil {
		t.Fatal(err)
	}
	pages = slices.DeleteFunc(pages, func(page string) bool { return page == first || page == last })
	slices.SortFunc(pages, func(a, b string) int { return strings.Compare(filepath.Base(a), filepath.Base(b)) })
	return slices.Concat([]string{"README.md", "docs/concepts.md", "docs/guarantees.md", first}, pages, []string{last})
}

// markdownFiles returns the documentation pages and the repository's other main Markdown files.
func markdownFiles(t *testing.T) []string {
	t.Helper()
	examples, err := filepath.Glob("examples/*/README.md")
	if err != nil {
		t.Fatal(err)
	}
	return slices.Concat(documentation(t), examples, []string{
		"ARCHITECTURE.md", "CONTRIBUTING.md", "CHANGELOG.md", "docs/README.md", "SECURITY.md", "bench/RESULTS.md",
		"examples/README.md", "test/README.md", "test/vitess/README.md", "testdata/README.md",
	})
}

func readFile(t *testing.T, name string) string {
	t.Helper()
	data, err := os.ReadFile(name)
	if err != nil {
		t.Fatal(err)
	}
	return string(data)
}

func TestPages_LinksResolve(t *testing.T) {
	chdirRoot(t)
	link := regexp.MustCompile(`\]\(([^):\s]+)\)`)
	heading := regexp.MustCompile(`(?m)^#+ (.*)$`)
	punctuation := regexp.MustCompile(`[^\w -]`)
	for _, page := range markdownFiles(t) {
		for _, m := range link.FindAllStringSubmatch(fence.ReplaceAllString(readFile(t, page), ""), -1) {
			file, anchor, _ := strings.Cut(m[1], "#")
			target := filepath.Join(filepath.Dir(page), cmp.Or(file, filepath.Base(page)))
			isAnchor := func(h []string) bool {
				return strings.ReplaceAll(punctuation.ReplaceAllString(strings.ToLower(h[1]), ""), " ", "-") == anchor
			}
			if _, err := os.Stat(target); err != nil {
				t.Errorf("%s: link to %s: %v", page, m[1], err)
			} else if anchor != "" && !slices.ContainsFunc(heading.FindAllStringSubmatch(readFile(t, target), -1), isAnchor) {
				t.Errorf("%s: link to %s refers to a heading that does not exist", page, m[1])
			}
		}
	}
}

func TestIndex_ListsEveryPage(t *testing.T) {
	chdirRoot(t)
	index := readFile(t, "docs/README.md")
	for _, page := range documentation(t)[1:] {
		if !strings.Contains(index, "("+strings.TrimPrefix(page, "docs/")+")") {
			t.Errorf("docs/README.md does not link to %s", page)
		}
	}
}

// examplesShell is the shell prelude for the examples.
//
//go:embed testdata/examples.sh
var examplesShell string

// Every shell example in README.md and docs works as shown. The examples run in page order in a
// single shell. An HTML comment directly before an example controls how it runs:
//
//	<!-- not run: REASON -->       skips it
//	<!-- before: COMMANDS -->      runs the commands first
//	<!-- on hosts 1 2 3 -->        runs it in the background with i=1, i=2 and i=3
//	<!-- on host 1 -->             runs it there, and waits until that node is ready
//	<!-- own cluster -->           runs it in a subshell, against a new cluster
//	<!-- own cluster: COMMANDS --> does the same, and runs the commands there first
//
// A text or json block directly after an example is its expected output, in which "..." matches
// anything.
func TestExamples(t *testing.T) {
	chdirRoot(t)
	var list []example
	for _, page := range documentation(t) {
		list = append(list, examplesOf(t, page)...)
	}

	dir := t.TempDir()
	hosts := fmt.Sprintf("127.%d.%d.", 1+rand.IntN(254), rand.IntN(255))
	local := strings.NewReplacer("10.0.0.", hosts, "'http://127.0.0.1:7501", "http://${DEV_HTTP}'", "127.0.0.1:7501",
		"${DEV_HTTP}", "/var/lib/stave", "data",
		// The tutorial's ports may be in use at 127.0.0.1.
		"127.0.0.1:741", hosts+"9:741", "127.0.0.1:761", hosts+"9:761", "127.0.0.1:801", hosts+"9:801",
		"n$i 127.0.0.1", "n$i "+hosts+"9")
	script := local.Replace(examplesShell)
	prints := map[int]string{} // expected output, by example index
	last, ran := -1, 0
	for i, e := range list {
		kind, rest, _ := strings.Cut(e.note, " ")
		switch {
		case e.language != "sh":
			if e.language == "" && regexp.MustCompile(`(?m)^(stave|curl) `).MatchString(e.text) {
				t.Errorf("%s: a block of commands must be marked as sh", e)
			}
			if last == i-1 && e.follows {
				prints[last] = e.text
			}
			continue
		case strings.HasPrefix(e.note, "not run: "):
			continue
		}

		last = i
		ran++
		script += fmt.Sprintf("exec >%q/%d 2>&1; echo %d of %s >%q/last\n", dir, i, i, e, dir) // an example may use cd
		switch kind {
		case "":
		case "before:":
			script += local.Replace(rest) + "\n"
		case "on":
			script += fmt.Sprintf("on_%s <<'END'\n%sEND\n", rest, local.Replace(e.text))
			continue
		case "own":
			_, setup, _ := strings.Cut(rest, ": ")
			script += fmt.Sprintf("own_cluster <<'END'\n%sEND\n", local.Replace(setup+"\n"+e.text))
			continue
		default:
			t.Errorf("%s: unknown directive %q", e, e.note)
		}
		script += local.Replace(e.text)
	}

	if ran < 10 {
		t.Fatalf("only %d examples would run, which is too few", ran)
	}
	if !*runExamples {
		t.Skip("takes 3 min and needs curl, python3 and node; run it with 'make suite NAME=examples'")
	}
	for _, program := range []string{"cmd/stave", "examples/kvstore"} {
		build := exec.CommandContext(t.Context(), "go", "-C", program, "build", "-o", filepath.Join(dir, "bin")+"/")
		if out, err := build.CombinedOutput(); err != nil {
			t.Fatalf("%v: %s", err, out)
		}
	}

	runScript(t, dir, script)
	for i, want := range prints {
		got, err := os.ReadFile(filepath.Join(dir, fmt.Sprint(i)))
		if err != nil {
			t.Fatal(err)
		}
		if !printed(string(got), local.Replace(want)) {
			t.Errorf("%s printed\n%s\nwant\n%s", list[i], got, want)
		}
	}
}

// runScript runs a script and then kills all processes that it started.
func runScript(t *testing.T, dir, script string) {
	t.Helper()
	if err := os.WriteFile(filepath.Join(dir, "script"), []byte(script), 0o600); err != nil {
		t.Fatal(err)
	}

	repository, err := os.Getwd()
	if err != nil {
		t.Fatal(err)
	}

	ctx, cancel := context.WithTimeout(t.Context(), 10*time.Minute)
	defer cancel()

	c := exec.CommandContext(ctx, "bash", "-eu", "script")
	c.Dir = dir
	c.SysProcAttr = &syscall.SysProcAttr{Setpgid: true}
	c.Env = append(os.Environ(), "REPOSITORY="+repository)
	c.Cancel = func() error { return syscall.Kill(-c.Process.Pid, syscall.SIGKILL) }
	err = c.Run()
	_ = syscall.Kill(-c.Process.Pid, syscall.SIGKILL) // there may be no background nodes to kill
	if err != nil {
		// Best-effort diagnostics.
		out, _ := exec.Command("sh", "-c", "cd "+dir+"; cat last; cat $(cut -d ' ' -f 1 last); tail -n 3 *.log").Output()
		t.Fatalf("the script failed: %v; last example and its output:\n%s", err, out)
	}
}

// printed reports whether the actual output matches the expected output. In the expected output,
// "..." is a wildcard. Whitespace is ignored.
func printed(got, want string) bool {
	squeeze := func(s string) string { return strings.Join(strings.Fields(s), "") }
	got = squeeze(got)
	for part := range strings.SplitSeq(squeeze(want), "...") {
		i := strings.Index(got, part)
		if i < 0 {
			return false
		}
		got = got[i+len(part):]
	}
	return true
}

// Every Go sample in these pages is an excerpt of a source file, so it is compiled and run.
func TestGoSamples_AreQuoted(t *testing.T) {
	chdirRoot(t)
	words := func(s string) string { return strings.Join(strings.Fields(s), " ") }
	for page, sources := range map[string][]string{
		"README.md":                       {"example_test.go"},
		"docs/guides/embedding.md":        {"example_test.go", "machine/machine.go", "examples/eventlog/events.go"},
		"docs/guides/keys.md":             {"example_test.go", "examples/configstore/main.go"},
		"docs/guides/lake-tables.md":      {"client/example_test.go"},
		"docs/guides/locks.md":            {"client/example_lock_test.go"},
		"docs/guides/parallel-writers.md": {"client/example_router_test.go", "tablet/replog/example_reshard_test.go"},
		"docs/guides/routing.md":          {"client/example_router_test.go"},
		"docs/guides/tablet-servers.md":   {"example_test.go"},
		"docs/guides/reshard.md":          {"examples/kvstore/reshard.go"},
		"docs/guides/local-disks.md": {
			"examples/eventlog/main.go", "examples/eventlog/events.go", "examples/eventlog/store.go",
			"examples/kvstore/service.go",
		},
		"docs/guides/testing-in-go.md": {"examples/kvstore/cluster_test.go", "examples/kvstore/server_test.go"},
	} {
		for _, e := range examplesOf(t, page) {
			quoted := func(file string) bool { return strings.Contains(words(readFile(t, file)), words(e.text)) }
			if e.language == "go" && !slices.ContainsFunc(sources, quoted) {
				t.Errorf("%s: the sample is not in %v", e, sources)
			}

			isOutput := e.note == "output of the Go example"
			if isOutput && !strings.Contains(readFile(t, sources[0]), "// Output:\n\t// "+e.text) {
				t.Errorf("%s: the output is not that of an example in %s", e, sources[0])
			}
		}
	}
}
