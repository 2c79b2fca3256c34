package tablet_test

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"math"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/client"
	"github.com/stavedb/stave/internal/base/platform"
	"github.com/stavedb/stave/internal/testing/tabletserver"
	"github.com/stavedb/stave/internal/testing/testkit"
	"github.com/stavedb/stave/routing"
	"github.com/stavedb/stave/tablet"
)

// preload appends rows to each key in one call.
func (r *resharded) preload(rowsPerKey, rowBytes int) {
	for key := range int32(reshardKeys) {
		var rows [][]byte
		for i := range rowsPerKey {
			row := tabletserver.KeyedRow(key, fmt.Sprintf("0%0*d", rowBytes, i))
			rows = append(rows, []byte(row))
			r.written[key] = append(r.written[key], row)
		}

		testkit.NoError(r.t, r.call(key, func(ctx context.Context, s *tabletserver.Server, req routing.Request) error {
			_, err := s.Append(ctx, req, rows...)
			return err
		}))
	}
}

// copyCounter counts the rows that reach a leader of the successor, and delays each response for a time per row.
type copyCounter struct {
	rowTime     time.Duration
	rows, bytes atomic.Int64
	batches     atomic.Int64 // those with rows
	// These are the fields of tabletserver.Store.
	hasCursors, hasEmptyState bool
}

// bootCounting starts a server whose batches pass through the counter.
func (r *resharded) bootCounting(id catalog.ServerID, c *copyCounter) {
	m := r.machine(id)
	m.store.HasCursors = c.hasCursors
	m.store.HasEmptyState = c.hasEmptyState
	r.bootWith(id, func(ctx context.Context, addr, path string, request []byte) ([]byte, error) {
		response, err := m.call(ctx, addr, path, request)
		isDelivered := err == nil && !bytes.Contains(response, []byte("LEADER"))
		if !isDelivered || path == tabletserver.PushPath {
			return response, err
		}

		rows := len(keyedRow.FindAllIndex(request, -1))
		c.rows.Add(int64(rows))
		if rows > 0 {
			c.batches.Add(1)
			c.bytes.Add(int64(len(request)))
		}
		return response, platform.Sleep(ctx, time.Duration(rows)*c.rowTime)
	})
}

// countCopies restarts all servers with the counter.
func (r *resharded) countCopies(c *copyCounter) *copyCounter {
	for id := range catalog.ServerID(3) {
		r.stop(id)
		r.bootCounting(id, c)
		time.Sleep(ttl)
	}
	return c
}

// copyUnderRestarts reshards the table while the servers stop or lose power in turn, and returns the time that it took.
func (r *resharded) copyUnderRestarts(buckets int32, c *copyCounter, interval time.Duration) time.Duration {
	start := time.Now()
	r.do(r.command(buckets))
	for i := 0; ; i++ {
		time.Sleep(interval)
		p := r.progress()
		if p == nil {
			return time.Since(start)
		}
		if p.Restarts > 0 || i == 100 {
			r.t.Fatalf("the reshard is at %+v after %d faults", p, i)
		}

		victim := catalog.ServerID(i % 3)
		if i%2 == 0 {
			r.stop(victim)
		} else {
			r.powerOff(victim)
		}
		time.Sleep(2 * ttl)
		r.bootCounting(victim, c)
	}
}

func (r *resharded) wantCopiedOnce(c *copyCounter) {
	r.t.Helper()
	rows := r.writtenRows()
	r.t.Logf("%d rows were sent to copy %d", c.rows.Load(), rows)
	if sent := c.rows.Load(); float64(sent) > 1.1*float64(rows) {
		r.t.Errorf("%d rows were sent, want at most 1.1 times the %d of the table", sent, rows)
	}
}

