package watch_test

import (
	"errors"
	"fmt"
	"math"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/fsm/watch"
)

func publishRow(h *watch.History, rev catalog.Revision, row catalog.Object) {
	h.Publish(rev, []*catalog.Event{{Revision: rev, Changes: []catalog.Change{{After: row}}}})
}

func publishKey(h *watch.History, rev catalog.Revision, key string) {
	publishRow(h, rev, &catalog.KeyValue{Key: key})
}

// family has a filter for each number, and a row that only this filter matches.
type family struct {
	name   string
	filter func(i int) watch.Filter
	row    func(i int) catalog.Object
}

var families = []family{
	{
		"key prefix",
		func(i int) watch.Filter { return watch.Filter{KeyPrefix: fmt.Sprintf("app/%d/", i)} },
		func(i int) catalog.Object { return &catalog.KeyValue{Key: fmt.Sprintf("app/%d/k", i)} },
	},
	{
		"table",
		func(i int) watch.Filter { return watch.Filter{Tables: []string{fmt.Sprint("d.t", i)}} },
		func(i int) catalog.Object { return &catalog.Table{Path: fmt.Sprint("d.t", i)} },
	},
	{
		"database",
		func(i int) watch.Filter { return watch.Filter{Databases: []string{fmt.Sprint("d", i)}} },
		func(i int) catalog.Object { return &catalog.DroppedObject{Path: fmt.Sprintf("d%d.t", i)} },
	},
	{
		"server",
		func(i int) watch.Filter { return watch.Filter{Server: catalog.Some(catalog.ServerID(i))} },
		func(i int) catalog.Object { return &catalog.Server{ID: catalog.ServerID(i)} },
	},
}

// newHistory returns a history in which an event concerns the server whose record it changes.
func newHistory(cfg watch.Config) *watch.History {
	cfg.Servers = func(ev *catalog.Event) ([]catalog.ServerID, bool) {
		if row, ok := ev.Changes[0].After.(*catalog.Server); ok {
			return []catalog.ServerID{row.ID}, false
		}
		return nil, false
	}
	return watch.New(cfg)
}

// A write wakes the one subscription that it matches, and none if it matches none. The others are not
// affected when the history trims it.
func TestPublish_WakesOnlyMatches(t *testing.T) {
	const subscriptions = 200
	for _, f := range families {
		t.Run(f.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				h := newHistory(watch.Config{MaxEvents: 10})
				var delivered atomic.Int64
				read := func(filter watch.Filter) {
					sub := subscribe(t, h, watch.Options{Filter: filter})
					go func() {
						for _, err := sub.Next(t.Context()); err == nil; _, err = sub.Next(t.Context()) {
							delivered.Add(1)
						}
					}()
				}
				read(watch.Filter{Kinds: []catalog.ObjectKind{catalog.ObjectCounter}})
				for i := range subscriptions {
					read(f.filter(i))
				}

				for i := range 2 * subscriptions { // the unrelated rows come first
					synctest.Wait()
					publishRow(h, catalog.Revision(i+1), f.row(2*subscriptions-1-i))
				}
				synctest.Wait()
				if wakeups := h.Stats().Wakeups; wakeups != subscriptions || delivered.Load() != subscriptions {
					t.Errorf("%d wakeups delivered %d events, want %d of each", wakeups, delivered.Load(), subscriptions)
				}
			})
		})
	}
}

// work returns the revisions that a subscription delivers, and how many comparisons that took.
func work(t *testing.T, sub *watch.Subscription, p *countingPacer) ([]catalog.Revision, int) {
	t.Helper()
	p.budget = math.MaxInt
	return revisions(t, sub), math.MaxInt - p.budget
}

// A subscription that resumes does not look at each event that it has missed, and one that has been
// waiting looks at none of them.
func TestSubscription_SkipsUnrelatedEvents(t *testing.T) {
	const events, match = 20_000, 12_345
	for _, f := range families {
		h := newHistory(watch.Config{})
		p := &countingPacer{idle: func() {}}
		o := watch.Options{Filter: f.filter(match), Pacer: p}
		waiting := subscribe(t, h, o)
		for i := 1; i <= events; i++ {
			publishRow(h, catalog.Revision(i), f.row(i))
		}

		want := []catalog.Revision{match}
		if got, n := work(t, waiting, p); !slices.Equal(got, want) || n > 2 {
			t.Errorf("%s: the open subscription took %d comparisons for revisions %d, want 2 for %d", f.name, n, got, want)
		}
		waiting.Close()

		const limit = events/256 + 2*256 // one for each segment, and the records of two segments
		if got, n := work(t, subscribe(t, h, o), p); !slices.Equal(got, want) || n > limit {
			t.Errorf("%s: resuming took %d comparisons for revisions %d, want at most %d for %d", f.name, n, got, limit, want)
		}
	}
}

