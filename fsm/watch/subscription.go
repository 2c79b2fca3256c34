package watch

import (
	"context"
	"math"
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
	// Pacer is optional.
	Pacer Pacer
}

// Pacer limits the CPU time that many subscriptions use at once. Its methods are called by Next,
// TryNext and Wait, on the caller's goroutine.
type Pacer interface {
	// Filtering is called before the given number of changes or topic sets is compared with the filter.
	// It may block. If it returns an error, Next or TryNext returns that error, and the subscription
	// is not affected.
	Filtering(changes int) error
	// Idle is called before the subscription waits for an event.
	Idle()
}

// unpaced is the default Pacer.
type unpaced struct{}

func (unpaced) Filtering(int) error { return nil }
func (unpaced) Idle()               {}

// Hello describes the history at the time a subscription started.
type Hello struct {
	// Incarnation is zero if the node has not learned its incarnation yet.
	Incarnation catalog.Incarnation
	// Oldest is the oldest revision that could be delivered. Current is the latest published
	// revision.
	Oldest, Current catalog.Revision
}

// Batch is the event of one command.
type Batch struct {
	// Revision is the revision of the command.
	Revision catalog.Revision
	// Event is immutable and may be shared.
	Event *catalog.Event
	// Entry is set if Event contains all changes of the command. The entry and its cached encoding
	// are shared by all subscriptions that receive the event in the same form.
	Entry *Entry
}

// Subscription is a cursor into a History. Next, TryNext and Wait must only be called by one goroutine at
// a time. All other methods are safe for concurrent use.
type Subscription struct {
	history    *History
	index      *index // has the group
	group      *group
	hello      Hello
	filter     filter
	pacer      Pacer
	want       catalog.Incarnation // requested incarnation, or zero for any
	generation uint64              // the value of view.generation when the subscription started
	before     bool

	last atomic.Uint64 // every matching event up to this revision was delivered; see advance
	// settled is the part of matches.bytes that does not count as lag. Only the reader writes it.
	settled atomic.Int64
	failure error // the terminal error, which only the reader accesses
	done    chan struct{}
	close   sync.Once
}

// Subscribe starts a subscription, which the caller must close. It returns:
//
//   - A *catalog.CompactedError if an event after o.From is no longer retained, and may have matched.
//   - A *catalog.RestoredError if o.Incarnation is not the current incarnation.
//   - A *catalog.Error if the filter is invalid.
//   - ErrClosed, or the error passed to Interrupt.
func (h *History) Subscribe(o Options) (*Subscription, error) {
	f, err := o.Filter.compile()
	if err != nil {
		return nil, err
	}
	if o.Pacer == nil {
		o.Pacer = unpaced{}
	}

	h.mu.Lock()
	defer h.mu.Unlock()

	v := h.view.Load()
	s := &Subscription{
		history:    h,
		index:      h.index,
		hello:      Hello{Incarnation: v.incarnation, Oldest: v.floor + 1, Current: v.current},
		filter:     f,
		pacer:      o.Pacer,
		want:       o.Incarnation.V,
		generation: v.generation,
		before:     o.Before,
		done:       make(chan struct{}),
	}
	if err := s.checkOpen(v); err != nil {
		return nil, err
	}
	if o.From < h.summary.newest(f.prefixes) {
		return nil, &catalog.CompactedError{Oldest: v.floor}
	}

	s.group = h.index.join(f.prefixes, v)
	s.last.Store(uint64(max(o.From, v.floor)))
	s.settled.Store(s.group.matches.Load().bytes)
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
		if b, ok, err := s.TryNext(); ok || err != nil {
			return b, err
		}
		s.Wait(ctx, Never)
	}
}

// Never is a revision that no history reaches.
const Never catalog.Revision = math.MaxUint64

// Wait blocks until TryNext may return a batch or an error, the history has reached the given revision,
// or ctx is done. Events that do not match do not wake it.
func (s *Subscription) Wait(ctx context.Context, rev catalog.Revision) {
	var reached <-chan struct{}
	if rev != Never {
		a := s.history.setAlarm(rev)
		defer s.history.clearAlarm(a)
		reached = a.reached
	}

	woken := s.group.broadcast.Load()
	if at := s.locate(); at.position < at.view.current || s.check(at) != nil {
		return
	}

	s.pacer.Idle()
	select {
	case <-ctx.Done():
		return
	case <-s.done:
		return
	case <-s.group.signal:
		s.group.relay()
	case <-woken.ch:
	case <-reached:
	}
	s.history.wakeups.Add(1)
}

// TryNext is like Next, but does not wait for an event. It returns ok=false if no batch is available.
func (s *Subscription) TryNext() (b Batch, ok bool, err error) {
	if s.failure != nil {
		return Batch{}, false, s.failure
	}

	at := s.locate()
	s.failure = s.check(at)
	if s.failure != nil {
		return Batch{}, false, s.failure
	}

	r, err := s.findNext(&at, s.pacer)
	s.advance(at.position)
	if err != nil {
		return Batch{}, false, err
	}
	if r == nil {
		s.settled.Store(at.matches.bytes)
		return Batch{}, false, nil
	}

	if !s.filter.wholeEvents {
		if err := s.pacer.Filtering(len(r.full.event.Changes)); err != nil {
			return Batch{}, false, err
		}
	}
	ev, entry := r.applyFilter(&s.filter, s.before)
	s.advance(r.rev)
	s.settled.Store(min(s.settled.Load()+r.size, at.matches.bytes))
	return Batch{Revision: r.rev, Event: ev, Entry: entry}, true, nil
}

