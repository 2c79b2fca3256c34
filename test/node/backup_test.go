package node

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stavedb/stave"
	"github.com/stavedb/stave/admin"
	"github.com/stavedb/stave/internal/testing/testkit"
)

// hungStore is like a hung mount: its calls ignore their contexts.
type hungStore struct {
	stave.BackupStore
	released chan struct{}
}

func (hungStore) String() string { return "hung" }

func (s hungStore) List(context.Context) (map[string]int64, error) {
	<-s.released
	return nil, context.Canceled
}

func TestBackup_HungDestinationIsReportedAndBlocksNothing(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		store := hungStore{released: make(chan struct{})}
		defer close(store.released)

		s := start(t, stave.Config{Backup: stave.BackupConfig{Store: store}})
		testkit.Must(s.Client().Put(t.Context(), "key", nil))(t)

		time.Sleep(61 * time.Second)
		health := testkit.Must(admin.New(s.Client()).Health(t.Context()))(t)
		if len(health.Problems) != 1 || health.Problems[0].Code != "BACKUP_FAILED" {
			t.Errorf("problems = %v, want only BACKUP_FAILED", health.Problems)
		}
		testkit.NoError(t, s.Close())
	})
}