// trimAll trims every replica of a table as far as its server allows.
func (r *resharded) trimAll(id catalog.TableID, buckets int32) {
	for server := range catalog.ServerID(3) {
		for b := range buckets {
			bucket := routing.TableBucket{Table: id, Partition: routing.NoPartition, Bucket: b}
			if s := r.server(server); s != nil {
				_ = s.Trim(r.t.Context(), bucket, catalog.AtOffset(math.MaxInt64)) // the replica may be offline
			}
		}
	}
}

// keepTrimming trims the source and the successor during a reshard.
func (r *resharded) keepTrimming(buckets int32) {
	source := r.route().Table
	go func() {
		for platform.Sleep(r.t.Context(), ttl) == nil {
			if p := r.progress(); p != nil {
				r.trimAll(source, 4)
				r.trimAll(p.Successor.V.Table, buckets)
			}
		}
	}()
}

// Each bucket of the successor gets rows from all four sources, and all logs are trimmed meanwhile.
func TestReshard_ResumesAfterEveryRestart(t *testing.T) {
	testkit.Slow(t)
	runReshard(t, false, tablet.Config{MaxCopyBytes: 256}, func(_ *testing.T, r *resharded) {
		r.stopLoad()
		r.preload(400, 4)
		c := r.countCopies(&copyCounter{rowTime: 100 * time.Millisecond})

		r.keepTrimming(3)
		r.copyUnderRestarts(3, c, 30*time.Second)
		r.wantRows()
		r.wantCopiedOnce(c)
	})
}

// The application chooses the size of a page, so the server must split it.
func TestReshard_SplitsLargePages(t *testing.T) {
	testkit.Slow(t)
	runReshard(t, false, tablet.Config{MaxCopyBytes: 16}, func(t *testing.T, r *resharded) {
		r.stopLoad()
		c := r.countCopies(&copyCounter{})
		r.trimAll(r.route().Table, 4)

		r.reshard(3)
		r.wantRows()
		if rows, batches := c.rows.Load(), c.batches.Load(); rows == 0 || batches != rows {
			t.Errorf("%d rows were sent in %d batches, want each in its own", rows, batches)
		}
	})
}

// The leader balancer moves leaders like this, without stopping a server.
func TestReshard_ResumesAfterLeadersMove(t *testing.T) {
	testkit.Slow(t)
	runReshard(t, false, tablet.Config{MaxCopyBytes: 256}, func(t *testing.T, r *resharded) {
		r.stopLoad()
		r.preload(400, 4)
		c := r.countCopies(&copyCounter{rowTime: 100 * time.Millisecond})
		source := catalog.ObjectRef{Table: r.route().Table}
		r.do(r.command(3))

		moves := 0
		for {
			time.Sleep(30 * time.Second)
			p := r.progress()
			if p == nil {
				break
			}
			if p.Restarts > 0 || moves == 100 {
				t.Fatalf("the reshard is at %+v after %d moves", p, moves)
			}

			leader := catalog.Some(catalog.ServerID(moves % 3))
			for _, b := range []catalog.BucketRef{source.Bucket(0), source.Bucket(1), p.Successor.V.Bucket(0)} {
				r.do(catalog.ElectLeaders{Reason: catalog.ElectReplica, Server: leader, Buckets: []catalog.BucketRef{b}})
			}
			moves++
		}

		if moves < 2 {
			t.Errorf("the copy finished after %d moves, want at least 2 for this test", moves)
		}
		r.wantRows()
		r.wantCopiedOnce(c)
	})
}

func TestReshard_TwelveHoursWithRestarts(t *testing.T) {
	testkit.Slow(t)
	requireFetch(t)
	cfg := tablet.Config{MaxCopyBytes: 256, TTL: 10 * time.Minute, MaxLag: 10 * time.Minute}
	runReshard(t, true, cfg, func(t *testing.T, r *resharded) {
		r.stopLoad()
		r.preload(400, 4)
		c := r.countCopies(&copyCounter{rowTime: 11 * time.Second})

		took := r.copyUnderRestarts(7, c, 30*time.Minute)
		t.Logf("the copy took %s", took)
		if took < 12*time.Hour {
			t.Errorf("the copy took %s, want at least 12h for this test", took)
		}
		r.wantRows()
		r.wantCopiedOnce(c)
	})
}

