package admin

import (
	"context"
	"errors"
	"io"
	"os"
	"time"

	"github.com/spf13/cobra"

	"github.com/stavedb/stave/cmd/internal/cli/command"
	"github.com/stavedb/stave/internal/server/backup"
)

// listedBackup is one element of the JSON output of 'stave snapshot list'.
type listedBackup struct {
	Name     string    `json:"name"`
	Cluster  string    `json:"cluster_id"`
	Group    string    `json:"group_id"`
	At       time.Time `json:"at"`
	Revision uint64    `json:"revision,string"`
	Size     int64     `json:"size,string"`
}

func snapshotList(inv *command.Invocation) *cobra.Command {
	return &cobra.Command{
		Use: "list LOCATION", Short: "List the backups in a directory or object store",
		Annotations: command.WorksOffline("timeout"),
		Long: `List the backups in a directory or object store, newest first. LOCATION is the value of the
server's --backup-to flag. Files that are not backups are ignored.`,
		Example: "  stave snapshot list s3://backups/stave",
		RunE: func(c *cobra.Command, args []string) error {
			store, err := command.OpenBackupStore(args[0])
			if err != nil {
				return command.Usagef("%s", err)
			}

			ctx, cancel := inv.WithTimeout(c.Context())
			defer cancel()

			files, err := backup.New(store).List(ctx)
			if err != nil {
				return command.Localf("%w", err)
			}

			for _, caveat := range backup.Caveats(files, time.Now()) {
				inv.Warn("warning: %s", caveat)
			}

			list := []listedBackup{}
			g := command.NewGrid("NAME", "CLUSTER", "TIME", "REVISION", "SIZE")
			for _, f := range files {
				list = append(list, listedBackup(f))
				g.Add(f.Name, f.Cluster, f.At.Format(time.RFC3339), f.Revision, f.Size)
			}
			return inv.Show(list, g)
		},
	}
}

// withSnapshot calls the do callback with the local path of a snapshot file. If name is an object
// store URL, the snapshot is first downloaded to a temporary file.
func withSnapshot(ctx context.Context, inv *command.Invocation, name string, do func(path string) error) (err error) {
	repo, file, remote, err := command.OpenBackupFile(name)
	if err != nil {
		return command.Usagef("%s", err)
	}

	if name != "-" && !remote {
		return do(name)
	}

	tmp, err := os.CreateTemp("", "stave-*.snapshot")
	if err != nil {
		return command.Localf("fetch %s: %w", name, err)
	}

	defer func() { err = errors.Join(err, os.Remove(tmp.Name())) }()

	if remote {
		err = repo.Fetch(ctx, file, tmp)
	} else {
		_, err = io.Copy(tmp, inv.Stdin)
	}
	if err := errors.Join(err, tmp.Close()); err != nil {
		return command.Localf("%w", err)
	}
	return do(tmp.Name())
}
