package zookeeper

import (
	"sync"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/internal/admission"
)

// watchTypes is the set of watch types that one connection has on one path. The types are
// independent of each other, as in ZooKeeper 3.9.
type watchTypes uint8

const (
	watchData watchTypes = 1 << iota
	watchChildren
	watchPersistent
	watchRecursive

	watchOneShot = watchData | watchChildren
	watchAny     = watchOneShot | watchPersistent | watchRecursive
)

// triggeredBy returns the watch types that are triggered by an event of type t. The result applies
// only to watches on the changed znode, not to watches on its ancestors.
func triggeredBy(t catalog.ZnodeEventType) watchTypes {
	switch t {
	case catalog.ZnodeDeleted:
		return watchAny
	case catalog.ZnodeChildrenChanged:
		return watchChildren | watchPersistent
	default:
		return watchAny &^ watchChildren
	}
}

// watchBytes is the fixed memory overhead for each path that a connection watches. The connection
// is charged this overhead plus the length of the path.
const watchBytes = 320

// watchTable holds the watches of all connections.
type watchTable struct {
	mu sync.Mutex // guards the fields below, as well as conn.watched and conn.lastEvent
	// paths has an entry for every watched path.
	paths map[string]map[*conn]watchTypes
	// count is the number of (path, connection) pairs.
	count int
	// events is the number of events that have been triggered.
	events uint64
}

// add registers watches of the given types for c on the path. It returns false if the connection's
// memory budget is exhausted.
func (t *watchTable) add(c *conn, path string, types watchTypes) bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	old := t.paths[path][c]
	if old == 0 && c.watchMemory.Grow(int64(watchBytes+len(path)), admission.Low) != nil {
		return false
	}
	t.set(c, path, old|types)
	return true
}

// check reports whether c has any of the given watch types on the path. If remove is true, it also
// removes those watches.
func (t *watchTable) check(c *conn, path string, types watchTypes, remove bool) bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	old := t.paths[path][c]
	if remove && old&types != 0 {
		t.set(c, path, old&^types)
	}
	return old&types != 0
}

func (t *watchTable) removeAll(c *conn) {
	t.mu.Lock()
	defer t.mu.Unlock()
	for path := range c.watched {
		t.set(c, path, 0)
	}
}

func (t *watchTable) len() int {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.count
}

// set replaces the watches that c has on a path. The old and the new set of watches must not both
// be empty.
func (t *watchTable) set(c *conn, path string, types watchTypes) {
	watchers := t.paths[path]
	old := watchers[c]
	if types == 0 {
		if delete(watchers, c); len(watchers) == 0 {
			delete(t.paths, path)
		}
		delete(c.watched, path)
		c.watchMemory.Shrink(int64(watchBytes + len(path)))
		t.count--
		return
	}
	if watchers == nil {
		watchers = map[*conn]watchTypes{}
		t.paths[path] = watchers
	}
	watchers[c] = types
	if old == 0 {
		c.watched[path] = struct{}{}
		t.count++
	}
}

// trigger queues an event for each connection that has a matching watch and is allowed to read the
// znode. It removes the one-shot watches that matched. A connection receives the event only once,
// even if several of its watches match.
func (t *watchTable) trigger(e catalog.ZnodeEvent) {
	t.mu.Lock()
	defer t.mu.Unlock()
	var frame []byte
	t.events++
	send := func(c *conn) {
		if c.lastEvent != t.events && e.Access.Allows(catalog.ZnodeRead, catalog.NewZnodeCaller(*c.identities.Load())) {
			if frame == nil {
				frame = encodeEvent(e.Type, e.Path)
			}
			c.lastEvent = t.events
			c.notify(frame)
		}
	}
	triggered := triggeredBy(e.Type)
	for c, types := range t.paths[e.Path] {
		if types&triggered != 0 {
			t.set(c, e.Path, types&^(triggered&watchOneShot))
			send(c)
		}
	}
	if len(t.paths) == 0 || triggered&watchRecursive == 0 {
		return
	}
	for path, ok := catalog.ZnodeParent(e.Path); ok; path, ok = catalog.ZnodeParent(path) {
		for c, types := range t.paths[path] {
			if types&watchRecursive != 0 {
				send(c)
			}
		}
	}
}

// restoreWatches sets the watches that a client had on its previous connection. If the znode of a
// one-shot watch has changed in the meantime, the watch is triggered instead. restoreWatches
// returns false if the memory budget is exhausted.
//
// As in ZooKeeper, the triggered events are not filtered by ACLs, because some clients authenticate
// only after restoring their watches.
func (c *conn) restoreWatches(st *catalog.State, w *restoredWatches) bool {
	for _, group := range []struct {
		paths  []string
		types  watchTypes
		absent bool
	}{
		{w.data, watchData, false},
		{w.exists, watchData, true},
		{w.children, watchChildren, false},
		{w.persistent, watchPersistent, false},
		{w.recursive, watchRecursive, false},
	} {
		for _, path := range group.paths {
			z, _ := st.Znode(path)
			if event := missedEvent(z, group.types, group.absent, w.seen); event != 0 {
				c.notify(encodeEvent(event, path))
			} else if !c.server.watches.add(c, path, group.types) {
				return false
			}
		}
	}
	return true
}

// missedEvent returns the event that a one-shot watch has missed since the given zxid, or 0 if
// there is none. The argument z is the watched znode, or nil if the znode does not exist now. The
// absent argument is true if the znode did not exist when the watch was set.
func missedEvent(z *catalog.Znode, t watchTypes, absent bool, seen catalog.Zxid) catalog.ZnodeEventType {
	switch {
	case t&watchOneShot == 0, absent && z == nil:
	case absent:
		return catalog.ZnodeCreated
	case z == nil:
		return catalog.ZnodeDeleted
	case t == watchData && z.Mzxid > seen:
		return catalog.ZnodeDataChanged
	case t == watchChildren && z.Pzxid > seen:
		return catalog.ZnodeChildrenChanged
	}
	return 0
}
