package watch

import (
	"math"
	"slices"
	"sync/atomic"

	"github.com/stavedb/stave/catalog"
)

// History holds the recent events of a catalog and serves them to subscribers.
//
// Only the goroutine that applies commands may call Publish and Reset; any goroutine
// may call the other methods.
type History struct {
	cfg    Config
	view   atomic.Pointer[view]
	closed atomic.Bool
	// interrupted is the error given to Interrupt; nil: not interrupted.
	interrupted   atomic.Pointer[error]
	subscriptions atomic.Int64
	// encoded counts the bytes of encodings and copies that were made of the kept events for subscribers.
	encoded atomic.Int64

	// signal wakes one waiting subscriber, which then wakes all others, see wakeAll. It
	// holds one token, so that a token sent while no subscriber waits is taken by the
	// next subscriber that would wait.
	signal    chan struct{}
	broadcast atomic.Pointer[broadcast]
	// wakeAt is the first revision at which a waiting subscription wants to be
	// woken for a bookmark.
	wakeAt atomic.Uint64
}

// broadcast is closed to wake all subscribers that wait at it.
type broadcast struct{ ch chan struct{} }

// Stats are statistics of a history. The values may be from slightly different moments.
type Stats struct {
	Incarnation catalog.Incarnation
	// Oldest is the first revision that can be delivered, Current the last one
	// published.
	Oldest, Current catalog.Revision
	Events          int
	Bytes           int64
	Subscriptions   int
}

// New returns an empty history at revision 0 of no incarnation. The first incarnation
// it learns, from Reset or a published ActivateIncarnation, becomes its incarnation;
// earlier subscriptions continue.
func New(cfg Config) *History {
	h := &History{cfg: cfg.withDefaults(), signal: make(chan struct{}, 1)}
	h.view.Store(&view{})
	h.broadcast.Store(&broadcast{make(chan struct{})})
	h.wakeAt.Store(math.MaxUint64)
	return h
}

// Publish appends the events of one applied batch and moves the current revision to
// rev. It must be called after the state at rev is visible to readers. The revisions of
// events ascend and are at most rev; there may be no events. The history keeps the
// events, so they must not be changed. Events at or below the current revision are
// ignored, so that entries may be applied again after a snapshot.
//
// It never waits for a subscriber, and its cost does not depend on their number.
//
// An ActivateIncarnation or CommitRestore with an incarnation that is not the current one begins
// a new history above its revision.
func (h *History) Publish(rev catalog.Revision, events []*catalog.Event) {
	v := *h.view.Load()
	known := v.current
	paths := pathFinder{state: h.cfg.TablePath, events: events}
	for _, ev := range events {
		if ev.Revision <= known {
			continue
		}
		if inc, ok := activated(ev); ok && !v.adopt(inc) {
			v.clear(ev.Revision)
			v.incarnation, v.replaced = inc, v.replaced+1
			continue
		}
		v.append(newRecord(h, ev, paths.of(ev)))
	}
	h.advance(v, rev, len(events) > 0)
}

// Reset reports that the state was replaced by a state at rev of an incarnation,
// through a restore or the install of a snapshot. events are the tail of the snapshot,
// with which the history begins: the newest events of that incarnation, without gaps
// from the first one to rev.
//
// In the same incarnation a subscription continues without a gap, duplicate or
// regression if the old history and the tail have all events after its position.
// Otherwise it ends with a CompactedError. If the incarnation changed, all
// subscriptions end with a RestoredError.
func (h *History) Reset(inc catalog.Incarnation, rev catalog.Revision, events []*catalog.Event) {
	v := *h.view.Load()
	floor := rev
	if len(events) > 0 {
		floor = events[0].Revision - 1
	}
	if !v.adopt(inc) {
		v.clear(floor)
		v.incarnation, v.replaced = inc, v.replaced+1
	} else if floor > v.current {
		v.clear(floor)
		v.installed = floor
	}
	known := v.current
	paths := pathFinder{state: h.cfg.TablePath, events: events}
	for _, ev := range events {
		if ev.Revision > known {
			v.append(newRecord(h, ev, paths.of(ev)))
		}
	}
	h.advance(v, rev, true)
}

