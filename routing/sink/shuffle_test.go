package sink

import (
	"math"
	"strconv"
	"testing"

	"github.com/google/go-cmp/cmp"
	"pgregory.net/rapid"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/internal/testing/testlayout"
	"github.com/stavedb/stave/routing"
	"github.com/stavedb/stave/routing/internal/javahash"
)

func mustShuffle(t testing.TB, channels int32) Shuffle {
	t.Helper()
	s, err := NewShuffle(channels)
	if err != nil {
		t.Fatal(err)
	}
	return s
}

// Channels match every row of flink_channels.json. For a hash of math.MinInt32, Fluss returns
// negative channels, while Stave treats the hash as 0.
func TestShuffle_Channel_Vectors(t *testing.T) {
	type row struct {
		Partition *string `json:"partition"`
		Hash      *int32  `json:"java_hash"`
		Buckets   int32   `json:"num_buckets"`
		Channels  int32   `json:"channels"`
		Combine   bool    `json:"combine"`
		Want      []int32 `json:"channel_by_bucket"`
	}

	smallest := 0
	for _, r := range testlayout.Vectors[row](t, "../../testdata/vectors/flink_channels.json", 180) {
		var ref PartitionRef
		want := r.Want
		if r.Partition != nil {
			ref = NamedPartition(*r.Partition)
			if ref.hash != *r.Hash {
				t.Errorf("hash of %q is %d, want %d", *r.Partition, ref.hash, *r.Hash)
			}
			if ref.hash == math.MinInt32 && r.Combine {
				smallest++
				want = make([]int32, r.Buckets)
				for b := range want {
					want[b] = int32(b) % r.Channels
				}
			}
		}

		s := mustShuffle(t, r.Channels)
		if got := s.combines(ref, r.Buckets); got != r.Combine {
			t.Errorf("vector %+v: combines() = %v, want the opposite", r, got)
		}

		got := make([]int32, r.Buckets)
		for b := range got {
			var err error
			got[b], err = s.Channel(ref, int32(b), r.Buckets)
			if err != nil {
				t.Error(err)
			}
		}

		if diff := cmp.Diff(want, got); diff != "" {
			t.Errorf("partition %v, %d buckets, %d channels (-want +got):\n%s", ref, r.Buckets, r.Channels, diff)
		}
	}

	if smallest == 0 {
		t.Error("no test vector has the hash math.MinInt32, want at least one")
	}
}

// For a partition that has 10 buckets, the partition name affects the choice of channel if there
// are 3 channels, but not if there are 5.
func TestShuffle_Channel_Formula(t *testing.T) {
	hello := NamedPartition("hello")
	no := NamedPartition("no")
	for b := range int32(10) {
		for _, tt := range []struct {
			channels int32
			same     bool
		}{{5, true}, {3, false}} {
			s := mustShuffle(t, tt.channels)
			one, err := s.Channel(hello, b, 10)
			if err != nil {
				t.Fatal(err)
			}

			two, err := s.Channel(no, b, 10)
			if err != nil {
				t.Fatal(err)
			}
			if (one == two) != tt.same {
				t.Errorf("bucket %d with %d channels: the two partitions unexpectedly got channels %d and %d", b,
					tt.channels, one, two)
			}
		}
	}
}

// Every hash, including math.MinInt32, yields a channel in the range 0..channels-1.
func TestShuffle_Channel_NeverNegative(t *testing.T) {
	for _, name := range []string{"GydZG_", "polygenelubricants", "DESIGNING WORKHOUSES"} {
		if h := javahash.String(name); h != math.MinInt32 {
			t.Fatalf("javahash.String(%q) = %d, want math.MinInt32", name, h)
		}
	}

	rapid.Check(t, func(t *rapid.T) {
		ref := PartitionRef{named: rapid.Bool().Draw(t, "named"), hash: rapid.Int32().Draw(t, "hash")}
		count := rapid.Int32Range(1, math.MaxInt32).Draw(t, "count")
		bucket := rapid.Int32Range(0, count-1).Draw(t, "bucket")
		channels := rapid.Int32Range(1, math.MaxInt32).Draw(t, "channels")
		got, err := Shuffle{channels: channels}.Channel(ref, bucket, count)
		if err != nil || got < 0 || got >= channels {
			t.Fatalf("Channel() = %d, want less than %d and not negative (error %v)", got, channels, err)
		}
	})
}

