package router

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/internal/base/knob"
	"github.com/stavedb/stave/routing"
)

// Limits per RPC. They usually keep the request and the response below the maximum message size.
var (
	maxNamesPerRead   = knob.New("client.maxNamesPerRead", 1024, 1)
	maxSpecsPerCreate = knob.New("client.maxSpecsPerCreate", 256, 1)
)

// find reads the partition or table for a key. If key.create is set, the same call creates the
// partition if it is missing.
func (f *finder) find(q *lookup) (*routing.Layout, error) {
	key := q.key
	for range f.router.options.Attempts {
		a, rejection, err := f.fetch(q)
		if err != nil {
			return nil, err
		}
		if !a.current {
			continue
		}

		tableReplaced := key.table.Set && key.table.V != a.layout.Table().ID
		_, exists := a.layout.Partition(key.name)
		switch {
		case key.name == "" || tableReplaced || exists:
			return a.layout, nil
		case !key.create || !a.layout.Table().Partitioned():
			return nil, &catalog.Error{
				Code:    catalog.ErrPartitionNotExists,
				Message: fmt.Sprintf("partition '%s' of table %s does not exist", key.name, f.router.path),
			}
		case q.waiting.Load() == 0:
			return nil, context.DeadlineExceeded // a caller that joins now starts another lookup
		case rejection != nil:
			return nil, rejection
		}
	}

	return nil, &catalog.Error{
		Code: catalog.ErrUnavailable,
		Message: fmt.Sprintf(
			"%s was dropped or replaced %d times while it was looked up",
			f.describe(key),
			f.router.options.Attempts,
		),
	}
}

// fetch returns a layout for a lookup. If the creation of its partition fails, fetch reads the
// partition instead, because a partition that exists is usable even if the cluster rejects writes.
// The rejection is nil if it is worth trying the creation again.
func (f *finder) fetch(q *lookup) (_ readResult, rejection, err error) {
	if q.key.create && q.key.name != "" {
		a, err := f.creates.do(q)
		switch {
		case err == nil && a.includes(q):
			return a.readResult, nil, nil
		case err == nil, errors.Is(err, catalog.ErrTableNotExist), errors.Is(err, catalog.ErrOutcomeUnknown):
			// The read shows what has happened.
		default:
			rejection = err
		}
	}

	a, err := f.reads.do(q.key.name)
	return a, rejection, err
}

// newRPCContext returns the context for one RPC. Its timeout is slightly shorter than the client's default
// timeout, so that waiting callers get the RPC's error instead of a bare timeout.
func (f *finder) newRPCContext() (context.Context, context.CancelFunc) {
	timeout := f.router.cluster.Timeout()
	return context.WithTimeout(f.ctx, timeout-timeout/8)
}

// recordError saves an RPC's error, so that it can be reported to callers that time out before
// their own lookup finishes.
func (f *finder) recordError(err error) { f.failed.Store(&err) }

// readResult is the result of finder.read.
type readResult struct {
	layout  *routing.Layout // the cached layout, updated with the response
	current bool            // false if the response was stale
}

// read fetches the table record and the named partitions from the cluster. An empty name requests
// only the table record, which every response includes.
func (f *finder) read(names []string) (readResult, error) {
	ctx, cancel := f.newRPCContext()
	defer cancel()

	names = slices.DeleteFunc(slices.Clone(names), func(name string) bool { return name == "" })
	f.router.lookups.WithLabelValues("read").Inc()
	known := f.router.layout.snapshot()
	got, err := f.router.cluster.ReadLayout(ctx, f.router.path, names)
	f.recordError(err)
	if err != nil {
		if errors.Is(err, catalog.ErrTableNotExist) && known.layout != nil {
			f.router.layout.dropTable(known.layout.Table().ID)
		}
		return readResult{}, err
	}
	return f.addResponse(known, names, got)
}

// addResponse merges a response into the cache. The known state is from before the request.
func (f *finder) addResponse(known cacheState, names []string, got Snapshot) (readResult, error) {
	fetched, err := routing.NewLayout(got.Incarnation, got.Revision, got.Table, got.Partitions, got.Servers)
	if err != nil {
		return readResult{}, err
	}

	// A partition that is recorded as dropped exists again after an undrop, or if a tablet server that missed a restore has
	// reported the drop.
	wronglyDropped := func(name string) bool {
		p, exists := fetched.Partition(name)
		return exists && known.layout.Dropped(name, p.ID)
	}
	if known.layout != nil && slices.ContainsFunc(names, wronglyDropped) {
		f.router.layout.forget(fetched.Incarnation(), fetched.Table().ID)
	}

	l, current := f.router.layout.add(fetched, names, known)

	// The cache rejects a partition that was read before its last eviction. The partition may still
	// exist, so it must be read again.
	wasRejected := func(name string) bool {
		_, exists := fetched.Partition(name)
		_, cached := l.Partition(name)
		return exists && !cached
	}
	return readResult{l, current && !slices.ContainsFunc(names, wasRejected)}, nil
}

// createResult is the result of finder.create.
type createResult struct {
	readResult
	requested []*lookup
}

func (c createResult) includes(q *lookup) bool { return slices.Contains(c.requested, q) }

// create fetches the partitions of lookups, and creates the missing ones. It skips lookups that have
// no callers left, and lookups for another table with the path.
func (f *finder) create(lookups []*lookup) (createResult, error) {
	ctx, cancel := f.newRPCContext()
	defer cancel()

	table := lookups[len(lookups)-1].key.table.V // the latest lookup has the most recent layout
	var out createResult
	var names []string
	for _, q := range lookups {
		if q.key.table.V == table && q.waiting.Load() > 0 {
			out.requested = append(out.requested, q)
			names = append(names, q.key.name)
		}
	}
	if len(names) == 0 {
		return out, nil
	}

	f.router.lookups.WithLabelValues("read").Inc()
	known := f.router.layout.snapshot()
	got, err := f.router.cluster.EnsureLayout(ctx, f.router.path, table, names)
	f.recordError(err)
	if err != nil {
		return createResult{}, err
	}

	out.readResult, err = f.addResponse(known, names, got)
	return out, err
}
