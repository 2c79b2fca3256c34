package watch_test

import (
	"context"
	"errors"
	"fmt"
	"math"
	"testing"
	"testing/synctest"
	"time"
	"unsafe"

	"github.com/google/go-cmp/cmp"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/catalog/state"
	"github.com/stavedb/stave/fsm/watch"
	"github.com/stavedb/stave/internal/base/opcode"
)

// put publishes one event for each revision in (from, to].
func put(h *watch.History, from, to catalog.Revision) {
	for rev := from + 1; rev <= to; rev++ {
		h.Publish(rev, []*catalog.Event{keyEvent(rev, 10)})
	}
}

func keyEvent(rev catalog.Revision, size int) *catalog.Event {
	row := &catalog.KeyValue{Key: "k", Value: make([]byte, size), Version: uint64(rev), Revision: rev}
	return &catalog.Event{Revision: rev, Kind: opcode.PutKV, Changes: []catalog.Change{{After: row}}}
}

func subscribe(t testing.TB, h *watch.History, o watch.Options) *watch.Subscription {
	t.Helper()
	s, err := h.Subscribe(o)
	if err != nil {
		t.Fatalf("subscribe from %d: %v", o.From, err)
	}
	t.Cleanup(s.Close)
	return s
}

// revisions returns the revisions that a subscription delivers without waiting.
func revisions(t testing.TB, s *watch.Subscription) []catalog.Revision {
	t.Helper()
	var out []catalog.Revision
	for {
		b, ok, err := try(s)
		if err != nil {
			t.Fatalf("Next failed after revisions %d: %v", out, err)
		}
		if !ok {
			return out
		}
		out = append(out, b.Revision)
	}
}

// Revisions that change nothing do not count toward the history's limits. Lease renewals and
// rejected commands produce such revisions.
func TestHistory_Quiet(t *testing.T) {
	h := watch.New(watch.Config{MaxEvents: 3})
	put(h, 0, 2)
	h.Publish(1_000_000, nil)
	if got := revisions(t, subscribe(t, h, watch.Options{})); len(got) != 2 {
		t.Errorf("received %d events, want 2", len(got))
	}
}

// From is exclusive. It may be as old as the start of the history, and may be in the future.
func TestSubscribe_From(t *testing.T) {
	h := watch.New(watch.Config{MaxEvents: 3})
	put(h, 0, 10)
	for _, tc := range []struct {
		name   string
		from   catalog.Revision
		later  catalog.Revision // revisions published after subscribing
		want   []catalog.Revision
		oldest catalog.Revision // the oldest retained event
	}{
		{name: "oldest", from: 7, later: 10, want: []catalog.Revision{8, 9, 10}},
		{name: "too old", from: 6, oldest: 8},
		{name: "current", from: 10, later: 10},
		{name: "future", from: 12, later: 13, want: []catalog.Revision{13}},
		{name: "future trimmed over", from: 19, later: 20, want: []catalog.Revision{20}},
		{name: "never", from: math.MaxUint64, later: 21},
	} {
		sub, err := h.Subscribe(watch.Options{From: tc.from})
		if tc.oldest != 0 {
			var compacted *catalog.CompactedError
			if !errors.As(err, &compacted) || compacted.Oldest != tc.oldest-1 || !errors.Is(err, catalog.ErrCompacted) {
				t.Errorf("%s: error = %v, want catalog.CompactedError with oldest revision %d", tc.name, err, tc.oldest)
			}
			continue
		}
		if err != nil {
			t.Errorf("%s: %v", tc.name, err)
			continue
		}

		put(h, h.Stats().Current, tc.later)
		if diff := cmp.Diff(tc.want, revisions(t, sub)); diff != "" {
			t.Errorf("%s (-want +got):\n%s", tc.name, diff)
		}
		sub.Close()
	}
}

// A reader may close its subscription first, and ask for the position to resume from later.
func TestSubscription_Last_StopsAtClose(t *testing.T) {
	h := watch.New(watch.Config{})
	s := subscribe(t, h, watch.Options{})
	h.Publish(3, nil)
	s.Close()
	put(h, 3, 5)

	if got := s.Last(); got != 3 {
		t.Errorf("Last() = %d, want 3, because no event was delivered", got)
	}
}

