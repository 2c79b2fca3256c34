package client

import (
	"fmt"
	"testing"

	pb "github.com/stavedb/stave/api/stave/v1"
	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/internal/protocol/wire"
	"github.com/stavedb/stave/internal/testing/testkit"
	"github.com/stavedb/stave/routing"
)

// RouteAll creates a year of partitions with 64 buckets of 3 replicas, although the cluster changes
// after the first part. A row fails only if its partition could not be created.
func TestRouteAll_Backfill(t *testing.T) {
	testkit.Slow(t)
	const days = 365
	limit := func(l catalog.Limits) catalog.Command { return catalog.SetLimits{Database: "shop", Limits: l} }
	for name, tc := range map[string]struct {
		change catalog.Command
		code   catalog.Code // of the rows that fail
	}{
		"no change":       {},
		"lower limit":     {change: limit(catalog.Limits{Replicas: 10 * 64 * 3})},
		"more buckets":    {change: rescaleTo(256)},
		"partition limit": {limit(catalog.Limits{Partitions: 300}), catalog.ErrPartitionMaxNum},
		"quota":           {limit(catalog.Limits{Bytes: 1}), catalog.ErrNoSpace},
	} {
		t.Run(name, func(t *testing.T) {
			inBubble(t, func(t *testing.T) {
				create := createOrders(64)
				create.ReplicationFactor = 3
				f := newFake(t, 1).addLocalServers()
				f.must(catalog.CreateDatabase{Name: "shop"}, create)
				r := openRouter(t, f.client(), RouterOptions{})
				table := r.layout.current.Load().Table().ID

				change := tc.change
				f.hook(func(_ *fakeNode, req any) error {
					_, creates := req.(*pb.CreatePartitionsRequest)
					if !creates || change == nil || f.state.PartitionCount(table) == 0 {
						return nil
					}
					res := f.apply(wire.Ref{}, change)
					change = nil
					return res.Err()
				}, nil)

				var rows [][]routing.Value
				for day := range days {
					rows = append(rows, rowOf(7, fmt.Sprint("day", day)))
				}
				routes, errs := r.RouteAll(t.Context(), rows, CreatePartition())
				if failed := errs != nil; failed != (tc.code != catalog.Done) {
					t.Fatalf("errors = %v, want %v", errs, tc.code)
				}

				f.locked(func() {
					if change != nil {
						t.Error("one command created all partitions, so the test is ineffective")
					}
					for day, route := range routes {
						p, created := f.state.Partition(table, fmt.Sprint("day", day))
						if !created {
							wantCode(t, fmt.Sprint("day ", day), errs[day], tc.code)
						} else if route.In == nil || route.Partition != p.ID || route.Count != p.Buckets {
							t.Errorf("day %d: route = %+v, want partition %d with %d buckets", day, route, p.ID, p.Buckets)
						}
					}
				})
			})
		})
	}
}
