package sink

import (
	"context"
	"errors"
	"fmt"
	"testing"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/routing"
	"github.com/stavedb/stave/internal/testing/testlayout"
)

// catalogSource is a CountSource backed by a test catalog. Tests can make its first few lookups
// fail.
type catalogSource struct {
	w              *testlayout.Catalog
	failures       int
	calls, creates int
}

var errDown = errors.New("metadata is down")

func (s *catalogSource) Lookup(_ context.Context, name string) (PartitionCount, error) {
	if s.calls++; s.failures > 0 {
		s.failures--
		return PartitionCount{}, errDown
	}
	l := s.w.Layout()
	out := PartitionCount{Default: l.Table().Buckets}
	if p, ok := l.Partition(name); ok {
		out.Exists, out.Partition = true, routing.PartitionBuckets{ID: p.ID, Name: p.Name, Count: p.Count}
	}
	return out, nil
}

func (s *catalogSource) Create(ctx context.Context, name string) (routing.PartitionBuckets, error) {
	s.creates++
	s.w.Create(name)
	a, err := s.Lookup(ctx, name)
	return a.Partition, err
}

func newChannels(t *testing.T, s *catalogSource, channels int32, strict bool) *Channels {
	t.Helper()
	c, err := NewChannels(ChannelConfig{Keys: s.w.Layout().Keys(), Channels: channels, Source: s, Strict: strict})
	if err != nil {
		t.Fatal(err)
	}
	return c
}

// channelsOf returns the channels of keys 1..40 in a partition.
func channelsOf(t *testing.T, c *Channels, dt string) (out [40]int32) {
	t.Helper()
	for i := range out {
		var err error
		if out[i], err = c.Channel(t.Context(), testlayout.Row(int32(i+1), dt)); err != nil {
			t.Fatal(err)
		}
	}
	return out
}

// owners returns, for each key in 1..40, the channel that owns the key's bucket.
func owners(t *testing.T, w *testlayout.Catalog, channels int32, dt string) (out [40]int32) {
	t.Helper()
	s := mustShuffle(t, channels)
	for i := range out {
		r := w.Route(int32(i+1), dt)
		var err error
		if out[i], err = s.Channel(NamedPartition(dt), r.Bucket, r.Count); err != nil {
			t.Fatal(err)
		}
	}
	return out
}

// Each row goes to the owner of its bucket, as computed with the partition's own bucket count. This
// holds even if the table's new count is not a multiple of the partition's count.
func TestChannels_OwnCount(t *testing.T) {
	for _, tt := range []struct{ from, to, channels int32 }{{4, 6, 4}, {3, 4, 2}, {3, 6, 2}, {8, 3, 3}} {
		w := testlayout.New(t)
		w.Must(catalog.RescaleTable{Table: "d.t", Buckets: tt.from})
		w.Create("20260901")
		src := &catalogSource{w: w}
		c := newChannels(t, src, tt.channels, false)
		w.Must(catalog.RescaleTable{Table: "d.t", Buckets: tt.to})
		w.Create("20260902")
		for _, dt := range []string{"20260901", "20260902"} {
			if got, want := channelsOf(t, c, dt), owners(t, w, tt.channels, dt); got != want {
				t.Errorf("%+v: channels for partition %s:\n%v, want\n%v", tt, dt, got, want)
			}
		}
	}
}

// Rows of a missing partition are distributed using the table's current bucket count. That count is
// not cached.
func TestChannels_MissingPartitionIsNotCached(t *testing.T) {
	w := testlayout.New(t)
	w.Must(catalog.RescaleTable{Table: "d.t", Buckets: 4})
	src := &catalogSource{w: w}
	c := newChannels(t, src, 4, false)
	w.Must(catalog.RescaleTable{Table: "d.t", Buckets: 6})
	early := channelsOf(t, c, "p")
	if src.creates != 0 || len(c.known) != 0 {
		t.Errorf("%d partitions were created and %d cached, want none", src.creates, len(c.known))
	}
	w.Create("p")
	if got := channelsOf(t, c, "p"); got != early || got != owners(t, w, 4, "p") {
		t.Errorf("channels after creation = %v, want the bucket owners, unchanged from %v", got, early)
	}
	channelsOf(t, c, "q")
	w.Must(catalog.RescaleTable{Table: "d.t", Buckets: 7})
	w.Create("q")
	if got := channelsOf(t, c, "q"); got != owners(t, w, 4, "q") {
		t.Errorf("with a rescale before the creation: channels = %v, want the bucket owners", got)
	}
}

