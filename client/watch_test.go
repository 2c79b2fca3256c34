package client

import (
	"context"
	"errors"
	"fmt"
	"io"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/google/go-cmp/cmp"
	"pgregory.net/rapid"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/internal/protocol/wire"
	"github.com/stavedb/stave/internal/testing/testkit"
)

// collect reads a watch to its end.
func collect(ctx context.Context, w *Watcher) (out []Batch, err error) {
	for {
		b, err := w.Next(ctx)
		if err != nil {
			return out, err
		}
		out = append(out, b)
	}
}

// checkLog compares the delivered events with the log. Every event after the start revision must
// arrive once, complete and in order.
func checkLog(t interface{ Errorf(string, ...any) }, got []Batch, log []*catalog.Event, from catalog.Revision) {
	var want, have []string
	for _, e := range log {
		if e.Revision > from {
			want = append(want, fmt.Sprintf("%d with %d changes", e.Revision, len(e.Changes)))
		}
	}

	last := from
	for _, b := range got {
		if b.Revision <= last {
			t.Errorf("watch delivered revision %d after revision %d", b.Revision, last)
		}
		last = b.Revision
		if b.Event != nil {
			have = append(have, fmt.Sprintf("%d with %d changes", b.Revision, len(b.Event.Changes)))
		}
	}

	if d := cmp.Diff(want, have); d != "" {
		t.Errorf("events (-want +got):\n%s", d)
	}
}

// fill creates n events of one to four changes.
func (f *fake) fill(n int) {
	for i := range n {
		cmd := catalog.Txn{}
		for j := range 1 + i%4 {
			cmd.Ops = append(cmd.Ops, catalog.Op{Key: fmt.Sprintf("k%d-%d", i%7, j), Value: []byte{byte(i)}})
		}
		f.locked(func() { f.apply(wire.Ref{}, cmd) })
	}
}

// Every event arrives once, complete and in order, wherever the stream breaks, even within a batch.
func TestWatch_ResumesAfterAnyBreak(t *testing.T) {
	testkit.Slow(t)
	rapid.Check(t, func(r *rapid.T) {
		cuts := rapid.SliceOfN(rapid.IntRange(0, 12), 1, 30).Draw(r, "cuts")
		from := catalog.Revision(rapid.IntRange(2, 20).Draw(r, "from"))
		synctest.Test(t, func(t *testing.T) {
			f := newFake(t, 3)
			f.fill(20)
			f.locked(func() {
				f.cutAfter = func() int {
					if len(cuts) == 0 {
						return -1
					}
					n := cuts[0]
					cuts = cuts[1:]
					return n
				}
			})

			c := f.client()
			until := f.state.Revision() + 20
			w, err := c.Watch(t.Context(), WatchOptions{From: catalog.Some(from), Until: catalog.Some(until)})
			if err != nil {
				t.Fatal(err)
			}
			defer w.Close()

			var filling sync.WaitGroup
			filling.Go(func() { f.fill(25) })
			got, err := collect(t.Context(), w)
			filling.Wait() // the watch ends before the writes do
			if !errors.Is(err, io.EOF) {
				t.Errorf("watch error = %v, want io.EOF", err)
			}

			var log []*catalog.Event
			for _, e := range f.events {
				if e.Revision <= until {
					log = append(log, e)
				}
			}
			checkLog(t, got, log, from)
		})
	})
}

// If one node no longer has the history, the watch tries the other nodes. If no node has it, the
// watch continues with a snapshot, provided that the options allow one.
func TestWatch_Compacted(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		for _, nodes := range []int{1, 3} {
			f := newFake(t, nodes)
			f.fill(10)
			f.locked(func() { f.oldest = 8 })

			// Connect first to the node that has compacted its history.
			c, err := New([]string{"n1:7401"}, WithDialer(f.net.Host("client").Dial))
			if err != nil {
				t.Fatal(err)
			}
			defer c.Close()

			o := WatchOptions{From: catalog.Some[catalog.Revision](3), Until: catalog.Some(f.state.Revision())}
			w, err := c.Watch(t.Context(), o)
			if err != nil {
				t.Fatal(err)
			}

			got, err := collect(t.Context(), w)
			_ = w.Close()
			var compacted *catalog.CompactedError
			if nodes == 1 {
				if !errors.As(err, &compacted) || compacted.Oldest != 8 || len(got) != 0 {
					t.Errorf("watch on one node: error = %v, want a CompactedError with oldest revision 8", err)
				}

				o.Snapshot = true
				w, err = c.Watch(t.Context(), o)
				if err != nil {
					t.Fatal(err)
				}

				got, err = collect(t.Context(), w)
				_ = w.Close()
				if !errors.Is(err, io.EOF) || len(got) != 1 || !got[0].Snapshot || len(got[0].Rows) == 0 ||
					got[0].Revision != o.Until.V {
					t.Errorf("watch with the Snapshot option returned %d batches and error %v, want a snapshot", len(got), err)
				}
				continue
			}
			if !errors.Is(err, io.EOF) {
				t.Errorf("watch on three nodes: error = %v, want io.EOF", err)
			}
			checkLog(t, got, f.events, 3)
		}
	})
}

