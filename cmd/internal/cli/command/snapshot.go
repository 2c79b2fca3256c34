package command

import (
	"fmt"
	"strings"

	"github.com/stavedb/stave/internal/server/backup"
	"github.com/stavedb/stave/s3backup"
)

const s3Scheme = "s3://"

// OpenBackupStore returns the backup store for a directory or for s3://BUCKET/PREFIX. It does not
// contact the store.
func OpenBackupStore(url string) (backup.Store, error) {
	switch {
	case strings.HasPrefix(url, s3Scheme):
		return s3backup.Open(url)
	case strings.Contains(url, "://"):
		return nil, schemeError(url, "a directory or s3://BUCKET/PREFIX")
	}
	return backup.Directory(url), nil
}

// schemeError omits the rest of the URL, which may contain credentials.
func schemeError(url, want string) error {
	scheme, _, _ := strings.Cut(url, "://")
	return fmt.Errorf("unsupported scheme %q: the location must be %s", scheme, want)
}

// OpenBackupFile splits an object store URL into the backup repository and the backup name, which
// is the last path element. If url is a local path, it returns remote=false.
func OpenBackupFile(url string) (p *backup.Repository, name string, remote bool, err error) {
	if !strings.Contains(url, "://") {
		return nil, "", false, nil
	}
	if !strings.HasPrefix(url, s3Scheme) {
		return nil, "", true, schemeError(url, "a file or s3://BUCKET/PREFIX/NAME")
	}
	if _, err := s3backup.Open(url); err != nil { // it rejects credentials, which the error below would print
		return nil, "", true, err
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
