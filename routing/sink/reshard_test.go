package sink

import (
	"context"
	"errors"
	"slices"
	"strings"
	"testing"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/internal/testing/testkit"
	"github.com/stavedb/stave/internal/testing/testlayout"
	"github.com/stavedb/stave/routing"
)

// forEachSource runs a test for a table without partitions, whose partition name is "", and for a partition.
func forEachSource(t *testing.T, test func(t *testing.T, w *testlayout.Catalog, partition string)) {
	t.Run("table", func(t *testing.T) {
		w := testlayout.New(t)
		w.AddCopyingServer()
		w.RemovePartitionKey()
		test(t, w, "")
	})
	t.Run("partition", func(t *testing.T) {
		w := testlayout.New(t)
		w.AddCopyingServer()
		w.Create("p")
		test(t, w, "p")
	})
}

func wantReshardError(t *testing.T, err error, partition string) *ReshardError {
	t.Helper()
	e, ok := errors.AsType[*ReshardError](err)
	if !ok || !errors.Is(err, ErrRestoreState) {
		t.Fatalf("error = %v, want a ReshardError that wraps ErrRestoreState", err)
	}
	if e.Partition != partition || !strings.Contains(e.Error(), "table d.t was resharded from 2 to 5 buckets") {
		t.Errorf("error = %v, want the reshard of partition %q from 2 to 5 buckets", e, partition)
	}
	return e
}

// firstFragment returns the fragment of a job that starts while only bucket 0 has rows.
func firstFragment(t *testing.T, l *routing.Layout) *Fragment {
	f := &Fragment{TableID: l.Table().ID}
	for _, b := range testkit.Must(l.TableBuckets())(t) {
		f.Offsets = append(f.Offsets, BucketOffset{Bucket: b})
	}
	f.Offsets[0].Offset = 3
	return f
}

func TestMergeFragments_RejectsCheckpointBeforeReshard(t *testing.T) {
	forEachSource(t, func(t *testing.T, w *testlayout.Catalog, partition string) {
		written := firstFragment(t, w.Layout())
		source := w.StartReshard(partition, 5)
		w.EndReshardPhase(source)
		testkit.Must(MergeFragments(w.Layout(), []*Fragment{written}))(t)

		w.EndReshardPhase(source)
		for _, f := range []*Fragment{written, {TableID: written.TableID}} {
			_, err := MergeFragments(w.Layout(), []*Fragment{f})
			wantReshardError(t, err, partition)
		}
	})
}

// The baselines of empty buckets prove that the job started after the commit, so each recovery must pass them on.
func TestRecovery_RepeatedAfterReshard(t *testing.T) {
	forEachSource(t, func(t *testing.T, w *testlayout.Catalog, partition string) {
		w.Reshard(partition, 5)
		l := w.Layout()
		checkpoint := []*Fragment{firstFragment(t, l)}
		ends := map[routing.TableBucket]catalog.LogOffset{}
		for _, o := range checkpoint[0].Offsets {
			ends[o.Bucket] = o.Offset
		}

		for _, subtasks := range []int32{2, 7, 1, 3} {
			baselines := testkit.Must(MergeFragments(l, checkpoint))(t)
			checkpoint = nil
			for subtask := range subtasks {
				owned := testkit.Must(OwnedBuckets(l, mustShuffle(t, subtasks), subtask))(t)
				plan := testkit.Must(PlanRecovery(owned, baselines, ends))(t)
				if len(plan.Undo) > 0 {
					t.Errorf("subtask %d of %d undoes the copied rows %v", subtask, subtasks, plan.Undo)
				}
				checkpoint = append(checkpoint, &Fragment{TableID: l.Table().ID, Offsets: plan.Baselines})
			}
		}
	})
}

// wantRound plans a round, and checks its offsets and the number of ended buckets.
func wantRound(t *testing.T, w *testlayout.Catalog, last Round, wantEnded int, want ...catalog.LogOffset) Round {
	t.Helper()
	next, ended, err := NextRound(w.Layout(), last)
	testkit.NoError(t, err)

	var got []catalog.LogOffset
	for _, o := range next.Offsets {
		got = append(got, o.Offset)
	}
	if !slices.Equal(got, want) || len(ended) != wantEnded {
		t.Fatalf("got the offsets %v and %d ended buckets, want %v and %d", got, len(ended), want, wantEnded)
	}
	return next
}

// advanced returns a round whose first buckets have other offsets.
func advanced(r Round, offsets ...catalog.LogOffset) Round {
	r.Offsets = slices.Clone(r.Offsets)
	for i, offset := range offsets {
		r.Offsets[i].Offset = offset
	}
	return r
}

const (
	sourceEnd = testlayout.SourceEnd
	ownStart  = testlayout.SuccessorStart
)

