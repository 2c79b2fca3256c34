package script

import (
	"context"
	"fmt"
	"strconv"

	"rsc.io/script"

	"github.com/stavedb/stave/cmd/internal/chaos/testtablet"
)

// tabletCommands returns the commands for tablet servers and their rows.
func (x *run) tabletCommands() map[string]command {
	return map[string]command{
		"start-tablet": x.eachTablet((*testtablet.Servers).Start),
		"kill-tablet":  x.eachTablet((*testtablet.Servers).Kill),
		"rows":         workload("N for DURATION", nil, x.rows),
		"wipe":         action("TABLETS", x.wipe),
		"delay-isr":    plain(func() error { return x.c.DelayISRChanges() }),
		"deliver-isr":  plain(func() error { return x.c.DeliverISRChanges(x.ctx) }),
	}
}

func (x *run) wipe(args []string) (step, error) {
	if len(args) == 0 {
		return nil, script.ErrUsage
	}
	return func() error { return x.c.Wipe(args...) }, allOf("tablet server", args, x.cfg.TabletIDs())
}

// delayedBuckets counts the buckets that have a delayed ISR change.
func (x *run) delayedBuckets() int64 {
	requests, err := x.c.DelayedISRChanges()
	if err != nil {
		x.h.Violation("%v", err)
	}
	buckets := map[int32]bool{}
	for _, r := range requests {
		for _, change := range r.GetChanges() {
			buckets[change.GetBucket().GetBucket()] = true
		}
	}
	return int64(len(buckets))
}

func (x *run) eachTablet(do func(*testtablet.Servers, int) error) command {
	return action("ID...", func(args []string) (step, error) {
		if len(args) == 0 {
			return nil, script.ErrUsage
		}

		var ids []int
		for _, a := range args {
			id, err := strconv.ParseUint(a, 10, 31)
			if err != nil {
				return nil, fmt.Errorf("tablet server ID %q: want a non-negative number", a)
			}
			ids = append(ids, int(id))
		}

		return func() error {
			for _, id := range ids {
				if err := do(x.tablets, id); err != nil {
					return err
				}
			}
			return nil
		}, nil
	})
}

func (x *run) rows(ctx context.Context, n int, _ []string) (string, error) {
	written, err := x.tablets.Write(ctx, n, x.Seed)
	return fmt.Sprintf("%+v\n", written), err
}