// In strict mode, even the first row goes to the permanent owner of its bucket, regardless of later
// rescales.
func TestChannels_StrictCreatesPartition(t *testing.T) {
	w := testlayout.New(t)
	src := &catalogSource{w: w}
	c := newChannels(t, src, 4, true)
	w.Must(catalog.RescaleTable{Table: "d.t", Buckets: 6})
	early := channelsOf(t, c, "p")
	w.Must(catalog.RescaleTable{Table: "d.t", Buckets: 7})
	if got := channelsOf(t, c, "p"); got != early || got != owners(t, w, 4, "p") || src.creates != 1 {
		t.Errorf("channels were %v and then %v after %d creations, want the same channels and 1 creation",
			early, got, src.creates)
	}
}

// A failed lookup is retried up to Attempts times and then returns an error. Channels never falls
// back to the table's count.
func TestChannels_RetriesFailedLookup(t *testing.T) {
	w := testlayout.New(t)
	w.Create("p")
	src := &catalogSource{w: w, failures: 2}
	c := newChannels(t, src, 4, false)
	if _, err := c.Channel(t.Context(), testlayout.Row(1, "p")); err != nil || src.calls != 3 {
		t.Errorf("Channel() made %d lookups, want 3 (error: %v)", src.calls, err)
	}
	src.failures, src.calls = 3, 0
	if _, err := c.Channel(t.Context(), testlayout.Row(1, "q")); !errors.Is(err, ErrCountUnknown) ||
		!errors.Is(err, errDown) || src.calls != 3 {
		t.Errorf("Channel() made %d lookups, want 3 (error: %v)", src.calls, err)
	}
	ctx, cancel := context.WithCancel(t.Context())
	cancel()
	if _, err := c.Channel(ctx, testlayout.Row(1, "q")); !errors.Is(err, ErrCountUnknown) || !errors.Is(err, context.Canceled) {
		t.Errorf("with a canceled context: error = %v, want ErrCountUnknown and context.Canceled", err)
	}
}

// An invalid bucket count is handled like a failed lookup.
func TestChannels_InvalidCount(t *testing.T) {
	c, err := NewChannels(ChannelConfig{Keys: testlayout.New(t).layout().Keys(), Channels: 4, Source: noCount{}})
	if err != nil {
		t.Fatal(err)
	}
	if _, err := c.Channel(t.Context(), testlayout.Row(1, "p")); !errors.Is(err, ErrCountUnknown) || !errors.Is(err, routing.ErrBucketCount) {
		t.Errorf("%v", err)
	}
}

// noCount is a CountSource whose partitions have no buckets.
type noCount struct{}

func (noCount) Lookup(_ context.Context, name string) (PartitionCount, error) {
	return PartitionCount{Exists: true, Partition: routing.PartitionBuckets{ID: 1, Name: name}}, nil
}

func (noCount) Create(context.Context, string) (routing.PartitionBuckets, error) {
	return routing.PartitionBuckets{}, errDown
}

// A million rows of one partition cause one lookup, and later rows allocate nothing.
func TestChannels_CachesLookup(t *testing.T) {
	w := testlayout.New(t)
	w.Create("p")
	src := &catalogSource{w: w}
	c := newChannels(t, src, 4, false)
	values := testlayout.Row(1, "p")
	for i := range 1_000_000 {
		values[0] = routing.Int(int32(i))
		if _, err := c.Channel(t.Context(), values); err != nil {
			t.Fatal(err)
		}
	}
	ctx := t.Context()
	if n := testing.AllocsPerRun(100, func() { _, _ = c.Channel(ctx, values) }); src.calls != 1 || n != 0 {
		t.Errorf("got %d lookups and %v allocations, want 1 and 0", src.calls, n)
	}
}

// The cache stays within its limit. Evicted partitions are looked up again, and their rows get the
// same channels.
func TestChannels_Bounded(t *testing.T) {
	w := testlayout.New(t)
	src := &catalogSource{w: w}
	c, err := NewChannels(ChannelConfig{Keys: w.Layout().Keys(), Channels: 4, Source: src, MaxPartitions: 3})
	if err != nil {
		t.Fatal(err)
	}
	for i := range 10 {
		dt := fmt.Sprint("p", i)
		w.Create(dt)
		channelsOf(t, c, dt)
		if len(c.known) > 3 {
			t.Fatalf("%d partitions are cached, want at most 3", len(c.known))
		}
	}
	if src.calls != 10 {
		t.Errorf("got %d lookups for 10 partitions, want 10", src.calls)
	}
	if got := channelsOf(t, c, "p0"); got != owners(t, w, 4, "p0") || src.calls != 11 {
		t.Errorf("evicted partition: channels = %v after %d lookups, want the bucket owners after 11", got, src.calls)
	}
}

