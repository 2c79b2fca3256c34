package router

import (
	"sync"
	"sync/atomic"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/routing"
)

// routerLayout is a router's layout cache. It tolerates out-of-order responses: a stale response
// never resurrects a dropped partition.
type routerLayout struct {
	current atomic.Pointer[routing.Layout]    // nil if nothing is cached; read without mu
	keys    atomic.Pointer[routing.TableKeys] // table keys from the most recent layout, kept even after eviction
	assign  *assigners                        // per-partition state, evicted along with the cached partition
	limit   int                               // maximum number of cached partitions

	mu          sync.Mutex          // protects the fields below, and serializes updates to r.current
	incarnation catalog.Incarnation // the newest incarnation seen
	drops       int                 // the number of drops at unknown revisions that have emptied the cache
	lastDrop    catalog.Revision    // the revision of the latest other drop that has emptied it
}

// cacheState is what a routerLayout knew when a request was sent.
type cacheState struct {
	layout   *routing.Layout // may be nil
	drops    int
	lastDrop catalog.Revision
}

func (r *routerLayout) snapshot() cacheState {
	r.mu.Lock()
	defer r.mu.Unlock()
	return cacheState{layout: r.current.Load(), drops: r.drops, lastDrop: r.lastDrop}
}

// add merges a response into the cached layout and returns the new layout. If the cache limit would
// be exceeded, it first evicts all cached partitions. It returns ok=false if the response is from
// an older incarnation, or may be from before a drop, in which case the lookup must be retried. The sent argument is
// from before the request.
func (r *routerLayout) add(fetched *routing.Layout, names []string, sent cacheState) (l *routing.Layout, ok bool) {
	r.mu.Lock()
	defer r.mu.Unlock()

	known := r.current.Load()
	switch order := fetched.Incarnation().Compare(r.incarnation); {
	case order < 0:
		return fetched, false
	case order > 0:
		r.incarnation = fetched.Incarnation()
		known = nil
	}

	predatesDrop := sent.lastDrop != r.lastDrop && fetched.Revision() < r.lastDrop
	if predatesDrop || sent.drops != r.drops {
		return fetched, false
	}
	if known != nil {
		added := 0
		for _, name := range names {
			_, exists := fetched.Partition(name)
			p, cached := known.Partition(name)
			if exists && !cached {
				added++
			}

			responseIsNewer := cached && known.Table().ID == fetched.Table().ID && p.Revision < fetched.Revision()
			if !exists && responseIsNewer {
				known = known.WithoutDropped(name, p.ID)
				r.assign.Forget(p.ID)
			}
		}

		if added > 0 && known.Len()+added > r.limit {
			known = known.WithoutAll()
		}
		fetched = known.With(fetched)
	}

	r.keys.Store(fetched.Keys())
	r.current.Store(fetched)
	return fetched, true
}

// layoutFor returns the cached layout if that layout has the same table and incarnation as the
// route. Otherwise it returns nil.
func (r *routerLayout) layoutFor(sent routing.Route) *routing.Layout {
	if l := r.current.Load(); l != nil && l.Incarnation() == sent.Incarnation && l.Table().ID == sent.Table {
		return l
	}
	return nil
}

// isKeyless reports whether the route's table is cached and has no bucket key.
func (r *routerLayout) isKeyless(sent routing.Route) bool {
	l := r.layoutFor(sent)
	return l != nil && l.Keys().BucketKey() == nil
}

// latestPartition returns the cached metadata of the route's partition, or else the route's own.
func (r *routerLayout) latestPartition(sent routing.Route) *routing.LayoutPartition {
	l := r.layoutFor(sent)
	if l == nil {
		return sent.In
	}
	if p, ok := l.PartitionByID(sent.Partition); ok && p.Count == sent.Count {
		return p
	}
	return sent.In
}

// dropPartition evicts the route's partition from the cache. The caller must know that the
// partition was dropped.
func (r *routerLayout) dropPartition(sent routing.Route) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if l := r.layoutFor(sent); l != nil {
		r.assign.Forget(sent.Partition)
		r.current.Store(l.WithoutDropped(sent.Name(), sent.Partition))
	}
}

// invalidate evicts the route's partition after a server rejected the route. It keeps the partition
// if the cached bucket count already differs from the route's bucket count.
func (r *routerLayout) invalidate(sent routing.Route) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if l := r.layoutFor(sent); l != nil {
		r.assign.Forget(sent.Partition)
		if p, ok := l.PartitionByID(sent.Partition); ok && p.Count == sent.Count {
			r.current.Store(l.Without(sent.Partition))
		}
	}
}

// forgetLeader forces the router to reload the partition's leaders the next time it routes a row to
// that partition.
func (r *routerLayout) forgetLeader(sent routing.Route) {
	if sent.Partition == routing.NoPartition {
		r.forget(sent.Incarnation, sent.Table)
	} else {
		r.invalidate(sent)
	}
}

// forget evicts a table from the cache, but does not record it as dropped. Only a read from the
// cluster can confirm a drop, because tablet servers may be unaware of a restore that brought the
// table back.
func (r *routerLayout) forget(in catalog.Incarnation, id catalog.TableID) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.layoutFor(routing.Route{Incarnation: in, Table: id}) != nil {
		r.current.Store(nil)
	}
}

// evict empties the cache after a drop, and rejects the responses in flight that may predate it. The revision of the
// drop is 0 if it is unknown.
func (r *routerLayout) evict(revision catalog.Revision) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if revision == 0 {
		r.drops++
	}
	r.lastDrop = max(r.lastDrop, revision)
	r.current.Store(nil)
}

// dropTable evicts a table from the cache. The caller must know that the table was dropped.
func (r *routerLayout) dropTable(id catalog.TableID) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.drops++
	if l := r.current.Load(); l != nil && l.Table().ID == id {
		r.current.Store(nil)
	}
}
