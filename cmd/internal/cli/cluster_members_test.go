package cli

import (
	"os"
	"slices"
	"strings"
	"testing"

	"github.com/stavedb/stave/cmd/internal/cli/command"
	"github.com/stavedb/stave/internal/testing/testkit"
)

func TestCluster_ResizeAndReplace(t *testing.T) {
	testkit.FullOnly(t)
	t.Parallel()
	first := oneNode(t, "n1", t.TempDir())
	r, stop := serve(t, first)
	defer stop()

	member := func(args []string) string { return flagOf(args, "--id") + "=" + flagOf(args, "--raft-addr") }
	waiting := func(id string) []string {
		args := oneNode(t, id, t.TempDir())
		return append(args[:len(args)-4], "--initial-cluster", member(first), "--log-level", "error")
	}
	wantVoters := func(status string, want ...string) {
		t.Helper()
		var got []string
		for line := range strings.Lines(status) {
			if f := strings.Fields(line); len(f) > 3 && f[1] == "voter" && f[3] == "true" {
				got = append(got, f[0])
			}
		}
		slices.Sort(got)
		if !slices.Equal(got, want) {
			t.Fatalf("the reachable voters are %v, want %v:\n%s", got, want, status)
		}
	}

	second := waiting("n2")
	third := waiting("n3")
	runner{}.background(t, second...)
	n3 := runner{}.background(t, third...)
	for range 2 {
		wantVoters(r.must(t, "cluster", "resize", member(first), member(second), member(third)), "n1", "n2", "n3")
	}

	wantVoters(r.must(t, "cluster", "resize", "n1,"+member(second), "n3"), "n1", "n2", "n3")
	r.fails(t, command.ExitFailure, []string{"n9 is not a member"}, "cluster", "resize", "--yes", "n1", "n9")
	r.fails(t, command.ExitUsage, []string{"twice"}, "cluster", "resize", "--yes", "n1,n1")
	r.fails(t, command.ExitUsage, []string{`member ""`}, "cluster", "resize", "--yes", "n1,")
	r.fails(t, command.ExitUsage, []string{"--yes"}, "cluster", "resize", member(first))
	r.fails(t, command.ExitUsage, []string{"twice"}, "cluster", "resize", member(first), member(first))
	r.fails(t, command.ExitUsage, []string{"ID=HOST:PORT"}, "replace", "n3=host")
	r.fails(t, command.ExitUsage, []string{"--wait 0s"}, "replace", "n3", "--wait", "0")
	r.fails(t, command.ExitFailure, []string{"n3 is running"}, "replace", "n3")
	r.fails(t, command.ExitFailure, []string{"n9 is not a member"}, "replace", "n9")
	r.fails(t, command.ExitFailure, []string{"expected node xn3"}, "cluster", "resize", "--yes", member(first),
		"x"+member(third))
	wantVoters(r.must(t, "cluster", "status"), "n1", "n2", "n3")

	n3.end(t)
	shrink := r.background(t, "cluster", "resize", "--yes", member(first), member(third))
	testkit.AwaitState(t, "the wait for n3", func() (bool, string) {
		return strings.Contains(shrink.errs.String(), "waiting to reach the remaining members"), shrink.errs.String()
	})

	shrink.end(t)
	if err := os.RemoveAll(flagOf(third, "--data-dir")); err != nil {
		t.Fatal(err)
	}

	replace := r.background(t, "replace", "n3", "--timeout", "2s")
	testkit.AwaitState(t, "the removal", func() (bool, string) {
		return strings.Contains(replace.errs.String(), "waiting to add "+member(third)), replace.errs.String()
	})

	runner{}.background(t, third...)
	testkit.AwaitState(t, "the status", func() (bool, string) { return replace.out.String() != "", replace.errs.String() })
	wantVoters(replace.out.String(), "n1", "n2", "n3")
	wantVoters(r.must(t, "cluster", "resize", "n1", "--yes"), "n1")
}