// A watch event for a dropped or recreated partition or table evicts the cache entry. Older events
// have no effect.
func TestChannels_Follow(t *testing.T) {
	w := testlayout.New(t)
	first := w.Must(catalog.CreatePartitions{Table: "d.t", Specs: []catalog.PartitionSpec{{{Key: "dt", Value: "p"}}}})
	w.Create("q")
	src := &catalogSource{w: w}
	c := newChannels(t, src, 4, false)
	channelsOf(t, c, "p")
	channelsOf(t, c, "q")
	w.Must(catalog.RescaleTable{Table: "d.t", Buckets: 7})
	created := w.Must(catalog.CreatePartitions{Table: "d.t", Specs: []catalog.PartitionSpec{{{Key: "dt", Value: "r"}}}})
	dropped := w.Must(catalog.DropPartitions{Table: "d.t", Specs: []catalog.PartitionSpec{{{Key: "dt", Value: "p"}}}})
	again := w.Must(catalog.CreatePartitions{Table: "d.t", Specs: []catalog.PartitionSpec{{{Key: "dt", Value: "p"}}}})
	c.Follow(created)
	if len(c.known) != 2 {
		t.Errorf("%d partitions are cached after an event for an unused partition, want 2", len(c.known))
	}
	c.Follow(dropped)
	if got := channelsOf(t, c, "p"); got != owners(t, w, 4, "p") || src.calls != 3 {
		t.Errorf("after the drop: channels = %v after %d lookups, want the bucket owners after 3", got, src.calls)
	}
	c.Follow(dropped)
	c.Follow(again)
	c.Follow(first)
	if channelsOf(t, c, "p"); src.calls != 3 {
		t.Errorf("a cached partition was looked up again")
	}
	w.Drop("q")
	// the drop was missed
	c.Follow(w.Must(catalog.CreatePartitions{Table: "d.t", Specs: []catalog.PartitionSpec{{{Key: "dt", Value: "q"}}}}))
	if got := channelsOf(t, c, "q"); got != owners(t, w, 4, "q") || src.calls != 4 {
		t.Errorf("recreated partition: channels = %v after %d lookups, want the bucket owners after 4", got, src.calls)
	}
	c.Follow(w.Must(catalog.RescaleTable{Table: "d.t", Buckets: 3}))
	if len(c.known) != 2 {
		t.Errorf("%d partitions are cached after a rescale, want 2", len(c.known))
	}
	w.Drop("p")
	w.Create("p")
	c.Follow(nil) // both events were missed
	if got := channelsOf(t, c, "p"); got != owners(t, w, 4, "p") || src.calls != 5 {
		t.Errorf("after missed events: channels = %v, lookups = %d; want the bucket owners and 5 lookups", got, src.calls)
	}
	c.Follow(w.Must(catalog.DropTable{Table: "d.t"}))
	if len(c.known) != 0 {
		t.Errorf("%d partitions still cached after the table was dropped", len(c.known))
	}
}

// NewChannels rejects a configuration without channels, and a table without a bucket key.
func TestNewChannels_InvalidConfig(t *testing.T) {
	if _, err := NewChannels(ChannelConfig{Keys: testlayout.New(t).layout().Keys()}); !errors.Is(err, ErrParallelism) {
		t.Errorf("NewChannels() without channels: error = %v, want ErrParallelism", err)
	}
}

// Like every function that maps a row to a bucket, Channel rejects a value that the lake might put
// in another bucket.
func TestChannels_LakeValue(t *testing.T) {
	w := testlayout.New(t)
	w.Must(catalog.DropTable{Table: "d.t"})
	table := testlayout.CreateTable(4, catalog.Property{Key: catalog.PropLakeFormat, Value: "paimon"})
	table.Columns[0].Type = "TIME(0)"
	w.Must(table)
	c := newChannels(t, &catalogSource{w: w}, 3, false)
	for millis, want := range map[int32]error{1000: nil, 1001: routing.ErrLakeValue} {
		_, err := c.Channel(t.Context(), []routing.Value{routing.TimeOfDay(millis), routing.String("p")})
		wantError(t, err, want)
	}
}