// A subscription that specifies an incarnation can start on a node that does not know its
// incarnation yet. The subscription fails if the node then learns a different incarnation.
func TestSubscribe_UnknownIncarnation(t *testing.T) {
	h := watch.New(watch.Config{})
	same := subscribe(t, h, watch.Options{From: 40, Incarnation: catalog.Some(incarnation(1))})
	other := subscribe(t, h, watch.Options{From: 40, Incarnation: catalog.Some(incarnation(2))})
	h.Reset(incarnation(1), 42, []*catalog.Event{keyEvent(40, 1), keyEvent(41, 1), keyEvent(42, 1)}, nil)
	if diff := cmp.Diff([]catalog.Revision{41, 42}, revisions(t, same)); diff != "" {
		t.Errorf("revisions delivered for the matching incarnation (-want +got):\n%s", diff)
	}

	var restored *catalog.RestoredError
	if _, _, err := try(other); !errors.As(err, &restored) || restored.Incarnation != incarnation(1) {
		t.Errorf("subscription for the other incarnation: error = %v, want catalog.RestoredError", err)
	}
	if _, err := h.Subscribe(watch.Options{Filter: watch.Filter{Kinds: []catalog.ObjectKind{99}}}); !errors.Is(err,
		catalog.ErrInvalidArgument) {
		t.Errorf("filter with an unknown kind: error = %v, want INVALID_ARGUMENT", err)
	}
}

// A database filter matches partitions even if their table is dropped by the same command or later
// in the same batch.
func TestFilter_PartitionOfDroppedTable(t *testing.T) {
	src := newSource()
	h := watch.New(watch.Config{TablePath: src.tablePath})
	h.Publish(2, src.apply(catalog.CreateDatabase{Name: "shop"}, createTable("shop.a")))
	parts := watch.Filter{Databases: []string{"shop"}, Kinds: []catalog.ObjectKind{catalog.ObjectPartition}}
	sub := subscribe(t, h, watch.Options{Filter: parts})
	other := subscribe(t, h, watch.Options{Filter: watch.Filter{Databases: []string{"sho", "shop2"}}})

	h.Publish(6, src.apply(
		catalog.CreatePartitions{Table: "shop.a", Specs: []catalog.PartitionSpec{spec("p1"), spec("p2")}},
		catalog.DropTable{Table: "shop.a"}, createTable("shop.a"),
		catalog.CreatePartitions{Table: "shop.a", Specs: []catalog.PartitionSpec{spec("p1")}}))
	for name, tc := range map[string]struct {
		sub  *watch.Subscription
		want []string
	}{
		"database": {sub, []string{"3 +p1", "3 +p2", "4 -p1", "4 -p2", "6 +p1"}},
		"other":    {other, nil},
	} {
		if diff := cmp.Diff(tc.want, receivedPartitions(t, tc.sub)); diff != "" {
			t.Errorf("%s (-want +got):\n%s", name, diff)
		}
	}
}

// Previous values of updated rows are only delivered on request. Deleted rows are always delivered.
func TestSubscription_Before(t *testing.T) {
	kv := func(v uint64) *catalog.KeyValue { return &catalog.KeyValue{Key: "k", Version: v} }
	table := &catalog.Table{Path: "shop.a"}
	counter := &catalog.Counter{Name: "c"}
	updated := catalog.Change{Before: kv(1), After: kv(2)}
	added := catalog.Change{After: counter}
	deleted := catalog.Change{
		Before: table,
	}

	ev := &catalog.Event{Revision: 1, Changes: []catalog.Change{updated, added, deleted}}
	plain := catalog.Change{After: updated.After}
	h := watch.New(watch.Config{})
	h.Publish(1, []*catalog.Event{ev})
	most := watch.Filter{Kinds: []catalog.ObjectKind{catalog.ObjectKeyValue, catalog.ObjectTable}}
	for _, tc := range []struct {
		name string
		opts watch.Options
		want []catalog.Change
	}{
		{"all", watch.Options{}, []catalog.Change{plain, added, deleted}},
		{"all with before", watch.Options{Before: true}, []catalog.Change{updated, added, deleted}},
		{"part", watch.Options{Filter: most}, []catalog.Change{plain, deleted}},
		{"part with before", watch.Options{Filter: most, Before: true}, []catalog.Change{updated, deleted}},
	} {
		b, ok, err := try(subscribe(t, h, tc.opts))
		if err != nil || !ok {
			t.Fatal(tc.name, ok, err)
		}
		if diff := cmp.Diff(tc.want, b.Event.Changes, sameRows); diff != "" {
			t.Errorf("%s (-want +got):\n%s", tc.name, diff)
		}
	}

	if diff := cmp.Diff(updated, ev.Changes[0], sameRows); diff != "" {
		t.Errorf("the published event was changed:\n%s", diff)
	}
}

