package replog_test

import (
	"context"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/client"
	"github.com/stavedb/stave/internal/testing/testkit"
	"github.com/stavedb/stave/routing"
	"github.com/stavedb/stave/stavetest"
	"github.com/stavedb/stave/tablet"
	"github.com/stavedb/stave/tablet/replog"
)

// loneStore is the store of a cluster's only server. Its table has no bucket key, and is never trimmed.
type loneStore struct {
	tablet.Resharder
	server  atomic.Pointer[replog.Server]
	applied atomic.Int64
}

func (s *loneStore) Open(routing.TableBucket) (replog.Log, error) {
	count := func() error {
		s.applied.Add(1)
		return nil
	}
	return &stateLog{beforeApply: count}, nil
}

func (s *loneStore) Columns(tablet.Replica, []byte) ([]routing.Value, error) { return nil, nil }

func (s *loneStore) Delete(context.Context, tablet.Deletion) error { return nil }

func (s *loneStore) Fetch(ctx context.Context, _ string, request []byte) ([]byte, error) {
	return s.server.Load().ServeFetch(ctx, request)
}

// Otherwise, the first read of a new bucket would have to apply all of its rows.
func TestReshard_AppliesRowsBeforeCommit(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
		defer cancel()
		c := stavetest.NewCluster(t, 1).Client()
		store := &loneStore{}
		settings := tablet.Config{Addr: "s:1", Dir: t.TempDir()}
		server := testkit.Must(replog.Start(ctx, c, replog.Config{Tablet: settings, Store: store}))(t)
		defer server.Close()
		store.server.Store(server)

		testkit.NoError(t, c.CreateDatabase(ctx, "d"))
		spec := client.TableSpec{Columns: []catalog.NewColumn{{Name: "v", Type: "INT"}}, Buckets: 1, ReplicationFactor: 1}
		testkit.NoError(t, c.CreateTable(ctx, "d.t", spec))
		router := testkit.Must(c.OpenRouter(ctx, "d.t"))(t)
		defer router.Close()

		const rows = 20
		for range rows {
			err := router.Do(ctx, []routing.Value{routing.Int(1)}, func(ctx context.Context, route routing.Route) error {
				_, err := server.Append(ctx, route.Request(), []byte("row"))
				return err
			})
			testkit.NoError(t, err)
		}

		testkit.NoError(t, c.Reshard(ctx, catalog.ReshardTable{Table: "d.t", Buckets: 2}, nil))
		if applied := store.applied.Load(); applied < rows {
			t.Errorf("%d records were applied, want at least %d", applied, rows)
		}
	})
}