// A reader that pauses is neither too slow nor compacted because of events that it does not match.
func TestSubscription_UnrelatedEventsAreNoLag(t *testing.T) {
	h := watch.New(watch.Config{MaxEvents: 100, MaxPending: 5000})
	sub := subscribe(t, h, watch.Options{Filter: watch.Filter{KeyPrefix: "idle"}})
	put(h, 0, 1000)
	publishKey(h, 1001, "idle")
	publishKey(h, 1002, "idle")
	put(h, 1002, 1090)

	if err := sub.Err(); err != nil {
		t.Errorf("Err() = %v, want nil", err)
	}
	if got, want := revisions(t, sub), []catalog.Revision{1001, 1002}; !slices.Equal(got, want) {
		t.Errorf("received revisions %d, want %d", got, want)
	}
}

// On a node that is catching up, the events before a subscription's start revision are no lag.
func TestSubscription_EventsBeforeStartAreNoLag(t *testing.T) {
	h := watch.New(watch.Config{MaxPending: 5000})
	sub := subscribe(t, h, watch.Options{From: 100, Filter: watch.Filter{KeyPrefix: "idle"}})
	for rev := catalog.Revision(1); rev <= 101; rev++ {
		publishKey(h, rev, "idle")
	}
	put(h, 101, 200)

	if err := sub.Err(); err != nil {
		t.Errorf("with one undelivered event, Err() = %v, want nil", err)
	}
}

// A subscription resumes from before trimmed events that it does not match, even if they have more keys
// than the summary has nodes. It cannot resume from before one that it matches.
func TestSubscribe_AfterTrimmedEvents(t *testing.T) {
	const events = 100_000
	long := strings.Repeat("x", 500)
	h := watch.New(watch.Config{MaxEvents: 10})
	publishKey(h, 1, "config/a")
	publishKey(h, 2, long+"a")
	for rev := catalog.Revision(3); rev <= events; rev++ {
		publishKey(h, rev, fmt.Sprint("load/", rev))
	}

	for _, tc := range []struct {
		prefix string
		from   catalog.Revision
		want   error
	}{
		{"config/b", 0, nil},
		{"config/", 1, nil},
		{"config/", 0, catalog.ErrCompacted},
		{long + "a", 1, catalog.ErrCompacted},
		{long + "a", 2, nil},
	} {
		_, err := h.Subscribe(watch.Options{From: tc.from, Filter: watch.Filter{KeyPrefix: tc.prefix}})
		if !errors.Is(err, tc.want) {
			t.Errorf("prefix %.20q from revision %d: error = %v, want %v", tc.prefix, tc.from, err, tc.want)
		}
	}

	for rev := catalog.Revision(3); rev < h.Stats().Oldest; rev += 7 { // the summary has forgotten most of these keys
		o := watch.Options{From: rev - 1, Filter: watch.Filter{KeyPrefix: fmt.Sprint("load/", rev)}}
		if _, err := h.Subscribe(o); !errors.Is(err, catalog.ErrCompacted) {
			t.Fatalf("prefix %q from before its event: error = %v, want COMPACTED", o.Filter.KeyPrefix, err)
		}
	}
	if _, nodes := h.IndexNodes(); nodes > 32_768 {
		t.Errorf("the summary has %d nodes, want at most 32,768", nodes)
	}
}

// Closed subscriptions leave nothing in the index, and do not disturb those that remain.
func TestSubscription_Close_ShrinksIndex(t *testing.T) {
	h := watch.New(watch.Config{})
	var subs []*watch.Subscription
	for i := range 300 {
		subs = append(subs, subscribe(t, h, watch.Options{Filter: watch.Filter{KeyPrefix: fmt.Sprint(i / 2)}}))
	}

	for i, sub := range subs {
		rev := catalog.Revision(i + 1)
		publishKey(h, rev, fmt.Sprint(i/2))
		if got := revisions(t, sub); !slices.Contains(got, rev) {
			t.Errorf("subscription %d received revisions %d, want %d among them", i, got, rev)
		}
		sub.Close()
	}
	if nodes, _ := h.IndexNodes(); nodes != 0 {
		t.Errorf("the index has %d nodes, want none", nodes)
	}
}
