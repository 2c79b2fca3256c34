package watch

import (
	"context"
	"sync"
	"sync/atomic"

	"github.com/stavedb/stave/catalog"
)

// Options select what a subscription receives.
type Options struct {
	// From is exclusive: the first event is above it. It may be in the future.
	From catalog.Revision
	// Incarnation is the incarnation to which From belongs. Unset: the current
	// one.
	Incarnation catalog.Opt[catalog.Incarnation]
	Filter      Filter
	// Before requests the rows before a change. Without it Change.Before is set
	// only for deleted rows.
	Before bool
	// BookmarkEvery requests bookmarks: batches without an event that report the
	// position of the subscription. There is one when the subscription has
	// caught up for the first time, unless the last event has the same revision,
	// and then one whenever nothing was delivered for that many revisions and no
	// event is waiting. 0: none.
	BookmarkEvery catalog.Revision
}

// Hello describes the history when a subscription began.
type Hello struct {
	// Incarnation is zero while the node does not know its history yet.
	Incarnation catalog.Incarnation
	// Oldest is the first revision that could be delivered, Current the last one
	// published, when the subscription began.
	Oldest, Current catalog.Revision
}

// Batch is the event of one command, or a bookmark.
type Batch struct {
	// Revision of the command; for a bookmark, the revision up to which
	// everything was delivered.
	Revision catalog.Revision
	// Event is nil for a bookmark. It is immutable and may be shared.
	Event *catalog.Event
	// Entry is set if Event has all changes of the command. Entry and its
	// encoding are shared by all subscriptions that receive the event in this
	// form.
	Entry *Entry
}

// Bookmark reports whether the batch is a bookmark, without an event.
func (b Batch) Bookmark() bool { return b.Event == nil }

// Subscription is a position in a history. Only one goroutine at a time may call
// Next and TryNext; any goroutine may call the other methods.
type Subscription struct {
	h        *History
	hello    Hello
	filter   filter
	want     catalog.Incarnation // if not zero, it is compared once the history has an incarnation
	replaced uint64              // view.replaced when the subscription began
	before   bool
	synced   bool // has caught up once
	every    catalog.Revision
	// marked is the last revision reported to the reader: From, or that of an
	// event or a bookmark.
	marked catalog.Revision
	// last is the revision up to which everything was delivered, allow is how
	// many bytes the subscription may be behind. Only the reader writes them.
	last    atomic.Uint64
	allow   atomic.Int64
	failure error // final; only the reader uses it
	done    chan struct{}
	close   sync.Once
}

// Subscribe begins a subscription, which the caller must Close. The error is a
// *CompactedError if events after o.From are gone, a *RestoredError if
// o.Incarnation is not the current one, a *catalog.Error for a wrong filter,
// ErrClosed, or the error given to Interrupt.
func (h *History) Subscribe(o Options) (*Subscription, error) {
	f, err := o.Filter.compile()
	if err != nil {
		return nil, err
	}
	v := h.view.Load()
	s := &Subscription{
		h: h, filter: f, before: o.Before, every: o.BookmarkEvery, want: o.Incarnation.V, replaced: v.replaced,
		marked: o.From, done: make(chan struct{}), hello: Hello{Incarnation: v.incarnation, Oldest: v.floor + 1, Current: v.current},
	}
	s.last.Store(uint64(o.From))
	s.allow.Store(v.lag(v.after(o.From)) + h.cfg.MaxPending)
	if err := s.ended(v); err != nil {
		return nil, err
	}
	if o.From < v.floor {
		return nil, &CompactedError{Oldest: v.floor + 1}
	}
	h.subscriptions.Add(1)
	return s, nil
}

// Hello returns the description of the history when the subscription began.
func (s *Subscription) Hello() Hello { return s.hello }

