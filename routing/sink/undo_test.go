package sink

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"testing"

	"github.com/google/go-cmp/cmp"
	"pgregory.net/rapid"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/internal/testing/testkit"
	"github.com/stavedb/stave/internal/testing/testlayout"
	"github.com/stavedb/stave/routing"
)

// sumJob is a job with several writers. It writes to a table whose merge engine sums the rows, so a
// duplicate write changes the sum. After a failure, the job undoes the rows written since its last
// checkpoint and continues from that checkpoint.
type sumJob struct {
	w      *testlayout.Catalog
	counts Source // provides the bucket counts to the job's writers
	logs   map[routing.TableBucket][]sumChange
	sums   map[routing.TableBucket]map[int32]int

	channels *Channels
	states   []map[routing.TableBucket]catalog.LogOffset // the next offset of each bucket, indexed by writer
	written  int                                         // number of input rows written so far
	// The job's last checkpoint is nil until the first checkpoint is taken.
	checkpoint   []*Fragment
	checkpointed int
}

// sumChange is one row of a bucket's log.
type sumChange struct {
	key           int32
	before, after int
}

var errCrashed = errors.New("crashed while undoing")

func newSumJob(t testing.TB, buckets int32) *sumJob {
	w := testlayout.New(t)
	w.Must(catalog.DropTable{Table: "d.t"})
	w.Must(testlayout.CreateTable(buckets, catalog.Property{Key: "table.merge-engine", Value: "aggregation"}))
	return &sumJob{
		w:      w,
		counts: &catalogSource{w: w},
		logs:   map[routing.TableBucket][]sumChange{},
		sums:   map[routing.TableBucket]map[int32]int{},
	}
}

// set writes a row to the log of its bucket.
func (j *sumJob) set(b routing.TableBucket, key int32, value int) {
	if j.sums[b] == nil {
		j.sums[b] = map[int32]int{}
	}
	j.logs[b] = append(j.logs[b], sumChange{key, j.sums[b][key], value})
	j.sums[b][key] = value
}

// ends returns the log end offset of every bucket.
func (j *sumJob) ends() (map[routing.TableBucket]catalog.LogOffset, *routing.Layout, error) {
	l := j.w.Layout()
	buckets, err := l.TableBuckets()
	ends := map[routing.TableBucket]catalog.LogOffset{}
	for _, b := range buckets {
		ends[b] = catalog.LogOffset(len(j.logs[b]))
	}
	return ends, l, err
}

// start starts the job with the given number of writers. The undo argument is the number of rows
// that recovery may undo before the job crashes.
func (j *sumJob) start(writers int32, undo int) error {
	ends, live, err := j.ends()
	if err != nil {
		return err
	}

	table := j.w.Layout().Table().ID
	fragments := j.checkpoint
	if fragments == nil {
		first, err := j.beginning(table, ends)
		if err != nil {
			return err
		}
		fragments = []*Fragment{first}
	}

	restored, err := MergeFragments(live, fragments)
	if err != nil {
		return err
	}

	shuffle, err := NewShuffle(writers)
	if err != nil {
		return err
	}

	j.states = make([]map[routing.TableBucket]catalog.LogOffset, writers)
	j.written = j.checkpointed
	for writer := range writers {
		owned, err := OwnedBuckets(live, shuffle, writer)
		if err != nil {
			return err
		}

		plan, err := PlanRecovery(owned, restored, ends)
		if err != nil {
			return err
		}

		j.states[writer] = map[routing.TableBucket]catalog.LogOffset{}
		for _, o := range plan.Baselines {
			j.states[writer][o.Bucket] = o.Offset
		}

		for _, r := range plan.Undo {
			undo = j.undo(r, undo)
			if undo < 0 {
				return errCrashed
			}
		}
	}

	j.channels, err = NewChannels(context.Background(), j.counts, writers)
	return err
}

// beginning returns the end offsets that the buckets had when the job first started. It
// stores the offsets with a put-if-absent, so that a restarted job reads the original offsets.
func (j *sumJob) beginning(table catalog.TableID, ends map[routing.TableBucket]catalog.LogOffset) (*Fragment, error) {
	const key = "producers/sum"
	f := &Fragment{TableID: table}
	for b, end := range ends {
		f.Offsets = append(f.Offsets, BucketOffset{b, end})
	}

	raw, err := AppendFragment(nil, f)
	if err != nil {
		return nil, err
	}

	err = j.w.Do(catalog.PutKV{Key: key, Value: raw, ExpectedVersion: catalog.Some[uint64](0)})
	if err != nil && !errors.Is(err, catalog.ErrVersionConflict) {
		return nil, err
	}

	kept, _ := j.w.State().KeyValue(key)
	return DecodeFragment(kept.Value)
}