// advance raises s.last to a position, and returns its value.
func (s *Subscription) advance(position catalog.Revision) catalog.Revision {
	for {
		last := s.last.Load()
		if last >= uint64(position) {
			return catalog.Revision(last)
		}
		s.last.CompareAndSwap(last, uint64(position))
	}
}

// location is the place of a subscription in a view.
type location struct {
	view    *view
	matches *matches
	// position is a revision up to which every matching event was delivered.
	position catalog.Revision
}

// locate returns the subscription's place in the current view.
func (s *Subscription) locate() location {
	last := catalog.Revision(s.last.Load())
	v := s.history.view.Load()
	m := s.group.matches.Load()
	isTracked := v.generation == s.generation && !s.isClosed() // only then does m describe v
	if !isTracked {
		return location{view: v, matches: m, position: last}
	}
	return location{view: v, matches: m, position: m.skip(v, last)}
}

// findNext returns the next matching record, or nil. It advances the position past the records that do
// not match. The location must have passed check.
func (s *Subscription) findNext(at *location, pacer Pacer) (*record, error) {
	if at.position >= at.view.current {
		return nil, nil
	}

	records := at.view.recordsAfter(at.position)
	for len(records) > 0 {
		if err := pacer.Filtering(1); err != nil {
			return nil, err
		}
		skipped := search(records, s.filter.prefixes)
		if skipped == 0 {
			at.position = records[0].rev - 1
			return records[0], nil
		}
		at.position = records[skipped-1].rev
		records = records[skipped:]
	}
	at.position = at.view.current
	return nil, nil
}

// check returns an error if the subscription cannot continue from a location.
func (s *Subscription) check(at location) error {
	if err := s.checkOpen(at.view); err != nil {
		return err
	}
	switch {
	case at.position >= at.view.floor:
		return nil
	case at.position < at.view.origin:
		return &catalog.CompactedError{Oldest: at.view.floor}
	default:
		return &SlowError{Last: at.position, Oldest: at.view.floor + 1}
	}
}

// checkOpen returns an error if the subscription or the history was closed or interrupted. It also
// returns an error if the incarnation has changed since the subscription started, or is not the
// requested one.
func (s *Subscription) checkOpen(v *view) error {
	if s.isClosed() {
		return ErrClosed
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

func (s *Subscription) isClosed() bool {
	select {
	case <-s.done:
		return true
	default:
		return false
	}
}

// Err returns the terminal error that Next would return now, or a *SlowError if the subscription's
// lag exceeds Config.MaxPending. Otherwise it returns nil.
//
// A server should call Err periodically while a client is not reading, and disconnect the client on
// error. Next does not enforce MaxPending: it only fails once the next event is no longer retained,
// so a reader that was delayed by a busy machine can catch up. A slow reader never affects other
// readers.
func (s *Subscription) Err() error {
	at := s.locate()
	if err := s.check(at); err != nil {
		return err
	}

	limit := s.history.cfg.MaxPending
	if at.matches.bytes-s.settled.Load() <= limit {
		return nil
	}
	// That total includes any events before a start revision that was in the future.
	if !s.hasMoreThan(at, limit) {
		return nil
	}
	return &SlowError{Last: at.position, Oldest: at.view.floor + 1}
}

// hasMoreThan reports whether the matching events after a location have more than the given size.
func (s *Subscription) hasMoreThan(at location, bytes int64) bool {
	for bytes >= 0 {
		next, _ := s.findNext(&at, unpaced{}) // only a pacer can fail
		if next == nil {
			return false
		}
		bytes -= next.size
		at.position = next.rev
	}
	return true
}

// Last returns the revision up to which every matching event was delivered, including the last batch
// that Next returned. A new subscription from this revision resumes without gaps or duplicates. Once a
// subscription has caught up, Last follows the history until the next matching event. It never decreases.
func (s *Subscription) Last() catalog.Revision { return s.advance(s.locate().position) }

// NewestEvent returns the revision of the history's newest event, whether it matches or not. A reader
// that has stored an older position gains from storing Last, because only events displace others.
func (s *Subscription) NewestEvent() catalog.Revision {
	v := s.history.view.Load()
	if len(v.records) == 0 {
		return v.floor
	}
	return v.records[len(v.records)-1].rev
}

// IsBehind reports whether the subscription has yet to deliver a matching event at or before a revision.
func (s *Subscription) IsBehind(rev catalog.Revision) bool {
	at := s.locate()
	if at.position < at.view.floor {
		return at.position < rev
	}
	next, _ := s.findNext(&at, unpaced{}) // only a pacer can fail
	return next != nil && next.rev <= rev
}

// Close terminates the subscription, and makes a blocked Next return ErrClosed. It is idempotent.
func (s *Subscription) Close() {
	s.close.Do(func() {
		s.advance(s.locate().position) // the position stays here
		close(s.done)
		s.history.subscriptions.Add(-1)

		s.history.mu.Lock()
		defer s.history.mu.Unlock()
		s.index.leave(s.group)
	})
}
