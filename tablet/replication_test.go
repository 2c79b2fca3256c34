package tablet_test

import (
	"context"
	"errors"
	"fmt"
	"math"
	"math/rand/v2"
	"os"
	"os/exec"
	"runtime"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/internal/base/opcode"
	"github.com/stavedb/stave/internal/testing/tabletserver"
	"github.com/stavedb/stave/internal/testing/testkit"
	"github.com/stavedb/stave/routing"
	"github.com/stavedb/stave/tablet"
)

// bothModes runs a test with and without Config.NoSync.
func bothModes(t *testing.T, test func(*testing.T, *group)) {
	for name, cfg := range map[string]tablet.Config{"sync": {}, "no sync": {NoSync: true}} {
		t.Run(name, func(t *testing.T) { runGroup(t, cfg, test) })
	}
}

func TestReplication_FollowerIsReplacedDuringISRChange(t *testing.T) {
	runGroup(t, tablet.Config{}, func(t *testing.T, g *group) {
		g.stop(2)
		g.awaitISR(0, 1)
		held := make(chan struct{})
		release := make(chan struct{})
		g.machine(0).conn.beforeISRChange.Store(new(sync.OnceFunc(func() {
			close(held)
			<-release
		})))

		g.boot(2)
		<-held
		g.powerOff(2)
		testkit.NoError(t, os.RemoveAll(g.machine(2).dir))
		g.deleteLogs(2)
		g.machine(2).cut.Store(true) // the empty server cannot catch up
		g.boot(2)
		close(release)
		time.Sleep(ttl / 2)
		if slices.Contains(g.state().ISR, 2) {
			t.Fatalf("the empty server joined the ISR: %+v", g.state())
		}
		if !strings.Contains(g.output.String(), "ISR change was rejected") {
			t.Error("the rejected change was not logged")
		}

		g.powerOff(0)
		g.machine(2).cut.Store(false)
		g.wantRecovered(1, 2)
	})
}

// Once a follower is proposed, it may be elected at any moment, so commits must wait for it until
// the proposal is fenced.
func TestReplication_CommitsWaitForProposedFollower(t *testing.T) {
	runGroup(t, tablet.Config{}, func(t *testing.T, g *group) {
		g.stop(2)
		g.awaitISR(0, 1)
		held := make(chan struct{})
		release := make(chan struct{})
		g.machine(0).conn.beforeISRChange.Store(new(sync.OnceFunc(func() {
			close(held)
			<-release
		})))

		g.boot(2)
		<-held
		g.stop(2)
		ctx, cancel := context.WithTimeout(t.Context(), ttl/2)
		defer cancel()

		if _, err := g.leading().Append(ctx, g.requests[0], []byte("late")); !errors.Is(err, catalog.ErrOutcomeUnknown) {
			t.Errorf("Append() = %v, want OUTCOME_UNKNOWN", err)
		}

		close(release)
		g.acked = append(g.acked, "late")
		start := time.Now()
		g.wantRecovered(0, 1)
		if time.Since(start) > ttl/2 {
			t.Errorf("commits resumed after %s", time.Since(start))
		}
	})
}

func TestReplication_TruncatesUncommittedRecords(t *testing.T) {
	bothModes(t, func(t *testing.T, g *group) {
		g.machine(0).cut.Store(true)
		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()

		_, err := g.leading().Append(ctx, g.requests[0], []byte("a"), []byte("b"), []byte("c"), []byte("d"), []byte("e"))
		if !errors.Is(err, catalog.ErrOutcomeUnknown) || errors.Is(err, context.DeadlineExceeded) {
			t.Errorf("Append() = %v, want only OUTCOME_UNKNOWN", err)
		}

		g.wantRows()
		g.stop(0)
		g.awaitISR(1, 2)
		g.write(2)
		g.machine(0).cut.Store(false)
		g.boot(0)
		g.wantRecovered(0, 1, 2)
	})
}

