package watch

import (
	"slices"
	"sync"
	"sync/atomic"
	"unsafe"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/catalog/state"
)

// Entry is an unfiltered event in the history. It is shared by all subscriptions that receive the
// whole event in the same form (with or without previous values).
type Entry struct {
	event *catalog.Event
	rec   *record
	once  sync.Once
	bytes []byte
}

// Event returns the event, which must not be modified.
func (e *Entry) Event() *catalog.Event { return e.event }

// Encoded returns the cached encoding of the event. The first call runs encode, and concurrent
// callers wait for its result. The result counts toward Config.MaxBytes while the event is
// retained. All callers must pass equivalent functions and must not modify the result.
func (e *Entry) Encoded(encode func() []byte) []byte {
	e.once.Do(func() {
		e.bytes = encode()
		e.rec.grow(int64(len(e.bytes)))
	})
	return e.bytes
}

// record is one event in the history.
type record struct {
	rev     catalog.Revision
	size    int64 // estimated size when published
	start   int64 // total size of all earlier events
	history *History
	full    Entry
	// plain is a copy of the full entry that omits the previous values of updated rows.
	// It is created on first use.
	plain     *Entry
	plainOnce sync.Once
	// tables has the topic names of the tables whose partitions the event changes.
	tables map[catalog.TableID]string
	topics topicSet
	// oneTopic holds the topics of most events.
	oneTopic [1]topic
	// If the record starts a segment, segment has the topics of all its records; see segmentTopics.
	startsSegment bool
	segmentOnce   sync.Once
	segment       *topicSet
	// cachedBytes is the number of bytes cached for subscribers. It is negative once the
	// record has been trimmed.
	cachedBytes atomic.Int64
}

const topicBytes = int64(unsafe.Sizeof(topic{}))

func newRecord(h *History, ev *catalog.Event, tables map[catalog.TableID]string) *record {
	r := &record{rev: ev.Revision, history: h, tables: tables, size: state.EventSize(ev)}
	r.full.event = ev
	r.full.rec = r
	r.topics = newTopicSet(r.appendTopics(r.oneTopic[:0]))

	r.size += topicBytes * int64(cap(r.topics)-len(r.oneTopic))
	for _, name := range tables {
		r.size += int64(unsafe.Sizeof(name)) + int64(len(name))
	}
	return r
}

// appendTopics appends the topics of the record's event.
func (r *record) appendTopics(list []topic) []topic {
	for _, c := range r.full.event.Changes {
		t := topicOf(c, r.tables)
		if repeated := len(list) > 0 && list[len(list)-1] == t; !repeated {
			list = append(list, t)
		}
	}

	servers, all := r.history.cfg.Servers(r.full.event)
	if all {
		return append(list, allServers)
	}
	for _, id := range servers {
		list = append(list, serverTopic(id))
	}
	return list
}

// grow accounts for n bytes cached for subscribers, unless the record was trimmed.
func (r *record) grow(n int64) {
	for {
		v := r.cachedBytes.Load()
		if v < 0 {
			return
		}
		if r.cachedBytes.CompareAndSwap(v, v+n) {
			r.history.cachedBytes.Add(n)
			return
		}
	}
}

// release subtracts the record's cached bytes from the history's total and returns the number of
// bytes subtracted. Later calls to grow have no effect.
func (r *record) release() int64 {
	n := r.cachedBytes.Swap(-1)
	r.history.cachedBytes.Add(-n)
	return n
}

// entry returns the shared entry, with or without previous values.
func (r *record) entry(before bool) *Entry {
	if before {
		return &r.full
	}

	r.plainOnce.Do(func() {
		if !slices.ContainsFunc(r.full.event.Changes, hasBefore) {
			r.plain = &r.full
			return
		}
		ev := *r.full.event
		ev.Changes = make([]catalog.Change, len(r.full.event.Changes))
		for i, c := range r.full.event.Changes {
			ev.Changes[i] = plainChange(c)
		}
		r.plain = &Entry{event: &ev, rec: r}
		r.grow(int64(uintptr(len(ev.Changes))*unsafe.Sizeof(catalog.Change{}) + unsafe.Sizeof(ev) + unsafe.Sizeof(Entry{})))
	})
	return r.plain
}

// hasBefore reports whether a change has an optional previous value, that is, a value that is only
// delivered if Options.Before is set.
func hasBefore(c catalog.Change) bool { return c.Before != nil && c.After != nil }

func plainChange(c catalog.Change) catalog.Change {
	if hasBefore(c) {
		c.Before = nil
	}
	return c
}

// applyFilter applies a filter to an event that it matches. It returns the shared entry if all changes
// match, and otherwise a new event.
func (r *record) applyFilter(f *filter, before bool) (*catalog.Event, *Entry) {
	if f.wholeEvents {
		e := r.entry(before)
		return e.event, e
	}

	all := r.full.event.Changes
	n := 0
	for _, c := range all {
		if f.match(r, c) {
			n++
		}
	}

	if n == len(all) {
		e := r.entry(before)
		return e.event, e
	}

	ev := *r.full.event
	ev.Changes = make([]catalog.Change, 0, n)
	for _, c := range all {
		if !f.match(r, c) {
			continue
		}
		if !before {
			c = plainChange(c)
		}
		ev.Changes = append(ev.Changes, c)
	}
	return &ev, nil
}
