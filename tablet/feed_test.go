package tablet

import (
	"context"
	"slices"
	"testing"
	"testing/synctest"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/internal/protocol/feed"
	"github.com/stavedb/stave/internal/protocol/guard"
	"github.com/stavedb/stave/internal/testing/testkit"
)

func TestAddToBatch_WaitsWhileBatchIsFull(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const steps = 5
		half := make([]catalog.BucketRef, maxBatchRows/2)
		queue := make(chan stepBatch, 1)
		go func() {
			defer close(queue)
			for revision := range catalog.Revision(steps) {
				if err := addToBatch(t.Context(), queue, feed.Step{Revision: revision, Removed: half}); err != nil {
					t.Error(err)
				}
			}
		}()

		for _, want := range [][]catalog.Revision{{0, 1}, {2, 3}, {4}} {
			synctest.Wait()
			var got []catalog.Revision
			for _, step := range (<-queue).steps {
				got = append(got, step.Revision)
			}
			if !slices.Equal(got, want) {
				t.Errorf("the batch has the revisions %v, want %v", got, want)
			}
		}
	})
}

func TestFeed_RejectedUpdateStopsAllBuckets(t *testing.T) {
	isolate(t, Config{}, func(t *testing.T, s *isolated) {
		s.leadInSync()
		s.deliver()
		wantError(t, s.table.apply(&registration{}, &feed.Step{Snapshot: true}), context.Canceled)
		testkit.NoError(t, s.Check(testRequest))

		wantError(t, s.table.apply(s.reg, &feed.Step{Revision: 1}), guard.ErrOrder)
		wantError(t, s.Check(testRequest), errNotReady)
	})
}

func TestFeed_SnapshotStopsBucketsThatItOmits(t *testing.T) {
	isolate(t, Config{}, func(t *testing.T, s *isolated) {
		s.follow(0)
		s.send(feed.Step{Snapshot: true})
		_, err := s.Position(testBucket)
		wantError(t, err, errNotFollowing)
	})
}
