package zookeeper

import (
	"hash/maphash"
	"iter"
	"maps"
	"runtime"
	"strings"
	"sync"

	"github.com/stavedb/stave/catalog/state"
	"github.com/stavedb/stave/catalog/znode"
	"github.com/stavedb/stave/internal/base/admission"
	"github.com/stavedb/stave/internal/base/knob"
)

// watchTypes is a set of watch types. A connection's watches of different types on one path are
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
func triggeredBy(t znode.EventType) watchTypes {
	switch t {
	case znode.Deleted:
		return watchAny
	case znode.ChildrenChanged:
		return watchChildren | watchPersistent
	default:
		return watchAny &^ watchChildren
	}
}

// each returns an iterator over the individual types in the set.
func (t watchTypes) each(yield func(watchTypes) bool) {
	for t != 0 {
		lowest := t & -t
		if !yield(lowest) {
			return
		}
		t &^= lowest
	}
}

// watchBytes is the memory charged for a watch, whatever the length of its path.
const watchBytes = 224

// If paths are kept for the commands wchc and wchp, a watch is charged pathBytes more, and a longer
// path than maxKeptPath is truncated.
const pathBytes, maxKeptPath = 352, 256

// watchKey identifies a path and a watch type. It is a 128-bit hash with a secret seed, so
// collisions do not occur in practice, and the table does not need to store paths.
type watchKey [2]uint64

// compactSet is a set that returns memory as it shrinks, which a Go map never does.
type compactSet[K comparable] struct {
	all  map[K]struct{}
	peak int
}

func (s *compactSet[K]) add(k K) {
	if s.all == nil {
		s.all = map[K]struct{}{}
	}
	s.all[k] = struct{}{}
	s.peak = max(s.peak, len(s.all))
}

func (s *compactSet[K]) remove(k K) {
	delete(s.all, k)
	if s.peak > 8 && len(s.all) < s.peak/2 {
		smaller := make(map[K]struct{}, len(s.all))
		maps.Copy(smaller, s.all)
		s.all = smaller
		s.peak = len(smaller)
	}
}

// watchers is the set of connections that have one watch. Exactly one of its fields is set. Most
// watches belong to a single connection, for which a map would triple the size.
type watchers struct {
	one  *conn
	many *compactSet[*conn]
}

func (w watchers) each(yield func(*conn) bool) {
	if w.many == nil {
		yield(w.one)
		return
	}
	maps.Keys(w.many.all)(yield)
}

// watchTable holds the watches of all connections.
type watchTable struct {
	seeds [2]maphash.Seed
	cost  int64 // the memory charged for a watch

	mu     sync.Mutex // protects the fields below, as well as conn.watched and conn.delivery
	groups map[watchKey]watchers
	paths  map[watchKey]string // of the groups; nil unless keepPaths was called
	// counts holds the number of watches of each type, indexed by the type.
	counts [watchRecursive + 1]int
}

func newWatchTable() *watchTable {
	return &watchTable{
		seeds: [2]maphash.Seed{maphash.MakeSeed(), maphash.MakeSeed()}, groups: map[watchKey]watchers{}, cost: watchBytes,
	}
}

// keepPaths makes the table store the watched paths. It must be called before the first watch is added.
func (t *watchTable) keepPaths() {
	t.paths = map[watchKey]string{}
	t.cost = watchBytes + pathBytes
}

// watchedPaths returns the paths that c watches, in any order and once for each type of watch.
func (t *watchTable) watchedPaths(c *conn) (paths []string) {
	t.mu.Lock()
	defer t.mu.Unlock()
	for k := range c.watched.all {
		paths = append(paths, t.paths[k])
	}
	return paths
}

// countOf returns the number of watches that c has.
func (t *watchTable) countOf(c *conn) int {
	t.mu.Lock()
	defer t.mu.Unlock()
	return len(c.watched.all)
}

// countPaths returns the number of watched paths, counting a path once for each type of watch.
func (t *watchTable) countPaths() int {
	t.mu.Lock()
	defer t.mu.Unlock()
	return len(t.groups)
}

// withType returns the key for another watch type, which is stored in the lowest bits.
func (k watchKey) withType(t watchTypes) watchKey {
	return watchKey{k[0]&^uint64(watchAny) | uint64(t), k[1]}
}

func (k watchKey) watchType() watchTypes { return watchTypes(k[0]) & watchAny }

func (t *watchTable) hash(prefix watchKey, rest string) (k watchKey) {
	for i, seed := range t.seeds {
		k[i] = maphash.Comparable(seed, [2]uint64{prefix[i], maphash.String(seed, rest)})
	}
	return k
}

