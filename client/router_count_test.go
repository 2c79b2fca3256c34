package client

import (
	"errors"
	"testing"
	"time"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/routing/sink"
)

func channelsOf(t *testing.T, r *Router, n int32, strict bool) *sink.Channels {
	t.Helper()
	l, err := r.Layout(t.Context())
	if err != nil {
		t.Fatal(err)
	}
	c, err := sink.NewChannels(sink.ChannelConfig{
		Keys: l.Keys(), Channels: n, Source: r.CountSource(), Strict: strict,
	})
	if err != nil {
		t.Fatal(err)
	}
	return c
}

// Rows for a missing partition are distributed using the table's current bucket count, rather than
// the count at the time the router was opened. No partition is created. Once the partition exists,
// its own count is used. In strict mode, the first row creates the partition, so that a later
// rescale does not move the row's key to another channel. The test rescales from 4 to 6 buckets
// with 4 channels.
func TestRouter_ChannelsMissingPartition(t *testing.T) {
	for _, strict := range []bool{false, true} {
		inBubble(t, func(t *testing.T) {
			f := newFake(t, 1).keyed(4)
			r := openRouter(t, f.client(), RouterOptions{})
			f.must(rescaleTo(6))
			n := f.traffic()
			c := channelsOf(t, r, 4, strict)
			all := func() (out [40]int32) {
				for i := range out {
					var err error
					if out[i], err = c.Channel(t.Context(), rowOf(int32(i+1), "p1")); err != nil {
						t.Fatal(err)
					}
				}
				return out
			}
			first := all()
			f.must(rescaleTo(7))
			if !strict {
				f.must(createDTs("p1"))
			}
			second := all()
			if made := n.creations.Load(); (made == 1) != strict || (first == second) != strict {
				t.Errorf("strict=%v: created %d partitions and same channels = %v, "+
					"want a creation and equal channels only if strict", strict, made, first == second)
			}
			asked := n.layouts.Load()
			all()
			if n.layouts.Load() != asked {
				t.Error("a known partition was looked up again")
			}
			want := mustRoute(t, r, rowOf(1, "p1")).Count
			if got := map[bool]int32{false: 7, true: 6}[strict]; want != got {
				t.Errorf("strict=%v: bucket count = %d, want %d", strict, want, got)
			}
		})
	}
}

// A watch reports that a partition was dropped, and the partition is then recreated. Rows are
// distributed using the new partition's bucket count, even if the router still has the old
// partition cached.
func TestRouter_ChannelsFollow(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		f := newFake(t, 1).keyed(4)
		f.must(createDTs("p1"))
		r := openRouter(t, f.client(), RouterOptions{})
		c := channelsOf(t, r, 4, false)
		all := func(c *sink.Channels) (out [40]int32) {
			for i := range out {
				var err error
				if out[i], err = c.Channel(t.Context(), rowOf(int32(i+1), "p1")); err != nil {
					t.Fatal(err)
				}
			}
			return out
		}
		all(c)
		old := mustRoute(t, r, rowOf(1, "p1"))
		f.must(dropDTs("p1"), rescaleTo(6), createDTs("p1"))
		c.Follow(&catalog.Event{Changes: []catalog.Change{{Before: &catalog.Partition{ID: old.Partition, Name: "p1"}}}})
		got := all(c)
		if want := all(channelsOf(t, openRouter(t, f.client(), RouterOptions{}), 4, false)); got != want {
			t.Errorf("channels = %v, want %v as in a new job", got, want)
		}
	})
}

// Channels derives partition names from its table's keys. If the table is replaced by one with
// different partition keys, Channels returns an error and creates nothing.
func TestRouter_ChannelsOfReplacedTable(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		f := newFake(t, 1).keyed(4)
		r := openRouter(t, f.client(), RouterOptions{})
		other := createOrders(4)
		other.Columns = append(other.Columns, catalog.NewColumn{Name: "region", Type: "STRING"})
		other.PrimaryKey, other.PartitionKeys = []string{"a", "region"}, []string{"region"}
		strict, loose := channelsOf(t, r, 4, true), channelsOf(t, r, 4, false)
		f.must(catalog.DropTable{Table: orders}, other)
		n := f.traffic()
		for _, c := range []*sink.Channels{strict, loose} {
			_, err := c.Channel(t.Context(), rowOf(1, "2026-12-01"))
			wantCode(t, "replaced", err, catalog.ErrTableNotExist)
		}
		if made := n.creations.Load(); made != 0 {
			t.Errorf("created %d partitions, want 0", made)
		}
	})
}

// While the metadata cannot be read, the lookup fails. It never falls back to the table's
// count.
func TestRouter_ChannelsMetadataUnavailable(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		f := newFake(t, 1).keyed(4)
		r := openRouter(t, f.client(WithTimeout(time.Second)), RouterOptions{})
		c := channelsOf(t, r, 4, false)
		f.hook(func(*fakeNode, any) error { return errDown }, nil)
		if _, err := c.Channel(t.Context(), rowOf(1, "p1")); !errors.Is(err, sink.ErrCountUnknown) ||
			!errors.Is(err, catalog.ErrUnavailable) {
			t.Errorf("%v", err)
		}
		f.hook(nil, nil)
		if _, err := c.Channel(t.Context(), rowOf(1, "p1")); err != nil {
			t.Error(err)
		}
	})
}
