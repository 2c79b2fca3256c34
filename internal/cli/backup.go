package cli

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"github.com/stavedb/stave/internal/backup"
	"github.com/stavedb/stave/raftnode"
)

// backupFlags are the flags for backups of a node.
type backupFlags struct {
	to          string
	every, keep time.Duration
}

// leastBackup is the minimum of --backup-every: each backup is a copy of the whole state.
const leastBackup = time.Minute

func (f *backupFlags) define(s *pflag.FlagSet) {
	s.StringVar(&f.to, "backup-to", "", "directory or s3://BUCKET/PREFIX that gets a snapshot every --backup-every, from one node; the same for all nodes")
	s.DurationVar(&f.every, "backup-every", time.Hour, "time between two backups")
	s.DurationVar(&f.keep, "backup-keep", 30*24*time.Hour, "keep as many backups as are made in this time; 0: all")
}

// keeper checks the flags. It returns nil without backups.
func (f *backupFlags) keeper() (*backup.Keeper, error) {
	if f.to == "" {
		return nil, nil //nolint:nilnil // no backups
	}
	if f.every < leastBackup {
		return nil, fmt.Errorf("--backup-every %s: want %s or more", f.every, leastBackup)
	}
	if f.keep != 0 && f.keep < f.every {
		return nil, fmt.Errorf("--backup-keep %s: want --backup-every, %s, or more, or 0 to keep all", f.keep, f.every)
	}
	place, err := backup.Open(f.to)
	if err != nil {
		return nil, fmt.Errorf("--backup-to: %w", err)
	}
	return &backup.Keeper{Place: place, Every: f.every, Keep: f.keep}, nil
}

// keepBackups makes backups whenever it is the node's turn, until ctx ends.
func keepBackups(ctx context.Context, k *backup.Keeper, n *raftnode.Node, cfg raftnode.Config, reg prometheus.Registerer) {
	k.Cluster, k.Scratch, k.Logger = n.Status().ClusterID, cfg.Dir, cfg.Logger
	k.Turn = func() int { return backupTurn(n.Status()) }
	k.Write = func(ctx context.Context, w io.Writer) (uint64, error) {
		st, err := n.Snapshot(ctx, raftnode.Linearizable, w)
		if err != nil {
			return 0, err
		}
		if c := st.Counts(); c.Databases+c.Keys+c.Servers == 0 {
			return 0, backup.ErrNothing
		}
		return uint64(st.Revision()), nil
	}
	labels := prometheus.Labels{"cluster_id": k.Cluster, "node": cfg.ID}
	reg.MustRegister(
		prometheus.NewGaugeFunc(prometheus.GaugeOpts{
			Name: "stave_backup_newest_timestamp_seconds", Help: "When the newest backup was made, as far as this node knows.", ConstLabels: labels,
		}, func() float64 { return float64(k.Newest().Unix()) }),
		prometheus.NewGaugeFunc(prometheus.GaugeOpts{
			Name: "stave_backup_interval_seconds", Help: "How often a backup is wanted.", ConstLabels: labels,
		}, func() float64 { return k.Every.Seconds() }))
	k.Run(ctx)
}

// backupTurn returns how many members should make a backup before this one. The leader comes last,
// the others in the order of their ids.
func backupTurn(s raftnode.Status) int {
	turn := 0
	for _, m := range s.Members {
		if m.ID != s.ID && !m.Leader && (m.ID < s.ID || s.Leader == s.ID) {
			turn++
		}
	}
	return turn
}

// listedBackup is the JSON of a backup in a list.
type listedBackup struct {
	Name     string    `json:"name"`
	Cluster  string    `json:"cluster_id"`
	At       time.Time `json:"at"`
	Revision uint64    `json:"revision"`
	Size     int64     `json:"size"`
}

func (a *app) snapshotList() *cobra.Command {
	return &cobra.Command{
		Use: "list PLACE", Short: "List the backups in a directory or object store, newest first",
		Long: `List the backups that nodes with --backup-to made in a directory or object store,
newest first. PLACE is what --backup-to was given. Other files are not shown.`,
		Example: "  stave snapshot list s3://backups/stave",
		RunE: func(c *cobra.Command, args []string) error {
			place, err := backup.Open(args[0])
			if err != nil {
				return usagef("%s", err)
			}
			ctx, cancel := a.bound(c.Context())
			defer cancel()
			files, err := place.List(ctx)
			if err != nil {
				return local("%w", err)
			}
			list := []listedBackup{}
			g := newGrid("NAME", "CLUSTER", "AT", "REVISION", "SIZE")
			for _, f := range files {
				list = append(list, listedBackup(f))
				g.add(f.Name, f.Cluster, f.At.Format(time.RFC3339), f.Revision, f.Size)
			}
			return a.show(list, g)
		},
	}
}

// withSnapshot calls do with the path of a snapshot file. If name is a URL of an object store, do
// gets a temporary copy.
func withSnapshot(ctx context.Context, name string, do func(path string) error) error {
	place, file, remote, err := backup.OpenFile(name)
	if err != nil {
		return usagef("%s", err)
	}
	if !remote {
		return do(name)
	}
	tmp, err := os.CreateTemp("", "stave-*.snapshot")
	if err != nil {
		return local("fetch %s: %w", name, err)
	}
	err = errors.Join(place.Fetch(ctx, file, tmp), tmp.Close())
	if err != nil {
		err = local("%w", err)
	} else {
		err = do(tmp.Name())
	}
	return errors.Join(err, os.Remove(tmp.Name()))
}
