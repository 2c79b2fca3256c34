package command

import (
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"github.com/stavedb/stave/internal/flagvalue"
)

func (inv *Invocation) defineGlobalFlags(f *pflag.FlagSet) {
	inv.output = outputTable
	f.VarP(&inv.output, "output", "o", "output format: table or json")
	f.StringSliceVar(&inv.Endpoints, "endpoints", nil,
		"comma-separated gRPC endpoints, as HOST:PORT (env STAVE_ENDPOINTS, default "+DefaultEndpoint+")")
	inv.certs.Define(func(target *string, name, usage string) { f.StringVar(target, name, "", usage) })
	f.StringVar(&inv.tokenFile, "token-file", "",
		"authenticate with the token in this file instead of a certificate; "+
			"requires ca.crt (env STAVE_TOKEN holds the token itself)")
	f.DurationVar(&inv.Timeout, "timeout", inv.BuiltinTimeout(defaultTimeout),
		"timeout for a request, including retries (0 disables it); "+
			"unless this flag is set, fail after 3s if no node is reachable")
	f.Var(&inv.consistency, "consistency", "read consistency: linearizable, stale or at-least:REV[@INCARNATION]")
	f.DurationVar(&inv.maxAge, "max-age", 0, "maximum staleness allowed for stale reads (implies --consistency stale)")
}

// applyGlobalFlags runs after the command line has been parsed, and before any command.
func (inv *Invocation) applyGlobalFlags(c *cobra.Command, _ []string) error {
	inv.parsed = true
	inv.timeoutGiven = c.Flags().Changed("timeout")
	if err := checkGlobalFlags(c); err != nil {
		return err
	}
	if err := checkEnvironment(c, inv.Environ); err != nil {
		return err
	}
	if err := checkDurations(c.Flags()); err != nil {
		return err
	}
	if err := checkPaths(c.Flags()); err != nil {
		return err
	}

	if !c.Flags().Changed("max-age") {
		return nil
	}
	return inv.consistency.limitAge(inv.maxAge)
}

// The annotations of a command state which global flags it uses. Without any, it uses all of them except
// --consistency and --max-age.
const (
	readAnnotation    = "reads-cluster"
	offlineAnnotation = "works-offline"
)

// ReadsCluster returns the annotations of a command that also uses --consistency and --max-age.
func ReadsCluster() map[string]string { return map[string]string{readAnnotation: ""} }

// WorksOffline returns the annotations of a command that is not a client of a cluster. It only uses --output and
// the listed global flags.
func WorksOffline(flags ...string) map[string]string {
	return map[string]string{offlineAnnotation: strings.Join(flags, " ")}
}

// usesGlobalFlag reports whether a global flag has an effect on a command.
func usesGlobalFlag(c *cobra.Command, flag string) bool {
	offlineFlags, offline := c.Annotations[offlineAnnotation]
	_, reads := c.Annotations[readAnnotation]
	switch {
	case c.HasSubCommands(), c.Name() == "help": // these commands only print usage
		return true
	case flag == "output": // --output also controls the format of errors
		return true
	case offline:
		return slices.Contains(strings.Fields(offlineFlags), flag)
	case c.Flags().Changed("data-dir"): // the directory takes the place of the cluster
		return false
	case flag == "consistency", flag == "max-age":
		return reads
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
		err = Usagef("--%s does not apply to '%s'%s", f.Name, c.CommandPath(), detail)
	})
	return err
}

// checkPaths applies flagvalue.CheckHome to the flags that name a file or a directory. Keys and comments may start with ~.
func checkPaths(flags *pflag.FlagSet) (err error) {
	pathWords := []string{"dir", "file", "tls", "save", "binary"}
	isPathWord := func(word string) bool { return slices.Contains(pathWords, word) }
	flags.Visit(func(f *pflag.Flag) {
		isPath := slices.ContainsFunc(strings.Split(f.Name, "-"), isPathWord)
		if err == nil && isPath {
			err = flagvalue.CheckHome(f.Name, f.Value.String())
		}
	})
	if err != nil {
		return Usagef("%v", err)
	}
	return nil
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
			err = Usagef("invalid --%s %s: must not be negative", f.Name, d)
		case d > 0 && d < time.Millisecond:
			err = Usagef("invalid --%s %s: durations have a resolution of 1ms", f.Name, d)
		}
	})
	return err
}