// A record of an old epoch becomes visible under a later leader. A log that lacks it, but has a
// record of an epoch in between, must not win a comparison (figure 3.7 of the Raft dissertation).
func TestReplication_VisibleRowOutranksDivergentLog(t *testing.T) {
	runGroup(t, tablet.Config{}, func(t *testing.T, g *group) {
		appendAlone := func(id catalog.ServerID, row string) {
			g.machine(id).cut.Store(true)
			ctx, cancel := context.WithTimeout(t.Context(), time.Second)
			defer cancel()
			_, _ = g.server(id).Append(ctx, g.requests[0], []byte(row))
		}

		elect := func(id catalog.ServerID) {
			g.do(catalog.ElectLeaders{
				Reason: catalog.ElectReplica, Buckets: []catalog.BucketRef{{Table: g.table().ID}}, Server: catalog.Some(id),
			})
			time.Sleep(100 * time.Millisecond)
		}

		time.Sleep(time.Second)
		appendAlone(0, "visible")
		g.machine(1).cut.Store(true)
		elect(1)
		appendAlone(1, "divergent")
		elect(0)
		g.machine(0).cut.Store(false)
		g.awaitISR(0, 2)
		g.acked = append(g.acked, "visible")
		g.wantRows()
		g.powerOff(0, 1, 2)
		g.boot(1, 2, 0)
		g.wantRecovered(0, 1, 2)
	})
}

func TestReplication_ShrinksAndExpandsISR(t *testing.T) {
	runGroup(t, tablet.Config{MaxLag: time.Second}, func(t *testing.T, g *group) {
		g.machine(2).cut.Store(true)
		start := time.Now()
		g.write(1)
		if time.Since(start) < time.Second || time.Since(start) > 2*time.Second {
			t.Errorf("the write took %s, want a little more than MaxLag", time.Since(start))
		}

		g.awaitISR(0, 1)
		g.machine(2).cut.Store(false)
		g.wantRecovered(0, 1, 2)
	})
}

// The leader reaches one of two followers, so it is not at fault.
func TestReplication_RejectsWritesBelowMinISR(t *testing.T) {
	runGroup(t, tablet.Config{MaxLag: time.Second}, func(t *testing.T, g *group) {
		g.machine(1).cut.Store(true)
		if _, err := g.leading().Append(t.Context(), g.requests[0], []byte("x")); !errors.Is(err, catalog.ErrOutcomeUnknown) {
			t.Errorf("Append() while the ISR shrinks = %v, want OUTCOME_UNKNOWN", err)
		}

		_, err := g.leading().Append(t.Context(), g.requests[0], []byte("y"))
		if !errors.Is(err, catalog.ErrNotEnoughReplicas) {
			t.Errorf("Append() below the minimum ISR = %v, want NOT_ENOUGH_REPLICAS", err)
		}

		g.wantRows()
		g.acked = append(g.acked, "x")
		g.machine(1).cut.Store(false)
		g.wantRecovered(0, 1, 2)
	}, catalog.Property{Key: catalog.PropMinISR, Value: "3"})
}

func TestReplication_LowerMinISRResumesWrites(t *testing.T) {
	runGroup(t, tablet.Config{}, func(t *testing.T, g *group) {
		alter := func(c catalog.AlterTable) {
			tables, _, err := g.admin.Tables(t.Context(), "")
			testkit.NoError(t, err)
			c.Table = tables[0].Path
			testkit.Must(g.admin.Do(t.Context(), c))(t)
			time.Sleep(time.Second)
		}
		wantRejection := func() {
			_, err := g.leading().Append(t.Context(), g.requests[0], []byte("rejected"))
			if !errors.Is(err, catalog.ErrNotEnoughReplicas) {
				t.Fatalf("Append() below the minimum ISR = %v, want NOT_ENOUGH_REPLICAS", err)
			}
		}

		g.write(1)
		g.powerOff(1, 2)
		g.awaitISR(0)
		wantRejection()

		alter(catalog.AlterTable{Set: []catalog.Property{{Key: catalog.PropMinISR, Value: "1"}}})
		g.write(3)

		alter(catalog.AlterTable{Reset: []string{catalog.PropMinISR}})
		g.boot(1, 2)
		g.wantRecovered(0, 1, 2)

		g.powerOff(1, 2)
		g.awaitISR(0)
		wantRejection()
	})
}

// Writers never pause. A follower must still join, and a rolling restart must end with the
// preferred leader and without a write whose outcome is unknown.
func TestReplication_RollingRestartUnderLoad(t *testing.T) {
	testkit.Slow(t)
	runGroup(t, tablet.Config{}, func(t *testing.T, g *group) {
		ctx, cancel := context.WithCancel(t.Context())
		var writer sync.WaitGroup
		writer.Go(func() {
			for ; ctx.Err() == nil; time.Sleep(10 * time.Millisecond) {
				row := fmt.Sprint("row", len(g.acked))
				if ts := g.leading(); ts == nil {
					continue
				} else if _, err := ts.Append(t.Context(), g.requests[0], []byte(row)); err == nil {
					g.acked = append(g.acked, row)
				} else if errors.Is(err, catalog.ErrOutcomeUnknown) {
					t.Error(err)
				}
			}
		})

		for _, id := range []catalog.ServerID{2, 1, 0} {
			g.stop(id)
			time.Sleep(time.Second)
			g.boot(id)
			g.awaitISR(0, 1, 2)
		}

		cancel()
		writer.Wait()
		g.await(3*ttl, "leadership returns", func() bool { return g.leading() == g.server(0) })
		g.wantRecovered(0, 1, 2)
	})
}

