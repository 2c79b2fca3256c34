package client

import (
	"errors"
	"testing"
	"time"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/routing/sink"
)

func channelsOf(t *testing.T, r *Router, n int32) *sink.Channels {
	t.Helper()
	c, err := sink.NewChannels(t.Context(), r, n)
	if err != nil {
		t.Fatal(err)
	}
	return c
}

// The first row of a missing partition creates the partition with the table's current bucket count,
// so that a later rescale does not move the row's key to another channel.
func TestRouter_ChannelsMissingPartition(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		f := newFake(t, 1).keyed(4)
		r := openRouter(t, f.client(), RouterOptions{})
		f.must(rescaleTo(6))
		n := f.traffic()
		c := channelsOf(t, r, 4)
		all := func() (out [40]int32) {
			for i := range out {
				row := rowOf(int32(i+1), "p1")
				channel, req, err := c.Channel(t.Context(), row)
				if err != nil {
					t.Fatal(err)
				}
				if route := mustRoute(t, r, row); req != route.Request() || req.Count != 6 {
					t.Errorf("request = %v, want %v with 6 buckets", req, route.Request())
				}
				out[i] = channel
			}
			return out
		}

		first := all()
		f.must(rescaleTo(7))
		asked := n.layouts.Load()
		if second, made := all(), n.creations.Load(); made != 1 || first != second {
			t.Errorf("created %d partitions, want 1; channels = %v, want %v", made, second, first)
		}
		if n.layouts.Load() != asked {
			t.Error("a known partition was looked up again")
		}
	})
}

// A watch reports that a partition was dropped, and the partition is then recreated. Rows are
// distributed using the new partition's bucket count, even if the router still has the old
// partition cached.
func TestRouter_ChannelsFollow(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		f := newFake(t, 1).keyed(4)
		f.must(createDTs("p1"))
		r := openRouter(t, f.client(), RouterOptions{})
		c := channelsOf(t, r, 4)
		all := func(c *sink.Channels) (out [40]int32) {
			for i := range out {
				var err error
				out[i], _, err = c.Channel(t.Context(), rowOf(int32(i+1), "p1"))
				if err != nil {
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
		if want := all(channelsOf(t, openRouter(t, f.client(), RouterOptions{}), 4)); got != want {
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
		other.PrimaryKey = []string{"a", "region"}
		other.PartitionKeys = []string{"region"}
		c := channelsOf(t, r, 4)
		f.must(catalog.DropTable{Table: orders}, other)
		n := f.traffic()
		_, _, err := c.Channel(t.Context(), rowOf(1, "2026-12-01"))
		wantCode(t, "replaced", err, catalog.ErrTableNotExist)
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
		c := channelsOf(t, r, 4)
		f.hook(func(*fakeNode, any) error { return errDown }, nil)
		if _, _, err := c.Channel(t.Context(), rowOf(1, "p1")); !errors.Is(err, catalog.ErrUnavailable) {
			t.Errorf("%v", err)
		}
		f.hook(nil, nil)
		if _, _, err := c.Channel(t.Context(), rowOf(1, "p1")); err != nil {
			t.Error(err)
		}
	})
}