// The rows of this state are appended, so a replay shows as a repetition. A state of puts would not.
func TestReshard_ResumesStateAtCursor(t *testing.T) {
	testkit.Slow(t)
	runReshard(t, false, tablet.Config{}, func(_ *testing.T, r *resharded) {
		r.stopLoad()
		r.preload(400, 4)
		time.Sleep(ttl)
		r.trimAll(r.route().Table, 4)
		r.preload(1, 6) // it syncs the trims
		c := r.countCopies(&copyCounter{rowTime: 100 * time.Millisecond, hasCursors: true})

		r.copyUnderRestarts(3, c, 30*time.Second)
		r.allowsReplay = true
		r.wantRows()
		r.wantCopiedOnce(c)
	})
}

func TestReshard_RestartsInterruptedStateWithoutCursor(t *testing.T) {
	testkit.Slow(t)
	runReshard(t, false, tablet.Config{}, func(t *testing.T, r *resharded) {
		r.stopLoad()
		r.preload(20, 4)
		time.Sleep(ttl)
		r.trimAll(r.route().Table, 4)
		c := r.countCopies(&copyCounter{rowTime: 100 * time.Millisecond})

		r.do(r.command(3))
		time.Sleep(2 * time.Second)
		r.stop(r.state().Leader)
		r.await(ttl, "the reshard restarts", func() bool { return r.progress().Restarts > 0 })
		if cause := r.progress().RestartCause; cause != catalog.RestartStateInterrupted {
			t.Errorf("the cause is that %s", cause)
		}

		for id := range catalog.ServerID(3) {
			if r.server(id) == nil {
				r.bootCounting(id, c)
			}
		}
		r.reshard(3)
		r.wantRows()
	})
}

// failOverToTrimmedReplica expects a restart when the followers of bucket 0 have trimmed what its leader has yet to copy.
// It returns that leader, which is stopped.
func (r *resharded) failOverToTrimmedReplica(c *copyCounter) catalog.ServerID {
	r.stopLoad()
	r.preload(20, 4)
	r.countCopies(c)
	time.Sleep(time.Minute)

	leader := r.state().Leader
	first := routing.TableBucket{Table: r.route().Table, Partition: routing.NoPartition}
	for id := range catalog.ServerID(3) {
		if id != leader {
			testkit.NoError(r.t, r.server(id).Trim(r.t.Context(), first, catalog.AtOffset(math.MaxInt64)))
		}
	}

	r.do(r.command(3))
	time.Sleep(2 * time.Second)
	r.stop(leader)
	r.await(ttl, "the reshard restarts", func() bool {
		p := r.progress()
		return p != nil && p.RestartCause == catalog.RestartLogTrimmed
	})
	return leader
}

func TestReshard_RestartsIfNewLeaderHasTrimmedTooFar(t *testing.T) {
	testkit.Slow(t)
	runReshard(t, false, tablet.Config{MaxCopyBytes: 256}, func(_ *testing.T, r *resharded) {
		c := &copyCounter{rowTime: 100 * time.Millisecond}
		leader := r.failOverToTrimmedReplica(c)

		r.bootCounting(leader, c)
		r.reshard(3)
		r.wantRows()
	})
}

// The state of the next leader ends before the cursor, so it has no page whose offset would show that it is behind.
func TestReshard_ResumesStateOnReplicaWithOlderState(t *testing.T) {
	testkit.Slow(t)
	runReshard(t, false, tablet.Config{}, func(t *testing.T, r *resharded) {
		r.stopLoad()
		r.preload(40, 4)
		r.countCopies(&copyCounter{rowTime: 100 * time.Millisecond, hasCursors: true})
		time.Sleep(time.Minute)

		leader := r.state().Leader
		first := routing.TableBucket{Table: r.route().Table, Partition: routing.NoPartition}
		testkit.NoError(t, r.server(leader).Trim(t.Context(), first, catalog.AtOffset(math.MaxInt64)))

		r.do(r.command(3))
		r.await(ttl, "a cursor is recorded", func() bool { return len(r.progress().Copies[0].Cursor) > 0 })
		r.stop(leader)

		r.reshard(3)
		r.allowsReplay = true
		r.wantRows()
	})
}

