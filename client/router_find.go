package client

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"sync/atomic"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/routing"
)

// lookupKey identifies a lookup: of a partition, or of the table's row if name is empty. Lookups with and without
// create are separate, so that the latter never wait for a creation.
type lookupKey struct {
	name   string
	create bool
	// table, if set, is the table whose partition keys gave the name. If another table has taken its place, the
	// lookup returns that table's layout and creates nothing.
	table catalog.Opt[catalog.TableID]
}

// lookup is one lookup, shared by all callers that want its answer. layout and err are set when done is closed.
type lookup struct {
	key    lookupKey
	done   chan struct{}
	layout *routing.Layout
	err    error
	next   *lookup // begins when this one ends; guarded by finder.mu
}

// finder reads and creates partitions for a router. Each partition has at most one lookup in flight; the lookups of
// many partitions share calls.
type finder struct {
	r       *Router
	ctx     context.Context // the life of the router, which is within the client's
	end     context.CancelFunc
	jobs    sync.WaitGroup
	reads   *gather[string, found]
	creates *gather[missing, struct{}]
	failed  atomic.Pointer[CallError] // the last call, if no node answered it; nil if a node did

	mu      sync.Mutex
	pending map[lookupKey]*lookup // lookups in flight
	count   int                   // lookups without an outcome
}

func newFinder(r *Router) *finder {
	f := &finder{r: r, pending: map[lookupKey]*lookup{}}
	f.ctx, f.end = context.WithCancel(r.c.pool.ctx)
	f.reads, f.creates = newGather(maxNamesPerRead, f.read), newGather(maxSpecsPerCreate, f.create)
	return f
}

func (f *finder) close() {
	f.mu.Lock() // no lookup begins afterwards
	f.end()
	f.mu.Unlock()
	f.jobs.Wait()
}

// get returns a layout that answers key. If fresh is set, the layout is read after get was called.
func (f *finder) get(ctx context.Context, key lookupKey, fresh bool) (*routing.Layout, error) {
	for {
		q, err := f.ask(key, fresh)
		if err != nil {
			return nil, err
		}
		select {
		case <-q.done:
		case <-ctx.Done():
			t := newTrace(f.what(key))
			if failed := f.failed.Load(); failed != nil {
				t.Attempts, t.Addresses, t.Answers, t.Last = failed.Attempts, failed.Addresses, failed.Answers, failed.Last
			} else {
				t.Last = f.r.c.pool.unreachable()
			}
			return nil, t.fail(f.r.c.cause(ctx))
		case <-f.ctx.Done():
			return nil, f.closed(key)
		}
		if errors.Is(q.err, context.DeadlineExceeded) && ctx.Err() == nil {
			continue // the lookup ran out of time before this caller did
		}
		return q.layout, q.err
	}
}

// ask starts a lookup, or joins one that is in flight. A lookup in flight may have read an older state than a fresh
// caller has seen, so all fresh callers share the next one.
func (f *finder) ask(key lookupKey, fresh bool) (*lookup, error) {
	f.mu.Lock()
	defer f.mu.Unlock()
	current := f.pending[key]
	q := current
	if fresh && q != nil {
		q = q.next
	}
	switch {
	case f.ctx.Err() != nil:
		return nil, f.closed(key)
	case q != nil:
		return q, nil
	case f.count >= f.r.o.Pending:
		return nil, &catalog.Error{
			Code: catalog.ErrBusy, Limit: uint64(f.r.o.Pending), Size: uint64(f.count),
			Message: fmt.Sprintf("%d partitions of table %s are being looked up", f.count, f.r.path),
		}
	}
	q = &lookup{key: key, done: make(chan struct{})}
	if current != nil {
		current.next = q
	} else {
		f.pending[key] = q
		f.jobs.Add(1)
		if !f.r.c.spawn(func(context.Context) { defer f.jobs.Done(); f.run(q) }) {
			f.jobs.Done()
			return nil, f.closed(key)
		}
	}
	f.count++
	f.r.c.metrics.lookups.WithLabelValues("miss").Inc()
	return q, nil
}

func (f *finder) closed(key lookupKey) error {
	t := newTrace(f.what(key))
	return t.fail(f.r.c.closed())
}

func (f *finder) what(key lookupKey) string {
	if key.name == "" {
		return "layout of " + f.r.path
	}
	return "partition '" + key.name + "' of " + f.r.path
}

