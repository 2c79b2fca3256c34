package watch_test

import (
	"errors"
	"fmt"
	"slices"
	"testing"

	"github.com/google/go-cmp/cmp"
	"github.com/google/go-cmp/cmp/cmpopts"
	"pgregory.net/rapid"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/catalog/state"
	"github.com/stavedb/stave/fsm/watch"
	"github.com/stavedb/stave/internal/testing/testkit"
	"github.com/stavedb/stave/snapshots"
)

var sameRows = cmp.Options{
	cmp.Comparer(func(a, b catalog.Object) bool { return a == b }), // rows are immutable, so compare the pointers
	cmpopts.EquateEmpty(),
}

// follower checks one subscription against the full log.
type follower struct {
	sub  *watch.Subscription
	opts watch.Options
	inc  uint64           // the incarnation that the subscription follows, or 0 if it is not known yet
	last catalog.Revision // the highest position that the subscription has reported
}

// model drives a history and computes the expected behavior.
type model struct {
	src       *source
	h         *watch.History
	cfg       watch.Config
	inc       uint64
	published catalog.Revision
	origin    catalog.Revision // the history knows the topics of every event after this revision
	started   catalog.Revision // the revision after which the events of the incarnation start
	exact     bool             // the summary of the trimmed events is not full
	followers []*follower
}

// A subscription with any filter either delivers exactly the matching events of the full log, or
// fails with the correct error. Events are delivered atomically, in order and once, across trims,
// snapshot installs and restores. Its position never overtakes an event, and it never fails because of events
// that it does not match.
func TestSubscription_AgainstFullLog(t *testing.T) {
	testkit.Slow(t)
	for _, cfg := range []watch.Config{
		{MaxEvents: 5, MaxBytes: 1 << 20, MaxPending: 3000},
		{MaxEvents: 30, MaxBytes: 1 << 20, MaxPending: 1 << 20},
		{MaxEvents: 1000, MaxBytes: 1 << 20, MaxPending: 3000},
		{MaxEvents: 1000, MaxBytes: 1, MaxPending: 1 << 20},
		{MaxEvents: 1000, MaxBytes: 20_000, MaxPending: 3000},
	} {
		t.Run(fmt.Sprintf("events=%d bytes=%d", cfg.MaxEvents, cfg.MaxBytes), func(t *testing.T) {
			againstFullLog(t, cfg, true)
		})
	}
}

// The same holds with short segments. A full summary may reject more start revisions, but hides no event.
func TestSubscription_AgainstFullLog_SmallIndex(t *testing.T) {
	watch.ShrinkIndex(t)
	againstFullLog(t, watch.Config{MaxEvents: 30, MaxBytes: 1 << 20, MaxPending: 3000}, false)
}

func againstFullLog(t *testing.T, cfg watch.Config, exact bool) {
	rapid.Check(t, func(t *rapid.T) {
		m := &model{src: newSource(), cfg: cfg, exact: exact}
		m.cfg.Servers = serversOf
		m.cfg.TablePath = func(id catalog.TableID) (string, bool) { return m.src.tablePath(id) }
		m.h = watch.New(m.cfg)
		t.Repeat(map[string]func(*rapid.T){
			"publish":   m.publish,
			"install":   m.install,
			"restore":   m.restore,
			"subscribe": m.subscribe,
			"read":      m.read,
			"close":     m.close,
			"":          m.check,
		})

		for len(m.followers) > 0 {
			f := m.followers[0]
			m.drain(t, f)
			if slices.Contains(m.followers, f) { // the subscription has no more events
				f.sub.Close()
				m.followers = m.followers[1:]
			}
		}

		if n := m.h.Stats().Subscriptions; n != 0 {
			t.Errorf("%d subscriptions are open after all were closed", n)
		}
	})
}

// check verifies that the retained events match the end of the full log.
func (m *model) check(t *rapid.T) {
	tail := m.h.Tail(1<<30, 1<<30)
	if n := len(m.src.events) - len(tail); n < 0 || !slices.Equal(tail, m.src.events[n:]) {
		t.Fatalf("the history's %d events do not match the end of the log", len(tail))
	}
	s := m.h.Stats()
	if s.Events != len(tail) || s.Current != m.published || s.Oldest > s.Current+1 || s.Incarnation != m.incarnation() {
		t.Fatalf("Stats() = %+v, want %d events, revision %d and incarnation %s", s, len(tail), m.published, m.incarnation())
	}
}

