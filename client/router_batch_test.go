package client

import (
	"context"
	"errors"
	"fmt"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/routing"
)

// newServedTable returns a cluster with the test table, whose buckets keep their leader.
func newServedTable(t *testing.T) *fake {
	t.Helper()
	f := newFake(t, 1).keyed(4)
	server := registered(0)
	server.TTL = catalog.MaxServerTTL
	f.must(server)
	return f
}

// The retries of one batch must not exceed the limit on lookups by themselves.
func TestRouterDoAll_RetriesMorePartitionsThanPending(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		f := newServedTable(t)
		f.net.Delay("n1", "client", time.Millisecond)
		r := openRouter(t, f.client(), RouterOptions{Pending: 4})
		var rows [][]routing.Value
		for i := range 20 {
			rows = append(rows, rowOf(1, fmt.Sprint("p", i)))
		}

		var requests atomic.Int32
		send := func(context.Context, RowBatch) error {
			if requests.Add(1) == 1 {
				return catalog.ErrNotLeaderOrFollower
			}
			return nil
		}
		if err := errors.Join(r.DoAll(t.Context(), rows, send, CreatePartition())...); err != nil {
			t.Error(err)
		}
	})
}
