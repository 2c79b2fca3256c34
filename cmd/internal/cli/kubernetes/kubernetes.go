// Package kubernetes implements the steps that the Helm chart runs in its pods.
//
// A chart cannot do anything only once. Argo CD renders it without access to the cluster, and a rollback
// applies an old rendering again. The CA and the record of the cluster's creation are therefore objects that
// these steps create, and that neither Helm nor Argo CD manages.
package kubernetes

import (
	"github.com/spf13/cobra"

	"github.com/stavedb/stave/cmd/internal/cli/command"
)

// Command returns 'stave kubernetes'.
func Command(inv *command.Invocation) *cobra.Command {
	c := command.Group("kubernetes", "Run a step of the Helm chart inside a pod", certsCommand(inv), recordCommand(inv))
	c.Hidden = true // only the chart of the same version calls it, so it is exempt from the compatibility promise
	return c
}
