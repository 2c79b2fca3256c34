package cli

import (
	"strings"
	"testing"

	"github.com/stavedb/stave/cmd/internal/cli/command"
	"github.com/stavedb/stave/internal/testing/testkit"
)

// A node with a new data directory joins automatically. A removed node does not rejoin.
func TestServer_Join(t *testing.T) {
	t.Parallel()
	first := oneNode(t, "n1", t.TempDir())
	r, stop := serve(t, first)
	defer stop()

	second := oneNode(t, "n2", t.TempDir())
	second = append(second[:len(second)-4], "--join", r.endpoints[0], "--log-level", "error")
	role := func(want string) {
		t.Helper()
		testkit.AwaitState(t, "n2 as "+want, func() (bool, string) {
			out := r.must(t, "cluster", "status")
			for line := range strings.Lines(out) {
				if f := strings.Fields(line); len(f) > 3 && f[0] == "n2" {
					return f[1] == want && f[3] == "true", out
				}
			}
			return want == "", out
		})
	}

	b := runner{}.background(t, second...)
	role("non_voter")
	if code := b.end(t); code != command.ExitOK {
		t.Fatalf("unexpected exit code %d; stderr: %s", code, b.errs.String())
	}

	r.must(t, "cluster", "remove", "n2")
	b = runner{}.background(t, second...)
	removed := runner{endpoints: []string{flagOf(second, "--api-addr")}}
	testkit.AwaitState(t, "REMOVED", func() (bool, string) {
		o := removed.run(t.Context(), "cluster", "status", "--timeout", "1s")
		return strings.Contains(o.out, "REMOVED"), o.out + o.errs
	})

	role("")
	if code := b.end(t); code != command.ExitOK {
		t.Errorf("unexpected exit code %d; stderr: %s", code, b.errs.String())
	}
}
