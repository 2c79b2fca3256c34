package watch_test

import (
	"context"
	"errors"
	"math/rand/v2"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/fsm/watch"
	"github.com/stavedb/stave/internal/testing/testkit"
)

// A node falls behind, installs snapshots with and without a gap, and replays some entries. A
// watcher on that node never sees a decreasing revision or a duplicate event. The watcher either
// continues, or fails with a typed error and resumes.
func TestReset_SnapshotInstallNeverRegresses(t *testing.T) {
	const threshold = 20
	leader := watch.New(watch.Config{})
	node := watch.New(watch.Config{})
	leader.Reset(incarnation(1), 1, nil, nil)
	node.Reset(incarnation(1), 1, nil, nil)
	sub := subscribe(t, node, watch.Options{From: 1})
	var delivered []catalog.Revision
	last := catalog.Revision(1)
	resumed := 0
	read := func() {
		for {
			b, ok, err := try(sub)
			var compacted *catalog.CompactedError
			switch {
			case errors.As(err, &compacted):
				if last >= compacted.Oldest {
					t.Fatalf("subscription at revision %d failed although its next event is retained: %v", last, err)
				}
				resumed++
				last = compacted.Oldest // resume as if the state had been reloaded from that node
				sub = subscribe(t, node, watch.Options{From: last})
				continue
			case err != nil:
				t.Fatal(err)
			case !ok:
				return
			}

			if b.Revision <= last {
				t.Fatalf("received revision %d after revision %d", b.Revision, last)
			}

			last = b.Revision
			delivered = append(delivered, b.Revision)
		}
	}

	rev := catalog.Revision(1)
	for round := range 40 {
		put(leader, rev, rev+10)
		put(node, rev, rev+10)
		rev += 10
		if round%3 > 0 {
			read()
		}

		missed := catalog.Revision(5 + round) // revisions that the node misses while partitioned
		put(leader, rev, rev+missed)
		rev += missed
		node.Reset(incarnation(1), rev, leader.Tail(threshold, 1<<20), nil)
		for _, ev := range leader.Tail(3, 1<<20) { // replay entries after the snapshot that were already applied
			node.Publish(ev.Revision, []*catalog.Event{ev})
		}
		read()
	}

	if last != rev || resumed == 0 || len(delivered) < 300 {
		t.Errorf("received %d events, reached revision %d of %d and resumed %d times; "+
			"want 300 or more events, the last revision and a resume", len(delivered), last, rev, resumed)
	}
}

// If one of 200 readers stops reading, the others still receive the full log. The stalled reader
// gets a typed error that includes its position.
func TestSubscription_StalledReaderFails(t *testing.T) { synctest.Test(t, stalledReaderFails) }

func stalledReaderFails(t *testing.T) {
	const events, readers = 5000, 200
	h := watch.New(watch.Config{MaxEvents: 100_000, MaxBytes: 1 << 30, MaxPending: 1 << 20})
	starved := subscribe(t, h, watch.Options{})
	if b, ok, err := try(starved); ok || err != nil {
		t.Fatal(b, ok, err)
	}

	var wg sync.WaitGroup
	var behind atomic.Int64
	for range readers - 1 {
		sub := subscribe(t, h, watch.Options{})
		wg.Go(func() {
			for want := catalog.Revision(1); want <= events; want++ {
				b, err := sub.Next(t.Context())
				if err != nil || b.Revision != want {
					t.Errorf("Next() returned revision %d and error %v, want revision %d", b.Revision, err, want)
					return
				}
			}
			behind.Add(1)
		})
	}

	wg.Go(func() {
		for rev := catalog.Revision(1); rev <= events; rev++ {
			h.Publish(rev, []*catalog.Event{keyEvent(rev, 100)})
			if rev%100 == 0 {
				synctest.Wait() // the other readers catch up
			}
		}
	})

	within(t, time.Minute, "delivery to all readers", wg.Wait)

	var slow *watch.SlowError
	if err := starved.Err(); !errors.As(err, &slow) || slow.Last != 0 || !errors.Is(err, catalog.ErrCompacted) {
		t.Fatalf("Err() of the stalled reader = %v, want a SlowError at revision 0", err)
	}

	starved.Close() // a server would close the subscription here
	again := subscribe(t, h, watch.Options{From: slow.Last})
	if got := revisions(t, again); len(got) != events {
		t.Errorf("after resuming, the reader got %d of %d events", len(got), events)
	}
}

// If the history no longer has a reader's next event, the reader gets an error instead of skipping
// the event. The reader's position is the last delivered revision.
func TestSubscription_FallsOutOfHistory(t *testing.T) {
	h := watch.New(watch.Config{MaxEvents: 10})
	sub := subscribe(t, h, watch.Options{})
	put(h, 0, 5)
	if b, _, err := try(sub); err != nil || b.Revision != 1 {
		t.Fatal(b, err)
	}

	put(h, 5, 30)
	var slow *watch.SlowError
	for range 2 { // the error is sticky
		if _, _, err := try(sub); !errors.As(err, &slow) || *slow != (watch.SlowError{Last: 1, Oldest: 21}) {
			t.Fatalf("got %v, want SlowError{1, 21}", err)
		}
	}

	if sub.Last() != 1 {
		t.Errorf("Last() = %d, want 1", sub.Last())
	}
}

