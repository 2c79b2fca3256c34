package zookeeper

import (
	"fmt"
	"math"
	"runtime"
	"slices"
	"strings"
	"testing"

	"pgregory.net/rapid"

	"github.com/stavedb/stave/catalog/znode"
	"github.com/stavedb/stave/internal/base/admission"
)

func newWatchers(n int) (conns []*conn) {
	for range n {
		conns = append(conns, &conn{watchMemory: admission.NewBudget(0).Open(admission.Principal{}, nil)})
	}
	return conns
}

// The table delivers the same events as checking every watch for every event.
func TestWatchTable_MatchesModel(t *testing.T) {
	type watch struct {
		conn *conn
		path string
		typ  watchTypes
	}

	path := rapid.SampledFrom([]string{"/", "/a", "/ab", "/a/b", "/a/b/c"})
	rapid.Check(t, func(t *rapid.T) {
		table := newWatchTable()
		conns := newWatchers(3)
		model := map[watch]bool{}
		draw := func(t *rapid.T) watch {
			return watch{
				rapid.SampledFrom(conns).Draw(t, "conn"), rapid.OneOf(path, rapid.StringMatching(`[/a]{0,3}`)).Draw(t, "path"),
				1 << rapid.IntRange(0, 3).Draw(t, "type"),
			}
		}

		t.Repeat(map[string]func(*rapid.T){
			"add": func(t *rapid.T) {
				for range 3 {
					w := draw(t)
					table.add(w.conn, w.path, w.typ)
					model[w] = true
				}
			},
			"remove": func(t *rapid.T) {
				w := draw(t)
				if found := table.check(w.conn, w.path, w.typ, true); found != model[w] {
					t.Fatalf("check() = %v, want %v", found, model[w])
				}
				delete(model, w)
			},
			"close": func(t *rapid.T) {
				c := draw(t).conn
				table.removeAll(c)
				for w := range model {
					if w.conn == c {
						delete(model, w)
					}
				}
			},
			"trigger": func(t *rapid.T) {
				var events []znode.Event
				want := map[*conn][]znode.Event{}
				for range rapid.IntRange(1, 5).Draw(t, "events") {
					typ := znode.EventType(rapid.IntRange(1, 4).Draw(t, "type"))
					e := znode.Event{Type: typ, Path: path.Draw(t, "path")}
					events = append(events, e)
					notified := map[*conn]bool{}
					for w := range model {
						isAncestor := w.path == "/" || strings.HasPrefix(e.Path, w.path+"/")
						below := w.typ == watchRecursive && w.path != "" && isAncestor
						if triggeredBy(e.Type)&w.typ != 0 && (w.path == e.Path || below) {
							notified[w.conn] = true
							if w.typ&watchOneShot != 0 {
								delete(model, w)
							}
						}
					}

					for c := range notified {
						want[c] = append(want[c], e)
					}
				}

				for _, d := range table.trigger([][]znode.Event{events}) {
					var got []znode.Event
					for _, i := range d.next(nil, math.MaxInt32) {
						got = append(got, d.batch.events[i])
					}
					if !slices.Equal(got, want[d.conn]) {
						t.Fatalf("events = %v, want %v", got, want[d.conn])
					}
					delete(want, d.conn)
				}

				if len(want) > 0 {
					t.Fatalf("events were not delivered: %v", want)
				}
			},
			"": func(t *rapid.T) {
				if table.len() != len(model) || len(table.groups) > len(model) {
					t.Fatalf("the table has %d watches in %d groups, want %d", table.len(), len(table.groups), len(model))
				}
			},
		})
	})
}

func liveHeap() int64 {
	var m runtime.MemStats
	runtime.GC()
	runtime.ReadMemStats(&m)
	return int64(m.HeapAlloc)
}

// The test measures the whole process, so it does not run in parallel with other tests.
func TestWatchTable_ChargeCoversHeap(t *testing.T) {
	const watches = 30_000 // the maps have just grown, so they are as sparse as they get
	for _, tc := range []struct{ watchers, leaving int }{{1, 0}, {2, 0}, {9, 0}, {1000, 0}, {30, 28}} {
		table := newWatchTable()
		conns := newWatchers(tc.watchers)
		before := liveHeap()
		for i := range watches / (tc.watchers - tc.leaving) / max(1, tc.leaving/4) {
			for _, c := range conns {
				table.add(c, fmt.Sprintf("/%0100d", i), watchData)
			}
		}

		for _, c := range conns[:tc.leaving] {
			table.removeAll(c)
		}

		size := (liveHeap() - before) / int64(table.len())
		t.Logf("%+v: %d bytes per watch", tc, size)
		if size > watchBytes {
			t.Errorf("%+v: a watch uses %d bytes, but is charged %d", tc, size, watchBytes)
		}
		runtime.KeepAlive(conns)
	}
}

// A batch counts once, and only the connections that hold the oldest batch must be closed.
func TestEventStore_DropsOldestBatch(t *testing.T) {
	table := newWatchTable()
	conns := newWatchers(100)
	store := eventStore{limit: 1 << 20}
	for _, c := range conns {
		table.add(c, "/", watchRecursive)
	}

	events := slices.Repeat([]znode.Event{{Type: znode.Created, Path: "/" + strings.Repeat("x", 1000)}}, 400)
	var unread []item
	for i, want := range [][]*conn{nil, nil, conns[:1]} {
		deliveries := table.trigger([][]znode.Event{events})
		if slow := store.retain(deliveries); !slices.Equal(slow, want) {
			t.Errorf("batch %d: %d connections must be closed, want %d", i, len(slow), len(want))
		}
		for _, d := range deliveries {
			if i > 0 || d.conn == conns[0] {
				unread = append(unread, item{events: d})
			} else {
				store.release(item{events: d})
			}
		}
	}

	store.release(slices.Concat(unread, unread)...)
	if store.size != 0 || store.batches.Len() != 0 {
		t.Errorf("the store retains %d bytes in %d batches, want none", store.size, store.batches.Len())
	}
}
