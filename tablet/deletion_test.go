package tablet

import (
	"fmt"
	"testing"
	"time"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/internal/base/platform"
	"github.com/stavedb/stave/internal/protocol/feed"
	"github.com/stavedb/stave/internal/syscmd"
	"github.com/stavedb/stave/internal/testing/testkit"
	"github.com/stavedb/stave/routing"
)

var movedAway = feed.Step{
	Removed: []catalog.BucketRef{testRef}, Deletions: []feed.Deletion{feed.Deletion(bucketDeletion(testBucket))},
}

func (s *isolated) pendingAcks() int {
	return len(s.reg.acks.peek(maxAcks))
}

func TestDeletion_IsAcknowledgedOnlyIfStillWanted(t *testing.T) {
	type sequel struct {
		run  func(*isolated)
		acks int
	}
	cases := map[string]sequel{
		"nothing":          {func(*isolated) {}, 1},
		"moved back":       {(*isolated).deliver, 0},
		"not in snapshot":  {func(s *isolated) { s.send(feed.Step{Snapshot: true}) }, 0},
		"in next snapshot": {func(s *isolated) { s.send(feed.Step{Snapshot: true, Deletions: movedAway.Deletions}) }, 1},
		"moved back and away": {func(s *isolated) {
			s.deliver()
			s.send(movedAway)
		}, 1},
	}
	isolateEach(t, Config{}, cases, func(t *testing.T, s *isolated, c sequel) {
		s.stored.records = epochs{1}
		s.follow(1)
		s.stored.takeCalls()
		resume := s.stored.hang("delete")
		s.send(movedAway)
		pass(time.Second)
		c.run(s)
		s.stored.wantCalls("close")

		resume()
		pass(time.Second)
		wantEqual(t, "end", s.stored.End(), 0)
		wantEqual(t, "acknowledgments", s.pendingAcks(), c.acks)
	})
}

func TestDeletion_NeedsTombstone(t *testing.T) {
	isolate(t, Config{}, func(t *testing.T, s *isolated) {
		s.follow(0)
		s.stored.takeCalls()
		testkit.NoError(t, s.dir.db.Close())
		s.send(movedAway)
		pass(time.Second)
		s.stored.wantCalls()
		s.wantWarnings(1)
	})
}

func TestDeletion_KeepsNewLogClosedUntilItHasFinished(t *testing.T) {
	isolate(t, Config{}, func(_ *testing.T, s *isolated) {
		resume := s.stored.hang("delete")
		s.send(movedAway)
		s.elect(2, 5)
		pass(time.Second)
		s.stored.wantCalls()

		resume()
		pass(time.Second)
		s.stored.wantCalls("delete", "open")
	})
}

func TestDeletion_AcknowledgmentsAreSplitAndRetried(t *testing.T) {
	isolate(t, Config{}, func(t *testing.T, s *isolated) {
		queue := func(n int) {
			q := s.reg.acks
			q.mu.Lock()
			defer q.mu.Unlock()
			q.pending = append(q.pending, make([]syscmd.DeletionAck, n)...)
			platform.Notify(q.wake)
		}
		sizesAfter := func(d time.Duration) (sizes []int) {
			pass(d)
			for _, cmd := range s.script.takeCommands() {
				sizes = append(sizes, len(cmd.(syscmd.AckDeletion).Objects))
			}
			return sizes
		}
		s.wg.Go(func() { s.deleter.acknowledgeDeletions(s.ctx, s.reg) })

		tooLarge := &catalog.Error{Code: catalog.ErrTooLarge}
		s.script.reject(errInjected, errInjected, tooLarge)
		queue(4)
		wantEqual(t, "first attempt", sizesAfter(backoff(0)-1), []int{4})
		wantEqual(t, "second attempt", sizesAfter(backoff(1)), []int{4})
		wantEqual(t, "further attempts", sizesAfter(1), []int{4, 2, 2})

		// A success restarts the backoff. A single acknowledgment cannot be split.
		s.script.reject(tooLarge)
		queue(1)
		wantEqual(t, "attempts after a success", sizesAfter(backoff(0)), []int{1, 1})
	})
}

// The time must not depend on the number of other partitions. If it did, a series of drops would delay the feed of a
// large server until its lease lapses.
func BenchmarkStartDeletions(b *testing.B) {
	for _, partitions := range []catalog.PartitionID{1000, 100_000} {
		b.Run(fmt.Sprint(partitions), func(b *testing.B) {
			s := newServer(b.Context(), nil, Config{Store: SharedStore{}})
			defer s.cancel()
			s.deleter.pool.Close() // only the work under the lock is measured
			add := func(partition catalog.PartitionID) {
				id := routing.TableBucket{Partition: partition}
				s.table.buckets.put(id, &bucket{id: id, assigned: true})
			}
			for partition := range partitions {
				add(partition)
			}

			for b.Loop() {
				add(0)
				s.table.startDeletions([]feed.Deletion{{Partition: catalog.Some[catalog.PartitionID](0)}})
			}
		})
	}
}
