package cli

import (
	"context"
	"net"
	"slices"
	"strings"
	"testing"
	"testing/synctest"

	pb "github.com/stavedb/stave/api/stave/v1"
	"github.com/stavedb/stave/cmd/internal/cli/command"
	"github.com/stavedb/stave/internal/testing/testcluster"
	"github.com/stavedb/stave/internal/testing/testkit"
)

// A command does not wait for a slow endpoint, so this test needs virtual time.
func TestConnect_EndpointsOfTwoClusters(t *testing.T) {
	t.Parallel()
	synctest.Test(t, testEndpointsOfTwoClusters)
}

func testEndpointsOfTwoClusters(t *testing.T) {
	large := testcluster.Start(t, testcluster.Options{Size: 2})
	small := testcluster.Start(t, testcluster.Options{IDs: []string{"stray"}})
	dial := func(ctx context.Context, addr string) (net.Conn, error) {
		if slices.Contains(small.Endpoints(), addr) {
			return small.Dial(ctx, addr)
		}
		return large.Dial(ctx, addr)
	}
	original := runner{endpoints: large.Endpoints(), dial: dial}
	accidental := runner{endpoints: small.Endpoints(), dial: dial}

	want := []string{"warning: ", accidental.endpoints[0]}
	for _, r := range []runner{original, accidental} {
		status := message[pb.StatusResponse](t, r.must(t, "cluster", "status", "-o", "json"))
		want = append(want, status.GetCluster().GetClusterId())
	}

	both := runner{endpoints: []string{accidental.endpoints[0], original.endpoints[0]}, dial: dial}
	for range 10 {
		both.must(t, "kv", "put", "k", "v")
	}

	accidental.fails(t, command.ExitFailure, []string{"KEY_NOT_EXIST"}, "kv", "get", "k")
	if t.Failed() {
		return
	}

	testkit.AwaitState(t, "the warning", func() (bool, string) {
		text := both.run(t.Context(), "kv", "get", "k").errs
		for _, w := range want {
			if !strings.Contains(text, w) {
				return false, text
			}
		}
		return true, text
	})
}
