package cli

import (
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"
)

// offlineCommands lists the commands that do not use the global connection flags. The server
// command has its own certificate flags.
var offlineCommands = []string{
	"cert ca", "cert client", "cert node", "completion", "dev", "server", "snapshot inspect", "snapshot list",
	"snapshot verify", "version",
}

// readCommands lists the commands that use --consistency and --max-age.
var readCommands = []string{
	"access list", "bench", "bucket list", "cluster status", "database get", "database list", "export", "kv get",
	"kv list", "lake get", "layout",
	"partition get", "partition list", "rebalance plan", "rebalance status", "route", "session list", "snapshot save",
	"table get", "table list",
	"tablet list", "tablet snapshots", "zookeeper get", "zookeeper list",
}

// usesGlobalFlag reports whether a global flag has an effect on a command.
func usesGlobalFlag(c *cobra.Command, flag string) bool {
	name := strings.TrimPrefix(c.CommandPath(), "stave ")
	switch {
	case c.HasSubCommands(), name == "help": // these commands only print usage
		return true
	case flag == "output": // --output also controls the format of errors
		return true
	case flag == "timeout" && name == "snapshot list":
		return true
	case slices.Contains(offlineCommands, name), c.Flags().Changed("data-dir"):
		return false
	case flag == "consistency", flag == "max-age":
		return slices.Contains(readCommands, name)
	}
	return true
}

// checkGlobalFlags rejects a global flag that the command would ignore.
func checkGlobalFlags(c *cobra.Command) (err error) {
	c.Root().PersistentFlags().VisitAll(func(f *pflag.Flag) {
		if err != nil || !f.Changed || usesGlobalFlag(c, f.Name) {
			return
		}
		detail := ""
		switch {
		case c.Parent().Name() == "cert" && f.Name == "certs-dir":
			detail = ": use --dir to choose the output directory"
		case c.Name() == "save":
			detail = " with --data-dir"
		}
		err = usagef("--%s does not apply to '%s'%s", f.Name, c.CommandPath(), detail)
	})
	return err
}

// checkDurations rejects a duration flag that is negative or shorter than a millisecond, except for 0. The
// API has a resolution of one millisecond, so a shorter duration would become 0, which often selects a
// default.
func checkDurations(flags *pflag.FlagSet) (err error) {
	flags.Visit(func(f *pflag.Flag) {
		if err != nil || f.Value.Type() != "duration" {
			return
		}
		switch d, _ := time.ParseDuration(f.Value.String()); { // the flag has parsed the value
		case d < 0:
			err = usagef("invalid --%s %s: must not be negative", f.Name, d)
		case d > 0 && d < time.Millisecond:
			err = usagef("invalid --%s %s: durations have a resolution of 1ms", f.Name, d)
		}
	})
	return err
}