func TestReplication_ConcurrentAppendsShareSyncs(t *testing.T) {
	runGroup(t, tablet.Config{}, func(t *testing.T, g *group) {
		var writers sync.WaitGroup
		for range 100 {
			writers.Go(func() {
				if _, err := g.leading().Append(t.Context(), g.requests[0], []byte("row")); err != nil {
					t.Error(err)
				}
			})
		}

		writers.Wait()
		if syncs := g.logOf(0).Syncs; syncs > 10 {
			t.Errorf("100 concurrent appends took %d syncs", syncs)
		}
	})
}

func TestReplication_BucketMovesAwayAndBack(t *testing.T) {
	runGroup(t, tablet.Config{}, func(t *testing.T, g *group) {
		g.boot(3)
		g.move(0, 1, 3)
		g.wantRecovered(0, 1, 3)
		time.Sleep(time.Second)
		if g.hasLogs(2) {
			t.Error("the moved replica was not deleted")
		}

		g.move(2, 1, 0)
		g.wantRecovered(0, 1, 2)
		g.dropAndPurge()
		time.Sleep(2 * ttl)
		g.stop(0)
		g.boot(0)
		if g.hasLogs(0) || strings.Contains(g.output.String(), "lost records") {
			t.Error("a restart found the checkpoint of a deleted log")
		}
	})
}

func TestTrim_FollowerStartsAtLeadersFirstRecord(t *testing.T) {
	runGroup(t, tablet.Config{}, func(t *testing.T, g *group) {
		bucket := g.requests[0].Bucket
		ignore := func(catalog.LogOffset, []byte) bool { return true }
		g.stop(2)
		g.awaitISR(0, 1)
		g.write(7)
		if err := g.server(0).Trim(t.Context(), bucket, catalog.AtOffset(1_000)); err != nil {
			t.Fatal(err)
		}

		_, err := g.server(0).Read(t.Context(), g.requests[0], catalog.AtOffset(8), ignore)
		if !errors.Is(err, catalog.ErrLogOffsetOutOfRange) {
			t.Errorf("Read() of a trimmed row = %v, want LOG_OFFSET_OUT_OF_RANGE", err)
		}

		g.boot(2)
		g.awaitISR(0, 1, 2)
		g.write(1)
		time.Sleep(time.Second)
		var rows []string
		from := catalog.AtOffset(9)
		next, err := g.server(2).ReadReplica(t.Context(), bucket, from, func(_ catalog.LogOffset, row []byte) bool {
			rows = append(rows, string(row))
			return true
		})
		if err != nil || next.Offset != 11 || !slices.Equal(rows, g.acked[9:]) {
			t.Errorf("ReadReplica() returned %v, %s, %v; want %v and offset 11", rows, next, err, g.acked[9:])
		}
	})
}

func TestReplication_RejectsInvalidInput(t *testing.T) {
	requireFetch(t)
	runGroup(t, tablet.Config{}, func(t *testing.T, g *group) {
		ts := g.leading()
		ctx := t.Context()
		req := g.requests[0]
		for _, rows := range [][][]byte{nil, {[]byte("a"), nil}} {
			if _, err := ts.Append(ctx, req, rows...); !errors.Is(err, catalog.ErrInvalidArgument) {
				t.Errorf("Append(%q) = %v, want INVALID_ARGUMENT", rows, err)
			}
		}

		for _, from := range []catalog.LogOffset{-1, 4} {
			if _, err := ts.Read(ctx, req, catalog.AtOffset(from), nil); !errors.Is(err, catalog.ErrLogOffsetOutOfRange) {
				t.Errorf("Read() at %d = %v, want LOG_OFFSET_OUT_OF_RANGE", from, err)
			}
		}

		if _, err := g.server(1).Append(ctx, req, []byte("a")); !errors.Is(err, catalog.ErrNotLeaderOrFollower) {
			t.Errorf("Append() on a follower = %v, want NOT_LEADER_OR_FOLLOWER", err)
		}
		if _, err := ts.ServePeer(ctx, tabletserver.FetchPath, []byte("GET /")); !errors.Is(err, catalog.ErrCorruptMessage) {
			t.Errorf("ServeFetch() = %v, want CORRUPT_MESSAGE", err)
		}
		g.wantRows()
	})
}

