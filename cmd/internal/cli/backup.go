package cli

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"strings"
	"time"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"github.com/stavedb/stave"
	"github.com/stavedb/stave/internal/server/backup"
	"github.com/stavedb/stave/s3backup"
)

// backupFlags configure the periodic backups of a node.
type backupFlags struct {
	to        string
	interval  time.Duration
	retention time.Duration
}

const (
	defaultBackupInterval  = time.Hour
	defaultBackupRetention = 30 * 24 * time.Hour
)

func (f *backupFlags) define(s *pflag.FlagSet) {
	s.StringVar(&f.to, "backup-to", "",
		"directory or s3://BUCKET/PREFIX for periodic backups, which one node writes; must be the same on all nodes")
	s.DurationVar(&f.interval, "backup-interval", defaultBackupInterval, "interval between backups")
	s.DurationVar(&f.retention, "backup-retention", defaultBackupRetention,
		"minimum age at which a backup is deleted (0 keeps all)")
}

// config converts the flags to a stave.BackupConfig.
func (f *backupFlags) config() (stave.BackupConfig, error) {
	if f.to == "" {
		if f.interval != defaultBackupInterval || f.retention != defaultBackupRetention {
			return stave.BackupConfig{}, errors.New("--backup-interval and --backup-retention have no effect without --backup-to")
		}
		return stave.BackupConfig{}, nil
	}
	if f.interval <= 0 || f.retention < 0 {
		return stave.BackupConfig{}, fmt.Errorf(
			"--backup-interval (%s) must be positive and --backup-retention (%s) must not be negative",
			f.interval,
			f.retention,
		)
	}

	store, err := openBackupStore(f.to)
	if err != nil {
		return stave.BackupConfig{}, fmt.Errorf("--backup-to: %w", err)
	}

	cfg := stave.BackupConfig{Store: store, Interval: f.interval, Retention: f.retention}
	if f.retention == 0 {
		cfg.Retention = -1 // keeps all backups, while 0 would select the default
	}
	if dir, ok := store.(backup.Directory); ok { // the node checks Dir when it starts
		cfg.Store = nil
		cfg.Dir = string(dir)
	}
	return cfg, nil
}

const s3Scheme = "s3://"

// openBackupStore returns the backup store for a directory or for s3://BUCKET/PREFIX. It does not
// contact the store.
func openBackupStore(url string) (backup.Store, error) {
	switch {
	case strings.HasPrefix(url, s3Scheme):
		return s3backup.Open(url)
	case strings.Contains(url, "://"):
		return nil, fmt.Errorf("invalid location %q: must be a directory or %sBUCKET/PREFIX", url, s3Scheme)
	}
	return backup.Directory(url), nil
}

// openBackupFile splits an object store URL into the backup repository and the backup name, which
// is the last path element. If url is a local path, it returns remote=false.
func openBackupFile(url string) (p *backup.Repository, name string, remote bool, err error) {
	if !strings.HasPrefix(url, s3Scheme) {
		return nil, "", false, nil
	}

	address, query, _ := strings.Cut(url, "?")
	i := strings.LastIndex(address, "/")
	name = address[i+1:]
	if !backup.IsName(name) {
		return nil, "", true, fmt.Errorf("%q is not a backup: use 'stave snapshot list' to list backups", url)
	}

	address = address[:i]
	if query != "" {
		address += "?" + query
	}

	store, err := s3backup.Open(address)
	return backup.New(store), name, true, err
}

// listedBackup is one element of the JSON output of 'stave snapshot list'.
type listedBackup struct {
	Name     string    `json:"name"`
	Cluster  string    `json:"cluster_id"`
	At       time.Time `json:"at"`
	Revision uint64    `json:"revision,string"`
	Size     int64     `json:"size,string"`
}

func (a *app) snapshotList() *cobra.Command {
	return &cobra.Command{
		Use: "list LOCATION", Short: "List the backups in a directory or object store",
		Annotations: worksOffline("timeout"),
		Long: `List the backups in a directory or object store, newest first. LOCATION is the value of the
server's --backup-to flag. Files that are not backups are ignored.`,
		Example: "  stave snapshot list s3://backups/stave",
		RunE: func(c *cobra.Command, args []string) error {
			store, err := openBackupStore(args[0])
			if err != nil {
				return usagef("%s", err)
			}

			ctx, cancel := a.withTimeout(c.Context())
			defer cancel()

			files, err := backup.New(store).List(ctx)
			if err != nil {
				return local("%w", err)
			}

			for _, caveat := range backup.Caveats(files, time.Now()) {
				a.warn("warning: %s", caveat)
			}

			list := []listedBackup{}
			g := newGrid("NAME", "CLUSTER", "TIME", "REVISION", "SIZE")
			for _, f := range files {
				list = append(list, listedBackup(f))
				g.add(f.Name, f.Cluster, f.At.Format(time.RFC3339), f.Revision, f.Size)
			}
			return a.show(list, g)
		},
	}
}

// withSnapshot calls the do callback with the local path of a snapshot file. If name is an object
// store URL, the snapshot is first downloaded to a temporary file.
func (a *app) withSnapshot(ctx context.Context, name string, do func(path string) error) (err error) {
	repo, file, remote, err := openBackupFile(name)
	if err != nil {
		return usagef("%s", err)
	}

	if name != "-" && !remote {
		return do(name)
	}

	tmp, err := os.CreateTemp("", "stave-*.snapshot")
	if err != nil {
		return local("fetch %s: %w", name, err)
	}

	defer func() { err = errors.Join(err, os.Remove(tmp.Name())) }()

	if remote {
		err = repo.Fetch(ctx, file, tmp)
	} else {
		_, err = io.Copy(tmp, a.in)
	}
	if err := errors.Join(err, tmp.Close()); err != nil {
		return local("%w", err)
	}
	return do(tmp.Name())
}
