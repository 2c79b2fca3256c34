package staveflag

import (
	"errors"
	"fmt"
	"strings"
	"time"

	"github.com/stavedb/stave"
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

// config converts the flags to a stave.BackupConfig.
func (f *backupFlags) config(openS3 func(string) (stave.BackupStore, error)) (stave.BackupConfig, error) {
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

	cfg := stave.BackupConfig{Interval: f.interval, Retention: f.retention}
	if f.retention == 0 {
		cfg.Retention = -1 // keeps all backups, while 0 would select the default
	}

	var err error
	switch scheme, _, isURL := strings.Cut(f.to, "://"); { // the rest of a URL may contain credentials
	case !isURL:
		cfg.Dir = f.to
	case scheme != "s3":
		err = fmt.Errorf("unsupported scheme %q: the location must be a directory or s3://BUCKET/PREFIX", scheme)
	case openS3 == nil:
		err = errors.New("this program was built without S3; use a directory")
	default:
		cfg.Store, err = openS3(f.to)
	}
	if err != nil {
		return stave.BackupConfig{}, fmt.Errorf("--backup-to: %w", err)
	}
	return cfg, nil
}
