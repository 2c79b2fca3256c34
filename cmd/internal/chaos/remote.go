package chaos

import (
	"context"
	"fmt"
	"math/rand/v2"
	"strings"
	"sync"
	"time"

	"github.com/spf13/cobra"

	"github.com/stavedb/stave/client"
	"github.com/stavedb/stave/cmd/internal/chaos/cluster"
	"github.com/stavedb/stave/cmd/internal/chaos/history"
	"github.com/stavedb/stave/cmd/internal/chaos/report"
	"github.com/stavedb/stave/internal/base/platform"
)

// remoteOptions contains the flags for a run against an existing cluster.
type remoteOptions struct {
	endpoints           []string
	certsDir, tokenFile string
	duration            time.Duration
}

func (o *remoteOptions) addFlags(cmd *cobra.Command) {
	f := cmd.Flags()
	f.StringSliceVar(&o.endpoints, "endpoints", nil, "API addresses of an existing cluster, as `HOST:PORT,...`")
	f.StringVar(&o.certsDir, "certs-dir", "", "with --endpoints, the directory that contains ca.crt, tls.crt and tls.key")
	f.StringVar(&o.tokenFile, "token-file", "", "with --endpoints, a file that contains an access token")
	f.DurationVar(&o.duration, "duration", time.Minute, "with --endpoints, how long to run; Ctrl-C stops earlier")
}

// validate rejects a mix of the flags for scripts and the flags for an existing cluster.
func (o *remoteOptions) validate(cmd *cobra.Command, scripts []string) error {
	remote := len(o.endpoints) > 0
	excluded := "certs-dir token-file duration"
	problem := "--%s needs --endpoints"
	if remote {
		excluded = "net binary upgrade-binary parallel program table max-stall"
		problem = "--%s cannot be combined with --endpoints"
	}

	for name := range strings.FieldsSeq(excluded) {
		if cmd.Flags().Changed(name) {
			return usageError(problem, name)
		}
	}

	switch {
	case remote && len(scripts) > 0:
		return usageError("--endpoints takes no script, because stave-chaos cannot inject faults into an existing cluster")
	case !remote && len(scripts) == 0:
		return usageError("name a script or a directory of scripts, such as testdata/scripts/partition, or pass --endpoints")
	case o.duration <= 0:
		return usageError("--duration is %s, want a positive value", o.duration)
	}
	return nil
}

// runRemote runs workloads against an existing cluster. An interrupt ends the run early, but does
// not make it incomplete.
func (a *app) runRemote(ctx context.Context, repeat string, o *remoteOptions) error {
	var opts []client.Option
	if o.certsDir != "" {
		opts = append(opts, client.WithCertsDir(o.certsDir))
	}
	if o.tokenFile != "" {
		opts = append(opts, client.WithTokenFile(o.tokenFile))
	}

	c, err := cluster.Connect(ctx, o.endpoints, opts...)
	if err != nil {
		return err
	}
	defer func() { _ = c.Close() }()

	start := time.Now()
	h := history.New(start)
	database := fmt.Sprintf("chaos_%08x", rand.Uint32())
	a.printf("RUN   for %s in database %s and the keys under %[2]s/; inject your faults now\n", o.duration, database)
	ctx, cancel := context.WithTimeout(ctx, o.duration)
	var ticker sync.WaitGroup
	ticker.Go(func() {
		for !a.quiet {
			if err := platform.Sleep(ctx, 5*time.Second); err != nil {
				return
			}
			a.printf("      %6.1f s  %d calls\n", time.Since(start).Seconds(), h.Len())
		}
	})

	err = history.RunScratch(ctx, c, h, database, a.seed)
	cancel()
	ticker.Wait()
	if err != nil && h.Len() == 0 {
		return err
	}

	r := &history.Result{History: h, Report: h.Check()}
	r.Report.AddError("cleanup", "the scratch database and keys were deleted", err)
	if r.Report.Acked == 0 {
		r.Skipped = "no call succeeded"
	}

	setup := fmt.Sprintf("the cluster at %s, seed %d", strings.Join(o.endpoints, ","), a.seed)
	return a.finish(report.Run{Name: "endpoints", Setup: setup, Repeat: repeat}, r, start)
}
