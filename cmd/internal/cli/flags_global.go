package cli

import (
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"
)

func (a *app) defineGlobalFlags(f *pflag.FlagSet) {
	a.output = outputTable
	f.VarP(&a.output, "output", "o", "output format: table or json")
	f.StringSliceVar(&a.endpoints, "endpoints", nil,
		"comma-separated gRPC endpoints, as HOST:PORT (env STAVE_ENDPOINTS, default "+defaultEndpoint+")")
	a.certs.define(f)
	f.StringVar(&a.tokenFile, "token-file", "",
		"authenticate with the token in this file instead of a certificate; "+
			"requires ca.crt (env STAVE_TOKEN holds the token itself)")
	f.DurationVar(&a.timeout, "timeout", defaultTimeout,
		"timeout for a request, including retries (0 disables it); "+
			"unless this flag is set, fail after 3s if no node is reachable")
	f.Var(&a.consistency, "consistency", "read consistency: linearizable, stale or at-least:REV[@INCARNATION]")
	f.DurationVar(&a.maxAge, "max-age", 0, "maximum staleness allowed for stale reads (implies --consistency stale)")
}

// applyGlobalFlags runs after the command line has been parsed, and before any command.
func (a *app) applyGlobalFlags(c *cobra.Command, _ []string) error {
	a.parsed = true
	a.timeoutGiven = c.Flags().Changed("timeout")
	if err := checkGlobalFlags(c); err != nil {
		return err
	}
	if err := checkDurations(c.Flags()); err != nil {
		return err
	}

	if !c.Flags().Changed("max-age") {
		return nil
	}
	return a.consistency.limitAge(a.maxAge)
}

// The annotations of a command state which global flags it uses. Without any, it uses all of them except
// --consistency and --max-age.
const (
	readAnnotation    = "reads-cluster"
	offlineAnnotation = "works-offline"
)

// readsCluster returns the annotations of a command that also uses --consistency and --max-age.
func readsCluster() map[string]string { return map[string]string{readAnnotation: ""} }

// worksOffline returns the annotations of a command that is not a client of a cluster. It only uses --output and
// the listed global flags.
func worksOffline(flags ...string) map[string]string {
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
