package script

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"time"

	"rsc.io/script"

	"github.com/stavedb/stave/cmd/internal/chaos/cluster"
	"github.com/stavedb/stave/cmd/internal/chaos/faults"
	"github.com/stavedb/stave/cmd/internal/chaos/history"
	"github.com/stavedb/stave/cmd/internal/cli"
)

// clusterCommands returns the commands that create a cluster, use it and check its history.
func (x *run) clusterCommands() map[string]command {
	return map[string]command{
		"cluster": action(clusterUsage, x.parseCluster).in(beforeCluster),
		"stave": x.cli("SUBCOMMAND ARGS...", nil, func(args []string) ([]string, []string, error) {
			return x.cluster.Endpoints(), args, nil
		}),
		"via":        x.cli("NODE SUBCOMMAND ARGS...", x.checkNodes, x.viaArgs),
		"as":         x.cli("NAME SUBCOMMAND ARGS...", nil, x.asArgs),
		"code":       action("N", x.wantCode),
		"writers":    x.writersCommand(),
		"load":       action("WORKLOAD=CALLERS...", x.parseLoad),
		"await":      action("CONDITION [N] [within DURATION]", x.await),
		"max-outage": action("DURATION", x.maxOutage),
		"check":      action("[PROPERTY...] [effective FAULT...]", x.check),
		"effective":  action("FAULT...", x.effective).in(afterCheck),
	}
}

// stave runs one command line in this process, and returns its output and exit code.
func (x *run) stave(endpoints, args []string) (stdout, stderr string, code int) {
	env := map[string]string{
		"STAVE_ENDPOINTS": strings.Join(endpoints, ","), "STAVE_CERTS_DIR": x.cluster.CertsDir(cluster.ClientHost),
		"GOGC": "", // prevents the command from changing the GC options of this process
	}
	var out, errs bytes.Buffer
	code = cli.Run(x.ctx, cli.Process{
		Stdin: strings.NewReader(""), Stdout: &out, Stderr: &errs, Dial: x.cluster.Dial,
		LookupEnv: func(k string) (string, bool) {
			v, ok := env[k]
			return v, ok
		},
	}, args)
	return out.String(), errs.String(), code
}

func (x *run) viaArgs(args []string) ([]string, []string, error) {
	id, err := x.node(args[0])
	return []string{x.cluster.APIAddr(id)}, args[1:], err
}

func (x *run) asArgs(args []string) ([]string, []string, error) {
	dir, err := x.cluster.Principal(args[0])
	return x.cluster.Endpoints(), append(slices.Clone(args[1:]), "--certs-dir", dir), err
}

// cli returns a command that runs the stave CLI. If checkFirst is not nil, it validates the first
// argument. The resolve function returns the endpoints and the arguments for the CLI.
func (x *run) cli(
	usage string, checkFirst func([]string) error, resolve func([]string) ([]string, []string, error),
) command {
	parse := func(args []string) (starter, error) {
		if len(args) < len(strings.Fields(usage))-1 {
			return nil, script.ErrUsage
		}
		if checkFirst != nil {
			if err := checkFirst(args[:1]); err != nil {
				return nil, err
			}
		}

		return func(*script.State) (script.WaitFunc, error) {
			endpoints, args, err := resolve(args)
			if err != nil {
				return nil, err
			}
			out, errs, code := x.stave(endpoints, args)
			x.exitCode = code
			if code != 0 {
				err = fmt.Errorf("exit code %d: %s", code, strings.TrimSpace(errs))
			}
			return func(*script.State) (string, string, error) { return out, errs, err }, nil
		}, nil
	}
	return command{CmdUsage: script.CmdUsage{Args: usage}, phase: beforeCheck, parse: parse}
}

func (x *run) wantCode(args []string) (step, error) {
	if len(args) != 1 {
		return nil, script.ErrUsage
	}

	want, err := strconv.Atoi(args[0])
	if err != nil {
		return nil, script.ErrUsage
	}

	return func() error {
		if x.exitCode != want {
			return fmt.Errorf("exit code %d, want %d", x.exitCode, want)
		}
		return nil
	}, nil
}

var conditions = []string{
	"leader", "new-leader", "ready", "equal", "installed", "stalled", "calls", "tablets", "isr", "delayed",
	"caught-up", "settled",
}

