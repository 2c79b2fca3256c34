package stavetest_test

import (
	"context"
	"io"
	"strings"
	"testing"

	"github.com/stavedb/stave"
	"github.com/stavedb/stave/internal/server/backup"
	"github.com/stavedb/stave/stavetest"
)

// partialStore keeps what it has read before an error.
type partialStore struct{ stave.BackupStore }

func (s partialStore) Put(ctx context.Context, name string, r io.Reader, _ int64) error {
	data, readErr := io.ReadAll(r)
	if err := s.BackupStore.Put(ctx, name, strings.NewReader(string(data)), int64(len(data))); err != nil {
		return err
	}
	return readErr
}

func TestBackupStore_FindsPartialFile(t *testing.T) {
	if err := stavetest.TestBackupStore(backup.Directory(t.TempDir())); err != nil {
		t.Errorf("a directory: %v", err)
	}

	err := stavetest.TestBackupStore(partialStore{backup.Directory(t.TempDir())})
	if err == nil || !strings.Contains(err.Error(), "after a failed Put") {
		t.Errorf("a store that keeps partial files: got %v", err)
	}
}