func (m *model) publish(t *rapid.T) {
	var cmds []catalog.Command
	for range rapid.IntRange(0, 12).Draw(t, "commands") {
		cmds = append(cmds, m.src.command(t))
	}

	if m.inc == 0 && rapid.Bool().Draw(t, "bootstrap") {
		m.inc = 1
		for _, f := range m.followers {
			f.inc = 1
		}
		cmds = append(cmds, state.ActivateIncarnation{Incarnation: incarnation(1), ClusterID: "c"})
	}

	events := m.src.apply(cmds...)
	if rapid.Bool().Draw(t, "again") { // replay entries, as happens after a snapshot
		events = m.src.eventsAfter(m.published - min(m.published, 3))
	}

	m.published = m.src.state.Revision()
	m.h.Publish(m.published, events)
	m.withinLimits(t)
}

// withinLimits checks the history's limits. Cached encodings may exceed the limits until the next
// publish.
func (m *model) withinLimits(t *rapid.T) {
	s := m.h.Stats()
	tooLarge := s.Events > 1 && s.Bytes > m.cfg.MaxBytes
	if s.Events > m.cfg.MaxEvents || tooLarge {
		t.Fatalf("stats %+v exceed the limits %+v", s, m.cfg)
	}
}

// install resets the history to a later state of the same incarnation, as a snapshot install does.
// The history may never receive some of the events before that state.
func (m *model) install(t *rapid.T) {
	var cmds []catalog.Command
	for range rapid.IntRange(0, 30).Draw(t, "missed") {
		cmds = append(cmds, m.src.command(t))
	}
	m.src.apply(cmds...)
	tail := m.src.events
	keep := rapid.IntRange(0, 20).Draw(t, "tail")
	tail = tail[len(tail)-min(keep, len(tail)):]
	floor := m.src.state.Revision()
	if len(tail) > 0 {
		floor = tail[0].Revision - 1
	}

	var earlier *snapshots.Summary
	origin := floor
	if rapid.Bool().Draw(t, "summary") {
		earlier = m.summarize(t, floor)
		origin = earlier.Since
	}
	if floor > m.published {
		m.origin = origin
	}

	m.published = m.src.state.Revision()
	m.h.Reset(m.incarnation(), m.published, tail, earlier)
	m.withinLimits(t)
}

// summarize returns the summary of the events up to floor from another node, which may have missed some.
func (m *model) summarize(t *rapid.T, floor catalog.Revision) *snapshots.Summary {
	since := m.started
	if rapid.Bool().Draw(t, "incomplete") {
		since = catalog.Revision(rapid.Uint64Range(uint64(min(since, floor)), uint64(floor)).Draw(t, "since"))
	}

	cfg := m.cfg
	cfg.TablePath = func(id catalog.TableID) (string, bool) { return m.src.paths[id], true } // it saw the tables in time
	other := watch.New(cfg)
	other.Reset(m.incarnation(), since, nil, nil)
	other.Publish(floor, m.src.events[:len(m.src.events)-len(m.src.eventsAfter(floor))])
	return other.Summarizer(0)()
}

func (m *model) incarnation() catalog.Incarnation {
	if m.inc == 0 {
		return catalog.Incarnation{}
	}
	return incarnation(m.inc)
}

// restore starts a new incarnation at a later revision, using either Reset or a recovery command.
func (m *model) restore(t *rapid.T) {
	if m.inc == 0 {
		t.Skip("no incarnation to leave")
	}

	m.inc++
	if rapid.Bool().Draw(t, "recovery") {
		events := m.src.apply(state.ActivateIncarnation{Incarnation: incarnation(m.inc)})
		m.src.events = nil
		m.published = m.src.state.Revision()
		m.origin = m.published
		m.started = m.published
		m.h.Publish(m.published, events)
		return
	}

	m.src.apply(nil, nil, state.ActivateIncarnation{Incarnation: incarnation(m.inc)})
	m.src.events = nil
	m.published = m.src.state.Revision()
	m.origin = m.published
	m.started = m.published
	m.h.Reset(incarnation(m.inc), m.published, nil, nil)
}

func (m *model) subscribe(t *rapid.T) {
	if len(m.followers) > 8 {
		t.Skip("enough subscriptions")
	}

	o := watch.Options{
		From:   catalog.Revision(rapid.IntRange(0, int(m.published)+10).Draw(t, "from")),
		Before: rapid.Bool().Draw(t, "before"),
	}
	if rapid.Bool().Draw(t, "named") {
		o.Incarnation = catalog.Some(incarnation(max(1, m.inc-uint64(rapid.IntRange(0, 1).Draw(t, "behind")))))
	}

	if len(m.followers) > 0 && rapid.Bool().Draw(t, "same filter") {
		o.Filter = m.pick(t).opts.Filter
	} else {
		o.Filter = drawFilter(t)
	}
	m.begin(t, o)
}