// undo reverts the rows in an offset range. Each key gets the previous value that is recorded in
// the key's first row in the range. This is correct even if an earlier undo wrote part of the
// range. The result is the number of rows that may still be undone, or -1 if the limit was reached.
func (j *sumJob) undo(r UndoRange, left int) int {
	seen := map[int32]bool{}
	for _, c := range slices.Clone(j.logs[r.Bucket][r.From:r.To]) {
		if seen[c.key] {
			continue
		}
		if left == 0 {
			return -1
		}
		seen[c.key] = true
		j.set(r.Bucket, c.key, c.before)
		left--
	}
	return left
}

// input returns row i of the input. The input is deterministic.
func (j *sumJob) input(i int) (dt string, key int32, add int) {
	return []string{"old", "new"}[i%2], int32(i*i%11 + 1), i + 1
}

// write writes the next n rows of the input. The shuffle selects the writer for each row.
func (j *sumJob) write(n int) error {
	for range n {
		dt, key, add := j.input(j.written)
		writer, _, err := j.channels.Channel(context.Background(), testlayout.Row(key, dt))
		if err != nil {
			return err
		}
		r := j.w.Route(key, dt)
		b := r.TableBucket()
		j.set(b, key, j.sums[b][key]+add)
		j.states[writer][b] = catalog.LogOffset(len(j.logs[b]))
		j.written++
	}
	return nil
}

// save takes a checkpoint.
func (j *sumJob) save() error {
	j.checkpoint = nil
	j.checkpointed = j.written
	for _, state := range j.states {
		f := &Fragment{TableID: j.w.Layout().Table().ID}
		for _, b := range slices.SortedFunc(maps.Keys(state), routing.TableBucket.Compare) {
			f.Offsets = append(f.Offsets, BucketOffset{b, state[b]})
		}

		raw, err := AppendFragment(nil, f)
		if err != nil {
			return err
		}

		f, err = DecodeFragment(raw)
		if err != nil {
			return err
		}
		j.checkpoint = append(j.checkpoint, f)
	}
	return nil
}

// diff compares the table with the expected sums. Each expected sum is the value from before the
// job started, plus each input row counted once.
func (j *sumJob) diff(before map[string]int) string {
	want := map[string]int{}
	got := map[string]int{}
	maps.Copy(want, before)
	for i := range j.written {
		dt, key, add := j.input(i)
		want[fmt.Sprint(dt, "/", key)] += add
	}

	l := j.w.Layout()
	for b, sums := range j.sums {
		p, _ := l.PartitionByID(b.Partition)
		for key, sum := range sums {
			if sum != 0 {
				got[fmt.Sprint(p.Name, "/", key)] = sum
			}
		}
	}
	return cmp.Diff(want, got)
}

// frozenCount returns the same bucket count for all partitions. It simulates a job that only reads
// the table's count when the job is created.
type frozenCount struct {
	Source
	count int32
}

func (s frozenCount) EnsurePartition(ctx context.Context, id catalog.TableID, name string) (*routing.Layout, error) {
	l, err := s.Source.EnsurePartition(ctx, id, name)
	if err != nil {
		return nil, err
	}
	p, _ := l.Partition(name)
	frozen := &catalog.Partition{ID: p.ID, Name: name, Buckets: s.count}
	return routing.NewLayout(l.Incarnation(), l.Revision(), l.Table(), []*catalog.Partition{frozen}, nil)
}

