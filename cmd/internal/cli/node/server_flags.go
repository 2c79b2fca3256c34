package node

import (
	"errors"
	"flag"
	"fmt"
	"strings"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"github.com/stavedb/stave/cmd/internal/cli/command"
	"github.com/stavedb/stave/staveflag"
)

// flagTopic is a group of flags that the help lists under one title.
type flagTopic struct {
	title string
	flags *pflag.FlagSet
}

// bridgedValue sets a flag through its standard set, which has to know that it is on the command line.
type bridgedValue struct {
	pflag.Value
	set  *flag.FlagSet
	name string
}

func (v bridgedValue) Set(text string) error { return v.set.Set(v.name, text) }

// bridgeFlags adds the flags of a standard set to those of a command, and returns them by topic.
func bridgeFlags(set *flag.FlagSet, topics []staveflag.Topic, all *pflag.FlagSet) (bridged []flagTopic) {
	for _, topic := range topics {
		flags := pflag.NewFlagSet(topic.Title, pflag.ContinueOnError)
		flags.SortFlags = false
		for _, name := range topic.Flags {
			f := pflag.PFlagFromGoFlag(set.Lookup(name))
			f.Value = bridgedValue{Value: f.Value, set: set, name: name}
			flags.AddFlag(f)
		}
		all.AddFlagSet(flags)
		bridged = append(bridged, flagTopic{title: topic.Title, flags: flags})
	}
	return bridged
}

// serverUsage returns the part of the help that follows the description. It omits the global flags that a
// server rejects.
func serverUsage(c *cobra.Command, topics []flagTopic) string {
	var b strings.Builder
	fmt.Fprintf(&b, "Usage:\n  %s\n\nExamples:\n%s\n", c.UseLine(), c.Example)
	for _, topic := range topics {
		fmt.Fprintf(&b, "\n%s:\n%s", topic.title, topic.flags.FlagUsages())
	}

	global := pflag.NewFlagSet("global", pflag.ContinueOnError)
	global.AddFlag(c.Flag("output"))
	fmt.Fprintf(&b, "\nGlobal Flags:\n%s", global.FlagUsages())
	return b.String()
}

// standaloneID is the ID of a node that is started without any cluster flags. It differs from
// typical member IDs. If an operator forgets the flags when starting a cluster member, the node
// therefore rejects the member's data directory.
const standaloneID = "default"

// completeMembership gives a standalone node its ID and ports, and returns an error if any other node lacks them.
func completeMembership(set *flag.FlagSet) error {
	isEmpty := func(name string) bool { return set.Lookup(name).Value.String() == "" }
	isStandalone := isEmpty("id") && isEmpty("initial-cluster") && isEmpty("join")

	var errs []error
	if !isStandalone && isEmpty("initial-cluster") {
		errs = append(errs, set.Set("require-existing", "true"))
	}
	for _, required := range []struct{ name, standalone string }{
		{name: "id", standalone: standaloneID},
		{name: "data-dir"},
		{name: "raft-addr", standalone: "127.0.0.1:7601"},
		{name: "api-addr", standalone: command.DefaultEndpoint},
		{name: "http-addr", standalone: "127.0.0.1:7501"},
	} {
		switch {
		case !isEmpty(required.name):
		case isStandalone && required.standalone != "":
			errs = append(errs, set.Set(required.name, required.standalone))
		default:
			errs = append(errs, fmt.Errorf("--%s is required", required.name))
		}
	}

	if err := errors.Join(errs...); err != nil {
		return command.Usagef("%s", strings.ReplaceAll(err.Error(), "\n", "; "))
	}
	return nil
}