// rescaleRow is a test vector for keys with one INT column. It lists the channels that the keys get
// when a writer uses a stale bucket count.
type rescaleRow struct {
	Captured    int32  `json:"captured_table_count"`
	Actual      int32  `json:"actual_partition_count"`
	Parallelism int32  `json:"parallelism"`
	Partition   string `json:"partition"`
	// each entry has the ID, the actual bucket, the channel under the stale count and the channel under the actual count
	Keys       [][4]int32         `json:"keys"`
	Fragmented map[string][]int32 `json:"writers_per_bucket_captured"`
	Writers    map[string][]int32 `json:"writers_per_bucket_actual"`
}

// If writers use the partition's own bucket count, every bucket has one writer, and that writer
// also recovers the bucket. If they use a count that was captured before a rescale, each key gets
// the same wrong channel as in Fluss.
func TestShuffle_RescaleVectors(t *testing.T) {
	e, err := routing.NewKeyEncoder(routing.FormatFluss, []catalog.Column{{Name: "id", Type: "INT"}})
	if err != nil {
		t.Fatal(err)
	}

	for _, r := range testlayout.Vectors[rescaleRow](t, "../../testdata/vectors/rescale_channels.json", 4) {
		s := mustShuffle(t, r.Parallelism)
		ref := NamedPartition(r.Partition)
		place := func(id, count int32) (bucket, channel int32) {
			bucket, _, err := e.Bucket(nil, []routing.Value{routing.Int(id)}, count)
			if err != nil {
				t.Fatal(err)
			}
			channel, err = s.Channel(ref, bucket, count)
			if err != nil {
				t.Fatal(err)
			}
			return bucket, channel
		}

		fragmented := map[string][]int32{}
		writers := map[string][]int32{}
		for _, key := range r.Keys {
			bucket, channel := place(key[0], r.Actual)
			_, wrong := place(key[0], r.Captured)
			if diff := cmp.Diff(key, [4]int32{key[0], bucket, wrong, channel}); diff != "" {
				t.Errorf("rescale from %d to %d buckets with %d channels (-want +got):\n%s", r.Captured, r.Actual,
					r.Parallelism, diff)
			}

			owns, err := s.owns(channel, ref, bucket, r.Actual)
			if err != nil || !owns {
				t.Errorf("channel %d writes bucket %d but does not own it: %v", channel, bucket, err)
			}

			name := strconv.Itoa(int(bucket))
			writers[name] = addSorted(writers[name], channel)
			fragmented[name] = addSorted(fragmented[name], wrong)
		}

		if diff := cmp.Diff(r.Writers, writers); diff != "" {
			t.Errorf("writers (-want +got):\n%s", diff)
		}
		if diff := cmp.Diff(r.Fragmented, fragmented); diff != "" {
			t.Errorf("writers with the captured count (-want +got):\n%s", diff)
		}
	}
}

func addSorted(set []int32, n int32) []int32 {
	for i, have := range set {
		if have == n {
			return set
		}
		if have > n {
			return append(set[:i], append([]int32{n}, set[i:]...)...)
		}
	}
	return append(set, n)
}

// Out-of-range bucket IDs and invalid parallelism are rejected with an error that includes the
// limit.
func TestShuffle_Errors(t *testing.T) {
	_, err := NewShuffle(0)
	wantError(t, err, ErrParallelism)
	_, err = Shuffle{}.Channel(PartitionRef{}, 0, 1)
	wantError(t, err, ErrParallelism)
	s := mustShuffle(t, 4)
	for _, bucket := range []int32{-1, 2, math.MaxInt32, math.MinInt32} {
		_, err := s.Channel(NamedPartition("p1"), bucket, 2)
		wantError(t, err, ErrBucketRange)
	}

	_, err = s.Channel(PartitionRef{}, 0, 0)
	wantError(t, err, ErrBucketRange)
	for _, subtask := range []int32{-1, 4} {
		_, err := s.owns(subtask, PartitionRef{}, 0, 1)
		wantError(t, err, ErrParallelism)
	}

	if s.combines(PartitionRef{}, 3) || (Shuffle{}).combines(NamedPartition("a"), 3) {
		t.Error("combines() = true without a partition or without channels, want false")
	}
}

func BenchmarkShuffle_Channel(b *testing.B) {
	s := mustShuffle(b, 5)
	ref := NamedPartition("2024-09-10$07")
	b.ReportAllocs()
	for b.Loop() {
		if _, err := s.Channel(ref, 3, 6); err != nil {
			b.Fatal(err)
		}
	}
}