func drawFilter(t *rapid.T) (f watch.Filter) {
	switch rapid.SampledFrom([]string{"keys", "server", "mixed"}).Draw(t, "filter") {
	case "keys":
		return watch.Filter{KeyPrefix: testKey.Draw(t, "prefix")}
	case "server":
		return watch.Filter{Server: catalog.Some(catalog.ServerID(rapid.IntRange(0, 11).Draw(t, "server")))}
	}

	f.Databases = rapid.SliceOfN(rapid.SampledFrom(testDatabases), 0, 2).Draw(t, "databases")
	f.Tables = rapid.SliceOfN(rapid.SampledFrom([]string{"shop.a", "ads.ab"}), 0, 1).Draw(t, "tables")
	f.KeyPrefix = rapid.SampledFrom([]string{"", "", "k"}).Draw(t, "prefix")
	f.Kinds = rapid.SliceOfN(rapid.SampledFrom([]catalog.ObjectKind{
		catalog.ObjectDatabase, catalog.ObjectTable, catalog.ObjectPartition, catalog.ObjectDropped, catalog.ObjectKeyValue,
	}), 0, 2).Draw(t, "kinds")
	return f
}

// hasMatch reports whether an event in (from, to] matches a filter.
func (m *model) hasMatch(f watch.Filter, from, to catalog.Revision) bool {
	return slices.ContainsFunc(m.src.eventsAfter(from), func(ev *catalog.Event) bool {
		return ev.Revision <= to && len(m.src.filterChanges(ev, f, true)) > 0
	})
}

func (m *model) begin(t *rapid.T, o watch.Options) {
	sub, err := m.h.Subscribe(o)
	oldest := m.h.Stats().Oldest
	lacksEvent := o.From < m.origin || m.hasMatch(o.Filter, o.From, oldest-1)
	overestimated := !m.exact && err != nil && o.From+1 < oldest
	var restored *catalog.RestoredError
	switch {
	case o.Incarnation.Set && m.inc != 0 && o.Incarnation.V != incarnation(m.inc):
		if !errors.As(err, &restored) || restored.Incarnation != incarnation(m.inc) || !errors.Is(err, catalog.ErrRestored) {
			t.Fatalf("subscribing to incarnation %s while in %s: error = %v, want catalog.RestoredError", o.Incarnation.V,
				incarnation(m.inc), err)
		}
	case lacksEvent, overestimated:
		var compacted *catalog.CompactedError
		if !errors.As(err, &compacted) || compacted.Oldest != oldest-1 || !errors.Is(err, catalog.ErrCompacted) {
			t.Fatalf("subscribing from revision %d with oldest revision %d: error = %v, want catalog.CompactedError",
				o.From, oldest, err)
		}
	case err != nil:
		t.Fatalf("subscribing from revision %d with oldest revision %d failed: %v", o.From, oldest, err)
	default:
		want := watch.Hello{Incarnation: m.incarnation(), Oldest: oldest, Current: m.published}
		if diff := cmp.Diff(want, sub.Hello()); diff != "" {
			t.Fatalf("hello (-want +got):\n%s", diff)
		}
		m.followers = append(m.followers, &follower{sub: sub, opts: o, inc: m.inc, last: o.From})
	}
}

func (m *model) pick(t *rapid.T) *follower {
	if len(m.followers) == 0 {
		t.Skip("no subscription")
	}
	return rapid.SampledFrom(m.followers).Draw(t, "subscription")
}

func (m *model) close(t *rapid.T) {
	f := m.pick(t)
	f.sub.Close()
	if _, _, err := try(f.sub); !errors.Is(err, watch.ErrClosed) {
		t.Fatalf("closed subscription returned %v, want ErrClosed", err)
	}
	m.followers = slices.DeleteFunc(m.followers, func(g *follower) bool { return f == g })
}

func (m *model) read(t *rapid.T) {
	f := m.pick(t)
	for range rapid.IntRange(1, 10).Draw(t, "batches") {
		if !m.step(t, f) {
			return
		}
	}
}

func (m *model) drain(t *rapid.T, f *follower) {
	for m.step(t, f) { // the condition does the work
	}
}

