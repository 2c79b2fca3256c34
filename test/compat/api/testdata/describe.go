// This file is compiled into package cli of both the release and the checkout, so it can only use names that both have.
// The binary then prints its commands, flags, configuration keys and environment variables as a JSON object.

package cli

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"regexp"
	"slices"
	"strconv"
	"strings"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"github.com/stavedb/stave"
	"github.com/stavedb/stave/cmd/internal/cli/command"
)

type description map[string]string

func init() {
	d := description{}
	root := newRoot(&command.Invocation{})
	d.addCommand(root)
	d.addSettings(root, "-")
	d.addSettings(root, "_")
	d.execute("server")           // reads STAVE_CONFIG, and fails for lack of a directory
	d.execute("database", "list") // reads the variables of a client

	if err := json.NewEncoder(os.Stdout).Encode(d); err != nil {
		panic(err)
	}
	os.Exit(0)
}

func (d description) addCommand(c *cobra.Command) {
	if c.Hidden {
		return
	}

	d[c.CommandPath()] = "command"
	for _, alias := range c.Aliases {
		d[c.Parent().CommandPath()+" "+alias] = "alias of " + c.Name()
	}

	c.LocalFlags().VisitAll(func(f *pflag.Flag) {
		d[c.CommandPath()+" --"+f.Name] = describeValue(f)
		if f.Shorthand != "" {
			d[c.CommandPath()+" -"+f.Shorthand] = "shorthand of --" + f.Name
		}
	})

	for _, sub := range c.Commands() {
		d.addCommand(sub)
	}
}

// computedDefault matches a default that only the flag's help has.
var computedDefault = regexp.MustCompile(`\((?:default:?|0 defaults to) ([^)]*)\)`)

func describeValue(f *pflag.Flag) string {
	value := f.DefValue
	if slices.Contains([]string{"0", "0s", "false", "[]"}, value) { // the zero value of the type
		value = ""
	}

	text := f.Value.Type() + ", default " + value
	if match := computedDefault.FindStringSubmatch(f.Usage); match != nil {
		text += " (" + match[1] + ")"
	}
	if f.NoOptDefVal != "" {
		text += ", without a value " + f.NoOptDefVal
	}
	return text
}

// addSettings offers the server a configuration file with a key for each flag, and adds the keys that take effect.
func (d description) addSettings(root *cobra.Command, separator string) {
	keyOf := func(f *pflag.Flag) string { return strings.ReplaceAll(f.Name, "-", separator) }

	file := "no_such_key = 1\n" // stops the server after it has read its settings
	serverFlagsOf(root).VisitAll(func(f *pflag.Flag) {
		value := "1"
		if f.Value.Type() == "duration" {
			value = "1s"
		}
		file += fmt.Sprintf("%s = %q\n", keyOf(f), value)
	})
	if err := os.WriteFile("stave.toml", []byte(file), 0o600); err != nil {
		panic(err)
	}

	executed, complaints := d.execute("server", "--config", "stave.toml")
	serverFlagsOf(executed).VisitAll(func(f *pflag.Flag) {
		isRejected := strings.Contains(complaints, strconv.Quote(keyOf(f)))
		if f.Value.String() != f.DefValue && !isRejected {
			d[keyOf(f)] = "configuration key"
		}
	})
}

func serverFlagsOf(root *cobra.Command) *pflag.FlagSet {
	server, _, err := root.Find([]string{"server"})
	if err != nil {
		panic(err)
	}
	return server.LocalNonPersistentFlags()
}

// execute runs a command that can neither connect nor start a node, and adds the variables that it reads. It returns
// the command tree and the error output.
func (d description) execute(args ...string) (*cobra.Command, string) {
	var stderr strings.Builder
	inv := &command.Invocation{
		Stdout: io.Discard,
		Stderr: &stderr,
		LookupEnv: func(name string) (string, bool) {
			d[name] = "environment variable"
			return "", false
		},
		Dial:  func(context.Context, string) (net.Conn, error) { return nil, errors.ErrUnsupported },
		Start: func(context.Context, stave.Config) (*stave.Server, error) { return nil, errors.ErrUnsupported },
	}

	ctx, cancel := context.WithCancel(context.Background())
	cancel()
	root := newRoot(inv)
	inv.Execute(ctx, root, args)
	return root, stderr.String()
}
