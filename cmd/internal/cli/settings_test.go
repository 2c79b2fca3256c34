package cli

import (
	"context"
	"io"
	"strings"
	"sync"
	"testing"
	"testing/synctest"

	"github.com/stavedb/stave"
	pb "github.com/stavedb/stave/api/stave/v1"
	"github.com/stavedb/stave/internal/server/seams"
	"github.com/stavedb/stave/internal/testing/memnet"
	"github.com/stavedb/stave/internal/testing/testkit"
)

func TestServer_NamesFlagsThatDifferAmongMembers(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var nodes sync.WaitGroup
		defer nodes.Wait()
		ctx, cancel := context.WithCancel(t.Context())
		defer cancel()

		network := memnet.New()
		started := make(chan *stave.Server, 2)
		for id, flag := range map[string]string{"n1": "--disable-leader-balancing", "n2": "--http-hosts=stave.example"} {
			p := Process{
				Stdout:    io.Discard,
				Stderr:    t.Output(),
				LookupEnv: func(k string) (string, bool) { return "100", k == "GOGC" },
			}
			hooks := seams.Set{Network: network.Host(id), OnStart: func(s any) { started <- s.(*stave.Server) }}
			args := []string{
				"server", "--id", id, "--data-dir", t.TempDir(), "--initial-cluster", "n1=n1:7601,n2=n2:7601", "--insecure",
				"--raft-addr", id + ":7601", "--api-addr", id + ":7401", "--http-addr", id + ":7501", flag,
			}
			nodes.Go(func() { Run(seams.With(ctx, hooks), p, args) })
		}

		first := <-started
		second := <-started
		testkit.NoError(t, first.Ready(ctx))
		testkit.NoError(t, second.Ready(ctx))

		status := testkit.Must(pb.NewClusterClient(first.Client()).Status(ctx, &pb.StatusRequest{QueryMembers: true}))(t)
		for _, want := range []string{"--disable-leader-balancing: true on n1, false on n2", "--http-hosts: one value"} {
			if !strings.Contains(status.String(), want) {
				t.Errorf("status = %s, want %q", status, want)
			}
		}
	})
}
