// Package faults has the table of all faults, and the scheduler that draws from it.
//
// A fault is one row of [Table]: its name, its parameters, the features that it needs, its weights, and its
// action. A script calls a row by name. The [Scheduler] draws rows and their arguments at random, and turns
// them into lines of a script, so a random run can be repeated and edited like any other.
//
// To add a fault, add a row in table.go, and write its action. Scripts, the scheduler, --nemesis and the
// reference page then know it.
package faults

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"time"

	"github.com/stavedb/stave/cmd/internal/chaos/cluster"
	"github.com/stavedb/stave/cmd/internal/chaos/history"
)

// Fault is one kind of fault, or an action that clears one.
type Fault struct {
	Name string
	// Help describes the fault in one or two sentences of Markdown.
	Help string
	// Needs lists the features that a cluster must have.
	Needs []cluster.Feature

	params []param
	weight weights
	// mayFail is set if the action needs a cluster that responds. A random run then ignores its error.
	mayFail bool
	do      action
}

type features = []cluster.Feature

// action injects a fault. It returns an error that wraps cluster.ErrUnsupported if the backend cannot.
type action func(ctx context.Context, t *Target, a args) error

// pool is a set of faults that the scheduler draws from for one purpose.
type pool uint8

const (
	onNodes   pool = iota // affects nodes
	onTablets             // affects tablet servers
	asTrial               // starts in a healthy cluster, and checks for progress while it lasts
	asMistake             // starts in a healthy cluster, and leaves one behind
	pools
)

// weights has the relative frequency of a fault in each pool. Only scripts can call a fault without any.
type weights [pools]int

// args has the arguments of a call. The parameters of the fault determine which fields are set.
type args struct {
	// groups has one element for each parameter that names hosts, or for each side of a partition. They are
	// selectors until the call runs.
	groups    [][]string
	durations []time.Duration
	rate      int64 // bits per second
	percent   int
	number    int
	word      string
	flag      bool
}

// hosts returns the hosts of a fault that has one such parameter.
func (a args) hosts() []string { return a.groups[0] }

// host is like hosts for a parameter that names exactly one.
func (a args) host() string { return a.groups[0][0] }

// Lookup returns the fault with the given name.
func Lookup(name string) (*Fault, error) {
	i := slices.IndexFunc(Table, func(f *Fault) bool { return f.Name == name })
	if i < 0 {
		return nil, fmt.Errorf("unknown fault %q; 'stave-chaos faults' lists them", name)
	}
	return Table[i], nil
}

// Usage returns the syntax of the fault's arguments.
func (f *Fault) Usage() string {
	var words []string
	for _, p := range f.params {
		words = append(words, p.usage)
	}
	return strings.Join(words, " ")
}

// SelectorHelp explains the words in the syntax of faults that stand for hosts.
const SelectorHelp = `NODES is a list of node IDs (n1, n2, ...) or selectors: leader, follower, followers, majority, all, down,
victim or last. TABLETS is a list of tablet servers (t0, t1, ...), or tablets. HOSTS can contain both.`

// DescribeNeeds lists the features that the fault needs.
func (f *Fault) DescribeNeeds() string {
	var names []string
	for _, feature := range f.Needs {
		names = append(names, string(feature))
	}
	return strings.Join(names, " and ")
}

// IsRandom reports whether the scheduler can draw the fault.
func (f *Fault) IsRandom() bool { return f.weight != weights{} }

// CheckSupport returns an error that wraps cluster.ErrUnsupported if a cluster, or its configuration, lacks
// a feature that the fault needs.
func (f *Fault) CheckSupport(c interface{ Supports(cluster.Feature) error }) error {
	for _, feature := range f.Needs {
		if err := c.Supports(feature); err != nil {
			return err
		}
	}
	return nil
}

// ErrUsage indicates that a call has too many or too few arguments.
var ErrUsage = errors.New("wrong number of arguments")

// Call is a fault with valid arguments.
type Call struct {
	fault *Fault
	args  args
}

// Parse validates the arguments of a fault for a cluster with the given configuration.
func (f *Fault) Parse(cfg cluster.Config, words []string) (*Call, error) {
	if err := f.CheckSupport(cfg); err != nil {
		return nil, err
	}

	call := &Call{fault: f}
	for i, p := range f.params {
		n := p.count(words, len(f.params)-i-1)
		if n < 0 {
			return nil, ErrUsage
		}
		if err := p.parse(cfg, words[:n], &call.args); err != nil {
			return nil, err
		}
		words = words[n:]
	}

	if len(words) > 0 {
		return nil, ErrUsage
	}
	return call, nil
}

// Run resolves the call's selectors, and injects the fault.
func (c *Call) Run(ctx context.Context, t *Target) error {
	resolved := c.args
	resolved.groups = nil
	for _, selectors := range c.args.groups {
		hosts, err := t.selectHosts(ctx, selectors)
		if err != nil {
			return err
		}
		resolved.groups = append(resolved.groups, hosts)
	}

	name := c.fault.Name
	events := t.Cluster.EventCount()
	count := t.Cluster.Counts()[name]
	err := c.fault.do(ctx, t, resolved)

	// Unless its name has a stricter meaning, a fault has taken effect if it has done anything to the cluster.
	hasActed := t.Cluster.EventCount() > events
	countsItself := slices.Contains(history.Effects, name) || t.Cluster.Counts()[name] > count
	if hasActed && !countsItself {
		t.Cluster.Count(name)
	}
	return err
}

// CheckEffects returns an error unless each name is that of a fault or of another effect.
func CheckEffects(names []string) error {
	for _, name := range names {
		if _, err := Lookup(name); err != nil && !slices.Contains(history.Effects, name) {
			return fmt.Errorf("unknown fault %q, want one that 'stave-chaos faults' lists, or one of: %s",
				name, strings.Join(OtherEffects(), " "))
		}
	}
	return nil
}

// OtherEffects returns the effects that a script can require, apart from the names of faults.
func OtherEffects() []string {
	return slices.DeleteFunc(slices.Clone(history.Effects), func(name string) bool {
		_, err := Lookup(name)
		return err == nil
	})
}

// DrawArgs returns random arguments that affect one node or tablet server of a healthy cluster.
func (f *Fault) DrawArgs(c *cluster.Cluster, r *rand.Rand) ([]string, error) {
	d := &draw{cluster: c, rand: r, pool: onNodes}
	d.victim = d.anyOf(c.Nodes())
	d.victimWord = d.victim
	d.lossy = d.anyOf(c.Tablets())
	if f.weight[onNodes] == 0 && f.weight[onTablets] > 0 {
		d.pool = onTablets
	}

	words, ok := f.drawArgs(d)
	if !ok {
		return nil, fmt.Errorf("%s applies to no host of this cluster", f.Name)
	}
	return words, nil
}

// drawArgs returns false if the fault does not apply to the cluster as it is now.
func (f *Fault) drawArgs(d *draw) (words []string, ok bool) {
	for _, p := range f.params {
		drawn := p.draw(d)
		if len(drawn) == 0 && p.arity != optional {
			return nil, false
		}
		words = append(words, drawn...)
	}
	return words, true
}
