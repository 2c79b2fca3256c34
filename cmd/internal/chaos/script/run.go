// Package script runs scripts that inject faults into a cluster and check the results. The
// language is rsc.io/script, extended with the actions of package cluster, the workloads and
// checkers of package history, and all stave subcommands. See docs/guides/jepsen.md for a
// reference.
package script

import (
	"context"
	"fmt"
	"io"
	"maps"
	"math/rand/v2"
	"slices"
	"strings"
	"time"

	"rsc.io/script"

	"github.com/stavedb/stave/cmd/internal/chaos/cluster"
	"github.com/stavedb/stave/cmd/internal/chaos/history"
)

// Runner runs scripts on one backend.
type Runner struct {
	// Kind is the name of the backend.
	Kind string
	// Open creates a cluster without starting it.
	Open func(cluster.Config) (*cluster.Cluster, error)
	// Dir is the script's working directory, which also holds the cluster's files.
	Dir  string
	Seed uint64
	// TLS, if true, enables TLS for scripts that specify neither "tls" nor "plain".
	TLS bool
	// Program is the one that Open puts in each cluster, or nil. MaxStall is the limit for its buckets.
	Program  *cluster.Program
	MaxStall time.Duration
	// Progress receives each command before it runs. Log receives the commands with their output.
	Progress func(format string, args ...any)
	Log      io.Writer
}

// run is the state of a script that is running or being validated.
type run struct {
	*Runner

	dry        bool            // whether commands only parse their arguments
	invalid    error           // the mistake in the last command
	background int             // in a dry run, the number of commands that would still be running
	cfg        *cluster.Config // set when the cluster command is parsed
	checked    bool            // set when the check command is parsed

	ctx      context.Context
	rand     *rand.Rand
	cluster  *cluster.Cluster
	history  *history.History
	load     *history.Load
	exitCode int
	// lastLeader is the node that the selector "leader" last resolved to.
	lastLeader    string
	stopObserving func()
	report        *history.Report
	unsupported   error // the reason why the backend could not perform a command
}

// Run runs a script. If a command fails or is not supported, or if ctx is canceled, Run omits the
// remaining commands and checks the history so far.
func (r *Runner) Run(ctx context.Context, s *Script) *history.Result {
	result := &history.Result{Report: &history.Report{}}
	if len(s.only) > 0 && !slices.Contains(s.only, r.Kind) {
		result.Skipped = fmt.Sprintf("runs only on %s: %s", strings.Join(s.only, " and "), s.why)
		return result
	}

	x := &run{Runner: r, ctx: ctx, rand: rand.New(rand.NewPCG(r.Seed, 3))}
	line, err := x.execute(s)
	if x.cluster != nil {
		if x.report == nil {
			x.finish()
		}
		result.History = x.history
		result.Report = x.report
		result.Logs = x.cluster.Logs()
	}

	switch {
	case ctx.Err() != nil:
		result.Skipped = fmt.Sprintf("%s:%d: interrupted", s.File, line)
	case x.unsupported != nil:
		result.Skipped = fmt.Sprintf("%s:%d: %v", s.File, line, x.unsupported)
	default:
		result.Report.AddError("script", "every command had its expected result", err)
		return result
	}

	result.Report.Skip("script", result.Skipped)
	return result
}

// execute returns the number of the last line that it executed.
func (x *run) execute(s *Script) (last int, err error) {
	st, err := script.NewState(x.ctx, x.Dir, []string{"HOME=" + x.Dir})
	if err != nil {
		return 0, err
	}

	e := x.engine()
	started := time.Now()
	for n, line := range s.lines() {
		line = strings.TrimSpace(line)
		if line == "" || line[0] == '#' {
			continue
		}
		x.Progress("%6.1f s  %s", time.Since(started).Seconds(), line)
		last = n + 1
		err = s.execute(e, st, n, line, x.Log)
		if err != nil || x.unsupported != nil {
			break
		}
	}

	backgroundErr := st.CloseAndWait(x.Log)
	if err != nil {
		return last, err
	}
	return last, backgroundErr
}

// finish heals the cluster, waits for it to recover, shuts it down and checks its history.
func (x *run) finish() {
	var converged error
	if x.stopObserving != nil { // otherwise, the cluster did not start
		converged = history.Converge(context.WithoutCancel(x.ctx), x.cluster, x.history)
		x.stopObserving()
	}
	x.report = history.Check(x.cluster, x.history)
	if x.stopObserving != nil {
		x.report.AddError("convergence", history.ConvergenceRule, converged)
	}
}

func (x *run) engine() *script.Engine {
	e := &script.Engine{Cmds: map[string]script.Cmd{}, Conds: map[string]script.Cond{}}
	for _, name := range []string{
		"cat", "cmp", "echo", "env", "exists", "grep", "mkdir", "sleep", "stderr", "stdout", "wait",
	} {
		e.Cmds[name] = x.standard(name)
	}

	own := x.clusterCommands()
	maps.Copy(own, x.faultCommands())
	maps.Copy(own, x.tabletCommands())
	for name, c := range own {
		e.Cmds[name] = x.bind(name, c)
	}

	for _, kind := range cluster.Backends {
		e.Conds[kind] = script.BoolCondition("the backend is "+kind, x.Kind == kind)
	}
	return e
}

// checkNodes validates a non-empty list of node IDs and selectors.
func (x *run) checkNodes(words []string) error {
	if len(words) == 0 {
		return script.ErrUsage
	}
	return checkWords("node", words, slices.Concat(x.cfg.NodeIDs(), x.cfg.TabletIDs(), cluster.Selectors))
}

// nodes resolves node IDs and selectors.
func (x *run) nodes(words ...string) ([]string, error) {
	ids, err := x.cluster.Select(x.ctx, words...)
	if err != nil {
		return nil, err
	}

	if i := slices.Index(words, "leader"); i >= 0 {
		x.lastLeader = ids[i]
	}
	return ids, nil
}

// node resolves a node ID or a selector that must select one node.
func (x *run) node(word string) (string, error) {
	ids, err := x.nodes(word)
	if err != nil {
		return "", err
	}
	if len(ids) != 1 {
		return "", fmt.Errorf("%s selects %d nodes, want 1", word, len(ids))
	}
	return ids[0], nil
}
