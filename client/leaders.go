package client

import (
	"context"
	"errors"
	"fmt"
	"sync"

	"github.com/stavedb/stave/api"
	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/client/internal/backoff"
	"github.com/stavedb/stave/client/internal/router"
	"github.com/stavedb/stave/internal/base/platform"
	"github.com/stavedb/stave/internal/base/plural"
	"github.com/stavedb/stave/routing"
)

// LeaderQuery sends a request for the given buckets to the tablet server that leads them. Each
// bucket includes its partition's bucket count, which the server validates.
//
// The function returns nil if the request succeeded for all buckets. Otherwise it returns one error
// per bucket, with nil for those that succeeded. Each error must wrap a catalog.Code; use
// catalog.ErrNetwork if the server did not respond.
type LeaderQuery func(ctx context.Context, leader routing.Leader, buckets []routing.Request) []error

// QueryLeaders sends a request for every bucket of a table to the bucket's leader. Use it for data
// that only tablet servers have, such as log offsets, row counts and rows. It calls query
// concurrently, once per server. Buckets that fail with a transient error are retried, on their new
// leader if it changed.
//
// If QueryLeaders returns nil, query has succeeded exactly once for each bucket of every partition.
// Partitions that are dropped during the call may be included, and partitions that are created
// during the call are not.
//
// Otherwise it returns the first permanent error from query, or an error from CompleteLayout. The
// error is catalog.ErrTableNotExist if the table was dropped or replaced. If ctx is done, the error
// wraps the last transient error.
func (c *Client) QueryLeaders(ctx context.Context, table string, query LeaderQuery) error {
	ctx, cancel := c.calls.WithDefaultTimeout(ctx)
	defer cancel()

	var left map[routing.TableBucket]bool // buckets that still need a response, or nil for all buckets
	var id catalog.TableID
	for attempt := 1; ; attempt++ {
		l, err := c.CompleteLayout(ctx, table)
		if err != nil {
			return err
		}
		if left == nil {
			id = l.Table().ID
		} else if id != l.Table().ID {
			return &catalog.Error{
				Code: catalog.ErrTableNotExist, Message: fmt.Sprintf("table %s with ID %d was replaced", table, id),
			}
		}

		groups, err := groupByLeader(l, left)
		if err != nil {
			return err
		}

		var cause error
		left, cause, err = queryGroups(ctx, groups, query)
		if err != nil || len(left) == 0 {
			return err
		}
		if platform.Sleep(ctx, backoff.Delay(attempt, router.MaxRetryPause)) != nil {
			return fmt.Errorf("%s of table %s: %w: %w", plural.Count(len(left), "bucket"), table, c.calls.StopReason(ctx), cause)
		}
	}
}

// leaderGroup contains the buckets that one server leads. The group for NoServer contains the
// leaderless buckets.
type leaderGroup struct {
	leader  routing.Leader
	buckets []routing.Request
	errs    []error
}

// groupByLeader groups the wanted buckets of a layout, or all of them if wanted is nil.
func groupByLeader(l *routing.Layout, wanted map[routing.TableBucket]bool) (map[catalog.ServerID]*leaderGroup, error) {
	buckets, err := l.TableBuckets()
	if err != nil {
		return nil, err
	}

	groups := map[catalog.ServerID]*leaderGroup{}
	for _, b := range buckets {
		if wanted != nil && !wanted[b] {
			continue
		}

		p, _ := l.PartitionByID(b.Partition)
		leader, ok := p.Leader(b.Bucket)
		if !ok {
			leader.Server = catalog.NoServer
		}

		g := groups[leader.Server]
		if g == nil {
			g = &leaderGroup{leader: leader}
			groups[leader.Server] = g
		}
		g.buckets = append(g.buckets, routing.Request{Bucket: b, Count: p.Count})
	}
	return groups, nil
}

// queryGroups calls the query function for all servers concurrently. If any call fails permanently,
// it returns that error. Otherwise it returns the buckets to retry, together with one of their
// errors.
func queryGroups(
	ctx context.Context, groups map[catalog.ServerID]*leaderGroup, query LeaderQuery,
) (left map[routing.TableBucket]bool, cause, err error) {
	var wg sync.WaitGroup
	for server, g := range groups {
		if server != catalog.NoServer {
			wg.Go(func() { g.errs = query(ctx, g.leader, g.buckets) })
		}
	}

	wg.Wait()
	left = map[routing.TableBucket]bool{}
	for server, g := range groups {
		for i, b := range g.buckets {
			var e error
			switch {
			case server == catalog.NoServer:
				e = &catalog.Error{Code: catalog.ErrLeaderNotAvailable, Message: b.Bucket.String() + " has no leader"}
			case i < len(g.errs):
				e = g.errs[i]
			}

			droppedMeanwhile := errors.Is(e, catalog.ErrPartitionNotExists)
			if e == nil || droppedMeanwhile {
				continue
			}
			if !router.React(api.CodeOf(e)).Retry {
				return nil, nil, fmt.Errorf("%s: %w", b.Bucket, e)
			}
			left[b.Bucket] = true
			cause = e
		}
	}
	return left, cause, nil
}