// interrupted is a connection whose registration is applied, but whose caller gives up first.
type interrupted struct {
	*conn
	giveUp func()
}

func (c interrupted) Do(ctx context.Context, cmd catalog.Command) (catalog.Result, error) {
	r, err := c.conn.Do(ctx, cmd)
	if cmd.Kind() == opcode.RegisterServer {
		c.giveUp()
		<-ctx.Done()
		return catalog.Result{}, ctx.Err()
	}
	return r, err
}

// Server 1 is complete and never crashes, but one of its starts is interrupted.
func TestReplication_InterruptedStartLosesNothing(t *testing.T) {
	runGroup(t, tablet.Config{}, func(t *testing.T, g *group) {
		g.stop(0)
		g.awaitISR(1, 2)
		g.stop(1, 2)
		ctx, cancel := context.WithCancel(t.Context())
		defer cancel()
		if _, err := tablet.StartWith(ctx, interrupted{&conn{Client: g.Client()}, cancel}, tablet.Config{
			ID: 1, Addr: "s:2", Dir: g.machine(1).dir, Logs: g.machine(1).store.Logs(), Logger: g.logger(),
		}); err == nil {
			t.Fatal("Start succeeded")
		}
		g.boot(1, 0) // server 2 does not return
		g.wantRecovered(0, 1)
	})
}

// A follower in another zone is always one round trip behind the high watermark.
func TestReplication_DistantFollowerJoinsUnderLoad(t *testing.T) {
	testkit.Slow(t)
	runGroup(t, tablet.Config{}, func(t *testing.T, g *group) {
		g.stop(2, 1, 0)
		g.boot(0, 1)
		g.awaitISR(0, 1)
		ctx, cancel := context.WithCancel(t.Context())
		var writer sync.WaitGroup
		defer writer.Wait()
		defer cancel()

		writer.Go(func() {
			for ctx.Err() == nil {
				if _, err := g.server(0).Append(ctx, g.requests[0], []byte("row")); err != nil {
					time.Sleep(time.Millisecond)
				}
			}
		})

		time.Sleep(100 * time.Millisecond)
		g.machine(2).slowDown("exchange", 10*time.Millisecond)
		g.boot(2)
		time.Sleep(ttl / 2)
		var ends [3]catalog.LogOffset
		for id := range catalog.ServerID(3) {
			ends[id] = g.logOf(id).End()
		}

		if isr := g.state().ISR; !slices.Contains(isr, 2) {
			t.Errorf("the ISR is %v after %s, with log ends %v", isr, ttl/2, ends)
		}
	})
}

// An operator drains a leader that has no successor yet. Leadership moves later.
func TestReplication_DrainedLeaderLeavesISR(t *testing.T) {
	testkit.Slow(t)
	runGroup(t, tablet.Config{MaxLag: time.Second}, func(t *testing.T, g *group) {
		g.stop(1)
		g.awaitISR(0, 2)
		g.stop(0)
		g.awaitISR(2)
		g.machine(2).cut.Store(true)
		g.wipe(0)
		g.wipe(1)
		g.boot(0, 1)
		g.do(catalog.ElectLeaders{Reason: catalog.ElectControlledShutdown, Server: catalog.Some[catalog.ServerID](2)})
		g.machine(2).cut.Store(false)
		g.await(3*ttl, "leadership returns", func() bool { return g.leading() == g.server(0) })
		g.write(1)
		g.machine(1).cut.Store(true) // a follower stalls, but keeps its lease
		ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
		defer cancel()

		_, err := g.server(0).Append(ctx, g.requests[0], []byte("x"))
		if ctx.Err() != nil {
			t.Errorf("Append() = %v after a minute, with MaxLag of 1 s: %+v", err, g.state())
		}
	})
}

// After random faults under load, the ISR must recover, and every acknowledged row must be at its offset. The row
// simulation does not vary the minimum ISR or the number of replicas, cancel moves, request elections or delay feeds.
func TestReplication_RandomFaults(t *testing.T) {
	testkit.Slow(t)
	for seed := range uint64(3) {
		t.Run(fmt.Sprint(seed), func(t *testing.T) {
			minISR := catalog.Property{Key: catalog.PropMinISR, Value: fmt.Sprint(1 + seed%3)}
			runGroup(t, tablet.Config{MaxLag: time.Second}, func(t *testing.T, g *group) { injectFaults(t, g, seed) }, minISR)
		})
	}
}

