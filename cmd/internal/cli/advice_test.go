package cli

import (
	"log/slog"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"github.com/stavedb/stave"
	pb "github.com/stavedb/stave/api/stave/v1"
	"github.com/stavedb/stave/cmd/internal/cli/command"
	"github.com/stavedb/stave/cmd/internal/cli/node"
	"github.com/stavedb/stave/internal/testing/testkit"
)

// Without a quorum, the error from 'snapshot save' suggests a command that works. A node that
// restarts without its peers cannot apply its log. It still reports its status, but it must not
// serve an empty state or a state that lacks acknowledged writes.
func TestAdvice_SnapshotWithoutMajority(t *testing.T) {
	testkit.FullOnly(t)
	t.Parallel()
	f := node.DevConfig{Nodes: 3, Addrs: testkit.Addrs(t, 9), Dir: t.TempDir()}
	d, err := node.OpenDev(t.Context(), f, slog.New(slog.DiscardHandler))
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = d.Close() }) // closed below unless the test has failed

	r := runner{endpoints: d.Endpoints}
	last := runner{endpoints: d.Endpoints[2:]}
	r.must(t, "kv", "put", "k", "kept")
	cluster := message[pb.StatusResponse](t, r.must(t, "cluster", "status", "-o", "json")).GetCluster().GetClusterId()
	testkit.AwaitState(t, "the key on the last node", func() (bool, string) {
		o := last.run(t.Context(), "kv", "get", "k", "--consistency", "stale")
		return o.code == 0, o.errs
	})

	for i := range 2 {
		if err := d.Nodes[i].Close(); err != nil {
			t.Fatal(err)
		}
		d.Nodes[i] = nil
	}

	file := filepath.Join(t.TempDir(), "left.stave")
	o := r.run(t.Context(), "snapshot", "save", file, "--timeout", "3s")
	advised := regexp.MustCompile(`'stave (snapshot save .* --data-dir) DIR'`).FindStringSubmatch(o.errs)
	if o.code != command.ExitUnavailable || advised == nil {
		t.Fatalf("unexpected exit code %d; stderr: %s", o.code, o.errs)
	}

	last.must(t, "snapshot", "save", file, "--consistency", "at-least:1")
	if report := decode[recoveryReport](
		t,
		last.must(t, "recover", "--dry-run", "-o", "json"),
	); report.Situation != "no_quorum" {
		t.Errorf("the report is %+v, want a lost quorum", report)
	}

	if err := d.Nodes[2].Close(); err != nil {
		t.Fatal(err)
	}

	alone := d.Configs[2]
	d.Nodes[2], err = stave.Start(t.Context(), alone)
	if err != nil {
		t.Fatal(err)
	}

	testkit.AwaitState(t, "NO_LEADER", func() (bool, string) {
		text := last.must(t, "cluster", "status")
		return strings.Contains(text, cluster) && strings.Contains(text, "NO_LEADER") &&
			strings.Contains(text, "are not applied because no leader has confirmed them"), text
	})

	last.failsInTime(t, command.ExitUnavailable, []string{"cannot apply log entries", alone.Dir, "--data-dir DIR"},
		"snapshot", "save", file, "--consistency", "at-least:0", "--timeout", "1s")
	last.failsInTime(t, command.ExitUnavailable, []string{"has no state yet"},
		"kv", "list", "--consistency", "stale", "--timeout", "1s")
	if err := d.Nodes[2].Close(); err != nil {
		t.Fatal(err)
	}

	d.Nodes[2] = nil
	runner{}.must(t, append(strings.Fields(advised[1]), alone.Dir)...)
	if text := (runner{}).must(t, "snapshot", "verify", file); !strings.Contains(text, "1 keys") {
		t.Errorf("saved:\n%s", text)
	}
}

// If no node is reachable, the error lists each address with its failure, and explains how to set
// other endpoints.
func TestAdvice_NoNode(t *testing.T) {
	t.Parallel()
	for _, tt := range []struct {
		r    runner
		args []string
		want []string
	}{
		{runner{endpoints: []string{"127.0.0.1:1", "127.0.0.1:2"}}, nil, []string{
			"dial tcp 127.0.0.1:1", "dial tcp 127.0.0.1:2", "(STAVE_ENDPOINTS)",
		}},
		{runner{}, []string{"--endpoints", "127.0.0.1:1"}, []string{
			"dial tcp 127.0.0.1:1", "(--endpoints)", "STAVE_ENDPOINTS",
		}},
	} {
		tt.r.failsInTime(
			t,
			command.ExitUnavailable,
			tt.want,
			append([]string{"table", "list", "--timeout", "1s"}, tt.args...)...)
	}
}
