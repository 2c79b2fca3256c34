// Package torture runs all workloads concurrently against a cluster while injecting random
// faults, two kinds at a time. It then checks the history with package history. The seed
// determines the workloads, the faults and the timing of the faults, but not the goroutine
// interleaving.
//
// If the cluster has tablet servers, each round also injects several faults into them. Such a run
// supports only the workload history.Appends, because it restores backups.
package torture

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/stavedb/stave/cmd/internal/chaos/cluster"
	"github.com/stavedb/stave/cmd/internal/chaos/history"
)

// Config configures a run.
type Config struct {
	// Duration is how long faults are injected. It excludes startup and the final checks.
	Duration time.Duration
	Seed     uint64
	// Callers is the number of callers for each workload. Pause is how long they wait between
	// calls.
	Callers map[string]int
	Pause   time.Duration
	// Every is the average duration of a round.
	Every time.Duration
	// Nemeses, if not empty, replaces the built-in faults. Each round then injects one of them.
	Nemeses []string
	// MaxOutage and MaxStall are the values for the fields of history.History.
	MaxOutage, MaxStall time.Duration
	// Log receives a line for each round of faults.
	Log func(format string, args ...any)
}

// Few returns a small number of callers for each workload. Use it with virtual time, where the real
// duration of a run depends only on the number of calls.
func Few() map[string]int {
	return map[string]int{
		"kv": 4, "layout": 4, "ids": 4, "echo": 4, "bank": 2, "partitions": 2, "big": 1, "servers": 2, "isr": 1,
		"watch": 2, "locks": 3,
		history.ZnodeRegisters: 2, history.ZnodeOrder: 1, history.ZnodeWatches: 2, history.ZnodeLocks: 2,
	}
}

// Many returns enough callers to keep real processes busy, so that several commands share each
// network message and fsync.
func Many() map[string]int {
	return map[string]int{
		"kv": 256, "layout": 128, "ids": 64, "echo": 8, "bank": 8, "partitions": 16, "big": 1, "servers": 4, "isr": 4,
		"watch": 4, "locks": 8,
		history.ZnodeRegisters: 8, history.ZnodeOrder: 4, history.ZnodeWatches: 4, history.ZnodeLocks: 6,
	}
}

// torturer is the state of one run.
type torturer struct {
	Config
	cluster *cluster.Cluster
	history *history.History
	rand    *rand.Rand
	// faults lists the faults that the cluster supports.
	faults []fault
	// victim is the node that the faults of this round affect.
	victim string
	// wantSpares is true if the spares should be members.
	wantSpares bool
	// changing is true until the spares have been added or removed accordingly.
	changing bool
	// lossy is the only tablet server that may lose acknowledged rows in this round.
	lossy string
	// backup is the snapshot that the next restore uses.
	backup []byte
}

// Run starts a cluster and injects faults into it, then heals it, shuts it down and checks its
// history. If ctx is canceled, it stops injecting faults early.
func Run(ctx context.Context, c *cluster.Cluster, cfg Config) *history.Result {
	h := history.New(c.StartTime())
	h.MaxOutage = cfg.MaxOutage
	h.MaxStall = cfg.MaxStall
	result := &history.Result{History: h, Logs: c.Logs()}
	t := &torturer{Config: cfg, cluster: c, history: h, rand: rand.New(rand.NewPCG(cfg.Seed, 2))}
	omitted := t.selectFaults()
	converged, err := t.run(ctx)

	r := history.Check(c, h)
	result.Report = r
	r.AddError("convergence", history.ConvergenceRule, converged)
	const faultsRule = "the faults took effect, and writes succeeded within 10 s of each healing"
	switch {
	case ctx.Err() != nil && !errors.Is(err, errNotRecovered):
		result.Skipped = "interrupted"
	case errors.Is(err, cluster.ErrUnsupported):
		result.Skipped = err.Error()
	case err != nil:
		r.AddError("faults", faultsRule, err)
	default:
		missing := r.RequireEffects(t.requiredEffects()...)
		r.AddError("faults", faultsRule, missing)
	}

	for _, reason := range slices.Sorted(maps.Keys(omitted)) {
		r.Skip("faults", fmt.Sprintf("did not inject %s (%s)", strings.Join(omitted[reason], ", "), reason))
	}
	return result
}

// selectFaults sets t.faults, and returns the names of the other faults by the reason for omitting
// them.
func (t *torturer) selectFaults() map[string][]string {
	omitted := map[string][]string{}
	var all []fault
	if len(t.Nemeses) == 0 {
		all = slices.Clone(faults)
	}
	if len(t.cluster.Tablets()) > 0 {
		for _, f := range tabletFaults {
			f.class = tablets
			all = append(all, f)
		}
		for _, f := range tabletTrials {
			f.class = trial
			all = append(all, f)
		}
	}

	for _, f := range all {
		if err := f.checkSupport(t.cluster); err != nil {
			omitted[err.Error()] = append(omitted[err.Error()], f.name)
		} else {
			t.faults = append(t.faults, f)
		}
	}
	return omitted
}