func injectFaults(t *testing.T, g *group, seed uint64) {
	r := rand.New(rand.NewPCG(seed, 3))
	g.boot(3, 4)
	ctx, cancel := context.WithCancel(t.Context())
	var writers sync.WaitGroup
	var acked sync.Map
	defer writers.Wait()
	defer cancel()

	for id := range catalog.ServerID(5) {
		writers.Go(func() {
			for n := 0; ctx.Err() == nil; n++ {
				time.Sleep(200 * time.Millisecond)
				if m := g.machine(id); m != nil && m.ts.Load() != nil {
					row := fmt.Sprint(id, "-", n)
					if offset, err := m.ts.Load().Append(ctx, g.requests[0], []byte(row)); err == nil {
						if old, twice := acked.Swap(offset, row); twice {
							t.Errorf("offset %d was acknowledged for %s and %s", offset, old, row)
						}
					}
				}
			}
		})
	}

	up := [5]bool{true, true, true, true, true}
	ref := catalog.BucketRef{Table: g.table().ID}
	try := func(c catalog.Command) { _, _ = g.admin.Do(ctx, c) }
	for range 50 {
		id := catalog.ServerID(r.IntN(5))
		n := r.IntN(100)
		t.Logf("%s step %d on %d: %+v", time.Now().Format("04:05.000"), n, id, g.table().Placement.Bucket(0))
		switch {
		case !up[id]:
			g.boot(id)
			up[id] = true
		case n < 12:
			_ = g.server(id).Close()
			up[id] = false
		case n < 24:
			g.powerOff(id)
			up[id] = false
		case n < 36:
			g.machine(id).cut.Store(!g.machine(id).cut.Load())
		case n < 46:
			g.machine(id).conn.feedDelay.Store(int64(r.IntN(2)) * int64(400*time.Millisecond))
		case n < 64:
			to := []catalog.ServerID{0, 1, 2, 3, 4}
			r.Shuffle(5, func(i, j int) { to[i], to[j] = to[j], to[i] })
			try(catalog.Reassign{Moves: []catalog.Move{{Bucket: ref, To: to[:1+r.IntN(5)]}}})
		case n < 72:
			try(catalog.CancelRebalance{})
		case n < 84:
			try(catalog.ElectLeaders{Reason: catalog.ElectReplica, Buckets: []catalog.BucketRef{ref}, Server: catalog.Some(id)})
		case n < 90:
			g.machine(id).conn.beforeISRChange.Store(new(func() { time.Sleep(1500 * time.Millisecond) }))
		case seed%2 == 0:
			_ = g.server(id).Trim(ctx, g.requests[0].Bucket, catalog.AtOffset(1<<40))
		}
		time.Sleep([]time.Duration{0, 3, 30, 500, 2000}[r.IntN(5)] * time.Millisecond)
	}

	for id := range catalog.ServerID(5) {
		if !up[id] {
			g.boot(id)
		}
		g.machine(id).cut.Store(false)
		g.machine(id).conn.feedDelay.Store(0)
		g.machine(id).conn.beforeISRChange.Store(nil)
	}

	time.Sleep(3 * ttl)
	cancel()
	writers.Wait()
	b := g.table().Placement.Bucket(0)
	g.awaitISR(slices.Sorted(slices.Values(b.Replicas))...)
	g.write(1)
	for _, id := range b.Replicas {
		l := g.logOf(id)
		for k, row := range acked.Range {
			at := k.(catalog.LogOffset)
			if at >= l.End() || string(l.Records[at].Data) != row {
				t.Errorf("server %d lacks row %s at offset %d", id, row, at)
				break
			}
		}
	}
}

// pushTests has the tests that depend most on the way in which messages are sent.
var pushTests = []string{
	"TestReshard_KeepsRows",
	"TestLoad_OutageIsLimited",
	"TestHealth_LeaderIsolatedDuringAppendStepsDown",
	"TestHealth_SlowFollowerDoesNotKeepRejoining",
	"TestExchange_LostCommitIsRepeated",
}

// TestPush runs some tests again with the flag -push. The suite "race" does that for all of them.
func TestPush(t *testing.T) {
	testkit.Slow(t)
	if *usePush {
		t.Skip("this is the second run")
	}
	t.Parallel()

	pattern := strings.Join(pushTests, "|")
	threads := strconv.Itoa(runtime.GOMAXPROCS(0)) // the race detector needs one in virtual time
	cmd := exec.CommandContext(t.Context(), os.Args[0], "-push", "-test.run", pattern, "-test.cpu", threads)
	output, err := cmd.CombinedOutput()
	if err != nil {
		t.Errorf("%v; repeat a test with 'go test ./tablet -run NAME -push':\n%s", err, output)
	}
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