func receivedPartitions(t *testing.T, s *watch.Subscription) []string {
	t.Helper()
	var out []string
	for {
		b, ok, err := try(s)
		if err != nil {
			t.Fatal(err)
		}
		if !ok {
			return out
		}

		for _, c := range b.Event.Changes {
			sign := "+"
			row := c.After
			if row == nil {
				sign = "-"
				row = c.Before
			}
			out = append(out, fmt.Sprint(b.Revision, " ", sign, row.(*catalog.Partition).Name))
		}
	}
}

// Next blocks until an event is published, its context is done, or the subscription or history is
// closed. Closing one subscription does not wake the others.
func TestSubscription_Next_Waits(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		h := watch.New(watch.Config{})
		ctx, cancel := context.WithCancel(t.Context())
		subs := make([]*watch.Subscription, 5)
		results := make([]chan error, len(subs))
		wait := func(i int, ctx context.Context) { // the index names the subscription
			go func() {
				_, err := subs[i].Next(ctx)
				results[i] <- err
			}()
		}

		for i := range subs {
			subs[i] = subscribe(t, h, watch.Options{})
			results[i] = make(chan error, 1)
		}

		wait(0, ctx)
		for i := 1; i < len(subs); i++ {
			wait(i, t.Context())
		}

		expect := func(when string, want map[int]error) {
			t.Helper()
			synctest.Wait()
			for i := range results {
				err, waits := want[i]
				select {
				case got := <-results[i]:
					if !waits || !errors.Is(got, err) {
						t.Errorf("%s: subscription %d unexpectedly returned %v", when, i, got)
					}
				default:
					if waits {
						t.Errorf("%s: subscription %d is blocked, want %v", when, i, err)
					}
				}
			}
		}

		expect("at first", nil)
		cancel()
		expect("after cancel", map[int]error{0: context.Canceled})
		subs[1].Close()
		subs[1].Close()
		expect("after close", map[int]error{1: watch.ErrClosed})
		put(h, 0, 1)
		expect("after publish", map[int]error{2: nil, 3: nil, 4: nil})
		wait(0, t.Context()) // canceling the context did not terminate the subscription
		expect("again", map[int]error{0: nil})
		for i := 2; i < len(subs); i++ {
			wait(i, t.Context())
		}

		h.Publish(2, nil)
		expect("after a revision without events", nil)
		h.Close()
		expect("after the end", map[int]error{2: watch.ErrClosed, 3: watch.ErrClosed, 4: watch.ErrClosed})
		if _, err := h.Subscribe(watch.Options{}); !errors.Is(err, watch.ErrClosed) {
			t.Errorf("Subscribe() after Close: error = %v, want ErrClosed", err)
		}
	})
}

// Wait returns when the history reaches the given revision, even if that revision has no event.
func TestSubscription_Wait_Revision(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		h := watch.New(watch.Config{})
		woken := make(chan catalog.Revision, 10)
		wait := func(ctx context.Context, rev catalog.Revision) {
			sub := subscribe(t, h, watch.Options{})
			go func() {
				sub.Wait(ctx, rev)
				woken <- sub.Last()
			}()
		}

		impatient, cancel := context.WithCancel(t.Context())
		wait(impatient, 7)
		for _, rev := range []catalog.Revision{7, 0, 3, 7, 9} {
			wait(t.Context(), rev)
		}
		cancel()
		for rev := catalog.Revision(1); rev <= 10; rev++ {
			synctest.Wait()
			h.Publish(rev, nil)
		}

		for _, want := range []catalog.Revision{0, 0, 3, 7, 7, 9} {
			if got := <-woken; got != want {
				t.Errorf("a subscription woke at revision %d, want %d", got, want)
			}
		}
	})
}