// step reads one batch and compares it with the log. It reports whether more batches may be
// available.
func (m *model) step(t *rapid.T, f *follower) bool {
	expected := f.sub.Err()
	b, ok, err := try(f.sub)
	var behind *watch.SlowError
	if err == nil && errors.As(expected, &behind) && behind.Last+1 >= behind.Oldest {
		m.checkLag(t, f, behind) // the reader exceeds the lag limit, but Next still delivers events
	} else if fmt.Sprint(expected) != fmt.Sprint(err) {
		t.Fatalf("Err returned %v, but Next returned %v", expected, err)
	}
	if err != nil {
		m.handleFailure(t, f, err)
		return false
	}

	upTo := m.published
	if ok {
		upTo = b.Revision
		if b.Revision <= f.last || b.Revision > m.published {
			t.Fatalf("received revision %d, want more than %d and at most the published revision %d", b.Revision,
				f.last, m.published)
		}
	}
	if f.inc != m.inc {
		t.Fatalf("subscription for incarnation %d kept delivering in incarnation %d, want a catalog.RestoredError", f.inc,
			m.inc)
	}

	for _, ev := range m.src.eventsAfter(f.last) {
		if ev.Revision > upTo {
			break
		}
		want := m.src.filterChanges(ev, f.opts.Filter, f.opts.Before)
		if b.Event != nil && ev.Revision == b.Revision {
			m.compare(t, f, ev, b, want)
		} else if len(want) > 0 {
			t.Fatalf("event %d was skipped: received revision %d and then %d (ok=%v)", ev.Revision, f.last, b.Revision, ok)
		}
	}

	position := f.sub.Last()
	if ok {
		f.last = b.Revision
	}
	if position < f.last || m.hasMatch(f.opts.Filter, f.last, position) {
		t.Fatalf("Last() = %d after revision %d, want a position before the next matching event", position, f.last)
	}
	if !ok && position < m.published {
		t.Fatalf("Last() = %d after the last event, want the published revision %d", position, m.published)
	}
	f.last = position
	return ok
}

func (m *model) compare(t *rapid.T, f *follower, ev *catalog.Event, b watch.Batch, want []catalog.Change) {
	full := *ev
	full.Changes = want
	if diff := cmp.Diff(&full, b.Event, sameRows); diff != "" {
		t.Fatalf("event %d with options %+v (-want +got):\n%s", ev.Revision, f.opts, diff)
	}
	wrongEntry := b.Entry != nil && b.Entry.Event() != b.Event
	if (b.Entry != nil) != (len(want) == len(ev.Changes)) || wrongEntry {
		t.Fatalf("event %d matches %d of %d changes, but has Entry %v; want an Entry only if all changes match", ev.Revision,
			len(want), len(ev.Changes), b.Entry)
	}
}

// handleFailure checks that a subscription was terminated for the correct reason. It then
// subscribes again, as a client would.
func (m *model) handleFailure(t *rapid.T, f *follower, err error) {
	f.sub.Close()
	m.followers = slices.DeleteFunc(m.followers, func(g *follower) bool { return f == g })
	var (
		slow      *watch.SlowError
		compacted *catalog.CompactedError
		restored  *catalog.RestoredError
	)
	next := f.opts
	next.From = m.published
	switch {
	case errors.As(err, &restored):
		other := f.inc != m.inc
		if !other && (!f.opts.Incarnation.Set || f.opts.Incarnation.V == incarnation(m.inc)) {
			t.Fatalf("subscription reported a restore that did not happen: %v", err)
		}
		next.Incarnation = catalog.Opt[catalog.Incarnation]{}
	case errors.As(err, &compacted):
		if f.last >= compacted.Oldest {
			t.Fatalf("subscription at revision %d failed although its next event is retained: %v", f.last, err)
		}
		if m.exact && f.last >= m.origin && !m.hasMatch(f.opts.Filter, f.last, compacted.Oldest) {
			t.Fatalf("subscription at revision %d failed because of events that it does not match: %v", f.last, err)
		}
	case errors.As(err, &slow):
		m.cut(t, f, slow)
	default:
		t.Fatal(err)
	}
	m.begin(t, next)
}

func (m *model) cut(t *rapid.T, f *follower, err *watch.SlowError) {
	for _, ev := range m.src.eventsAfter(f.last) {
		if ev.Revision <= err.Last && len(m.src.filterChanges(ev, f.opts.Filter, true)) > 0 {
			t.Fatalf("event %d was skipped before the subscription failed with %v", ev.Revision, err)
		}
	}
	if !m.hasMatch(f.opts.Filter, err.Last, err.Oldest-1) {
		t.Fatalf("subscription was terminated although its next event is retained: %v", err)
	}
}

// checkLag checks that the reader's lag is large enough to justify the SlowError from
// Subscription.Err.
func (m *model) checkLag(t *rapid.T, f *follower, err *watch.SlowError) {
	var bytes int64
	for _, ev := range m.src.eventsAfter(err.Last) {
		if len(m.src.filterChanges(ev, f.opts.Filter, true)) > 0 {
			bytes += state.EventSize(ev) + 1000
		}
	}
	if bytes <= m.cfg.MaxPending {
		t.Fatalf("subscription lags by at most %d bytes, within the limit of %d, but failed: %v", bytes,
			m.cfg.MaxPending, err)
	}
}