// recursiveKeys returns an iterator over the keys of the recursive watches that cover a path, from
// the root down to the path itself. Each key is derived from the previous one, because hashing
// every ancestor's path would take quadratic time.
func (t *watchTable) recursiveKeys(path string) iter.Seq[watchKey] {
	return func(yield func(watchKey) bool) {
		var k watchKey
		rest := path
		n := min(1, len(path)) // the length of the next component; the first is the root's slash
		for {
			k = t.hash(k, rest[:n])
			rest = rest[n:]
			if !yield(k.withType(watchRecursive)) || rest == "" {
				return
			}
			n = 1 + strings.IndexByte(rest[1:], '/')
			if n == 0 {
				n = len(rest)
			}
		}
	}
}

// key returns the key of a watch of a single type.
func (t *watchTable) key(path string, typ watchTypes) (k watchKey) {
	if typ != watchRecursive || len(path) > znode.MaxPathBytes { // no event has a longer path
		return t.hash(k, path).withType(typ)
	}
	for next := range t.recursiveKeys(path) {
		k = next // the last key is that of the path itself
	}
	return k
}

// add registers a watch of a single type. The caller must have reserved its memory; see
// conn.reserveWatches.
func (t *watchTable) add(c *conn, path string, typ watchTypes) {
	k := t.key(path, typ)
	t.mu.Lock()
	defer t.mu.Unlock()

	if _, ok := c.watched.all[k]; ok {
		return
	}

	c.watched.add(k)
	c.watchCredit--
	t.counts[typ]++
	switch w, ok := t.groups[k]; {
	case !ok:
		t.groups[k] = watchers{one: c}
		if t.paths != nil {
			t.paths[k] = strings.Clone(path[:min(len(path), maxKeptPath)])
		}
	case w.many == nil:
		t.groups[k] = watchers{many: &compactSet[*conn]{all: map[*conn]struct{}{w.one: {}, c: {}}}}
	default:
		w.many.add(c)
	}
}

// check reports whether c has any of the given watch types on the path. If remove is true, it also
// removes those watches.
func (t *watchTable) check(c *conn, path string, types watchTypes, remove bool) (found bool) {
	for typ := range types.each {
		k := t.key(path, typ)
		t.mu.Lock()
		_, ok := c.watched.all[k]
		found = found || ok
		if ok && remove {
			c.watched.remove(k)
			t.leaveLocked(c, k)
			c.watchMemory.Shrink(t.cost)
		}
		t.mu.Unlock()
	}
	return found
}

// removeAll removes the watches of a closed connection. It does not hold the lock for long.
func (t *watchTable) removeAll(c *conn) {
	t.mu.Lock()
	defer t.mu.Unlock()

	keys := c.watched.all
	n := 0
	c.watched = compactSet[watchKey]{}
	for k := range keys {
		t.leaveLocked(c, k)
		n++
		if n%heavyItems.Get() == 0 {
			t.mu.Unlock()
			runtime.Gosched()
			t.mu.Lock()
		}
	}
}

// leaveLocked removes c from the watchers of a key, if it is one of them.
func (t *watchTable) leaveLocked(c *conn, k watchKey) {
	w := t.groups[k]
	if w.one == c {
		delete(t.groups, k)
		delete(t.paths, k)
		t.counts[k.watchType()]--
	} else if w.many != nil {
		before := len(w.many.all)
		w.many.remove(c)
		t.counts[k.watchType()] -= before - len(w.many.all)
		if len(w.many.all) == 1 {
			for last := range w.many.all {
				t.groups[k] = watchers{one: last}
			}
		}
	}
}

func (t *watchTable) len() (n int) {
	t.mu.Lock()
	defer t.mu.Unlock()
	for _, count := range t.counts {
		n += count
	}
	return n
}

// match lists the events of a batch that trigger one watch.
type match struct {
	key     watchKey
	indexes []int32
	bytes   int // the encoded size of the events
}

// trigger returns a delivery for each connection that has a watch that matches the events, which
// are grouped by command. It removes the one-shot watches that matched. It visits each event once,
// and each matching watch once.
func (t *watchTable) trigger(commands [][]znode.Event) (deliveries []*delivery) {
	t.mu.Lock()
	defer t.mu.Unlock()

	if len(t.groups) == 0 {
		return nil
	}

	events, matches := t.matchLocked(commands)
	if len(matches) == 0 {
		return nil
	}

	b := &batch{events: events}
	for _, m := range matches {
		b.size += int64(4 * cap(m.indexes))
		oneShot := m.key.watchType()&watchOneShot != 0
		for c := range t.groups[m.key].each {
			if c.delivery == nil {
				c.delivery = &delivery{batch: b, caller: c.caller.Load(), conn: c}
				deliveries = append(deliveries, c.delivery)
			}

			d := c.delivery
			d.lists = append(d.lists, m.indexes)
			d.count += len(m.indexes)
			d.bytes += m.bytes
			if oneShot {
				c.watched.remove(m.key)
				c.watchMemory.Shrink(t.cost)
				t.counts[m.key.watchType()]--
			}
		}

		if oneShot {
			delete(t.groups, m.key)
			delete(t.paths, m.key)
		}
	}

	for _, d := range deliveries {
		d.conn.delivery = nil
	}
	return deliveries
}

