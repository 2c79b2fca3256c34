package admin

import (
	"bytes"
	"context"
	"io"
	"os"
	"path/filepath"
	"time"

	"github.com/spf13/cobra"

	"github.com/stavedb/stave/certs"
	"github.com/stavedb/stave/cmd/internal/cli/command"
	"github.com/stavedb/stave/internal/base/platform"
)

func certCopy(inv *command.Invocation) *cobra.Command {
	var follow bool
	c := &cobra.Command{
		Use: "copy FROM TO", Short: "Copy a valid certificate directory into an existing directory",
		Long: `Copy ca.crt, tls.crt and tls.key into an existing directory, if they belong together. The
Helm chart uses this to give each server only its own key.`,
		Example: "  stave cert copy certs/n1 /etc/stave/certs --follow",
		RunE: func(c *cobra.Command, args []string) error {
			if follow {
				followCerts(c.Context(), inv, args[0], args[1])
				return nil
			}
			if err := copyCerts(args[0], args[1]); err != nil {
				return command.Localf("%w", err)
			}
			return nil
		},
	}

	c.Flags().BoolVar(&follow, "follow", false, "keep running, and copy the files whenever they change")
	return c
}

func followCerts(ctx context.Context, inv *command.Invocation, from, to string) {
	reported := "" // the last warning, which is not repeated
	for {
		if err := copyCerts(from, to); err == nil {
			reported = ""
		} else if err.Error() != reported {
			reported = err.Error()
			inv.Warn("warning: %s", err)
		}
		if err := platform.Sleep(ctx, time.Second); err != nil {
			return
		}
	}
}

// copyCerts replaces each changed file atomically. A running node ignores the files until they match again.
func copyCerts(from, to string) error {
	if _, err := certs.Open(certs.InDir(from)); err != nil {
		return err
	}

	for _, name := range []string{certs.CAFile, certs.KeyFile, certs.CertFile} {
		data, err := os.ReadFile(filepath.Join(from, name))
		if err != nil {
			return err
		}

		path := filepath.Join(to, name)
		if old, err := os.ReadFile(path); err == nil && bytes.Equal(old, data) {
			continue
		}
		if err := command.WriteFile(path, func(w io.Writer) error {
			_, err := w.Write(data)
			return err
		}); err != nil {
			return err
		}
	}
	return nil
}
