package script

import (
	"context"
	"fmt"

	"rsc.io/script"

	"github.com/stavedb/stave/cmd/internal/chaos/history"
)

// tabletCommands returns the commands for tablet servers and their rows.
func (x *run) tabletCommands() map[string]command {
	return map[string]command{
		"rows":        workload("N for DURATION", nil, x.rows),
		"wipe":        action("TABLETS", x.wipe),
		"delay-isr":   plain(func() error { return x.cluster.DelayISRChanges() }),
		"deliver-isr": plain(func() error { return x.cluster.DeliverISRChanges(x.ctx) }),
	}
}

func (x *run) wipe(args []string) (step, error) {
	if len(args) == 0 {
		return nil, script.ErrUsage
	}
	return func() error { return x.cluster.Wipe(args...) }, checkWords("tablet server", args, x.cfg.TabletIDs())
}

// delayedBuckets counts the buckets that have a delayed ISR change.
func (x *run) delayedBuckets() int64 {
	requests, err := x.cluster.DelayedISRChanges()
	if err != nil {
		x.history.Violation("%v", err)
	}
	buckets := map[int32]bool{}
	for _, r := range requests {
		for _, change := range r.GetChanges() {
			buckets[change.GetBucket().GetBucket()] = true
		}
	}
	return int64(len(buckets))
}

func (x *run) rows(ctx context.Context, n int, _ []string) (string, error) {
	written, err := history.WriteSharedRows(ctx, x.cluster, n, x.Seed)
	return fmt.Sprintf("%+v\n", written), err
}