// The trimmed records may have deleted the rows that the first leader has copied.
func TestReshard_RestartsIfNewLeaderHasTrimmedTooFarAndHasEmptyState(t *testing.T) {
	testkit.Slow(t)
	runReshard(t, false, tablet.Config{MaxCopyBytes: 256}, func(_ *testing.T, r *resharded) {
		r.failOverToTrimmedReplica(&copyCounter{rowTime: 100 * time.Millisecond, hasEmptyState: true})
	})
}

// spreadRows appends one row for each of many further keys.
func (r *resharded) spreadRows(keys int32) {
	var writers sync.WaitGroup
	for key := int32(reshardKeys); key < reshardKeys+keys; key++ {
		writers.Go(func() {
			err := r.call(key, func(ctx context.Context, s *tabletserver.Server, req routing.Request) error {
				_, err := s.Append(ctx, req, []byte(tabletserver.KeyedRow(key, "0")))
				return err
			})
			if err != nil {
				r.t.Errorf("append key %d: %v", key, err)
			}
		})
	}
	writers.Wait()
}

// Each server leads more buckets of the blocked reshard than it copies at a time.
func TestReshard_IsNotHeldUpByBlockedReshard(t *testing.T) {
	testkit.Slow(t)
	runReshard(t, false, tablet.Config{}, func(t *testing.T, r *resharded) {
		r.stopLoad()
		r.reshard(30)
		r.spreadRows(200)
		r.interceptCopies(func(context.Context, int) error { return errUnreachable })
		r.electPreferred()
		time.Sleep(ttl)
		r.do(r.command(2))
		r.awaitObstacle()

		r.do(catalog.CreateTable{
			Table: "db.other", Columns: []catalog.NewColumn{{Name: "k", Type: "INT"}}, ReplicationFactor: 3,
		})
		ctx, cancel := context.WithTimeout(t.Context(), ttl)
		defer cancel()
		testkit.NoError(t, r.admin.Reshard(ctx, catalog.ReshardTable{Table: "db.other", Buckets: 2}, nil))
	})
}

// One read of the log has rows for dozens of buckets, and each of those takes a sync.
func TestReshard_SpacesBatchesForManyBuckets(t *testing.T) {
	testkit.Slow(t)
	runReshard(t, false, tablet.Config{}, func(t *testing.T, r *resharded) {
		const rate, appendCost, window = 64 << 10, 4 << 10, 3
		r.stopLoad()
		r.spreadRows(400)
		var appends atomic.Int64
		r.interceptSuccessors(func() { appends.Add(1) })

		r.setReshardRate(rate)
		r.do(r.command(61))
		time.Sleep(window * time.Second)
		if n, limit := appends.Load(), int64(3*rate*(window+1)/appendCost); n > limit {
			t.Errorf("three servers have caused %d appends in %d s, want at most %d", n, window, limit)
		}

		r.setReshardRate(1 << 30)
		r.reshard(61)
		r.wantRows()
	})
}

// At this rate, a page of the state takes longer than a reshard may be without progress.
func TestReshard_SlowPageIsProgress(t *testing.T) {
	testkit.Slow(t)
	runReshard(t, false, tablet.Config{}, func(t *testing.T, r *resharded) {
		r.stopLoad()
		r.preload(4, 200_000)
		time.Sleep(ttl)
		r.trimAll(r.route().Table, 4)
		r.preload(1, 6) // it syncs the trims

		r.setReshardRate(64 << 10)
		r.do(r.command(2))
		time.Sleep(20 * time.Second)
		for range 4 {
			before, _ := r.progress().Progress()
			time.Sleep(30 * time.Second)
			if after, _ := r.progress().Progress(); after <= before {
				t.Fatalf("the copy has stayed at %d records for 30 s", after)
			}
		}

		r.setReshardRate(1 << 30)
		r.reshard(2)
		r.wantRows()
	})
}

