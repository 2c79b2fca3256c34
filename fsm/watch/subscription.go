package watch

import (
	"context"
	"sync"
	"sync/atomic"

	"github.com/stavedb/stave/catalog"
)

// Options select what a subscription receives.
type Options struct {
	// From is the exclusive start revision. It may be in the future.
	From catalog.Revision
	// Incarnation is the incarnation that From refers to. The default is the current incarnation.
	Incarnation catalog.Opt[catalog.Incarnation]
	Filter      Filter
	// If Before is true, each change includes the previous value of the updated row. Otherwise,
	// Change.Before is only set for deleted rows.
	Before bool
	// BookmarkEvery is the bookmark interval in revisions, or 0 for no bookmarks. A bookmark is a
	// batch that has no event and only reports the subscription's position. The first bookmark is
	// delivered when the subscription catches up, unless the last delivered event already has the
	// current revision. After that, a bookmark is delivered whenever this many revisions have
	// passed without a delivery and no event is pending.
	BookmarkEvery catalog.Revision
	// Pacer is optional.
	Pacer Pacer
}

// Pacer limits the CPU time that many subscriptions use at once. Its methods are called by Next and
// TryNext, on the caller's goroutine.
type Pacer interface {
	// Filtering is called before the filter is applied to an event with the given number of changes.
	// It may block. If it returns an error, Next or TryNext returns that error, and the subscription
	// is not affected.
	Filtering(changes int) error
	// Idle is called before Next waits for an event.
	Idle()
}

// Hello describes the history at the time a subscription started.
type Hello struct {
	// Incarnation is zero if the node has not learned its incarnation yet.
	Incarnation catalog.Incarnation
	// Oldest is the oldest revision that could be delivered. Current is the latest published
	// revision.
	Oldest, Current catalog.Revision
}

// Batch is the event of one command, or a bookmark.
type Batch struct {
	// Revision is the revision of the command. For a bookmark, it is the revision up to which
	// everything was delivered.
	Revision catalog.Revision
	// Event is nil for a bookmark. It is immutable and may be shared.
	Event *catalog.Event
	// Entry is set if Event contains all changes of the command. The entry and its cached encoding
	// are shared by all subscriptions that receive the event in the same form.
	Entry *Entry
}

// Bookmark reports whether the batch is a bookmark.
func (b Batch) Bookmark() bool { return b.Event == nil }

// Subscription is a cursor into a History. Next and TryNext must only be called by one goroutine at
// a time. All other methods are safe for concurrent use.
type Subscription struct {
	history    *History
	hello      Hello
	filter     filter
	pacer      Pacer
	want       catalog.Incarnation // requested incarnation, or zero for any
	generation uint64              // the value of view.generation when the subscription started
	before     bool
	synced     bool // set once the subscription has caught up for the first time
	every      catalog.Revision
	// lastReported is the last revision that was reported to the reader in an event or a
	// bookmark. It is initially Options.From.
	lastReported catalog.Revision
	// Only the reader writes these fields: s.last is the revision up to which everything was
	// delivered, and s.allow is the permitted lag in bytes.
	last    atomic.Uint64
	allow   atomic.Int64
	failure error // the terminal error, which only the reader accesses
	done    chan struct{}
	close   sync.Once
}

// Subscribe starts a subscription, which the caller must close. It returns:
//
//   - A *catalog.CompactedError if the events after o.From are no longer retained.
//   - A *catalog.RestoredError if o.Incarnation is not the current incarnation.
//   - A *catalog.Error if the filter is invalid.
//   - ErrClosed, or the error passed to Interrupt.
func (h *History) Subscribe(o Options) (*Subscription, error) {
	f, err := o.Filter.compile()
	if err != nil {
		return nil, err
	}

	v := h.view.Load()
	s := &Subscription{
		history:      h,
		hello:        Hello{Incarnation: v.incarnation, Oldest: v.floor + 1, Current: v.current},
		filter:       f,
		pacer:        o.Pacer,
		want:         o.Incarnation.V,
		generation:   v.generation,
		before:       o.Before,
		every:        o.BookmarkEvery,
		lastReported: o.From,
		done:         make(chan struct{}),
	}

	s.last.Store(uint64(o.From))
	s.allow.Store(v.lag(v.recordsAfter(o.From)) + h.cfg.MaxPending)
	if err := s.checkOpen(v); err != nil {
		return nil, err
	}
	if o.From < v.floor {
		return nil, &catalog.CompactedError{Oldest: v.floor}
	}

	h.subscriptions.Add(1)
	return s, nil
}

// Hello describes the history at the time the subscription started.
func (s *Subscription) Hello() Hello { return s.hello }

