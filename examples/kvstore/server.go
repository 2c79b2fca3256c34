package main

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net/http"
	"strings"
	"sync"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/stavedb/stave/admin"
	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/client"
	"github.com/stavedb/stave/machine"
	"github.com/stavedb/stave/tablet/replog"
)

const (
	database = "kv"
	table    = database + ".rows"

	retryPause = 500 * time.Millisecond
)

// run serves requests until ctx is done or a part fails. A follower that falls behind by more than the retained records
// has to copy all rows of a bucket.
func run(ctx context.Context, cfg machine.Config, retained catalog.LogOffset) error {
	registry := prometheus.NewRegistry()
	cfg.Node.Registerer = registry

	var rows *store
	m, err := machine.Start(ctx, cfg, func(t *replog.Transport) replog.Store {
		rows = newStore(cfg.Tablet.Dir, t)
		return rows
	})
	if err != nil {
		return err
	}
	defer m.Close() //nolint:errcheck // Serve reports the error
	rows.server.Store(m.Tablet)
	registry.MustRegister(tabletCollector{server: m.Tablet})

	router, err := openTable(ctx, m.Node.Client(), cfg.Node.Logger)
	if err != nil {
		return fmt.Errorf("open table %s: %w", table, err)
	}
	defer router.Close() //nolint:errcheck // its client is already closed

	self := admin.Machine{Node: cfg.Node.ID, Server: catalog.Some(cfg.Tablet.ID)}
	s := &service{machine: m, self: self, store: rows, router: router}
	s.addHandlers()

	var trimming sync.WaitGroup
	defer trimming.Wait()
	trimming.Go(func() { s.keepTrimming(retained, cfg.Node.Logger) })
	return m.Serve(ctx)
}

// openTable creates the table unless it exists, and returns its router. In a new cluster, that waits until there
// are enough tablet servers for the replicas.
func openTable(ctx context.Context, c *client.Client, logger *slog.Logger) (*client.Router, error) {
	open := func() (*client.Router, error) {
		if err := c.CreateDatabase(ctx, database); err != nil {
			return nil, err
		}
		err := c.CreateTable(ctx, table, client.TableSpec{
			Columns:           []catalog.NewColumn{{Name: "part", Type: "STRING"}, {Name: "key", Type: "STRING"}},
			PrimaryKey:        []string{"part", "key"},
			PartitionKeys:     []string{"part"},
			Buckets:           4,
			ReplicationFactor: 3,
		})
		if err != nil {
			return nil, err
		}
		return c.OpenRouter(ctx, table)
	}

	for attempt := 0; ; attempt++ {
		router, err := open()
		lacksServers := errors.Is(err, catalog.ErrInvalidReplicationFactor)
		lacksQuorum := errors.Is(err, catalog.ErrUnavailable) || errors.Is(err, catalog.ErrOutcomeUnknown)
		if !lacksServers && !lacksQuorum {
			return router, err
		}
		if attempt == 0 {
			logger.Info("waiting for the other machines", "reason", err)
		}

		select {
		case <-time.After(retryPause):
		case <-ctx.Done():
			return nil, ctx.Err()
		}
	}
}

// canStop tells a deployment tool whether it may stop this process. A signal does not wait for that, because it may
// be meant for all machines.
func (s *service) canStop(w http.ResponseWriter, r *http.Request) {
	verdict, err := admin.New(s.machine.Node.Client()).CheckStop(r.Context(), s.self)
	if err != nil {
		http.Error(w, err.Error(), http.StatusServiceUnavailable)
		return
	}
	if !verdict.Safe {
		http.Error(w, strings.Join(verdict.Reasons, "\n"), http.StatusServiceUnavailable)
		return
	}
	w.WriteHeader(http.StatusNoContent)
}
