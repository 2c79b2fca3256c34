package watch

import (
	"math"
	"slices"
	"sync/atomic"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/internal/base/opcode"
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

	// signal wakes one waiting subscriber, which then calls wakeAll. The channel has a
	// capacity of one, so a signal is not lost if no subscriber is waiting.
	signal    chan struct{}
	broadcast atomic.Pointer[broadcast]
	// wakeAt is the lowest revision at which a waiting subscription is due for a bookmark.
	wakeAt atomic.Uint64
}

// broadcast wraps a channel that is closed to wake all waiting subscribers.
type broadcast struct{ ch chan struct{} }

// Stats contains statistics about a History. The fields are not read atomically.
type Stats struct {
	Incarnation catalog.Incarnation
	// Oldest is the oldest revision that can be delivered. Current is the latest published
	// revision.
	Oldest, Current catalog.Revision
	Events          int
	Bytes           int64
	Subscriptions   int
}

// New returns an empty history at revision 0 with no incarnation. The history adopts the first
// incarnation that it sees in Reset or in a published ActivateIncarnation event. Adopting that
// incarnation does not terminate existing subscriptions.
func New(cfg Config) *History {
	h := &History{cfg: cfg.withDefaults(), signal: make(chan struct{}, 1)}
	h.view.Store(&view{})
	h.broadcast.Store(&broadcast{make(chan struct{})})
	h.wakeAt.Store(math.MaxUint64)
	return h
}

// Publish appends the events of one applied batch and advances the current revision to rev. It must
// be called after the state at rev is visible to readers. The list of events may be empty. Event
// revisions must be ascending and at most rev. The history retains the events, so they must not be
// modified. Events at or below the current revision are ignored, which allows log entries to be
// replayed after a snapshot.
//
// Publish never blocks on subscribers, and its cost does not depend on their number.
//
// An ActivateIncarnation or CommitRestore event for a different incarnation starts a new history
// after that event's revision.
func (h *History) Publish(rev catalog.Revision, events []*catalog.Event) {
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
			continue
		}
		v.append(newRecord(h, ev, paths.resolve(ev)))
	}
	h.advance(v, rev, len(events) > 0)
}

// Reset notifies the history that the state was replaced by a restore or a snapshot install. The
// new state is at revision rev of incarnation inc. The given events are the tail stored in the
// snapshot, that is, the most recent events of that incarnation, with no gaps up to rev.
//
// If the incarnation is unchanged, a subscription continues without gaps, duplicates or
// regressions, provided that the old history and the tail together contain all events after its
// position. Otherwise it fails with a *catalog.CompactedError. If the incarnation changed, all
// subscriptions fail with a *catalog.RestoredError.
func (h *History) Reset(inc catalog.Incarnation, rev catalog.Revision, events []*catalog.Event) {
	v := *h.view.Load()
	floor := rev
	if len(events) > 0 {
		floor = events[0].Revision - 1
	}

	v.adoptIfUnset(inc)
	if v.incarnation != inc {
		v.startIncarnation(inc, floor)
	} else if floor > v.current {
		v.clear(floor)
		v.installFloor = floor
	}

	known := v.current
	paths := pathFinder{state: h.cfg.TablePath, events: events}
	for _, ev := range events {
		if ev.Revision > known {
			v.append(newRecord(h, ev, paths.resolve(ev)))
		}
	}
	h.advance(v, rev, true)
}

// advance updates the current revision, trims the view to the configured limits, publishes it and
// wakes waiting subscribers.
func (h *History) advance(v view, rev catalog.Revision, changed bool) {
	v.current = max(v.current, rev)
	v.trim(h.cfg.MaxEvents, h.cfg.MaxBytes, h.cachedBytes.Load())
	h.view.Store(&v)
	if changed || uint64(v.current) >= h.wakeAt.Load() {
		h.wakeAt.Store(math.MaxUint64) // subscribers set wakeAt again after they wake up
		h.wake()
	}
}

// wantBookmark arranges for waiting subscriptions to be woken at the given revision, even if that
// revision has no event.
func (h *History) wantBookmark(at catalog.Revision) {
	for {
		was := h.wakeAt.Load()
		if was <= uint64(at) {
			return
		}
		if h.wakeAt.CompareAndSwap(was, uint64(at)) {
			return
		}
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

// wake makes every waiting subscriber recheck the history. It does not block. If a signal is
// already pending, the subscriber that receives it also observes the caller's changes.
func (h *History) wake() {
	select {
	case h.signal <- struct{}{}:
	default:
	}
}

// wakeAll wakes all waiting subscribers.
func (h *History) wakeAll() {
	previous := h.broadcast.Swap(&broadcast{make(chan struct{})})
	close(previous.ch)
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

// Stats returns the current statistics.
func (h *History) Stats() Stats {
	v := h.view.Load()
	return Stats{
		Incarnation: v.incarnation, Oldest: v.floor + 1, Current: v.current,
		Events: len(v.records), Bytes: v.lag(v.records) + h.cachedBytes.Load(), Subscriptions: int(h.subscriptions.Load()),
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
		h.wake()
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
	h.wake()
}

// pathFinder resolves the table paths of partitions. Paths are immutable and IDs are never reused,
// so any version of a table's row has the correct path.
type pathFinder struct {
	state  func(catalog.TableID) (string, bool)
	events []*catalog.Event
	// written maps each table that the events modify to its path. It is built lazily.
	written map[catalog.TableID]string
}

// resolve returns the table paths of the partitions in an event.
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
			out[p.Table] = f.path(p.Table)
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
