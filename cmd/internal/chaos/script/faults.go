package script

import (
	"errors"
	"fmt"
	"slices"
	"strings"

	"rsc.io/script"

	"github.com/stavedb/stave/cmd/internal/chaos/cluster"
	"github.com/stavedb/stave/cmd/internal/chaos/faults"
	"github.com/stavedb/stave/cmd/internal/chaos/history"
)

// faultCommands returns a command for each row of the table of faults, and the commands that surround them.
func (x *run) faultCommands() map[string]command {
	commands := map[string]command{
		"nemesis":  action("FAULT [ARGS...] for DURATION", x.nemesis),
		"victim":   action("NODE", x.victim),
		"recover":  plain(func() error { return x.target.Recover(x.ctx) }),
		"writable": action("for DURATION", x.writable),
		"add":      x.forEachNode(x.add),
		"upgrade":  x.forEachNode(func(id string) error { return x.cluster.ReplaceBinary(x.ctx, id, true) }),
		"rollback": x.forEachNode(func(id string) error { return x.cluster.ReplaceBinary(x.ctx, id, false) }),
	}
	for _, f := range faults.Table {
		commands[f.Name] = action(f.Usage(), func(args []string) (step, error) { return x.parseFault(f, args) })
	}
	return commands
}

func (x *run) parseFault(f *faults.Fault, args []string) (step, error) {
	if slices.Contains(args, "victim") && !x.hasVictim {
		return nil, errors.New("the selector victim must come after the command 'victim'")
	}

	call, err := f.Parse(*x.cfg, args)
	if errors.Is(err, faults.ErrUsage) {
		return nil, fmt.Errorf("usage: %s", strings.TrimSpace(f.Name+" "+f.Usage()))
	}
	if err != nil {
		return nil, err
	}
	return func() error { return call.Run(x.ctx, x.target) }, nil
}

// nemesis injects a fault for a while. Without arguments, the seed chooses them.
func (x *run) nemesis(args []string) (step, error) {
	n := len(args)
	if n < 3 || args[n-2] != "for" {
		return nil, script.ErrUsage
	}
	d, err := faults.ParseDuration(args[n-1])
	if err != nil {
		return nil, err
	}
	f, err := faults.Lookup(args[0])
	if err != nil {
		return nil, err
	}

	inject := func() error { return x.injectRandomly(f) }
	if faultArgs := args[1 : n-2]; len(faultArgs) > 0 {
		inject, err = x.parseFault(f, faultArgs)
	} else {
		err = f.CheckSupport(x.cfg)
	}
	if err != nil {
		return nil, err
	}

	return func() error {
		if err := inject(); err != nil {
			return err
		}
		cluster.Sleep(x.ctx, d)
		return x.cluster.Recover()
	}, nil
}

func (x *run) injectRandomly(f *faults.Fault) error {
	args, err := f.DrawArgs(x.cluster, x.target.Rand)
	if err != nil {
		return err
	}
	inject, err := x.parseFault(f, args)
	if err != nil {
		return err
	}
	return inject()
}

func (x *run) victim(args []string) (step, error) {
	if len(args) != 1 {
		return nil, script.ErrUsage
	}

	x.hasVictim = true
	return func() error {
		ids, err := x.cluster.Select(x.ctx, args...)
		if err != nil {
			return err
		}
		if len(ids) > 1 {
			return fmt.Errorf("%s selects %d nodes, want 1", args[0], len(ids))
		}

		ids = append(ids, x.cluster.Nodes()...) // in a simulation, the named machine may not exist yet
		x.cluster.SetVictim(ids[0])
		return nil
	}, x.cfg.CheckSelectors(args...)
}

func (x *run) writable(args []string) (step, error) {
	if len(args) != 2 || args[0] != "for" {
		return nil, script.ErrUsage
	}
	d, err := faults.ParseDuration(args[1])
	return func() error { return history.CheckWritable(x.ctx, x.cluster, x.history, d) }, err
}

// plain returns a command that has no arguments.
func plain(do step) command {
	return action("", func(args []string) (step, error) {
		if len(args) > 0 {
			return nil, script.ErrUsage
		}
		return do, nil
	})
}

// forEachNode returns a command that calls do for each of the given nodes.
func (x *run) forEachNode(do func(id string) error) command {
	return action("NODES", func(args []string) (step, error) {
		return func() error {
			ids, err := x.cluster.Select(x.ctx, args...)
			if err != nil {
				return err
			}
			for _, id := range ids {
				if err := do(id); err != nil {
					return err
				}
			}
			return nil
		}, x.checkNodes(args)
	})
}

func (x *run) add(id string) error {
	args := []string{"cluster", "add", id + "=" + x.cluster.RaftAddr(id)}
	_, errs, code := x.stave(x.cluster.Endpoints(), args)
	if code != 0 {
		return fmt.Errorf("add %s: exit code %d: %s", id, code, errs)
	}
	return nil
}