func (x *run) await(args []string) (do step, err error) {
	within := 30 * time.Second
	want := int64(1)
	if n := len(args); n >= 2 && args[n-2] == "within" {
		within, err = faults.ParseDuration(args[n-1])
		if err != nil {
			return nil, err
		}
		args = args[:n-2]
	}
	if len(args) == 2 {
		want, err = strconv.ParseInt(args[1], 10, 64)
	}
	if len(args) == 0 || len(args) > 2 || err != nil {
		return nil, script.ErrUsage
	}
	if err := checkWords("condition", args[:1], conditions); err != nil {
		return nil, err
	}

	return func() error {
		switch args[0] {
		case "caught-up":
			return x.target.AwaitCaughtUp(x.ctx)
		case "settled":
			return x.target.AwaitSettled(x.ctx)
		case "tablets":
			return history.AwaitTablets(x.ctx, x.cluster, within)
		case "installed":
			if err := x.cluster.CheckSnapshots(); err != nil {
				return err
			}
		case "isr":
			return history.AwaitISR(x.ctx, x.cluster, int(want), within)
		}
		return cluster.Until(x.ctx, within, x.condition(args[0], want))
	}, nil
}

// condition returns a function that describes what is missing, or returns "" once the named
// condition is met.
func (x *run) condition(name string, want int64) func(context.Context) string {
	counted := func(what string, count func() int64) func(context.Context) string {
		return func(context.Context) string {
			if n := count(); n < want {
				return fmt.Sprintf("%d %s", n, what)
			}
			return ""
		}
	}

	calls := x.history.Len()
	return map[string]func(context.Context) string{
		"leader":     func(ctx context.Context) string { return x.checkLeader(ctx, "") },
		"new-leader": func(ctx context.Context) string { return x.checkLeader(ctx, x.cluster.SelectedLeader()) },
		"ready":      x.tryWrite,
		"equal":      x.cluster.Difference,
		"installed":  counted("snapshots installed", func() int64 { return x.cluster.Meters().Installed }),
		"stalled":    counted("writes stalled", func() int64 { return x.cluster.Meters().Stalled }),
		"calls":      counted("calls", func() int64 { return int64(x.history.Len() - calls) }),
		"delayed":    counted("buckets with a delayed ISR change", x.delayedBuckets),
	}[name]
}

// checkLeader returns "" if there is a leader and it is not the given previous leader. Otherwise, it
// returns a description of the current leader.
func (x *run) checkLeader(ctx context.Context, last string) string {
	if l := x.cluster.Leader(ctx); l == "" || l == last {
		return "leader " + l
	}
	return ""
}

// tryWrite attempts a write and returns the error message, or "" if the write succeeds.
func (x *run) tryWrite(ctx context.Context) string {
	cl, err := x.cluster.Client(nil)
	if err != nil {
		return err.Error()
	}
	defer func() { _ = cl.Close() }()

	if err := history.Touch(ctx, cl); err != nil {
		return err.Error()
	}
	return ""
}

func (x *run) maxOutage(args []string) (step, error) {
	if len(args) != 1 {
		return nil, script.ErrUsage
	}
	d, err := faults.ParseDuration(args[0])
	return func() error {
		x.history.MaxOutage = d
		return nil
	}, err
}

func (x *run) check(args []string) (step, error) {
	x.checked = true
	if x.background > 0 {
		return nil, errors.New("a command is still running in the background; add 'wait'")
	}

	words := args
	effects := []string{}
	if i := slices.Index(args, "effective"); i >= 0 {
		words = args[:i]
		effects = args[i+1:]
	}

	if err := checkWords("property", words, history.Properties); err != nil {
		return nil, err
	}
	if err := faults.CheckEffects(effects); err != nil {
		return nil, err
	}

	return func() error {
		x.finish()
		return errors.Join(x.report.RequireProperties(words...), x.report.RequireEffects(effects...))
	}, nil
}

func (x *run) effective(args []string) (step, error) {
	if len(args) == 0 {
		return nil, script.ErrUsage
	}
	return func() error { return x.report.RequireEffects(args...) }, faults.CheckEffects(args)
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