// An event is encoded once with previous values and once without. Subscribers that receive the
// whole event in the same form share the encoding. The encoding counts toward the history's size
// only while the event is retained.
func TestEntry_Encoded(t *testing.T) {
	h := watch.New(watch.Config{MaxBytes: 1 << 20})
	put(h, 0, 1)
	before := h.Stats().Bytes
	calls := 0
	encode := func() []byte {
		calls++
		return make([]byte, 1000)
	}

	opts := []watch.Options{
		{}, {Before: true}, {Filter: watch.Filter{Kinds: []catalog.ObjectKind{catalog.ObjectKeyValue}}},
	}
	for _, o := range opts {
		b, ok, err := try(subscribe(t, h, o))
		if err != nil || !ok || b.Entry == nil {
			t.Fatalf("%+v: %+v, %v, %v", o, b, ok, err)
		}
		b.Entry.Encoded(encode)
	}

	if calls != 1 {
		t.Errorf("got %d encodings of an event without previous values, want 1", calls)
	}
	if got := h.Stats().Bytes - before; got != 1000 {
		t.Errorf("caching a 1000-byte encoding added %d bytes to Stats().Bytes, want 1000", got)
	}

	old, _, _ := try(subscribe(t, h, watch.Options{}))
	h.Publish(2, []*catalog.Event{keyEvent(2, 1<<20)})
	if s := h.Stats(); s.Events != 1 || s.Bytes > 1<<20+2000 {
		t.Errorf("Stats() after reaching the limit = %+v, want 1 event", s)
	}

	bytes := h.Stats().Bytes
	h.Publish(3, []*catalog.Event{keyEvent(3, 10)})
	old.Entry.Encoded(encode)
	if s := h.Stats(); s.Events != 1 || s.Bytes >= bytes {
		t.Errorf("Stats() after the large event was trimmed = %+v, want 1 event and fewer bytes", s)
	}
}

// A subscription can resume on a new history that was initialized from the tail of the old history.
func TestHistory_Tail(t *testing.T) {
	h := watch.New(watch.Config{})
	put(h, 0, 50)
	h.Publish(60, nil)
	size := state.EventSize(keyEvent(1, 10))
	for _, tc := range []struct {
		name                 string
		events, bytes        int
		wantFirst, wantCount int
	}{
		{"all", 4096, 8 << 20, 1, 50},
		{"by number", 5, 8 << 20, 46, 5},
		{"by bytes", 4096, int(3 * size), 48, 3},
		{"newest", 5, 1, 50, 1},
	} {
		tail := h.Tail(tc.events, tc.bytes)
		if len(tail) != tc.wantCount || int(tail[0].Revision) != tc.wantFirst {
			t.Errorf("%s: tail has %d events starting at revision %d, want %d starting at %d", tc.name, len(tail),
				tail[0].Revision, tc.wantCount, tc.wantFirst)
		}
		next := watch.New(watch.Config{})
		next.Reset(incarnation(1), 60, tail, nil)
		sub := subscribe(t, next, watch.Options{From: catalog.Revision(tc.wantFirst - 1)})
		if got := revisions(t, sub); len(got) != tc.wantCount {
			t.Errorf("%s: the new history delivered %d events, want %d", tc.name, len(got), tc.wantCount)
		}
	}

	if tail := watch.New(watch.Config{}).Tail(10, 10); len(tail) != 0 {
		t.Errorf("tail of an empty history has %d events, want 0", len(tail))
	}
}

// A Subscription struct stays within a size limit.
func TestSubscription_Size(t *testing.T) {
	const limit = 1024 - 112 - 64 // the size excludes the channel and the compiled filter
	if n := unsafe.Sizeof(watch.Subscription{}); n > limit {
		t.Errorf("Subscription is %d bytes, which exceeds the size limit", n)
	}
}

// The "within" helper fails the test if the function f does not return within the duration d.
func within(t testing.TB, d time.Duration, what string, f func()) {
	t.Helper()
	done := make(chan struct{})
	go func() {
		defer close(done)
		f()
	}()
	select {
	case <-done:
	case <-time.After(d):
		t.Fatalf("%s did not finish within %v", what, d)
	}
}

type countingPacer struct {
	budget int
	idle   func()
}

var errPaced = errors.New("paced")

func (p *countingPacer) Filtering(changes int) error {
	if p.budget < changes {
		return errPaced
	}
	p.budget -= changes
	return nil
}

func (p *countingPacer) Idle() { p.idle() }

// A pacer sees the events that are examined, and can interrupt the search without losing any.
func TestSubscription_Pacer(t *testing.T) {
	h := watch.New(watch.Config{})
	put(h, 0, 5)
	ctx, cancel := context.WithCancel(t.Context())
	p := &countingPacer{budget: 3, idle: cancel}
	s := subscribe(t, h, watch.Options{Filter: watch.Filter{Databases: []string{"none"}}, Pacer: p})
	if _, err := s.Next(ctx); !errors.Is(err, errPaced) || s.Last() != 3 {
		t.Fatalf("Next() = %v at revision %d, want the pacer's error at revision 3", err, s.Last())
	}
	p.budget = 2
	if _, err := s.Next(ctx); !errors.Is(err, context.Canceled) || s.Last() != 5 {
		t.Errorf("Next() = %v at revision %d, want to become idle at revision 5", err, s.Last())
	}
}
