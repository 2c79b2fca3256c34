package node

import (
	"errors"
	"fmt"
	"time"

	"github.com/spf13/pflag"

	"github.com/stavedb/stave"
	"github.com/stavedb/stave/cmd/internal/cli/command"
	"github.com/stavedb/stave/internal/server/backup"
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
	s.DurationVar(&f.interval, "backup-interval", defaultBackupInterval, "interval between backups, at least 1m")
	s.DurationVar(&f.retention, "backup-retention", defaultBackupRetention,
		"minimum age at which a backup is deleted (0 keeps all)")
}

// config converts the flags to a stave.BackupConfig.
func (f *backupFlags) config() (stave.BackupConfig, error) {
	if f.to == "" {
		if f.interval != defaultBackupInterval || f.retention != defaultBackupRetention {
			return stave.BackupConfig{}, errors.New(
				"--backup-interval and --backup-retention have no effect without --backup-to")
		}
		return stave.BackupConfig{}, nil
	}
	if f.interval <= 0 || f.retention < 0 {
		return stave.BackupConfig{}, fmt.Errorf(
			"--backup-interval (%s) must be positive and --backup-retention (%s) must not be negative", f.interval, f.retention)
	}

	store, err := command.OpenBackupStore(f.to)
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