// A restore terminates a watch with RESTORED. With the snapshot option, a snapshot of the new
// incarnation replaces the old state instead.
func TestWatch_Restored(t *testing.T) {
	for _, snapshot := range []bool{false, true} {
		inBubble(t, func(t *testing.T) {
			f := newFake(t, 2)
			f.fill(3)
			c := f.client()
			w, err := c.Watch(t.Context(), WatchOptions{Snapshot: snapshot})
			if err != nil {
				t.Fatal(err)
			}
			defer w.Close()

			synctest.Wait()
			f.fill(1)
			for b := (Batch{}); b.Event == nil; {
				b, err = w.Next(t.Context())
				if err != nil {
					t.Fatal(err)
				}
			}

			f.locked(func() { f.restore(9) })
			b, err := w.Next(t.Context())
			var restored *catalog.RestoredError
			if !snapshot && (!errors.As(err, &restored) || restored.Incarnation.Number != 9) {
				t.Errorf("Next() = %+v, %v; want a RestoredError with incarnation 9", b, err)
			}
			gotEmptySnapshot := err == nil && b.Snapshot && b.Incarnation.Number == 9 && len(b.Rows) == 0
			if snapshot && !gotEmptySnapshot {
				t.Errorf("Next() = %+v, %v; want an empty snapshot of incarnation 9", b, err)
			}
		})
	}
}

// If WatchOptions.From is not set, the start revision is fixed when Watch returns, even if the
// stream breaks before the first event.
func TestWatch_NowDoesNotMove(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		f := newFake(t, 2)
		f.fill(3)
		start := f.state.Revision()
		streams := 0
		f.locked(func() {
			f.cutAfter = func() int {
				streams++
				if streams == 1 {
					return 1 // only the initial hello message gets through
				}
				return -1
			}
		})

		c := f.client()
		w, err := c.Watch(t.Context(), WatchOptions{Before: true})
		if err != nil {
			t.Fatal(err)
		}

		f.fill(5)
		time.Sleep(time.Second)
		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()

		got, err := collect(ctx, w)
		if !errors.Is(err, context.DeadlineExceeded) {
			t.Errorf("watch error = %v, want DeadlineExceeded", err)
		}

		checkLog(t, got, f.events, start)
		_ = w.Close()
		if _, err := w.Next(t.Context()); !errors.Is(err, ErrClosed) {
			t.Errorf("after Close: error = %v, want ErrClosed", err)
		}
	})
}

// A watch that has the Snapshot option maintains a local copy of the state. The copy converges and
// never regresses, despite broken streams, compactions and restores.
func TestWatch_KeepsCopy(t *testing.T) {
	testkit.Slow(t)
	rapid.Check(t, func(r *rapid.T) {
		steps := rapid.SliceOfN(rapid.IntRange(0, 11), 5, 60).Draw(r, "steps")
		cuts := rapid.SliceOfN(rapid.IntRange(0, 9), 1, 20).Draw(r, "cuts")
		synctest.Test(t, func(t *testing.T) {
			f := newFake(t, 1)
			inc := uint64(1)
			f.cutAfter = func() int {
				if len(cuts) == 0 {
					return -1
				}
				n := cuts[0]
				cuts = cuts[1:]
				return n
			}

			ctx, cancel := context.WithCancel(t.Context())
			w, err := f.client().Watch(ctx, WatchOptions{Snapshot: true})
			if err != nil {
				t.Fatal(err)
			}
			defer w.Close()

			kept := map[string]uint64{}
			var copying sync.WaitGroup
			copying.Go(func() { keepCopy(ctx, t, w, kept) })
			for _, s := range steps {
				switch s {
				case 0:
					f.locked(func() { f.oldest = f.state.Revision() })
				case 1:
					inc++
					f.locked(func() { f.restore(inc) })
				case 2:
					time.Sleep(100 * time.Millisecond)
				default:
					f.fill(s)
				}
			}

			time.Sleep(time.Minute)
			cancel()
			copying.Wait()
			want := map[string]uint64{}
			for v := range f.state.KeyValues("") {
				want[v.Key] = v.Version
			}

			if d := cmp.Diff(want, kept); d != "" {
				t.Errorf("local copy of the state (-want +got): %s", d)
			}
		})
	})
}