// completeRun is the duration from which a run must include even the rare faults.
const completeRun = 10 * time.Minute

// requiredEffects returns the faults and effects without which a run of this duration would prove
// nothing.
func (t *torturer) requiredEffects() (effects []string) {
	require := func(after time.Duration, f cluster.Feature, names string) {
		if len(t.Nemeses) > 0 || t.Duration < after {
			return
		}
		if f == "" || t.cluster.Supports(f) == nil {
			effects = append(effects, strings.Fields(names)...)
		}
	}
	if len(t.cluster.Tablets()) > 0 {
		require(completeRun, "", "kill stop pause wipe power-loss move restore leader-change unknown")
		require(completeRun, "", "hung-disk failing-disk inbound-firewall trimming restore-dir writable")
		require(completeRun, cluster.LinkFaults, "isolate partition late-isr-accepted late-isr-rejected")
		return effects
	}

	require(2*time.Minute, "",
		"kill pause leader-change installed duplicate events rejected znode-resumed znode-events znode-locked")
	require(2*time.Minute, cluster.LinkFaults, "isolate")
	require(completeRun, "", "compacted join leave transfer")
	require(completeRun, cluster.LinkFaults, "partition cut drop")
	require(completeRun, cluster.Resets, "reset")
	require(completeRun, cluster.DiskFaults, "disk-full disk-read-only disk-stall disk-frozen enospc stalled")
	return effects
}

// open starts the cluster. With tablet servers, it also creates their table and the first backups.
func (t *torturer) open(ctx context.Context) error {
	if err := t.cluster.Open(ctx); err != nil {
		return err
	}
	if len(t.cluster.Tablets()) == 0 {
		return history.StartRows(ctx, t.cluster, t.history, t.Seed)
	}

	if err := history.CreateRowTable(ctx, t.cluster); err != nil {
		return err
	}
	if err := copyDirectories(ctx, t); err != nil {
		return err
	}
	return backUp(ctx, t)
}

// run starts the cluster, and runs the workloads and the faults. It returns the errors of the final
// convergence and of the steps before it.
func (t *torturer) run(ctx context.Context) (converged, err error) {
	if err := t.open(ctx); err != nil {
		return nil, err
	}

	c := t.cluster
	h := t.history
	cfg := t.Config
	load := history.NewLoad(c, h, cfg.Seed)
	load.Pause = cfg.Pause
	loadCtx, stopLoad := context.WithCancel(ctx)
	var wg sync.WaitGroup
	for _, kind := range history.KindNames {
		if n := cfg.Callers[kind]; n > 0 {
			wg.Go(func() {
				if err := load.Run(loadCtx, kind, n); err != nil {
					h.Violation("workload %s: %v", kind, err)
				}
			})
		}
	}

	stopObserving := load.Observe(200 * time.Millisecond)
	defer stopObserving()

	err = t.injectFaults(ctx)
	stopLoad()
	wg.Wait()
	converged = history.Converge(context.WithoutCancel(ctx), c, h)
	return converged, err
}

var errNotRecovered = errors.New("no recovery")

// injectFaults runs rounds of faults for the configured duration. Three out of four rounds affect a
// single node, usually the leader, so that the other nodes can continue. Every fourth round can
// affect any number of nodes.
//
// It returns an error for each round after which the cluster did not recover, and stops after three
// such rounds in a row.
func (t *torturer) injectFaults(ctx context.Context) error {
	cluster.Sleep(ctx, time.Second)
	var errs []error
	failuresInARow := 0
	unused := slices.Clone(t.faults)
	end := time.Now().Add(t.Duration)
	for round := 1; time.Now().Before(end) && ctx.Err() == nil; round++ {
		t.victim = t.leader(ctx)
		if t.rand.IntN(3) == 0 {
			t.victim = t.anyNode()
		}

		before := len(t.cluster.Events())
		var names []string
		wide := round%4 == 0
		chosen := t.pick(wide)
		if len(t.cluster.Tablets()) > 0 {
			chosen = t.addTabletFaults(chosen)
		} else if len(unused) > 0 && t.Duration >= completeRun && time.Until(end) < t.Duration/2 {
			// Chance alone can miss a rare fault that requiredEffects lists.
			chosen = []fault{unused[0]}
			wide = wide || unused[0].wide
		}

		for _, f := range chosen {
			unused = slices.DeleteFunc(unused, func(u fault) bool { return u.name == f.name })
			if f.class == trial && round > 1 {
				if err := t.awaitSettled(ctx); err != nil {
					return fmt.Errorf("before %s: %w", f.name, err)
				}
			}
			if err := f.do(ctx, t); err != nil {
				return errors.Join(append(errs, fmt.Errorf("%s: %w", f.name, err))...)
			}
			names = append(names, f.name)
			if f.class == tablets {
				cluster.Sleep(ctx, t.gap())
			} else {
				cluster.Sleep(ctx, 300*time.Millisecond)
			}
		}

		at := time.Since(t.cluster.StartTime()).Seconds()
		t.Log("%6.1f s  %s: %s", at, strings.Join(names, " + "), t.actionsSince(before))
		cluster.Sleep(ctx, t.Every/2+time.Duration(t.rand.Int64N(int64(t.Every))))
		err := t.heal(ctx, wide)
		if err == nil || ctx.Err() != nil {
			failuresInARow = 0
			if len(t.Nemeses) > 0 {
				cluster.Sleep(ctx, t.Every/2)
			}
			continue
		}

		errs = append(errs, fmt.Errorf("%w after %s at %.1f s: %w", errNotRecovered, strings.Join(names, " + "), at, err))
		t.Log("%v", errs[len(errs)-1])
		failuresInARow++
		if failuresInARow == 3 || len(t.cluster.Tablets()) > 0 { // without full ISRs, more faults could lose rows
			break
		}
	}
	return errors.Join(errs...)
}