// advance moves the current revision, trims to the bounds, publishes the view and wakes
// waiting subscribers.
func (h *History) advance(v view, rev catalog.Revision, changed bool) {
	v.current = max(v.current, rev)
	v.trim(h.cfg.MaxEvents, h.cfg.MaxBytes, h.encoded.Load())
	h.view.Store(&v)
	if changed || uint64(v.current) >= h.wakeAt.Load() {
		h.wakeAt.Store(math.MaxUint64) // subscribers that wake up set it again
		h.wake()
	}
}

// wantBookmark requests that waiting subscriptions are woken at a revision, even if it
// has no event.
func (h *History) wantBookmark(at catalog.Revision) {
	for was := h.wakeAt.Load(); uint64(at) < was && !h.wakeAt.CompareAndSwap(was, uint64(at)); {
		was = h.wakeAt.Load()
	}
}

// activated returns the incarnation that an event begins.
func activated(ev *catalog.Event) (catalog.Incarnation, bool) {
	if ev.Kind != catalog.KindActivateIncarnation && ev.Kind != catalog.KindCommitRestore {
		return catalog.Incarnation{}, false
	}
	for _, c := range ev.Changes {
		if row, ok := c.After.(*catalog.Cluster); ok {
			return row.Incarnation, true
		}
	}
	return catalog.Incarnation{}, false
}

// wake makes every waiting subscriber check the history again. It does not block. If an
// earlier token is still there, the subscriber that takes it also sees what the caller
// published.
func (h *History) wake() {
	select {
	case h.signal <- struct{}{}:
	default:
	}
}

// wakeAll wakes all waiting subscribers.
func (h *History) wakeAll() {
	close(h.broadcast.Swap(&broadcast{make(chan struct{})}).ch)
}

// Tail returns the events for a snapshot of the current state: the last ones up to the current revision without gaps,
// oldest first, at most maxEvents and about maxBytes. The newest event kept is always returned, however old and large it
// is, so that readers that received it can continue. The caller owns the slice; the events are shared.
func (h *History) Tail(maxEvents, maxBytes int) []*catalog.Event {
	var out []*catalog.Event
	for _, r := range slices.Backward(h.view.Load().records) {
		maxBytes -= int(r.size)
		if len(out) > 0 && (len(out) >= maxEvents || maxBytes < 0) {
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
		Events: len(v.records), Bytes: v.lag(v.records) + h.encoded.Load(), Subscriptions: int(h.subscriptions.Load()),
	}
}

// Interrupt ends all subscriptions with an error, and refuses new ones with it until it is
// called with nil. It is for times when the catalog may change but no events are published:
// a reader must not conclude that nothing changed.
func (h *History) Interrupt(why error) {
	if why == nil {
		h.interrupted.Store(nil)
		return
	}
	if h.interrupted.Swap(&why) == nil {
		h.wake()
	}
}

// stopReason returns the reason why no events are delivered now, or nil if they are.
func (h *History) stopReason() error {
	if h.closed.Load() {
		return ErrClosed
	}
	if why := h.interrupted.Load(); why != nil {
		return *why
	}
	return nil
}

// Close ends all subscriptions with ErrClosed and refuses new ones. Publish and Reset
// may still be called. It may be called more than once.
func (h *History) Close() {
	h.closed.Store(true)
	h.wake()
}

// pathFinder finds the paths of the tables that partitions belong to. A table's path
// never changes and an id is never reused, so any row of the table has the right path.
type pathFinder struct {
	state  func(catalog.TableID) (string, bool)
	events []*catalog.Event
	// written has the paths of the tables that the events write. It is filled when first needed.
	written map[catalog.TableID]string
}

// of returns the paths for the partitions of an event.
func (f *pathFinder) of(ev *catalog.Event) map[catalog.TableID]string {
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

// rowOf returns the row after a change, or the row before it if the change deleted the row.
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
