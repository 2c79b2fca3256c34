package script

import (
	"fmt"
	"slices"
	"strconv"
	"strings"
	"time"

	"rsc.io/script"

	"github.com/stavedb/stave/cmd/internal/chaos/cluster"
)

// faultCommands returns the commands that inject or clear faults.
func (x *run) faultCommands() map[string]command {
	all := func(do func(ids ...string) error) command {
		return action("NODES", func(args []string) (step, error) { return x.withNodes(args, do) })
	}
	disk := func(mode cluster.DiskMode) command {
		return all(func(ids ...string) error { return x.cluster.Disk(mode, ids...) })
	}

	return map[string]command{
		"start":      all(func(ids ...string) error { return x.cluster.Start(ids...) }),
		"stop":       all(func(ids ...string) error { return x.cluster.Stop(x.ctx, ids...) }),
		"kill":       all(func(ids ...string) error { return x.cluster.Kill(ids...) }),
		"power-loss": all(func(ids ...string) error { return x.cluster.PowerLoss(ids...) }),
		"pause":      all(func(ids ...string) error { return x.cluster.Pause(ids...) }),
		"resume":     all(func(ids ...string) error { return x.cluster.Resume(ids...) }),
		"disk-full":  disk(cluster.DiskFull),
		"disk-ro":    disk(cluster.DiskReadOnly),
		"disk-stall": disk(cluster.DiskStall),
		"disk-heal":  disk(cluster.DiskHealthy),
		"reset":      all(each(func(id string) error { return x.cluster.Reset(id) })),
		"reject":     all(each(func(id string) error { return x.cluster.Reject(id) })),
		"bridge":     all(each(func(id string) error { return x.cluster.Bridge(id) })),
		"add":        all(each(x.add)),
		"upgrade":    all(each(func(id string) error { return x.cluster.ReplaceBinary(x.ctx, id, true) })),
		"rollback":   all(each(func(id string) error { return x.cluster.ReplaceBinary(x.ctx, id, false) })),
		"slow": x.timed(parsePositiveDuration, func(id string, d time.Duration) error {
			return x.cluster.Slow(id, d)
		}),
		"flap": x.timed(parsePositiveDuration, func(id string, d time.Duration) error {
			return x.cluster.Flap(id, d)
		}),
		"clock-jump": x.timed(parseDuration, func(id string, d time.Duration) error { return x.cluster.ClockJump(d, id) }),
		"heal":       plain(func() error { return x.cluster.Heal() }),
		"nemesis":    action("NAME for DURATION", x.nemesis),
		"partition":  action("NODES | NODES [| NODES...]", x.partition),
		"cut":        action("FROM TO", x.cut),
		"isolate":    action("[-clients] NODES", x.isolate),
		"one-way":    action("inbound|outbound NODE", x.oneWay),
		"drop":       action("PERCENT%", x.drop),
		"throttle":   action("NODES RATE", x.throttle),
		"dns":        action("slow | failing | changing NODES", x.dns),
	}
}

// withNodes returns a step that resolves the given nodes and passes them to do.
func (x *run) withNodes(words []string, do func(ids ...string) error) (step, error) {
	if err := x.checkNodes(words); err != nil {
		return nil, err
	}

	return func() error {
		ids, err := x.nodes(words...)
		if err != nil {
			return err
		}
		return do(ids...)
	}, nil
}

func each(do func(id string) error) func(ids ...string) error {
	return func(ids ...string) error {
		for _, id := range ids {
			if err := do(id); err != nil {
				return err
			}
		}
		return nil
	}
}

