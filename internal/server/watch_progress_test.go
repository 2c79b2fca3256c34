package server_test

import (
	"fmt"
	"slices"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	pb "github.com/stavedb/stave/api/stave/v1"
	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/internal/testing/testkit"
	"github.com/stavedb/stave/internal/testing/testserver"
)

// arrivals records when the messages of some watches arrive.
type arrivals struct {
	mu    sync.Mutex
	times []time.Time
}

// open starts a watch, and records its messages after the hello.
func (a *arrivals) open(s *testserver.Node, r *pb.WatchRequest) {
	w, _ := openWatch(s, r)
	go func() {
		for _, err := w.Recv(); err == nil; _, err = w.Recv() {
			a.mu.Lock()
			a.times = append(a.times, time.Now())
			a.mu.Unlock()
		}
	}()
}

// take returns the times since the last call.
func (a *arrivals) take() []time.Time {
	synctest.Wait()
	a.mu.Lock()
	defer a.mu.Unlock()
	times := a.times
	a.times = nil
	return times
}

// wakeupsOf returns how often f wakes a watch or feed of a node.
func wakeupsOf(s *testserver.Node, f func()) int64 {
	synctest.Wait()
	before := s.Node.WatchStats().Wakeups
	f()
	synctest.Wait()
	return s.Node.WatchStats().Wakeups - before
}

// A write wakes no watch that it does not match, whatever that watch has requested.
func TestWatch_UnrelatedWritesWakeNothing(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		s := testserver.NewNode(t, nil)
		var received arrivals
		for _, r := range []*pb.WatchRequest{
			{Filter: &pb.WatchFilter{KeyPrefix: "idle/"}},
			{Filter: &pb.WatchFilter{KeyPrefix: "idle/"}, Snapshot: true, Progress: true},
			{Filter: &pb.WatchFilter{KeyPrefix: "idle/"}, UntilRevision: new(uint64(1 << 40))},
			{Filter: &pb.WatchFilter{Database: "sho"}},
			{Filter: &pb.WatchFilter{Table: "shop.order"}},
			{Filter: &pb.WatchFilter{Kinds: []pb.ObjectKind{pb.ObjectKind_OBJECT_KIND_COUNTER}}},
		} {
			received.open(s, r)
		}

		unrelated := wakeupsOf(s, func() {
			s.OrdersTable(4)
			for i := range 100 {
				s.Put(fmt.Sprint("busy/", i))
			}
		})
		related := wakeupsOf(s, func() { s.Put("idle/1") })
		if unrelated != 0 || related != 3 {
			t.Errorf("unrelated writes caused %d wakeups and a related one %d, want 0 and 3", unrelated, related)
		}
	})
}

// A watch reaches its end revision as soon as the node does, even if that revision does not match.
func TestWatch_UntilUnrelatedWrite(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		s := testserver.NewNode(t, nil)
		until := s.Put("busy") + 1
		w, _ := openWatch(s, &pb.WatchRequest{Filter: &pb.WatchFilter{KeyPrefix: "idle"}, UntilRevision: &until})

		start := time.Now()
		s.Put("busy")
		if got, last := keys(t, w); len(got) != 0 || last != until || time.Since(start) > time.Second {
			t.Errorf("got keys %v up to revision %d after %s, want none up to %d at once", got, last, time.Since(start), until)
		}
	})
}

// Bookmarks follow the clock and not the write rate. They are spread over time, and stop with the writes.
func TestWatch_BookmarksArePacedByTime(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		const watches = 100
		s := testserver.NewNode(t, nil)
		var received arrivals
		for i := range watches {
			received.open(s, &pb.WatchRequest{Filter: &pb.WatchFilter{KeyPrefix: fmt.Sprint("idle/", i)}})
		}
		received.take()

		for i := range 2500 {
			s.Put(fmt.Sprint("busy/", i))
		}
		if n := len(received.take()); n != 0 {
			t.Errorf("a burst of writes caused %d bookmarks, want none", n)
		}

		time.Sleep(40 * time.Second)
		times := received.take()
		if len(times) != watches {
			t.Fatalf("%d bookmarks followed within 40s, want %d", len(times), watches)
		}
		if spread := times[watches-1].Sub(times[0]); spread < 10*time.Second {
			t.Errorf("the bookmarks are spread over %s, want at least 10s", spread)
		}

		time.Sleep(2 * time.Minute)
		if n := len(received.take()); n != 0 {
			t.Errorf("an idle cluster sent %d bookmarks, want none", n)
		}
	})
}

// A follower reports progress once a second, with or without writes.
func TestWatch_ProgressInterval(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		leader, followers := testserver.LeaderOf(t, testserver.Start(t, testserver.Options{Size: 3}).Nodes)
		var received arrivals
		received.open(followers[0], &pb.WatchRequest{Filter: &pb.WatchFilter{KeyPrefix: "idle"}, Progress: true})
		received.take()

		for range 100 {
			leader.Put("busy")
			time.Sleep(50 * time.Millisecond)
		}
		time.Sleep(5 * time.Second)

		times := received.take()
		if len(times) < 9 || len(times) > 12 {
			t.Errorf("got %d reports in about 10s, want 9 to 12", len(times))
		}
		for i := 1; i < len(times); i++ {
			if gap := times[i].Sub(times[i-1]); gap > 1500*time.Millisecond {
				t.Errorf("report %d came after %s, want at most 1.5s", i, gap)
			}
		}
	})
}

// A watch resumes from before writes that have left the history, unless it matches them.
func TestWatch_ResumesAcrossCompactedUnrelatedWrites(t *testing.T) {
	testkit.Slow(t)
	inBubble(t, func(t *testing.T) {
		s := testserver.NewNode(t, nil)
		from := s.Put("idle/0")
		for s.Node.WatchStats().Oldest <= catalog.Revision(from)+1 {
			testkit.Must(s.KV.Put(s.Ctx(), &pb.PutRequest{Key: "busy", Value: make([]byte, catalog.MaxValueBytes)}))(t)
		}
		until := s.Put("idle/1")

		resume := func(prefix string) watchStream {
			r := &pb.WatchRequest{Filter: &pb.WatchFilter{KeyPrefix: prefix}, FromRevision: &from, UntilRevision: &until}
			return testkit.Must(s.Watch.Watch(s.Ctx(), r))(t)
		}
		if got, _ := keys(t, resume("idle/")); !slices.Equal(got, []string{"idle/1"}) {
			t.Errorf("the idle watch got keys %v, want idle/1", got)
		}
		_, err := resume("busy").Recv()
		wantCode(t, err, catalog.ErrCompacted)
	})
}
