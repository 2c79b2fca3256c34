package history

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"time"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/client"
	"github.com/stavedb/stave/cmd/internal/chaos/cluster"
)

// scratchCallers maps each workload that can run against a remote cluster to its number of callers.
// The other workloads are excluded because they change state that is shared with the cluster's
// users or that cannot be deleted, such as tablet servers and counters.
var scratchCallers = map[string]int{"kv": 8, "layout": 4, "bank": 2, "watch": 2, "locks": 2}

// key prefixes a key name with the load's scope, if the load has one.
func (l *Load) key(name string) string {
	if l.scope == "" {
		return name
	}
	return l.scope + "/" + name
}

// RunScratch runs workloads against an existing cluster until ctx is done. It creates the named
// database, which must not exist yet. It also creates keys whose prefix is the database name. At
// the end, it deletes the database and the keys.
func RunScratch(ctx context.Context, c *cluster.Remote, h *History, database string, seed uint64) error {
	cl, err := c.Client(nil, client.WithTimeout(convergeTimeout))
	if err != nil {
		return err
	}
	defer func() { _ = cl.Close() }()

	l := newLoad(c, h, seed)
	l.scope = database
	l.Pause = 20 * time.Millisecond
	if _, err := cl.Do(ctx, catalog.CreateDatabase{Name: database}); err != nil {
		return fmt.Errorf("create database %s: %w", database, err)
	}

	// writing keys needs a different permission than creating a database
	if _, err = cl.Put(ctx, l.key("started"), nil); err != nil {
		err = fmt.Errorf("put key %s: %w", l.key("started"), err)
	} else {
		var all sync.WaitGroup
		stopObserving := l.Observe(200 * time.Millisecond)
		defer stopObserving()
		for kind, n := range scratchCallers {
			all.Go(func() {
				if err := l.Run(ctx, kind, n); err != nil {
					h.Violation("workload %s: %v", kind, err)
				}
			})
		}
		all.Wait()
	}

	if cleanup := l.deleteScope(context.WithoutCancel(ctx), cl); cleanup != nil {
		err = errors.Join(err, fmt.Errorf("delete database %s and the keys under %s: %w", database, l.key(""), cleanup))
	}
	return err
}

func (l *Load) deleteScope(ctx context.Context, cl *client.Client) error {
	if _, err := cl.Do(ctx, catalog.DropDatabase{Name: l.scope, Cascade: true, IfExists: true}); err != nil {
		return err
	}
	rows, _, err := cl.KeyValues(ctx, l.key(""))
	if err != nil {
		return err
	}

	for _, row := range rows {
		if _, err := cl.Do(ctx, catalog.DeleteKV{Key: row.Key, IfExists: true}); err != nil {
			return err
		}
	}
	return nil
}