// keepCopy maintains a map from key to version, using a watch, until ctx is done.
func keepCopy(ctx context.Context, t *testing.T, w *Watcher, kept map[string]uint64) {
	var last Meta
	for {
		b, err := w.Next(ctx)
		if ctx.Err() != nil {
			return
		}
		if err != nil {
			t.Errorf("the watch ended: %v", err)
			return
		}

		at := Meta{Incarnation: b.Incarnation, Revision: b.Revision}
		order := at.Incarnation.Compare(last.Incarnation)
		if order == 0 {
			order = int(at.Revision) - int(last.Revision)
		}
		repeated := order == 0 && !b.Snapshot
		if order < 0 || repeated {
			t.Errorf("received position %+v after position %+v", at, last)
		}

		last = at
		if b.Snapshot {
			clear(kept)
		}

		for _, o := range b.Rows {
			if v, ok := o.(*catalog.KeyValue); ok {
				kept[v.Key] = v.Version
			}
		}

		if b.Event == nil {
			continue
		}

		for _, c := range b.Event.Changes {
			if v, ok := c.After.(*catalog.KeyValue); ok {
				kept[v.Key] = v.Version
			}
		}
	}
}

// If the history is compacted, unresponsive hosts delay the watch's failure only briefly.
func TestWatch_Compacted_SilentHosts(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		f := newFake(t, 5)
		f.fill(10)
		f.locked(func() { f.oldest = 8 })
		for _, n := range f.nodes[1:] {
			f.net.CutBoth("client", n.id)
		}

		c := testkit.Must(New(f.endpoints()[:1], WithDialer(f.dial)))(t)
		defer c.Close()
		w := testkit.Must(c.Watch(t.Context(), WatchOptions{From: catalog.Some[catalog.Revision](3)}))(t)
		defer w.Close()

		ctx, cancel := context.WithTimeout(t.Context(), 3*time.Second)
		defer cancel()

		if _, err := w.Next(ctx); !errors.Is(err, catalog.ErrCompacted) {
			t.Errorf("error = %v, want COMPACTED", err)
		}
	})
}

// All waiters of a lock resume their watches after the same event. Reading the queue again costs less than a dial.
func TestAwaitChange_CompactedCausesNoDial(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		f := newFake(t, 3)
		f.fill(10)
		f.locked(func() { f.oldest = 8 })
		c := testkit.Must(New(f.endpoints()[:1], WithDialer(f.dial)))(t)
		defer c.Close()
		testkit.Must(allocate(t.Context(), c))(t)
		f.takeDials()

		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		wantEqual(t, "error", awaitChange(ctx, c, "lock/l/1.1", Meta{Revision: 3}), nil)
		wantEqual(t, "dials", f.takeDials(), 0)
	})
}

// A node that accepts connections but rejects watches does not keep a watch from learning that the history
// is compacted.
func TestWatch_Compacted_UnhealthyNode(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		f := newFake(t, 2)
		f.fill(10)
		f.locked(func() {
			f.oldest = 8
			f.nodes[1].watchErr = &catalog.Error{Code: catalog.ErrUnavailable, Reason: catalog.ReasonNotServing}
		})

		w := testkit.Must(f.client().Watch(t.Context(), WatchOptions{From: catalog.Some[catalog.Revision](3)}))(t)
		defer w.Close()
		ctx, cancel := context.WithTimeout(t.Context(), 3*time.Second)
		defer cancel()

		if _, err := w.Next(ctx); !errors.Is(err, catalog.ErrCompacted) {
			t.Errorf("error = %v, want COMPACTED", err)
		}
	})
}