// Next blocks until the next matching batch is available or ctx is done. An error from the context or
// the Pacer does not affect the subscription. Any other error is terminal, and later calls return it
// again.
func (s *Subscription) Next(ctx context.Context) (Batch, error) {
	for {
		if err := ctx.Err(); err != nil && s.failure == nil {
			return Batch{}, err
		}

		g := s.history.broadcast.Load()
		if s.every > 0 {
			s.history.wantBookmark(s.lastReported + s.every)
		}
		if b, ok, err := s.TryNext(); ok || err != nil {
			return b, err
		}
		if s.pacer != nil {
			s.pacer.Idle()
		}

		select {
		case <-g.ch:
		case <-s.history.signal:
			s.history.wakeAll()
		case <-ctx.Done():
		case <-s.done:
		}
	}
}

// TryNext is like Next, but does not wait for an event. It returns ok=false if no batch is available.
func (s *Subscription) TryNext() (b Batch, ok bool, err error) {
	if s.failure != nil {
		return Batch{}, false, s.failure
	}

	v := s.history.view.Load()
	s.failure = s.checkPosition(v)
	if s.failure != nil {
		return Batch{}, false, s.failure
	}

	records := v.recordsAfter(s.Last())
	for i, r := range records {
		s.allow.Store(min(s.allow.Load(), v.lag(records[i:])+s.history.cfg.MaxPending))
		if s.pacer != nil && !s.filter.matchesAll() {
			if err := s.pacer.Filtering(len(r.full.event.Changes)); err != nil {
				return Batch{}, false, err
			}
		}
		ev, entry := r.applyFilter(&s.filter, s.before)
		s.last.Store(uint64(r.rev))
		if ev != nil {
			s.lastReported = r.rev
			return Batch{Revision: r.rev, Event: ev, Entry: entry}, true, nil
		}
	}

	b, ok = s.bookmark(v.current)
	return b, ok, nil
}

// bookmark returns a bookmark at the current revision if one is due. All events up to that revision
// must have been delivered.
func (s *Subscription) bookmark(current catalog.Revision) (Batch, bool) {
	if current < s.Last() {
		return Batch{}, false
	}
	s.last.Store(uint64(current))
	s.allow.Store(s.history.cfg.MaxPending)
	first := !s.synced
	s.synced = true
	if s.every == 0 || current <= s.lastReported {
		return Batch{}, false
	}
	if !first && current-s.lastReported < s.every {
		return Batch{}, false
	}
	s.lastReported = current
	return Batch{Revision: current}, true
}

// checkPosition returns an error if the subscription cannot continue in view v.
func (s *Subscription) checkPosition(v *view) error {
	if err := s.checkOpen(v); err != nil {
		return err
	}
	last := s.Last()
	switch {
	case last >= v.floor:
		return nil
	case last < v.installFloor:
		return &catalog.CompactedError{Oldest: v.floor}
	default:
		return &SlowError{Last: last, Oldest: v.floor + 1}
	}
}

// checkOpen returns an error if the subscription or the history was closed or interrupted. It also
// returns an error if the incarnation has changed since the subscription started, or is not the
// requested one.
func (s *Subscription) checkOpen(v *view) error {
	select {
	case <-s.done:
		return ErrClosed
	default:
	}
	if err := s.history.stopReason(); err != nil {
		return err
	}
	unwanted := !s.want.IsZero() && !v.incarnation.IsZero() && v.incarnation != s.want
	if v.generation != s.generation || unwanted {
		return &catalog.RestoredError{Incarnation: v.incarnation}
	}
	return nil
}

// Err returns the terminal error that Next would return now, or a *SlowError if the subscription's
// lag exceeds Config.MaxPending. Otherwise it returns nil.
//
// A server should call Err periodically while a client is not reading, and disconnect the client on
// error. Next does not enforce MaxPending: it only fails once the next event is no longer retained,
// so a reader that was delayed by a busy machine can catch up. A slow reader never affects other
// readers.
func (s *Subscription) Err() error {
	v := s.history.view.Load()
	if err := s.checkPosition(v); err != nil {
		return err
	}
	if next := v.recordsAfter(s.Last()); v.lag(next) > s.allow.Load() {
		// Everything before the next event was delivered, including revisions
		// without events.
		return &SlowError{Last: next[0].rev - 1, Oldest: v.floor + 1}
	}
	return nil
}

// Last returns the revision up to which everything was delivered, including the last batch that
// Next returned. A new subscription from this revision resumes without gaps or duplicates.
func (s *Subscription) Last() catalog.Revision { return catalog.Revision(s.last.Load()) }

// IsBehind reports whether the subscription has yet to examine an event at or before a revision. Unlike a
// comparison with Last, it ignores revisions without events, which do not wake Next.
func (s *Subscription) IsBehind(rev catalog.Revision) bool {
	v := s.history.view.Load()
	last := s.Last()
	if last < v.floor {
		return last < rev
	}
	next := v.recordsAfter(last)
	return len(next) > 0 && next[0].rev <= rev
}

// Close terminates the subscription, and makes a blocked Next return ErrClosed. It is idempotent.
func (s *Subscription) Close() {
	s.close.Do(func() {
		close(s.done)
		s.history.subscriptions.Add(-1)
	})
}