// At the first rate, each row takes 14 s.
func TestReshard_HigherRateShortensCurrentWait(t *testing.T) {
	testkit.Slow(t)
	runReshard(t, false, tablet.Config{}, func(_ *testing.T, r *resharded) {
		r.stopLoad()
		r.preload(1, 300_000)
		r.setReshardRate(64 << 10)
		r.do(r.command(2))
		time.Sleep(2 * time.Second)

		r.setReshardRate(1 << 30)
		r.await(5*time.Second, "the reshard is committed", func() bool { return r.progress() == nil })
		r.wantRows()
	})
}

func TestReshard_SkipsRecordsWithoutRows(t *testing.T) {
	runReshard(t, false, tablet.Config{}, func(t *testing.T, r *resharded) {
		testkit.NoError(t, r.call(0, func(ctx context.Context, s *tabletserver.Server, req routing.Request) error {
			_, err := s.Append(ctx, req, []byte(tabletserver.Heartbeat))
			return err
		}))

		r.reshard(3)
		r.wantRows()
	})
}

func (r *resharded) setReshardRate(bytesPerSecond uint64) {
	r.do(catalog.SetLimits{Limits: catalog.Limits{ReshardRate: bytesPerSecond}})
}

func TestReshard_ObeysRateWhileItChanges(t *testing.T) {
	testkit.Slow(t)
	runReshard(t, false, tablet.Config{}, func(t *testing.T, r *resharded) {
		const rowBytes, rate, window = 10_000, 96 << 10, 20
		r.stopLoad()
		r.preload(40, rowBytes)
		c := r.countCopies(&copyCounter{})

		r.setReshardRate(rate)
		r.do(r.command(8))
		time.Sleep(window * time.Second)

		// Three servers send, and each row is written three times.
		written := 3 * c.bytes.Load()
		if limit := int64(3 * rate * window); written > limit || written < limit/3 {
			t.Errorf("the copy has written %d bytes in %d s, want most of %d", written, window, limit)
		}

		r.setReshardRate(1 << 30)
		r.await(5*time.Second, "the reshard is committed", func() bool { return r.progress() == nil })
		r.wantRows()
	})
}

// limitDisk makes the syncs of a server take turns on a disk that needs 1 ms for each, and writes 125 MB/s.
func (r *resharded) limitDisk(id catalog.ServerID) {
	const bytesPerSecond = 125e6
	m := r.machine(id)

	var mu sync.Mutex
	var freeTime time.Time
	syncedBytes := map[routing.TableBucket]int64{}
	m.intercept(func(op string, b routing.TableBucket) error {
		file, err := os.Stat(filepath.Join(m.store.Dir, fmt.Sprintf("%d_%d_%d.journal", b.Table, b.Partition, b.Bucket)))
		if op != string(tabletserver.OpSync) || err != nil {
			return nil //nolint:nilerr // a new log has nothing to write
		}

		mu.Lock()
		written := float64(file.Size() - cmp.Or(syncedBytes[b], file.Size()))
		syncedBytes[b] = file.Size()
		queued := max(time.Until(freeTime), 0) + time.Duration(written/bytesPerSecond*float64(time.Second))
		freeTime = time.Now().Add(queued)
		mu.Unlock()

		time.Sleep(queued + time.Millisecond)
		return nil
	})
}