// run executes a lookup, and then the lookups that wait for its end.
func (f *finder) run(q *lookup) {
	for q != nil {
		q.layout, q.err = f.find(q.key)
		f.mu.Lock()
		close(q.done)
		f.count--
		if q.next != nil {
			f.pending[q.key] = q.next
		} else {
			delete(f.pending, q.key)
		}
		q = q.next
		f.mu.Unlock()
	}
}

// Limits of one call of the finder. They keep the call and its answer below the size of a message in most cases.
const (
	maxNamesPerRead   = 1024
	maxSpecsPerCreate = 256
)

// find reads the partition or table of a key. If the partition is missing and key.create is set, find creates it
// and reads its id and count.
func (f *finder) find(key lookupKey) (*routing.Layout, error) {
	for range f.r.o.Attempts {
		a, err := f.reads.do(key.name)
		switch {
		case err != nil:
			return nil, err
		case !a.current:
			continue
		case key.name == "", key.table.Set && key.table.V != a.layout.Table().ID:
			return a.layout, nil
		}
		if _, there := a.layout.Partition(key.name); there {
			return a.layout, nil
		}
		if !key.create || !a.layout.Table().Partitioned() {
			return nil, &catalog.Error{
				Code: catalog.ErrPartitionNotExists, Message: fmt.Sprintf("partition '%s' of table %s does not exist", key.name, f.r.path),
			}
		}
		if _, err := f.creates.do(missing{a.layout.Table(), key.name}); err != nil {
			return nil, err
		}
	}
	return nil, &catalog.Error{
		Code: catalog.ErrUnavailable, Message: fmt.Sprintf("%s was dropped or replaced %d times while it was looked up", f.what(key), f.r.o.Attempts),
	}
}

// budget limits a call of the finder. Callers have a little more time by default, so that they get the cluster's
// answer and not only a timeout.
func (f *finder) budget() (context.Context, context.CancelFunc) {
	return context.WithTimeout(f.ctx, f.r.c.cfg.timeout-f.r.c.cfg.timeout/8)
}

// note records the error of a call, for callers whose time ends before their own lookup has an answer.
func (f *finder) note(err error) {
	failed, _ := errors.AsType[*CallError](err)
	f.failed.Store(failed)
}

// found is the cached layout after a read. current is false if the answer of the read was outdated.
type found struct {
	layout  *routing.Layout
	current bool
}

// read reads the table and some of its partitions. An empty name stands for the table's row, which every answer
// has.
func (f *finder) read(names []string) (found, error) {
	ctx, cancel := f.budget()
	defer cancel()
	names = slices.DeleteFunc(slices.Clone(names), func(name string) bool { return name == "" })
	f.r.c.metrics.lookups.WithLabelValues("read").Inc()
	known := f.r.layout.current.Load()
	got, meta, err := f.r.c.Layout(ctx, f.r.path, names)
	f.note(err)
	if err != nil {
		if errors.Is(err, catalog.ErrTableNotExist) && known != nil {
			f.r.layout.dropTable(known.Table().ID)
		}
		return found{}, err
	}
	answer, err := routing.NewLayout(meta.Incarnation, meta.Revision, got.Table, got.Partitions, got.Servers)
	if err != nil {
		return found{}, err
	}
	if known != nil && slices.ContainsFunc(names, func(name string) bool {
		p, exists := answer.Partition(name)
		return exists && known.Dropped(name, p.ID)
	}) { // a tablet server that did not know of a restore reported the drop before this read
		f.r.layout.forget(answer.Incarnation(), answer.Table().ID)
	}
	l, current := f.r.layout.add(answer, names)
	return found{l, current}, nil
}

// missing is a partition that a table does not have.
type missing struct {
	table *catalog.Table
	name  string
}

