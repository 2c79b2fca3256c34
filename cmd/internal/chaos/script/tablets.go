package script

import (
	"fmt"
	"slices"
	"strconv"

	"rsc.io/script"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/cmd/internal/chaos/history"
	"github.com/stavedb/stave/internal/testing/tabletserver"
)

// tabletCommands returns the commands for tablet servers and their rows.
func (x *run) tabletCommands() map[string]command {
	all := func(do func(ids ...string) error) command {
		return action("TABLETS", func(args []string) (step, error) { return x.withTablets(args, do) })
	}

	return map[string]command{
		"wipe":         all(func(ids ...string) error { return x.cluster.Wipe(ids...) }),
		"copy-dir":     all(each(func(id string) error { return x.cluster.CopyDir(id) })),
		"restore-dir":  all(each(func(id string) error { return x.cluster.RestoreDir(id) })),
		"tablet-fault": action("FAULT TABLETS", x.tabletFault),
		"move":         action("BUCKET TABLETS", x.move),
		"writable":     action("for DURATION", x.writable),
		"delay-isr":    plain(func() error { return x.cluster.DelayISRChanges() }),
		"deliver-isr":  plain(func() error { return x.cluster.DeliverISRChanges(x.ctx) }),
	}
}

// withTablets returns a step that passes the given tablet servers to do.
func (x *run) withTablets(ids []string, do func(ids ...string) error) (step, error) {
	if len(ids) == 0 {
		return nil, script.ErrUsage
	}
	return func() error { return do(ids...) }, checkWords("tablet server", ids, x.cfg.TabletIDs())
}

func (x *run) tabletFault(args []string) (step, error) {
	if len(args) == 0 {
		return nil, script.ErrUsage
	}
	f := tabletserver.Fault(args[0])
	if !slices.Contains(tabletserver.Faults, f) {
		return nil, fmt.Errorf("unknown fault %q, want one of %v", f, tabletserver.Faults)
	}
	return x.withTablets(args[1:], func(ids ...string) error { return x.cluster.InjectTabletFault(f, ids...) })
}

func (x *run) move(args []string) (step, error) {
	if len(args) == 0 {
		return nil, script.ErrUsage
	}
	bucket, err := strconv.Atoi(args[0])
	if err != nil || bucket < 0 || bucket >= history.RowBuckets {
		return nil, fmt.Errorf("bucket %q: want 0 to %d", args[0], history.RowBuckets-1)
	}

	return x.withTablets(args[1:], func(ids ...string) error {
		var to []catalog.ServerID
		for _, id := range ids {
			to = append(to, catalog.ServerID(slices.Index(x.cfg.TabletIDs(), id)))
		}
		return x.cluster.Move(x.ctx, history.RowTable, catalog.BucketID(bucket), to)
	})
}

func (x *run) writable(args []string) (step, error) {
	if len(args) != 2 || args[0] != "for" {
		return nil, script.ErrUsage
	}
	d, err := parsePositiveDuration(args[1])
	return func() error { return history.CheckWritable(x.ctx, x.cluster, x.history, d) }, err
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