func TestNextRound_FinishesSourcesFirst(t *testing.T) {
	forEachSource(t, func(t *testing.T, w *testlayout.Catalog, partition string) {
		round := wantRound(t, w, Round{}, 0, 0, 0)
		w.Reshard(partition, 3)
		w.Reshard(partition, 1)
		wantRound(t, w, Round{}, 0, 0)

		round = wantRound(t, w, advanced(round, sourceEnd, 5), 0, sourceEnd, 5)
		source, ok := w.Layout().Source(round.Offsets[1].Bucket)
		if !ok || source.End.Offset != sourceEnd || source.Request.Count != 2 || source.Replicas[0].Addr() != "h:1" {
			t.Errorf("Source() = %+v, %t; want the end, the count and the address", source, ok)
		}

		// Such a reader has rows that the log has lost, and must find that out by reading.
		wantRound(t, w, advanced(round, sourceEnd, sourceEnd+1), 0, sourceEnd, sourceEnd+1)

		round = wantRound(t, w, advanced(round, sourceEnd, sourceEnd), 2, ownStart, ownStart, ownStart)
		round = wantRound(t, w, advanced(round, sourceEnd, sourceEnd, sourceEnd), 3, ownStart)
		if _, ok := w.Layout().Source(round.Offsets[0].Bucket); ok {
			t.Error("the successor is a source")
		}
		wantRound(t, w, advanced(round, 30), 0, 30)
	})
}

func TestNextRound_RejectsReaderOfReleasedSource(t *testing.T) {
	forEachSource(t, func(t *testing.T, w *testlayout.Catalog, partition string) {
		before := wantRound(t, w, Round{}, 0, 0, 0)
		w.Reshard(partition, 5)
		after := wantRound(t, w, before, 0, 0, 0)
		w.Must(catalog.Purge{Table: "d.t"})

		for _, last := range []Round{before, after} {
			_, _, err := NextRound(w.Layout(), last)
			rewound := wantReshardError(t, err, partition).Rewind(last)
			wantRound(t, w, wantRound(t, w, rewound, 2, 0, 0, 0, 0, 0), 0, 0, 0, 0, 0, 0)

			finished := advanced(last, sourceEnd, sourceEnd)
			wantRound(t, w, finished, 2, ownStart, ownStart, ownStart, ownStart, ownStart)
		}
		if _, ok := w.Layout().Source(before.Offsets[0].Bucket); ok {
			t.Error("the released source is readable")
		}
	})
}

// The layout no longer names the reader's source, and the reader's revision is after the last commit.
func TestNextRound_RejectsReaderOfForgottenSource(t *testing.T) {
	forEachSource(t, func(t *testing.T, w *testlayout.Catalog, partition string) {
		round := wantRound(t, w, Round{}, 0, 0, 0)
		w.Reshard(partition, 3)
		w.Reshard(partition, 2)
		w.Reshard(partition, 5)
		round = wantRound(t, w, round, 0, 0, 0)
		w.Must(catalog.Purge{Table: "d.t"})

		for _, revision := range []catalog.Revision{round.Revision, 0} {
			round.Revision = revision
			_, _, err := NextRound(w.Layout(), round)
			wantReshardError(t, err, partition)
		}
	})
}

func TestNextRound_ReadsNewSuccessorFromStart(t *testing.T) {
	w := testlayout.New(t)
	w.AddCopyingServer()
	w.Create("old")
	round := wantRound(t, w, Round{}, 0, 0, 0)

	w.Drop("old")
	w.Create("p")
	w.Reshard("p", 3)
	wantRound(t, w, round, 2, 0, 0, 0)
}

// pinnedSource rejects a table ID that is no longer current, as a router does.
type pinnedSource struct{ w *testlayout.Catalog }

func (s pinnedSource) Layout(context.Context) (*routing.Layout, error) { return s.w.Layout(), nil }

func (s pinnedSource) EnsurePartition(_ context.Context, id catalog.TableID, _ string) (*routing.Layout, error) {
	if s.w.Layout().Table().ID != id {
		return nil, catalog.ErrTableNotExist
	}
	return s.w.Layout(), nil
}

// Subtasks that used different counts for one partition would give a key two writers.
func TestChannels_RejectsReshardSinceCreation(t *testing.T) {
	forEachSource(t, func(t *testing.T, w *testlayout.Catalog, partition string) {
		row := testlayout.Row(1, "p")
		before := testkit.Must(NewChannels(t.Context(), pinnedSource{w}, 3))(t)
		w.Reshard(partition, 5)
		_, _, err := before.Channel(t.Context(), row)
		wantReshardError(t, err, partition)

		after := testkit.Must(NewChannels(t.Context(), pinnedSource{w}, 3))(t)
		_, _, err = after.Channel(t.Context(), row)
		wantError(t, err, nil)
	})
}