// slowWrite returns the 90th percentile of the latency of writes to another partition, for as long as a condition holds.
func (r *resharded) slowWrite(while func() bool) time.Duration {
	row := []routing.Value{routing.Int(0), routing.String("other")}
	write := func(ctx context.Context, route routing.Route) error {
		leader, _ := route.Leader()
		_, err := r.server(leader.Server).Append(ctx, route.Request(), []byte(tabletserver.KeyedRow(0, "other")))
		return err
	}

	var latencies []time.Duration
	for while() {
		start := time.Now()
		testkit.NoError(r.t, r.router.Do(r.t.Context(), row, write, client.CreatePartition()))
		latencies = append(latencies, time.Since(start))
		time.Sleep(7 * time.Millisecond)
	}
	slices.Sort(latencies)
	return latencies[len(latencies)*9/10]
}

func TestReshard_DefaultRateKeepsOtherWritesFast(t *testing.T) {
	testkit.Slow(t)
	requireFetch(t)
	runReshard(t, true, tablet.Config{}, func(t *testing.T, r *resharded) {
		r.stopLoad()
		r.preload(100, 10_000)
		for id := range catalog.ServerID(3) {
			r.limitDisk(id)
		}

		end := time.Now().Add(time.Second)
		idle := r.slowWrite(func() bool { return time.Now().Before(end) })
		isCopying := func() bool { return r.progress() != nil }

		r.do(r.command(24))
		if limited := r.slowWrite(isCopying); limited > 2*idle {
			t.Errorf("a write takes %s during the copy, want at most twice the %s before it", limited, idle)
		}

		r.setReshardRate(1 << 40)
		r.do(r.command(4))
		if unlimited := r.slowWrite(isCopying); unlimited <= 2*idle {
			t.Errorf("a write takes only %s without a limit, so the disks are too fast for this test", unlimited)
		}
	})
}

// The disk of a follower has too little room. The other tables never notice.
func TestReshard_GivesUpBeforeDiskIsFull(t *testing.T) {
	testkit.Slow(t)
	runReshard(t, false, tablet.Config{}, func(t *testing.T, r *resharded) {
		r.stopLoad() // a concurrent write has no known order
		r.preload(40, 10_000)
		r.startLoad()
		defer r.stopLoad()

		r.setReshardRate(1 << 20)
		result := make(chan error, 1)
		go func() { result <- r.admin.Reshard(t.Context(), r.command(1), nil) }()
		time.Sleep(2 * time.Second)

		r.setFree(r.server(2).Disk().Reserve*5/4, 2)
		if err := <-result; !errors.Is(err, client.ErrReshardFailed) || !strings.Contains(err.Error(), "tablet server 2") {
			t.Fatalf("Reshard() = %v, want ErrReshardFailed with the server", err)
		}
		r.await(ttl, "the successor is deleted", func() bool { return r.storedBuckets() == 4 })
		r.wantWaitsBelow(time.Second)

		r.setFree(emptyDisk, 2)
		time.Sleep(ttl)
		r.reshard(1)
		r.wantRows()
	})
}

func TestReshard_IsRejectedIfReportedSizesDoNotFit(t *testing.T) {
	testkit.Slow(t)
	forTablesAndPartitions(t, tablet.Config{}, func(t *testing.T, r *resharded) {
		r.stopLoad()
		for id := range catalog.ServerID(3) {
			r.machine(id).store.BucketBytes.Store(1 << 30)
		}
		r.setFree(r.server(2).Disk().Reserve*3/2+3<<30, 2)
		time.Sleep(2 * ttl)

		_, err := r.admin.Do(t.Context(), r.command(8))
		if !errors.Is(err, catalog.ErrDiskWriteLocked) || !strings.Contains(err.Error(), "tablet server 2 needs 4 GiB") {
			t.Errorf("the reshard returned %v, want DISK_WRITE_LOCKED for server 2", err)
		}
	})
}

// withoutReplays removes the rows that have occurred before.
func withoutReplays(rows []string) []string {
	seen := map[string]bool{}
	return slices.DeleteFunc(rows, func(row string) bool {
		isReplay := seen[row]
		seen[row] = true
		return isReplay
	})
}