// matchLocked returns the events that trigger a watch, and the watches that they trigger.
func (t *watchTable) matchLocked(commands [][]znode.Event) (events []znode.Event, matches []match) {
	positions := map[watchKey]int{} // indexes into matches
	matched := false                // whether the current event has triggered a watch
	try := func(k watchKey, e *znode.Event) {
		if _, ok := t.groups[k]; !ok {
			return
		}

		i, ok := positions[k]
		if !ok {
			i = len(matches)
			positions[k] = i
			matches = append(matches, match{key: k})
		} else if k.watchType()&watchOneShot != 0 {
			return // an earlier event has used up the watch
		}

		m := &matches[i]
		m.indexes = append(m.indexes, int32(len(events)))
		m.bytes += eventHeaderBytes + len(e.Path)
		matched = true
	}

	for _, command := range commands {
		for i := range command {
			e := &command[i]
			if e.Type == znode.SessionDetached {
				continue
			}

			matched = false
			exact := t.hash(watchKey{}, e.Path)
			for typ := range triggeredBy(e.Type).each {
				if t.counts[typ] == 0 {
					continue
				}
				if typ != watchRecursive {
					try(exact.withType(typ), e)
					continue
				}
				for k := range t.recursiveKeys(e.Path) {
					try(k, e)
				}
			}
			if matched {
				events = append(events, *e)
			}
		}
	}
	return events, matches
}

// maxRestoreBytes limits the total length of the paths that are restored in one step.
var maxRestoreBytes = knob.New("zookeeper.maxRestoreBytes", 128<<10, 1)

// restoreWatches sets the watches that a client had on its previous connection. It works in steps,
// so that it never holds the view's lock for long.
func (c *conn) restoreWatches(r *request) error {
	w := r.restore
	groups := []watchGroup{
		{paths: w.data, typ: watchData},
		{paths: w.exists, typ: watchData, absent: true},
		{paths: w.children, typ: watchChildren},
		{paths: w.persistent, typ: watchPersistent},
		{paths: w.recursive, typ: watchRecursive},
	}
	for _, group := range groups {
		if err := c.restoreGroup(r, group); err != nil {
			return err
		}
	}

	c.watchMemory.Shrink(int64(c.watchCredit) * c.server.watches.cost)
	c.watchCredit = 0
	return nil
}

// watchGroup lists watches of one type.
type watchGroup struct {
	paths  []string
	typ    watchTypes
	absent bool // the znodes did not exist when the watches were set
}

func (c *conn) restoreGroup(r *request, group watchGroup) error {
	paths := group.paths
	for len(paths) > 0 {
		n := restoreStepLen(paths)
		if err := c.awaitRoom(); err != nil {
			return err
		}
		// Restoring has priority over new watches, because the client cannot work without it.
		if err := c.reserveWatches(n, admission.Normal); err != nil {
			return err
		}

		step := func(st *state.State) { c.restore(st, paths[:n], group.typ, group.absent, r.restore.seen) }
		if err := c.computeWithView(r.size > smallRequest, step); err != nil {
			return err
		}
		paths = paths[n:]
	}
	return nil
}

// restoreStepLen returns how many of the paths are restored in the next step.
func restoreStepLen(paths []string) int {
	var n, bytes int
	for n < min(len(paths), heavyItems.Get()) && bytes < maxRestoreBytes.Get() {
		bytes += len(paths[n])
		n++
	}
	return n
}

// restore sets watches of one type. If the znode of a one-shot watch has changed since the given
// zxid, the watch is triggered instead.
//
// As in ZooKeeper, the triggered events are not filtered by ACLs, because some clients authenticate
// only after restoring their watches.
func (c *conn) restore(st *state.State, paths []string, typ watchTypes, absent bool, seen znode.Zxid) {
	var missed []byte
	frames := 0
	for _, path := range paths {
		z, _ := st.Znode(path)
		if event := missedEvent(z, typ, absent, seen); event != 0 {
			missed = appendEvent(missed, event, path, -1) // as in ZooKeeper, the zxid is unknown
			frames++
		} else {
			c.server.watches.add(c, path, typ)
		}
	}

	if frames > 0 {
		c.notify(missed, frames)
	}
}

// missedEvent returns the event that a one-shot watch has missed since the given zxid, or 0 if
// there is none. The argument z is the watched znode, or nil if the znode does not exist now. The
// absent argument is true if the znode did not exist when the watch was set.
func missedEvent(z *state.Znode, t watchTypes, absent bool, seen znode.Zxid) znode.EventType {
	switch {
	case t&watchOneShot == 0, absent && z == nil:
		return 0
	case absent:
		return znode.Created
	case z == nil:
		return znode.Deleted
	case t == watchData && z.Mzxid > seen:
		return znode.DataChanged
	case t == watchChildren && z.Pzxid > seen:
		return znode.ChildrenChanged
	}
	return 0
}