// create creates partitions. It returns no error if their table is gone or the outcome unknown: the next read shows
// what happened, and a second creation changes nothing.
func (f *finder) create(list []missing) (struct{}, error) {
	ctx, cancel := f.budget()
	defer cancel()
	// If the table was replaced between two reads, only the newer one exists.
	t := slices.MaxFunc(list, func(a, b missing) int { return cmp.Compare(a.table.ID, b.table.ID) }).table
	var specs []catalog.PartitionSpec
	for _, m := range list {
		if m.table.ID == t.ID {
			specs = append(specs, t.Spec(&catalog.Partition{Name: m.name}))
		}
	}
	_, err := f.r.c.Do(ctx, catalog.CreatePartitions{Table: t.Path, TableID: catalog.Some(t.ID), IfNotExists: true, Specs: specs})
	f.note(err)
	if errors.Is(err, catalog.ErrTableNotExist) || errors.Is(err, catalog.ErrOutcomeUnknown) {
		err = nil
	}
	return struct{}{}, err
}

// routerLayout is the layout that a router has cached. It merges answers in any order: an old answer does not bring
// a dropped partition back.
type routerLayout struct {
	current atomic.Pointer[routing.Layout]    // nil while nothing is known; read without mu
	keys    atomic.Pointer[routing.TableKeys] // of the last layout in current; never reset
	assign  *routing.Assigners                // forgets partitions together with current
	limit   int                               // of the number of cached partitions

	mu          sync.Mutex          // guards the rest, and changes of current
	incarnation catalog.Incarnation // the newest incarnation seen
	floor       catalog.TableID     // tables with a lower id were dropped
}

// add merges an answer about partitions into the cached layout. If that would exceed the limit, the partitions
// cached before are dropped. It returns the new layout, or false if the answer is from an older history or a
// dropped table, so that the lookup must be repeated.
func (r *routerLayout) add(answer *routing.Layout, names []string) (l *routing.Layout, ok bool) {
	r.mu.Lock()
	defer r.mu.Unlock()
	known := r.current.Load()
	switch order := answer.Incarnation().Compare(r.incarnation); {
	case order < 0:
		return answer, false
	case order > 0:
		r.incarnation, r.floor, known = answer.Incarnation(), 0, nil
	}
	if answer.Table().ID < r.floor {
		return answer, false
	}
	if known != nil {
		added := 0
		for _, name := range names {
			_, exists := answer.Partition(name)
			switch p, before := known.Partition(name); {
			case exists && !before:
				added++
			case !exists && before && known.Table().ID == answer.Table().ID && p.Revision < answer.Revision():
				known = known.WithoutDropped(name, p.ID)
				r.assign.Forget(p.ID)
			}
		}
		if added > 0 && known.Len()+added > r.limit {
			known = known.WithoutAll()
		}
		answer = known.With(answer)
	}
	r.keys.Store(answer.Keys())
	r.current.Store(answer)
	return answer, true
}

// of returns the cached layout if it is of the same table and history as the route, or nil.
func (r *routerLayout) of(sent routing.Route) *routing.Layout {
	if l := r.current.Load(); l != nil && l.Incarnation() == sent.Incarnation && l.Table().ID == sent.Table {
		return l
	}
	return nil
}

// dropPartition removes the partition of a route that is known to be dropped.
func (r *routerLayout) dropPartition(sent routing.Route) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if l := r.of(sent); l != nil {
		r.assign.Forget(sent.Partition)
		r.current.Store(l.WithoutDropped(sent.Name(), sent.Partition))
	}
}

// invalidate removes the partition of a route that was refused, unless a newer count is cached already.
func (r *routerLayout) invalidate(sent routing.Route) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if l := r.of(sent); l != nil {
		r.assign.Forget(sent.Partition)
		if p, ok := l.PartitionByID(sent.Partition); ok && p.Count == sent.Count {
			r.current.Store(l.Without(sent.Partition))
		}
	}
}

// forgetLeader makes the next route to the same partition read its leaders again.
func (r *routerLayout) forgetLeader(sent routing.Route) {
	if sent.Partition == routing.NoPartition {
		r.forget(sent.Incarnation, sent.Table)
	} else {
		r.invalidate(sent)
	}
}

// forget removes all information about a table that may have been dropped. Only a read shows whether it was: after a
// restore a table exists again, and tablet servers may not have learned that yet.
func (r *routerLayout) forget(in catalog.Incarnation, id catalog.TableID) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.of(routing.Route{Incarnation: in, Table: id}) != nil {
		r.current.Store(nil)
	}
}

// dropTable removes a table that was dropped.
func (r *routerLayout) dropTable(id catalog.TableID) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.floor = max(r.floor, id+1)
	if l := r.current.Load(); l != nil && l.Table().ID <= id {
		r.current.Store(nil)
	}
}
