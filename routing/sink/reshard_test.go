package sink

import (
	"context"
	"errors"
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

func TestNextRound_RejectsRoundBeforeReshard(t *testing.T) {
	forEachSource(t, func(t *testing.T, w *testlayout.Catalog, partition string) {
		before, _, err := NextRound(w.Layout(), Round{})
		wantError(t, err, nil)
		w.Reshard(partition, 5)

		_, _, err = NextRound(w.Layout(), before)
		before.Revision = wantReshardError(t, err, partition).Origin.Revision
		accepted, ended, err := NextRound(w.Layout(), before)
		if err != nil || len(accepted.Offsets) != 5 || len(ended) != 2 {
			t.Errorf("got %d buckets, %d ended ones and error %v, want 5, 2 and none", len(accepted.Offsets), len(ended), err)
		}

		for _, last := range []Round{{}, accepted} {
			_, _, err = NextRound(w.Layout(), last)
			wantError(t, err, nil)
		}
	})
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
