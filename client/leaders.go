package client

import (
	"context"
	"errors"
	"fmt"
	"sync"

	"github.com/stavedb/stave/api"
	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/routing"
)

// AskLeader sends a request about buckets to the tablet server that leads them. Each bucket has the
// count of its partition, for the server's guard to check. It returns nil if all buckets were
// answered, else one error per bucket, nil for a bucket that was answered. An error must wrap a
// catalog.Code; use catalog.ErrNetwork for a server that did not answer.
type AskLeader func(ctx context.Context, leader routing.Leader, buckets []routing.Request) []error

// AskLeaders sends a request about every bucket of a table to the servers that lead the buckets,
// for data that only these servers have: log offsets, row counts, rows. It calls ask once per
// server, for all servers at the same time. Buckets that were refused for a temporary reason are
// asked about again, at their new leader if it changed. When it returns nil, ask was answered
// exactly once for each bucket of all partitions. A partition that was dropped meanwhile may be
// included; a partition that was created meanwhile is not.
//
// Errors: the first permanent error; catalog.ErrTableNotExist, also if the table was replaced;
// those of CompleteLayout; the last temporary error if ctx ends.
func (c *Client) AskLeaders(ctx context.Context, table string, ask AskLeader) error {
	ctx, cancel := c.withDefaultTimeout(ctx)
	defer cancel()
	var left map[routing.TableBucket]bool // buckets without an answer; nil: all
	var id catalog.TableID
	for attempt := 1; ; attempt++ {
		l, err := c.CompleteLayout(ctx, table)
		if err != nil {
			return err
		}
		if left == nil {
			id = l.Table().ID
		} else if id != l.Table().ID {
			return &catalog.Error{Code: catalog.ErrTableNotExist, Message: fmt.Sprintf("table %s with id %d was replaced", table, id)}
		}
		list, err := l.Enumerate()
		if err != nil {
			return err
		}
		groups := map[catalog.ServerID]*leaderGroup{}
		for p, b := range routing.Buckets(id, list) {
			if left != nil && !left[b] {
				continue
			}
			in, _ := l.PartitionByID(p.ID)
			leader, ok := in.Leader(b.Bucket)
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
		var cause error
		if left, cause, err = askGroups(ctx, groups, ask); err != nil || len(left) == 0 {
			return err
		}
		if !pause(ctx, backoff(attempt, maxRetryPause)) {
			return fmt.Errorf("%d buckets of table %s: %w: %w", len(left), table, c.cause(ctx), cause)
		}
	}
}

// leaderGroup is the buckets that one server leads. Those of NoServer have no leader.
type leaderGroup struct {
	leader  routing.Leader
	buckets []routing.Request
	errs    []error
}

// askGroups calls ask for all servers. It returns the buckets to ask about again with one of their
// errors, or the permanent error that ends the request.
func askGroups(ctx context.Context, groups map[catalog.ServerID]*leaderGroup, ask AskLeader) (left map[routing.TableBucket]bool, cause, err error) {
	var wg sync.WaitGroup
	for server, g := range groups {
		if server != catalog.NoServer {
			wg.Go(func() { g.errs = ask(ctx, g.leader, g.buckets) })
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
			switch {
			case e == nil || errors.Is(e, catalog.ErrPartitionNotExists): // dropped since the layout was read
			case routing.React(api.CodeOf(e)).Retry:
				left[b.Bucket], cause = true, e
			default:
				return nil, nil, fmt.Errorf("%s: %w", b.Bucket, e)
			}
		}
	}
	return left, cause, nil
}
