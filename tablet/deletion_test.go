package tablet_test

import (
	"fmt"
	"math"
	"slices"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/internal/testing/tabletserver"
	"github.com/stavedb/stave/internal/testing/testkit"
	"github.com/stavedb/stave/routing"
	"github.com/stavedb/stave/tablet"
)

// The store deletes its oldest segment first, so the remainder looks like a trimmed log.
func TestDeletion_FinishesAfterMoveIsUndone(t *testing.T) {
	testkit.Slow(t)
	for _, crash := range []bool{false, true} {
		t.Run(fmt.Sprint("crash ", crash), func(t *testing.T) {
			runGroup(t, tablet.Config{}, func(_ *testing.T, g *group) {
				g.boot(3)
				heal := g.machine(2).fail(errDisk, "delete")
				g.move(0, 1, 3)
				g.awaitISR(0, 1, 3)
				time.Sleep(time.Second)
				g.edit(2, func(l *tabletserver.Log) error { return l.Trim(2) })
				g.edit(2, (*tabletserver.Log).Sync)

				g.move(2, 0, 1)
				time.Sleep(2 * ttl)
				g.write(1)
				if crash {
					g.powerOff(2)
					g.boot(2)
				}
				heal()
				g.wantRecovered(0, 1, 2)
			})
		})
	}
}

func TestDeletion_HangIsReported(t *testing.T) {
	testkit.Slow(t)
	runGroup(t, tablet.Config{}, func(_ *testing.T, g *group) {
		g.boot(3)
		resume := g.machine(2).hang("delete")
		g.move(0, 1, 3)
		g.awaitISR(0, 1, 3)

		time.Sleep(12 * ttl)
		g.awaitWarning(2, "has not finished")

		resume()
		g.await(ttl, "the warning is withdrawn", func() bool { return len(g.server(2).Metrics().Warnings) == 0 })
	})
}

func TestTrim_WaitsForFollowerThatCopiesState(t *testing.T) {
	testkit.Slow(t)
	for name, tt := range map[string]struct {
		maxTrimDelay time.Duration
		wantJoined   bool
	}{
		"default limit":  {wantJoined: true},
		"limit exceeded": {maxTrimDelay: time.Second},
	} {
		t.Run(name, func(t *testing.T) {
			runGroup(t, tablet.Config{MaxTrimDelay: tt.maxTrimDelay}, func(t *testing.T, g *group) {
				writeAndTrim := func() {
					g.write(5)
					testkit.NoError(t, g.server(0).Trim(t.Context(), g.requests[0].Bucket, catalog.AtOffset(math.MaxInt64)))
				}
				g.stop(2)
				writeAndTrim()
				g.machine(2).slowDown("reset", 35*time.Second)
				g.boot(2)
				for range 3 {
					time.Sleep(30 * time.Second)
					writeAndTrim()
				}

				if joined := slices.Contains(g.state().ISR, 2); joined != tt.wantJoined {
					t.Errorf("the follower has joined: %t, want %t", joined, tt.wantJoined)
				}
				if kept := g.logOf(0).End() - g.logOf(0).Start; kept != 1 {
					t.Errorf("the leader keeps %d records, want 1", kept)
				}
			})
		})
	}
}

func TestDeletion_FailureIsReported(t *testing.T) {
	runGroup(t, tablet.Config{}, func(_ *testing.T, g *group) {
		g.boot(3)
		g.machine(2).fail(errDisk, "delete")
		g.move(0, 1, 3)
		g.awaitISR(0, 1, 3)
		time.Sleep(time.Second)

		g.move(0, 1, 2) // it cannot finish before the deletion does
		g.awaitWarning(2, errDisk.Error())
	})
}

// One copy takes half of the limit, but most replicas wait for longer than that before their copy starts.
func TestTrim_WaitsForQueuedCopies(t *testing.T) {
	testkit.Slow(t)
	const buckets, copyTime = 48, 4 * time.Second
	runBuckets(t, buckets, tablet.Config{MaxTrimDelay: 2 * copyTime}, func(t *testing.T, g *group) {
		writeAndTrim := func() {
			for _, req := range g.requests {
				g.appendTo(req, ttl, []byte("row"))
				for id := range catalog.ServerID(2) {
					testkit.NoError(t, g.server(id).Trim(t.Context(), req.Bucket, catalog.AtOffset(math.MaxInt64)))
				}
			}
		}
		g.stop(2)
		writeAndTrim()
		writeAndTrim()

		var copies atomic.Int64
		g.machine(2).intercept(func(op string, _ routing.TableBucket) error {
			if op == "reset" {
				copies.Add(1)
				time.Sleep(copyTime)
			}
			return nil
		})
		g.boot(2)
		for range 40 {
			time.Sleep(3 * time.Second)
			writeAndTrim()
		}

		behind := g.server(0).Metrics().UnderReplicated + g.server(1).Metrics().UnderReplicated
		if behind > 0 {
			t.Errorf("%d of %d replicas are out of sync after %d copies", behind, buckets, copies.Load())
		}
	})
}

func TestDeletion_SlowDeletionSparesNextReplica(t *testing.T) {
	testkit.Slow(t)
	for name, moves := range map[string][][]catalog.ServerID{
		"back":             {{2, 0, 1}},
		"back, away, back": {{2, 0, 1}, {0, 1, 3}, {2, 0, 1}},
	} {
		t.Run(name, func(t *testing.T) {
			runGroup(t, tablet.Config{}, func(_ *testing.T, g *group) {
				g.boot(3)
				g.machine(2).slowDown("delete", 2*ttl)
				g.move(0, 1, 3)
				g.awaitISR(0, 1, 3)
				for _, to := range moves {
					g.move(to...)
					g.awaitISR(slices.Sorted(slices.Values(to))...)
					g.write(1)
				}
				g.wantRecovered(0, 1, 2)
			})
		})
	}
}

// The copy keeps the disk so busy that a sync of another bucket counts as hung for a moment.
func TestTrim_SlowSyncDoesNotRestartCopy(t *testing.T) {
	testkit.Slow(t)
	runBuckets(t, 2, tablet.Config{}, func(t *testing.T, g *group) {
		g.stop(2)
		g.write(5)
		testkit.NoError(t, g.server(0).Trim(t.Context(), g.requests[0].Bucket, catalog.AtOffset(math.MaxInt64)))

		var copies atomic.Int64
		g.machine(2).intercept(func(op string, bucket routing.TableBucket) error {
			switch {
			case op == "reset":
				copies.Add(1)
				time.Sleep(35 * time.Second)
			case op == "sync" && bucket == g.requests[1].Bucket:
				time.Sleep(ttl / 2)
			}
			return nil
		})
		g.boot(2)
		time.Sleep(time.Second)
		g.appendTo(g.requests[1], ttl, []byte("row"))
		time.Sleep(4 * ttl)

		if got := copies.Load(); got != 1 {
			t.Errorf("the state was copied %d times, want once", got)
		}
	})
}