// A job writes to a rescaled table that uses the aggregation merge engine, and is then restarted.
// If the job uses each partition's own bucket count, each bucket has one writer and the sums are
// correct. If the job uses the count from the time of its creation, two writers have different
// offsets for one bucket. Recovery then cannot determine which rows to undo.
func TestAggregation_RestartAfterRescale(t *testing.T) {
	for _, tt := range []struct{ from, to, writers int32 }{{4, 6, 4}, {3, 4, 2}} {
		for _, frozen := range []bool{false, true} {
			t.Run(fmt.Sprintf("%d to %d by %d frozen=%t", tt.from, tt.to, tt.writers, frozen), func(t *testing.T) {
				j := newSumJob(t, tt.from)
				j.w.Create("old")
				var want error
				if frozen {
					j.counts = frozenCount{j.counts, tt.from}
					want = ErrConflictingOffsets
				}

				testkit.NoError(t, j.start(tt.writers, 0))
				j.w.Must(catalog.RescaleTable{Table: "d.t", Buckets: tt.to})
				j.w.Create("new")
				testkit.NoError(t, j.write(60))
				testkit.NoError(t, j.save())
				testkit.NoError(t, j.write(30))
				if !wantError(t, j.start(tt.writers, 1000), want) || frozen {
					return
				}

				testkit.NoError(t, j.write(50))
				if diff := j.diff(nil); diff != "" {
					t.Errorf("sums (-want +got):\n%s", diff)
				}
			})
		}
	}
}

// A job that fails before its first checkpoint rolls back to the end offsets from its first start.
// Rows that other writers wrote before the job started are kept, and partitions created afterward
// are emptied.
func TestUndo_NoCheckpoint(t *testing.T) {
	j := newSumJob(t, 4)
	j.w.Create("old")
	r := j.w.Route(3, "old")
	j.set(r.TableBucket(), 3, 1000)
	testkit.NoError(t, j.start(4, 0))
	j.w.Must(catalog.RescaleTable{Table: "d.t", Buckets: 6})
	j.w.Create("new")
	testkit.NoError(t, j.write(40))
	testkit.NoError(t, j.start(3, 1000))
	before := map[string]int{"old/3": 1000}
	if diff := j.diff(before); diff != "" || j.written != 0 {
		t.Errorf("%d rows written, sums after the restart (-want +got):\n%s", j.written, diff)
	}

	testkit.NoError(t, j.write(70))
	if diff := j.diff(before); diff != "" {
		t.Errorf("sums (-want +got):\n%s", diff)
	}
}

// If a job fails again during recovery, it recovers at the next start, regardless of how many rows
// were already undone.
func TestUndo_SecondFailure(t *testing.T) {
	for undone := 0; ; undone++ {
		j := newSumJob(t, 3)
		j.w.Create("old")
		j.w.Must(catalog.RescaleTable{Table: "d.t", Buckets: 4})
		j.w.Create("new")
		testkit.NoError(t, j.start(2, 0))
		testkit.NoError(t, j.write(20))
		testkit.NoError(t, j.save())
		testkit.NoError(t, j.write(20))
		err := j.start(2, undone)
		if err == nil {
			if undone < 10 {
				t.Fatalf("recovery undid only %d rows, want at least 10", undone)
			}
			return
		}

		wantError(t, err, errCrashed)
		testkit.NoError(t, j.start(3, 1000))
		testkit.NoError(t, j.write(30))
		if diff := j.diff(nil); diff != "" {
			t.Fatalf("failed after %d undone rows: sums (-want +got):\n%s", undone, diff)
		}
	}
}

// After any sequence of writes, checkpoints, rescales and failures, the sums in the table equal the
// sums of the input.
func TestUndo_Histories(t *testing.T) {
	testkit.Slow(t)
	rapid.Check(t, func(rt *rapid.T) {
		j := newSumJob(t, 3)
		j.w.Create("old")
		j.w.Must(catalog.RescaleTable{Table: "d.t", Buckets: 4})
		j.w.Create("new")
		running := false
		start := func(rt *rapid.T) {
			err := j.start(rapid.Int32Range(1, 5).Draw(rt, "writers"), rapid.IntRange(0, 20).Draw(rt, "undo"))
			running = err == nil
			if !running && !errors.Is(err, errCrashed) {
				rt.Fatal(err)
			}
		}

		rt.Repeat(map[string]func(*rapid.T){
			"start":   start,
			"start 2": start,
			"write": func(rt *rapid.T) {
				if running {
					testkit.NoError(t, j.write(rapid.IntRange(1, 12).Draw(rt, "rows")))
				}
			},
			"save": func(*rapid.T) {
				if running {
					testkit.NoError(t, j.save())
				}
			},
		})

		if err := j.start(2, 1000); err != nil {
			rt.Fatal(err)
		}

		testkit.NoError(t, j.write(5))
		if diff := j.diff(nil); diff != "" {
			rt.Fatalf("sums (-want +got):\n%s", diff)
		}
	})
}