// timed returns a command with the arguments "NODES DURATION".
func (x *run) timed(parse func(string) (time.Duration, error), do func(string, time.Duration) error) command {
	return action("NODES DURATION", func(args []string) (step, error) {
		if len(args) < 2 {
			return nil, script.ErrUsage
		}
		d, err := parse(args[len(args)-1])
		if err != nil {
			return nil, err
		}
		return x.withNodes(args[:len(args)-1], each(func(id string) error { return do(id, d) }))
	})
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

func (x *run) nemesis(args []string) (step, error) {
	if len(args) != 3 || args[1] != "for" {
		return nil, script.ErrUsage
	}

	d, err := parsePositiveDuration(args[2])
	if err != nil {
		return nil, err
	}
	if err := cluster.CheckNemesis(args[0], x.cfg.Nodes); err != nil {
		return nil, err
	}

	return func() error {
		if err := x.cluster.Nemesis(x.ctx, args[0], x.rand); err != nil {
			return err
		}
		cluster.Sleep(x.ctx, d)
		return x.cluster.Recover()
	}, nil
}

func (x *run) partition(args []string) (step, error) {
	var words [][]string
	for group := range strings.SplitSeq(strings.Join(args, " "), "|") {
		if err := x.checkNodes(strings.Fields(group)); err != nil {
			return nil, err
		}
		for w := range strings.FieldsSeq(group) {
			if slices.Contains(slices.Concat(words...), w) {
				return nil, fmt.Errorf("%s is in more than one group", w)
			}
		}
		words = append(words, strings.Fields(group))
	}

	if len(words) < 2 {
		return nil, script.ErrUsage
	}

	return func() (err error) {
		groups := make([][]string, len(words))
		for i := range words {
			groups[i], err = x.nodes(words[i]...)
			if err != nil {
				return err
			}
		}
		return x.cluster.Partition(groups...)
	}, nil
}

func (x *run) cut(args []string) (step, error) {
	if len(args) != 2 {
		return nil, script.ErrUsage
	}
	if args[0] == args[1] {
		return nil, fmt.Errorf("FROM and TO are both %s, want different hosts", args[0])
	}

	others := []string{cluster.ClientHost, cluster.ArchiveHost}
	allowed := slices.Concat(x.cfg.NodeIDs(), x.cfg.TabletIDs(), others, cluster.Selectors)
	if err := checkWords("host", args, allowed); err != nil {
		return nil, err
	}

	return func() (err error) {
		hosts := slices.Clone(args)
		for i, h := range hosts {
			if slices.Contains(others, h) {
				continue
			}
			hosts[i], err = x.node(h)
			if err != nil {
				return err
			}
		}
		return x.cluster.Cut(hosts[0], hosts[1])
	}, nil
}

func (x *run) isolate(args []string) (step, error) {
	clients := len(args) > 0 && args[0] == "-clients"
	if clients {
		args = args[1:]
	}
	return x.withNodes(args, each(func(id string) error { return x.cluster.Isolate(id, clients) }))
}

func (x *run) oneWay(args []string) (step, error) {
	if len(args) != 2 {
		return nil, script.ErrUsage
	}
	if args[0] != "inbound" && args[0] != "outbound" {
		return nil, script.ErrUsage
	}
	return x.withNodes(args[1:], each(func(id string) error { return x.cluster.OneWay(id, args[0] == "inbound") }))
}

func (x *run) dns(args []string) (step, error) {
	switch {
	case len(args) == 1 && (args[0] == "slow" || args[0] == "failing"):
		return func() error { return x.cluster.BreakDNS(cluster.DNSMode(args[0])) }, nil
	case len(args) > 1 && args[0] == "changing":
		return x.withNodes(args[1:], each(func(id string) error { return x.cluster.Misdirect(id) }))
	}
	return nil, script.ErrUsage
}

func (x *run) drop(args []string) (step, error) {
	if len(args) != 1 {
		return nil, script.ErrUsage
	}
	n, err := strconv.Atoi(strings.TrimSuffix(args[0], "%"))
	if err != nil || n < 1 || n > 90 {
		return nil, fmt.Errorf("loss rate %q: want 1%% to 90%%", args[0])
	}
	return func() error { return x.cluster.Drop(n, x.Seed) }, nil
}

func (x *run) throttle(args []string) (step, error) {
	if len(args) < 2 {
		return nil, script.ErrUsage
	}
	rate := args[len(args)-1]
	for unit, bits := range map[string]int64{"kbit": 1e3, "mbit": 1e6} {
		number, ok := strings.CutSuffix(rate, unit)
		if n, err := strconv.ParseInt(number, 10, 32); ok && err == nil && n*bits >= 16e3 {
			return x.withNodes(args[:len(args)-1], each(func(id string) error { return x.cluster.Throttle(id, n*bits) }))
		}
	}
	return nil, fmt.Errorf("rate %q: want a value such as 500kbit or 2mbit, and at least 16kbit", rate)
}

func (x *run) add(id string) error {
	args := []string{"cluster", "add", id + "=" + x.cluster.RaftAddr(id)}
	_, errs, code := x.stave(x.cluster.Endpoints(), args)
	if code != 0 {
		return fmt.Errorf("add %s: exit code %d: %s", id, code, errs)
	}
	return nil
}
