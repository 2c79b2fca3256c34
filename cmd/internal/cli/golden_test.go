package cli

import (
	"flag"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"
)

var update = flag.Bool("update", false, "rewrite the golden files")

var wrongPlural = regexp.MustCompile(`\b1 (bucket|client|database|key|move|partition|replica|row|session|table|znode)s`)

// Each transcript in testdata lists command lines of the form "$ stave ...". A command line is
// followed by its standard output, its standard error, and its exit code if that is not 0.
// Revisions, times and ports are masked because they differ between runs.
func TestTranscripts(t *testing.T) {
	t.Parallel()
	files, err := filepath.Glob("testdata/*.txt")
	if err != nil || len(files) == 0 {
		t.Fatal(err, files)
	}

	for _, file := range files {
		t.Run(strings.TrimSuffix(filepath.Base(file), ".txt"), func(t *testing.T) {
			t.Parallel()
			want, err := os.ReadFile(file)
			if err != nil {
				t.Fatal(err)
			}

			r, _ := newDev(t, 1)
			got := replay(t, r, string(want))
			if found := wrongPlural.FindString(got); found != "" {
				t.Errorf("the output contains %q; use plural.Count", found)
			}
			if *update {
				if err := os.WriteFile(file, []byte(got), 0o644); err != nil {
					t.Fatal(err)
				}
				return
			}

			if d := cmp.Diff(string(want), got); d != "" {
				t.Errorf("transcript (-want +got):\n%s", d)
			}
		})
	}
}

// replay runs the commands in a transcript and returns the transcript with their current output.
// Comments are preserved.
func replay(t *testing.T, r runner, transcript string) string {
	t.Helper()
	var b strings.Builder
	for line := range strings.Lines(transcript) {
		switch {
		case strings.HasPrefix(line, "# "):
			fmt.Fprintf(&b, "\n%s", line)
		case strings.HasPrefix(line, "$ stave"):
			o := r.run(t.Context(), words(t, strings.TrimPrefix(line, "$ stave"))...)
			fmt.Fprintf(&b, "\n%s%s%s", line, mask(o.out), mask(o.errs))
			if o.code != 0 {
				fmt.Fprintf(&b, "[exit %d]\n", o.code)
			}
		}
	}
	return strings.TrimPrefix(b.String(), "\n")
}

var masks = []struct {
	find *regexp.Regexp
	with string
}{
	{regexp.MustCompile(`\b\d{13}-[0-9a-f]{16}\b`), "INCARNATION"},
	{regexp.MustCompile(`("(?:\w+_ms|(?:\w+_)?revision|\w+_index|quota_bytes|used_bytes)"):"\d+"`), `$1:"0"`},
	{regexp.MustCompile(`\{"number":"\d+","random":"\d+"\}`), "INCARNATION"},
	{regexp.MustCompile(`"server_incarnation":"\d{4,}"`), `"server_incarnation":"N"`},
	{regexp.MustCompile(`("incarnation":"|has incarnation )\d+`), "${1}N"},
	{regexp.MustCompile(`(since revision|, revision) \d+`), "$1 R"},
	{regexp.MustCompile(`127\.0\.0\.1:\d+`), "HOST:PORT"},
	{regexp.MustCompile(`"build":"[^"]*"`), `"build":"BUILD"`},
	{regexp.MustCompile(`"directory_id":"[0-9a-f]{16}"`), `"directory_id":"DIRECTORY"`},
	{regexp.MustCompile(`"cluster_id":"[0-9a-f]{16}"`), `"cluster_id":"CLUSTER"`},
	{regexp.MustCompile(`\breassign-\d+`), "reassign-R"},
	{regexp.MustCompile(`partition \d{8} is the first`), "partition DATE is the first"},
	{regexp.MustCompile(`\b20\d\d-\d\d-\d\dT\d\d:\d\d:\d\dZ`), "TIME"},
	{regexp.MustCompile(`another \d+ ms`), "another N ms"},
	{regexp.MustCompile(`at revision \d+`), "at revision R"},
	{regexp.MustCompile(` {2,}`), "  "},
	{regexp.MustCompile(`(?m)^revision  \d+$`), "revision  R"},
}

// mask replaces values that differ between runs, including the REVISION and INCARNATION columns. It
// also normalizes column widths.
func mask(s string) string {
	for _, m := range masks {
		s = m.find.ReplaceAllString(s, m.with)
	}

	var names []string
	lines := strings.Split(s, "\n")
	for i, line := range lines {
		cells := strings.Split(line, "  ")
		if slices.Contains(cells, "REVISION") {
			names = cells
			continue
		}
		if len(cells) != len(names) {
			names = nil // the table has ended
		}

		for j, name := range names {
			isIncarnation := name == "INCARNATION" && cells[j] != "-"
			if name == "REVISION" || isIncarnation {
				cells[j] = "R"
			}
		}
		lines[i] = strings.Join(cells, "  ")
	}
	return strings.Join(lines, "\n")
}

// words splits a command line into words. It handles single quotes as a shell does.
func words(t *testing.T, line string) []string {
	t.Helper()
	var out []string
	for i, part := range strings.Split(strings.TrimSpace(line), "'") {
		if i%2 == 1 {
			if prev := strings.Split(strings.TrimSpace(line), "'")[i-1]; prev != "" && !strings.HasSuffix(prev, " ") {
				t.Fatalf("quotes inside a word are not supported: %s", line)
			}
			out = append(out, part)
			continue
		}
		out = append(out, strings.Fields(part)...)
	}
	return out
}