// Readers never see a gap, a duplicate or a decreasing revision, even with concurrent publishing,
// trimming, snapshot installs, subscribing and closing.
func TestHistory_Concurrent(t *testing.T) {
	testkit.Slow(t)
	seed := testkit.Seed(t)
	h := watch.New(watch.Config{MaxEvents: 700, MaxPending: 1 << 30})
	h.Reset(incarnation(1), 1, nil, nil)
	ctx, cancel := context.WithTimeout(t.Context(), 3*time.Second)
	defer cancel()

	var wg sync.WaitGroup
	var delivered, cuts atomic.Int64
	for i := range 32 {
		wg.Go(func() {
			rnd := rand.New(rand.NewPCG(seed, uint64(i)))
			for ctx.Err() == nil {
				n, cut := follow(ctx, t, h, rnd)
				delivered.Add(n)
				cuts.Add(cut)
			}
		})
	}

	rnd := rand.New(rand.NewPCG(seed, 1<<32))
	for rev := catalog.Revision(1); ctx.Err() == nil; {
		switch rnd.IntN(200) {
		case 0:
			rev = rev/5*5 + 1002 // the tail covers only some of the missed revisions
			h.Reset(incarnation(1), rev, []*catalog.Event{keyEvent(rev-1, 1), keyEvent(rev, 1)}, nil)
		case 1:
			time.Sleep(time.Millisecond) // let readers catch up and wait
		default:
			n := catalog.Revision(rnd.IntN(20))
			var events []*catalog.Event
			for i := range n {
				if !isQuiet(rev + i + 1) {
					events = append(events, keyEvent(rev+i+1, 10))
				}
			}
			rev += n
			h.Publish(rev, events)
		}
	}

	within(t, 10*time.Second, "stopping the readers", wg.Wait)
	if delivered.Load() == 0 || cuts.Load() == 0 {
		t.Errorf("delivered events = %d, terminated readers = %d; the test is inconclusive unless both are nonzero",
			delivered.Load(), cuts.Load())
	}
	if s := h.Stats(); s.Subscriptions != 0 || s.Events > 701 {
		t.Errorf("final stats = %+v, want no subscriptions and at most 701 events", s)
	}
}

// isQuiet reports whether a revision has no event.
func isQuiet(rev catalog.Revision) bool { return rev%5 == 0 }

// follow reads from a random position until the subscription terminates. A reader must not continue
// across a gap left by a snapshot install.
func follow(ctx context.Context, t *testing.T, h *watch.History, rnd *rand.Rand) (delivered, cut int64) {
	s := h.Stats()
	from := s.Oldest - 1 + catalog.Revision(rnd.IntN(int(s.Current-s.Oldest)+20))
	sub, err := h.Subscribe(watch.Options{From: from, Filter: watch.Filter{KeyPrefix: "k"[:rnd.IntN(2)]}})
	if err != nil {
		if !errors.Is(err, catalog.ErrCompacted) {
			t.Errorf("subscribe: %v", err)
		}
		return 0, 1
	}
	defer sub.Close()

	last := from
	for range 50 + rnd.IntN(2000) {
		b, err := sub.Next(ctx)
		switch {
		case ctx.Err() != nil:
			return delivered, 0
		case errors.Is(err, catalog.ErrCompacted):
			return delivered, 1
		case err != nil:
			t.Errorf("next: %v", err)
			return delivered, 0
		}

		b.Entry.Encoded(func() []byte { return []byte{1} })
		if isQuiet(last + 1) {
			last++
		}
		if b.Revision != last+1 {
			t.Errorf("received event %d after revision %d (subscribed from %d), want no gap", b.Revision, last, from)
			return delivered, 0
		}

		last = b.Revision
		delivered++
		if rnd.IntN(500) == 0 {
			time.Sleep(time.Duration(rnd.IntN(20)) * time.Millisecond) // a slow reader
		}
	}
	return delivered, 0
}

// No wake-up is lost: readers that wait, or are about to wait, all receive the
// next published event.
func TestSubscription_Next_NoLostWakeUp(t *testing.T) {
	const rounds, readers = 20_000, 4
	h := watch.New(watch.Config{})
	delivered := make(chan catalog.Revision, readers)
	var wg sync.WaitGroup
	for range readers {
		sub := subscribe(t, h, watch.Options{})
		wg.Go(func() {
			for {
				b, err := sub.Next(t.Context())
				if err != nil {
					return
				}
				delivered <- b.Revision
			}
		})
	}

	within(t, time.Minute, "delivery to all readers", func() {
		for rev := catalog.Revision(1); rev <= rounds; rev++ {
			h.Publish(rev, []*catalog.Event{keyEvent(rev, 1)})
			for range readers {
				if got := <-delivered; got != rev {
					t.Errorf("received revision %d, want %d", got, rev)
				}
			}
		}
	})

	h.Close()
	wg.Wait()
}

// The position never passes an undelivered event, even if the reader is fully caught up at the
// moment of a publish.
func TestSubscription_LastAtTheHead(t *testing.T) {
	testkit.Slow(t)
	const events = 200_000
	seed := testkit.Seed(t)
	h := watch.New(watch.Config{})
	sub := subscribe(t, h, watch.Options{})
	var published atomic.Int64
	go func() {
		rnd := rand.New(rand.NewPCG(seed, 0))
		for rev := catalog.Revision(1); rev <= events; rev++ {
			h.Publish(rev, []*catalog.Event{keyEvent(rev, 1)})
			for range rnd.IntN(300) { // publish at a random point in the reader's loop
				published.Store(int64(rev))
			}
			published.Store(int64(rev))
		}
	}()

	for last := catalog.Revision(0); last < events; {
		if position := sub.Last(); position != last {
			t.Fatalf("Last() = %d, want %d", position, last)
		}

		b, ok, err := try(sub)
		var slow *watch.SlowError
		switch {
		case errors.As(err, &slow):
			last = catalog.Revision(published.Load())
			sub = subscribe(t, h, watch.Options{From: last})
		case err != nil:
			t.Fatal(err)
		case ok && b.Revision != last+1:
			t.Fatalf("received revision %d after revision %d, want the next event", b.Revision, last)
		case ok:
			last = b.Revision
		}
	}
}
