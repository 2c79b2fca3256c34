package command

import (
	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"github.com/stavedb/stave/internal/flagvalue"
)

// checkEnvironment rejects a variable that resembles one that the command reads.
func checkEnvironment(c *cobra.Command, environ []string) error {
	server, _, _ := c.Root().Find([]string{"server"}) // the command exists
	serverVariables := variablesOf(server.LocalNonPersistentFlags())

	var read []string
	switch {
	case c == server:
		read = serverVariables
	case usesGlobalFlag(c, "endpoints"):
		read = flagvalue.ClientVariables
	}

	if err := flagvalue.CheckEnvironment(environ, read, serverVariables); err != nil {
		return Usagef("%s", err)
	}
	return nil
}

func variablesOf(flags *pflag.FlagSet) (names []string) {
	flags.VisitAll(func(f *pflag.Flag) {
		if f.Name != "help" {
			names = append(names, flagvalue.EnvVar(f.Name))
		}
	})
	return names
}
