package cli

import (
	"strings"
	"testing"

	pb "github.com/stavedb/stave/api/stave/v1"
	"github.com/stavedb/stave/cmd/internal/cli/command"
	"github.com/stavedb/stave/internal/testing/testkit"
)

func TestConnect_EndpointsOfTwoClusters(t *testing.T) {
	t.Parallel()
	original, _ := newDev(t, 2)
	accidental, _ := newDev(t, 1)
	want := []string{"warning: ", accidental.endpoints[0]}
	for _, r := range []runner{original, accidental} {
		want = append(want,
			message[pb.StatusResponse](t, r.must(t, "cluster", "status", "-o", "json")).GetCluster().GetClusterId())
	}

	both := runner{endpoints: []string{accidental.endpoints[0], original.endpoints[0]}}
	for range 10 {
		both.must(t, "kv", "put", "k", "v")
	}

	accidental.fails(t, command.ExitFailure, []string{"KEY_NOT_EXIST"}, "kv", "get", "k")
	if t.Failed() {
		return
	}

	testkit.AwaitState(t, "the warning", func() (bool, string) { // a command does not wait for a slow endpoint
		text := both.run(t.Context(), "kv", "get", "k").errs
		for _, w := range want {
			if !strings.Contains(text, w) {
				return false, text
			}
		}
		return true, text
	})
}