// Next returns the next matching batch. It waits for one until ctx ends. An
// error of ctx leaves the subscription as it is; every other error is final and
// is returned again by later calls.
func (s *Subscription) Next(ctx context.Context) (Batch, error) {
	for {
		if err := ctx.Err(); err != nil && s.failure == nil {
			return Batch{}, err
		}
		g := s.h.broadcast.Load()
		if s.every > 0 {
			s.h.wantBookmark(s.marked + s.every)
		}
		if b, ok, err := s.TryNext(); ok || err != nil {
			return b, err
		}
		select {
		case <-g.ch:
		case <-s.h.signal:
			s.h.wakeAll()
		case <-ctx.Done():
		case <-s.done:
		}
	}
}

// TryNext is Next without waiting: ok is false if no batch is available.
func (s *Subscription) TryNext() (b Batch, ok bool, err error) {
	if s.failure != nil {
		return Batch{}, false, s.failure
	}
	v := s.h.view.Load()
	if s.failure = s.fault(v); s.failure != nil {
		return Batch{}, false, s.failure
	}
	records := v.after(s.Last())
	for i, r := range records {
		s.allow.Store(min(s.allow.Load(), v.lag(records[i:])+s.h.cfg.MaxPending))
		ev, entry := r.selected(&s.filter, s.before)
		s.last.Store(uint64(r.rev))
		if ev != nil {
			s.marked = r.rev
			return Batch{Revision: r.rev, Event: ev, Entry: entry}, true, nil
		}
	}
	b, ok = s.bookmark(v.current)
	return b, ok, nil
}

// bookmark returns a bookmark at current if one is due. Everything up to current
// must have been delivered.
func (s *Subscription) bookmark(current catalog.Revision) (Batch, bool) {
	if current < s.Last() {
		return Batch{}, false
	}
	s.last.Store(uint64(current))
	s.allow.Store(s.h.cfg.MaxPending)
	first := !s.synced
	s.synced = true
	if s.every == 0 || current <= s.marked || !first && current-s.marked < s.every {
		return Batch{}, false
	}
	s.marked = current
	return Batch{Revision: current}, true
}

// fault returns the reason why the subscription cannot continue in a view, or
// nil if it can.
func (s *Subscription) fault(v *view) error {
	if err := s.ended(v); err != nil {
		return err
	}
	last := s.Last()
	switch {
	case last >= v.floor:
		return nil
	case last < v.installed:
		return &CompactedError{Oldest: v.floor + 1}
	default:
		return &SlowError{Last: last, Oldest: v.floor + 1}
	}
}

// ended returns an error if the subscription or the history was closed or
// interrupted, or if the current incarnation is not the one that the
// subscription follows or requested.
func (s *Subscription) ended(v *view) error {
	select {
	case <-s.done:
		return ErrClosed
	default:
	}
	if err := s.h.stopReason(); err != nil {
		return err
	}
	if v.replaced != s.replaced || !s.want.IsZero() && !v.incarnation.IsZero() && v.incarnation != s.want {
		return &RestoredError{Incarnation: v.incarnation}
	}
	return nil
}

// Err returns the error that Next would end with now, or a *SlowError if the
// subscription is further behind than Config.MaxPending allows, or nil. A server
// calls it periodically while a client does not read, to disconnect that client;
// a slow reader does not affect others. Next itself fails only when the history
// no longer has the next event, so that a reader that is late because the
// machine is busy can catch up.
func (s *Subscription) Err() error {
	v := s.h.view.Load()
	if err := s.fault(v); err != nil {
		return err
	}
	if next := v.after(s.Last()); v.lag(next) > s.allow.Load() {
		// Everything before the next event was delivered, including revisions
		// without events.
		return &SlowError{Last: next[0].rev - 1, Oldest: v.floor + 1}
	}
	return nil
}

// Last returns the revision up to which everything was delivered, including the
// last batch that Next returned. A new subscription From it continues exactly
// there.
func (s *Subscription) Last() catalog.Revision { return catalog.Revision(s.last.Load()) }

// Close ends the subscription; a waiting Next returns ErrClosed. It may be
// called more than once.
func (s *Subscription) Close() {
	s.close.Do(func() {
		close(s.done)
		s.h.subscriptions.Add(-1)
	})
}