// actionsSince describes the first few events that follow the given number of events.
func (t *torturer) actionsSince(n int) string {
	var texts []string
	for _, e := range t.cluster.Events()[n:] {
		texts = append(texts, e.Text)
	}
	texts = slices.Compact(texts)
	if len(texts) > 4 {
		texts = append(texts[:4], "...")
	}
	return strings.Join(texts, ", ")
}

// pick chooses faults of two classes. If the wide argument is true, one of the faults can affect
// any number of nodes.
func (t *torturer) pick(wide bool) []fault {
	if len(t.Nemeses) > 0 {
		name := t.Nemeses[t.rand.IntN(len(t.Nemeses))]
		inject := func(ctx context.Context, t *torturer) error { return t.cluster.Nemesis(ctx, name, t.rand) }
		return []fault{{name: name, do: inject}}
	}

	firstClasses := []class{network, disk, wholeCluster}
	lastClass := process
	wantDiskLast := t.rand.IntN(4) == 0
	if t.cluster.Supports(cluster.DiskFaults) != nil {
		firstClasses = []class{network, network, wholeCluster}
	} else if wantDiskLast {
		firstClasses = []class{network}
		lastClass = disk
	}

	// In a wide round, the last fault is the wide one half of the time.
	wideLast := wide && t.rand.IntN(2) == 0
	firstClass := firstClasses[t.rand.IntN(len(firstClasses))]
	first := t.choose(firstClass, wide && !wideLast)
	last := t.choose(lastClass, wideLast)
	return append(first, last...)
}

// choose returns a random fault of a class, or nothing if the cluster supports none.
func (t *torturer) choose(of class, wide bool) []fault {
	var all []fault
	for _, f := range t.faults {
		if f.class == of && f.wide == wide {
			all = append(all, slices.Repeat([]fault{f}, f.weight)...)
		}
	}
	if len(all) == 0 {
		return nil
	}
	return []fault{all[t.rand.IntN(len(all))]}
}

// heal clears the faults of one round. It returns an error if writes do not succeed again or a
// pending membership change does not complete. If the all argument is true, it also waits for every
// node to catch up.
func (t *torturer) heal(ctx context.Context, all bool) error {
	if err := history.Recover(ctx, t.cluster, t.history); err != nil {
		return err
	}

	change, cancel := context.WithTimeout(ctx, membershipTimeout)
	defer cancel()

	for {
		err := t.changeMembers(change)
		if err == nil {
			break
		}
		if change.Err() != nil {
			return fmt.Errorf("membership change did not complete within %s: %w", membershipTimeout, err)
		}
		cluster.Sleep(change, 100*time.Millisecond)
	}

	if !all {
		return nil
	}
	return history.AwaitApplied(ctx, t.cluster)
}

// membershipTimeout is the time limit for a membership change in a healthy cluster.
const membershipTimeout = time.Minute

// changeMembers adds the spares as voters or removes them, depending on wantSpares.
func (t *torturer) changeMembers(ctx context.Context) error {
	if !t.changing {
		return nil
	}

	do := t.cluster.Leave
	if t.wantSpares {
		do = t.cluster.Join
	}

	for _, id := range t.cluster.Spares() {
		if err := do(ctx, id); err != nil {
			return err
		}
	}

	t.changing = false
	return nil
}

// anyNode returns a random running node, or "" if no node is running.
func (t *torturer) anyNode() string {
	if ids := t.cluster.Running(); len(ids) > 0 {
		return ids[t.rand.IntN(len(ids))]
	}
	return ""
}

// leader returns the leader, or a random running node if there is no leader.
func (t *torturer) leader(ctx context.Context) string {
	if l := t.cluster.Leader(ctx); l != "" {
		return l
	}
	return t.anyNode()
}
