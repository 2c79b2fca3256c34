package client

import (
	"fmt"
	"os"
	"slices"
	"strconv"
	"sync"
	"testing"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/routing"
)

// Each router refreshes a dropped partition at most once. Several routers each cache a hundred
// partitions and send several requests to each partition. All requests are rejected. After reading
// a partition once, a router knows that the partition was dropped. STAVE_ROUNDS sets the number of
// routers.
func TestRouter_DroppedPartitions(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		readers, partitions := 20, 100
		if s := os.Getenv("STAVE_ROUNDS"); s != "" {
			var err error
			readers, err = strconv.Atoi(s)
			if err != nil {
				t.Fatal(err)
			}
		}

		f := newFake(t, 1).keyed(4)
		names := make([]string, partitions)
		rows := make([][]routing.Value, partitions)
		for i := range names {
			names[i] = fmt.Sprint("p", i)
			rows[i] = rowOf(int32(i), names[i])
		}

		f.must(createDTs(names...))
		routers := make([]*Router, readers)
		routes := make([][]routing.Route, readers)
		for i := range routers {
			routers[i] = openRouter(t, f.client(), RouterOptions{})
			out, errs := routers[i].RouteAll(t.Context(), rows)
			if errs != nil {
				t.Fatal(errs)
			}
			routes[i] = out
		}

		f.must(dropDTs(names...))
		n := f.traffic()
		var all sync.WaitGroup
		for i, r := range routers {
			all.Go(func() {
				for _, sent := range slices.Concat(routes[i], routes[i], routes[i]) {
					_, err := r.Retry(t.Context(), sent, 1, catalog.ErrUnknownTableOrBucket)
					wantCode(t, "retry on "+sent.Name(), err, catalog.ErrPartitionNotExists)
				}
			})
		}

		all.Wait()
		if got := n.layouts.Load(); got < int64(partitions) || got > int64(readers*partitions) {
			t.Errorf("got %d refreshes, want at most %d", got, readers*partitions)
		}
	})
}
