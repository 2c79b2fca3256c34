package watch

import (
	"slices"
	"sync"
	"sync/atomic"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/internal/base/opcode"
	"github.com/stavedb/stave/snapshots"
)

// History retains the recent events of a catalog and serves them to subscribers.
//
// Publish and Reset must only be called by the goroutine that applies commands. All other methods
// are safe for concurrent use.
type History struct {
	cfg    Config
	view   atomic.Pointer[view]
	closed atomic.Bool
	// interrupted holds the error that was passed to Interrupt, or nil.
	interrupted   atomic.Pointer[error]
	subscriptions atomic.Int64
	// cachedBytes is the total size in bytes of the encodings and filtered copies that are
	// cached for retained events.
	cachedBytes atomic.Int64
	wakeups     atomic.Int64

	// mu is held while the view is replaced, and protects the fields below. Reading events does not need it.
	mu      sync.Mutex
	index   *index   // of the current incarnation's subscriptions
	summary *summary // of the events up to view.floor
	alarms  alarms
}

// Stats contains statistics about a History. The fields are not read atomically.
type Stats struct {
	Incarnation catalog.Incarnation
	// Oldest is the oldest revision that can be delivered. Current is the latest published
	// revision.
	Oldest, Current catalog.Revision
	Events          int
	Bytes           int64
	Subscriptions   int
	// Wakeups is how often the history has woken a waiting subscriber.
	Wakeups int64
}

// New returns an empty history at revision 0 with no incarnation. The history adopts the first
// incarnation that it sees in Reset or in a published ActivateIncarnation event. Adopting that
// incarnation does not terminate existing subscriptions.
func New(cfg Config) *History {
	h := &History{cfg: cfg.withDefaults(), index: newIndex(), summary: &summary{}}
	h.view.Store(&view{})
	return h
}

// Publish appends the events of one applied batch and advances the current revision to rev. It must
// be called after the state at rev is visible to readers. The list of events may be empty. Event
// revisions must be ascending and at most rev. The history retains the events, so they must not be
// modified. Events at or below the current revision are ignored, which allows log entries to be
// replayed after a snapshot.
//
// Publish never blocks on subscribers, and its cost depends only on the number of distinct filters that
// the events match.
//
// An ActivateIncarnation or CommitRestore event for a different incarnation starts a new history
// after that event's revision.
func (h *History) Publish(rev catalog.Revision, events []*catalog.Event) {
	h.mu.Lock()
	defer h.mu.Unlock()

	v := *h.view.Load()
	known := v.current
	paths := pathFinder{state: h.cfg.TablePath, events: events}
	for _, ev := range events {
		if ev.Revision <= known {
			continue
		}
		inc, activates := findActivation(ev)
		if activates {
			v.adoptIfUnset(inc)
		}
		if activates && v.incarnation != inc {
			v.startIncarnation(inc, ev.Revision)
			h.summary = &summary{since: ev.Revision}
			continue
		}
		h.append(&v, ev, &paths)
	}
	h.advance(v, rev)
}

// Reset notifies the history that the state was replaced by a restore or a snapshot install. The
// new state is at revision rev of incarnation inc. The given events are the tail stored in the
// snapshot, that is, the most recent events of that incarnation, with no gaps up to rev. The summary
// describes the events before the tail, and may be nil.
//
// If the incarnation is unchanged, a subscription continues without gaps, duplicates or regressions,
// provided that every event after its position is still available or is known not to match. Otherwise
// it fails with a *catalog.CompactedError. If the incarnation changed, all subscriptions fail with a
// *catalog.RestoredError.
func (h *History) Reset(
	inc catalog.Incarnation, rev catalog.Revision, events []*catalog.Event, earlier *snapshots.Summary,
) {
	h.mu.Lock()
	defer h.mu.Unlock()

	v := *h.view.Load()
	floor := rev
	if len(events) > 0 {
		floor = events[0].Revision - 1
	}

	v.adoptIfUnset(inc)
	if v.incarnation != inc {
		v.startIncarnation(inc, floor)
		h.summary = loadSummary(earlier, floor)
	} else if floor > v.current {
		v.clear(floor)
		h.summary = loadSummary(earlier, floor)
		h.index.noteGap(h.summary)
	}

	known := v.current
	paths := pathFinder{state: h.cfg.TablePath, events: events}
	for _, ev := range events {
		if ev.Revision > known {
			h.append(&v, ev, &paths)
		}
	}
	h.advance(v, rev)
}

func (h *History) append(v *view, ev *catalog.Event, paths *pathFinder) {
	r := newRecord(h, ev, paths.resolve(ev))
	v.append(r)
	h.index.noteAppended(r)
}

// advance updates the current revision, trims the view to the configured limits, publishes it and
// wakes the subscribers that it concerns.
func (h *History) advance(v view, rev catalog.Revision) {
	v.current = max(v.current, rev)
	for _, r := range v.trim(h.cfg.MaxEvents, h.cfg.MaxBytes, h.cachedBytes.Load()) {
		h.index.noteTrimmed(r)
		h.summary.addRecord(r)
	}

	old := h.view.Load()
	if v.generation != old.generation { // the groups describe the revisions of the old incarnation
		h.view.Store(&v)
		h.index.wakeAll()
		h.index = newIndex()
		return
	}

	matched := h.index.commit()
	h.view.Store(&v)
	for _, g := range matched {
		g.wake()
	}
	h.alarms.ring(v.current)
	if v.origin != old.origin || v.incarnation != old.incarnation { // any subscription may have failed
		h.index.wakeAll()
	}
}

