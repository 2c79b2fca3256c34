package sink

import (
	"context"
	"errors"
	"fmt"
	"testing"

	"pgregory.net/rapid"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/internal/testing/testlayout"
	"github.com/stavedb/stave/routing"
)

// catalogSource is a Source backed by a test catalog. Tests can make its first few lookups
// fail.
type catalogSource struct {
	w        *testlayout.Catalog
	failures int
	calls    int
}

var errDown = errors.New("metadata is down")

func (s *catalogSource) Layout(context.Context) (*routing.Layout, error) { return s.w.Layout(), nil }

func (s *catalogSource) EnsurePartition(_ context.Context, _ catalog.TableID, name string) (*routing.Layout, error) {
	s.calls++
	if s.failures > 0 {
		s.failures--
		return nil, errDown
	}
	if _, ok := s.w.Layout().Partition(name); !ok {
		s.w.Create(name)
	}
	return s.w.Layout(), nil
}

func newChannels(t *testing.T, s *catalogSource, channels int32) *Channels {
	t.Helper()
	c, err := NewChannels(t.Context(), s, channels)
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
		out[i], _, err = c.Channel(t.Context(), testlayout.Row(int32(i+1), dt))
		if err != nil {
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
		out[i], err = s.Channel(NamedPartition(dt), r.Bucket, r.Count)
		if err != nil {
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
		c := newChannels(t, src, tt.channels)
		w.Must(catalog.RescaleTable{Table: "d.t", Buckets: tt.to})
		w.Create("20260902")
		for _, dt := range []string{"20260901", "20260902"} {
			if got, want := channelsOf(t, c, dt), owners(t, w, tt.channels, dt); got != want {
				t.Errorf("%+v: channels for partition %s:\n%v, want\n%v", tt, dt, got, want)
			}
		}
	}
}

// A million rows of one partition cause one lookup, and later rows allocate nothing.
func TestChannels_CachesLookup(t *testing.T) {
	w := testlayout.New(t)
	w.Create("p")
	src := &catalogSource{w: w}
	c := newChannels(t, src, 4)
	values := testlayout.Row(1, "p")
	for i := range 1_000_000 {
		values[0] = routing.Int(int32(i))
		if _, _, err := c.Channel(t.Context(), values); err != nil {
			t.Fatal(err)
		}
	}

	ctx := t.Context()
	if n := testing.AllocsPerRun(100, func() { _, _, _ = c.Channel(ctx, values) }); src.calls != 1 || n != 0 {
		t.Errorf("got %d lookups and %v allocations, want 1 and 0", src.calls, n)
	}
}

// The cache stays within its limit. Evicted partitions are looked up again, and their rows get the
// same channels.
func TestChannels_Bounded(t *testing.T) {
	w := testlayout.New(t)
	src := &catalogSource{w: w}
	c := newChannels(t, src, 4)
	c.limit = 3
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
	c := newChannels(t, src, 4)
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
	channelsOf(t, c, "p")
	if src.calls != 3 {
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

// Like every function that maps a row to a bucket, Channel rejects a value that the lake might put
// in another bucket.
func TestChannels_LakeValue(t *testing.T) {
	w := testlayout.New(t)
	w.Must(catalog.DropTable{Table: "d.t"})
	table := testlayout.CreateTable(4, catalog.Property{Key: catalog.PropLakeFormat, Value: "paimon"})
	table.Columns[0].Type = "TIME(0)"
	w.Must(table)
	c := newChannels(t, &catalogSource{w: w}, 3)
	for millis, want := range map[int32]error{1000: nil, 1001: routing.ErrLakeValue} {
		_, _, err := c.Channel(t.Context(), []routing.Value{routing.TimeOfDay(millis), routing.String("p")})
		wantError(t, err, want)
	}
}

// Even the first row of a missing partition goes to the permanent owner of its bucket, regardless of
// later rescales.
func TestChannels_CreatesPartition(t *testing.T) {
	w := testlayout.New(t)
	c := newChannels(t, &catalogSource{w: w}, 4)
	w.Must(catalog.RescaleTable{Table: "d.t", Buckets: 6})
	early := channelsOf(t, c, "p")
	w.Must(catalog.RescaleTable{Table: "d.t", Buckets: 7})
	if got := channelsOf(t, c, "p"); got != early || got != owners(t, w, 4, "p") {
		t.Errorf("channels were %v and then %v, want the bucket owners both times", early, got)
	}
}

// Several subtasks distribute rows, and none of them calls Follow. Whatever happens to the table,
// all requests for a bucket go to one channel, and all requests for a key in a partition to one
// bucket.
func TestChannels_OneWriterPerBucket(t *testing.T) {
	rapid.Check(t, func(rt *rapid.T) {
		w := testlayout.New(t)
		subtasks := []*Channels{newChannels(t, &catalogSource{w: w}, 4), newChannels(t, &catalogSource{w: w}, 4)}
		writers := map[routing.TableBucket]int32{}
		buckets := map[[2]int64]int32{}
		name := rapid.SampledFrom([]string{"p", "q"})
		rt.Repeat(map[string]func(*rapid.T){
			"rescale": func(rt *rapid.T) {
				w.Must(catalog.RescaleTable{Table: "d.t", Buckets: rapid.Int32Range(1, 9).Draw(rt, "buckets")})
			},
			"drop": func(rt *rapid.T) {
				w.Do(catalog.DropPartitions{Table: "d.t", Specs: partitionSpecs(name.Draw(rt, "partition"))})
			},
			"forget": func(rt *rapid.T) { subtasks[0].Forget(name.Draw(rt, "partition")) },
			"write": func(rt *rapid.T) {
				c := subtasks[rapid.IntRange(0, 1).Draw(rt, "subtask")]
				dt := name.Draw(rt, "partition")
				for key := range int32(20) {
					channel, req, err := c.Channel(t.Context(), testlayout.Row(key, dt))
					if err != nil {
						rt.Fatal(err)
					}

					row := [2]int64{int64(req.Bucket.Partition), int64(key)}
					if other, ok := writers[req.Bucket]; ok && other != channel {
						rt.Fatalf("%s is written by channels %d and %d", req.Bucket, other, channel)
					}
					if other, ok := buckets[row]; ok && other != req.Bucket.Bucket {
						rt.Fatalf("key %d is in %s and in bucket %d", key, req.Bucket, other)
					}

					writers[req.Bucket] = channel
					buckets[row] = req.Bucket.Bucket
				}
			},
		})
	})
}

// If the lookup fails, Channels neither falls back to the table's count nor caches the failure.
func TestChannels_FailedLookup(t *testing.T) {
	c := newChannels(t, &catalogSource{w: testlayout.New(t), failures: 1}, 4)
	for _, want := range []error{errDown, nil} {
		_, _, err := c.Channel(t.Context(), testlayout.Row(1, "p"))
		wantError(t, err, want)
	}
}

// NewChannels rejects a job without channels, and a table without a bucket key.
func TestNewChannels_Errors(t *testing.T) {
	w := testlayout.New(t)
	_, err := NewChannels(t.Context(), &catalogSource{w: w}, 0)
	wantError(t, err, ErrParallelism)
	keyless := testlayout.CreateTable(2)
	keyless.PrimaryKey = nil
	keyless.BucketKeys = nil
	w.Must(catalog.DropTable{Table: "d.t"})
	w.Must(keyless)
	_, err = NewChannels(t.Context(), &catalogSource{w: w}, 1)
	wantError(t, err, routing.ErrNoBucketKey)
}