// findActivation returns the incarnation that ev activates, if any.
func findActivation(ev *catalog.Event) (catalog.Incarnation, bool) {
	if ev.Kind != opcode.ActivateIncarnation && ev.Kind != opcode.CommitRestore {
		return catalog.Incarnation{}, false
	}
	for _, c := range ev.Changes {
		if row, ok := c.After.(*catalog.Cluster); ok {
			return row.Incarnation, true
		}
	}
	return catalog.Incarnation{}, false
}

// wakeAll makes every waiting subscriber recheck the history.
func (h *History) wakeAll() {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.index.wakeAll()
}

// Tail returns the most recent events, oldest first, for inclusion in a snapshot. The events are
// contiguous up to the current revision, and limited to maxEvents events and approximately maxBytes
// bytes. The newest retained event is always included, regardless of its age or size, so that a
// reader that has received that event can resume. The caller owns the slice but must not modify the
// events.
func (h *History) Tail(maxEvents, maxBytes int) []*catalog.Event {
	var out []*catalog.Event
	for _, r := range slices.Backward(h.view.Load().records) {
		maxBytes -= int(r.size)
		full := len(out) >= maxEvents || maxBytes < 0
		if full && len(out) > 0 {
			break
		}
		out = append(out, r.full.event)
	}
	slices.Reverse(out)
	return out
}

// Summarizer returns a function that summarizes all events so far for a snapshot, except for the given
// number of most recent ones, which must be retained. Later events do not affect its result. The function
// takes time in proportion to the history, and needs no lock.
func (h *History) Summarizer(except int) func() *snapshots.Summary {
	h.mu.Lock()
	defer h.mu.Unlock()

	v := h.view.Load()
	trimmed := h.summary.export()
	return func() *snapshots.Summary {
		s := loadSummary(trimmed, v.floor)
		for _, r := range v.records[:len(v.records)-except] {
			s.addRecord(r)
		}
		return s.export()
	}
}

// Stats returns the current statistics.
func (h *History) Stats() Stats {
	v := h.view.Load()
	return Stats{
		Incarnation: v.incarnation, Oldest: v.floor + 1, Current: v.current,
		Events: len(v.records), Bytes: v.lag(v.records) + h.cachedBytes.Load(), Subscriptions: int(h.subscriptions.Load()),
		Wakeups: h.wakeups.Load(),
	}
}

// Interrupt terminates all subscriptions with the given error, and rejects new ones with the same
// error until Interrupt(nil) is called. Use it while the catalog may change without events being
// published, so that readers do not mistake silence for an unchanged catalog.
func (h *History) Interrupt(cause error) {
	if cause == nil {
		h.interrupted.Store(nil)
		return
	}
	previous := h.interrupted.Swap(&cause)
	if previous == nil {
		h.wakeAll()
	}
}

// stopReason returns the reason why event delivery has stopped, or nil if it has not stopped.
func (h *History) stopReason() error {
	if h.closed.Load() {
		return ErrClosed
	}
	if cause := h.interrupted.Load(); cause != nil {
		return *cause
	}
	return nil
}

// Close terminates all subscriptions with ErrClosed and rejects new ones. Publish and Reset may
// still be called afterward. Close is idempotent.
func (h *History) Close() {
	h.closed.Store(true)
	h.wakeAll()
}

// pathFinder resolves the table paths of partitions. Paths are immutable and IDs are never reused,
// so any version of a table's row has the correct path.
type pathFinder struct {
	state  func(catalog.TableID) (string, bool)
	events []*catalog.Event
	// written maps each table that the events modify to its path. It is built lazily.
	written map[catalog.TableID]string
}

// resolve returns the topic names of the tables whose partitions an event changes.
func (f *pathFinder) resolve(ev *catalog.Event) map[catalog.TableID]string {
	var out map[catalog.TableID]string
	for _, c := range ev.Changes {
		p, ok := rowOf(c).(*catalog.Partition)
		if !ok {
			continue
		}
		if out == nil {
			out = map[catalog.TableID]string{}
		}
		if _, known := out[p.Table]; !known {
			out[p.Table] = tableName(f.path(p.Table))
		}
	}
	return out
}

// rowOf returns the new row of a change. If the change deleted the row, it returns the old row.
func rowOf(c catalog.Change) catalog.Object {
	if c.After != nil {
		return c.After
	}
	return c.Before
}

func (f *pathFinder) path(id catalog.TableID) string {
	if p, ok := f.state(id); ok {
		return p
	}
	if f.written == nil {
		f.written = make(map[catalog.TableID]string)
		for _, ev := range f.events {
			for _, c := range ev.Changes {
				f.note(c.Before)
				f.note(c.After)
			}
		}
	}
	return f.written[id]
}

func (f *pathFinder) note(o catalog.Object) {
	switch row := o.(type) {
	case *catalog.Table:
		f.written[row.ID] = row.Path
	case *catalog.DroppedObject:
		f.written[row.Table] = row.Path
	}
}
