package tablet_test

import (
	"context"
	"errors"
	"fmt"
	"math"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stavedb/stave/admin"
	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/internal/testing/testkit"
	"github.com/stavedb/stave/internal/testing/world"
	"github.com/stavedb/stave/routing"
	"github.com/stavedb/stave/tablet"
)

// The free bytes of a world.Volume at each level, with the default reserve of 4 GiB.
const (
	emptyDisk     = world.VolumeBytes
	lowDisk       = 10 << 30
	fullDisk      = 3 << 30
	exhaustedDisk = 1 << 30
)

// setFree changes the free space of servers, and waits until they and their leaders have noticed.
func (g *group) setFree(bytes int64, ids ...catalog.ServerID) {
	for _, id := range ids {
		g.machine(id).host.Volume.SetFree(bytes)
	}
	time.Sleep(ttl / 5)
}

// wantDiskError checks that the leader rejects a row at once, and names exactly the disks of the given servers.
func (g *group) wantDiskError(ids ...catalog.ServerID) {
	g.t.Helper()
	_, err := g.leading().Append(g.t.Context(), g.requests[0], []byte("rejected"))
	if !errors.Is(err, catalog.ErrDiskWriteLocked) {
		g.t.Fatalf("Append() = %v, want DISK_WRITE_LOCKED", err)
	}

	text := routing.ParseError(routing.FormatError(err)).Error()
	wanted := []string{"DISK_WRITE_LOCKED", "reserve of 4 GiB", "'stave purge'"}
	for _, id := range ids {
		wanted = append(wanted, fmt.Sprint("tablet server ", id, " has "), "free on the volume of "+g.machine(id).dir)
	}
	isMissing := func(part string) bool { return !strings.Contains(text, part) }
	if slices.ContainsFunc(wanted, isMissing) || strings.Count(text, "tablet server") != len(ids) {
		g.t.Fatalf("the error is %q, want only the disks of servers %v, with %q", text, ids, wanted)
	}
}

// wantNoDamage checks that no server has taken a shortage for a fault.
func (g *group) wantNoDamage() {
	g.t.Helper()
	for id := range catalog.ServerID(3) {
		if m := g.server(id).Metrics(); m.ReplicaFailures > 0 || len(m.Warnings) > 0 {
			g.t.Errorf("server %d has %d replica failures and the warnings %q, want none", id, m.ReplicaFailures, m.Warnings)
		}
	}
}

func (g *group) diskOf(id catalog.ServerID) catalog.Disk {
	v, _ := g.Server("n1").Node().State().Server(id)
	return v.Disk
}

// Rows used to fill the volume, which left none for the node that had to commit a drop.
func TestSpace_AllDisksFull(t *testing.T) {
	for name, free := range map[string]int64{"full": fullDisk, "exhausted": exhaustedDisk} {
		t.Run(name, func(t *testing.T) {
			runGroup(t, tablet.Config{}, func(t *testing.T, g *group) {
				g.setFree(free, 0, 1, 2)
				before := g.state()
				for range 10 {
					g.wantDiskError(before.Leader)
					g.wantRows()
					time.Sleep(ttl / 2)
				}
				if after := g.state(); after.BucketEpoch != before.BucketEpoch || len(after.ISR) != 3 {
					t.Fatalf("the bucket has changed from %+v to %+v", before, after)
				}

				g.setFree(emptyDisk, 0, 1, 2)
				g.wantRecovered(0, 1, 2)
				g.wantNoDamage()
			})
		})
	}
}

func TestSpace_PurgeFreesFullDisks(t *testing.T) {
	runGroup(t, tablet.Config{}, func(_ *testing.T, g *group) {
		g.setFree(exhaustedDisk, 0, 1, 2)
		g.dropAndPurge()
		g.awaitNoLogs()
	})
}

// A restarted server knows the logs of a dropped table only from its checkpoints. They are not foreign data.
func TestSpace_NewLevelSparesUnassignedLogs(t *testing.T) {
	runGroup(t, tablet.Config{}, func(_ *testing.T, g *group) {
		g.write(3)
		g.stop(0, 1, 2)
		g.do(catalog.DropTable{Table: table})
		g.boot(0, 1, 2)

		g.setFree(exhaustedDisk, 0, 1, 2)
		g.setFree(emptyDisk, 0, 1, 2)
		g.wantNoDamage()

		g.deleteOrphans(0, 1, 2)
		g.do(catalog.Undrop{Table: table})
		g.wantRecovered(0, 1, 2)
	})
}

func TestSpace_OneFollower(t *testing.T) {
	runGroup(t, tablet.Config{}, func(t *testing.T, g *group) {
		g.setFree(fullDisk, 2)
		g.write(3)
		g.wantRecovered(0, 1, 2)

		g.setFree(exhaustedDisk, 2)
		stored := len(g.logOf(2).Records)
		start := time.Now()
		g.write(3)
		if elapsed := time.Since(start); elapsed > ttl/20 {
			t.Errorf("the writes have waited %s for the follower", elapsed)
		}

		time.Sleep(10 * ttl)
		g.awaitISR(0, 1)
		if got := len(g.logOf(2).Records); got != stored {
			t.Fatalf("the exhausted follower has %d records, want the %d that it had", got, stored)
		}

		g.setFree(emptyDisk, 2)
		g.wantRecovered(0, 1, 2)
		g.wantNoDamage()
	})
}

// An exhausted follower is behind in one bucket. That must not count against it in the others.
func TestSpace_FollowerStaysInIdleBuckets(t *testing.T) {
	runBuckets(t, 6, tablet.Config{}, func(t *testing.T, g *group) {
		follower := (g.state().Leader + 1) % 3
		g.setFree(exhaustedDisk, follower)
		g.write(1)
		time.Sleep(5 * ttl)

		for i, b := range g.table().Placement.Buckets() {
			if isInSync := slices.Contains(b.ISR, follower); isInSync != (i > 0) {
				t.Errorf("bucket %d has the ISR %v, want server %d in all but the first", i, b.ISR, follower)
			}
		}

		// Nor does the time that it has been behind, once it catches up.
		g.machine(follower).slowDown("append", ttl/5)
		g.setFree(emptyDisk, follower)
		g.awaitISR(0, 1, 2)
		if n := g.leading().Metrics().ISRShrinks; n != 1 {
			t.Errorf("the follower has left %d ISRs, want 1", n)
		}
	})
}

func TestSpace_TwoFollowers(t *testing.T) {
	for name, free := range map[string]int64{"full": fullDisk, "exhausted": exhaustedDisk} {
		t.Run(name, func(t *testing.T) {
			runGroup(t, tablet.Config{}, func(_ *testing.T, g *group) {
				g.setFree(free, 1, 2)
				g.awaitRejection()
				g.wantDiskError(1, 2)
				time.Sleep(3 * ttl)
				g.wantDiskError(1, 2)
				g.awaitISR(0, 1, 2)
				g.wantRows()

				g.setFree(emptyDisk, 1)
				g.awaitAcceptance()
				g.setFree(emptyDisk, 2)
				g.wantRecovered(0, 1, 2)
				g.wantNoDamage()
			})
		})
	}
}

// A follower's report that it has space again may be lost, and an idle bucket sends no other message.
func TestSpace_LostPosition(t *testing.T) {
	runGroup(t, tablet.Config{}, func(_ *testing.T, g *group) {
		g.setFree(fullDisk, 1, 2)
		g.awaitRejection()
		time.Sleep(ttl)

		g.machine(1).cut.Store(true)
		g.setFree(emptyDisk, 1)
		g.machine(1).cut.Store(false)
		g.awaitAcceptance()
	})
}

// tryWrite appends a row, and reports whether it was committed. The only other outcome is DISK_WRITE_LOCKED.
func (g *group) tryWrite() bool {
	g.t.Helper()
	row := fmt.Sprint("row", len(g.acked))
	_, err := g.leading().Append(g.t.Context(), g.requests[0], []byte(row))
	if errors.Is(err, catalog.ErrDiskWriteLocked) {
		return false
	}

	testkit.NoError(g.t, err)
	g.acked = append(g.acked, row)
	return true
}

func (g *group) awaitRejection() {
	g.t.Helper()
	g.await(ttl/10, "rows are rejected", func() bool { return !g.tryWrite() })
	time.Sleep(ttl / 10) // the leader may have to read the directories
}

func (g *group) awaitAcceptance() {
	g.t.Helper()
	g.await(ttl/5, "rows are accepted", g.tryWrite)
}

// Rows that the leader has accepted before it knew of the followers' disks must commit, or a new leader could not tell
// which rows are committed.
func TestSpace_RowsInFlightCommit(t *testing.T) {
	runGroup(t, tablet.Config{}, func(t *testing.T, g *group) {
		leader := g.leading()
		var writers sync.WaitGroup
		for range 8 {
			writers.Go(func() {
				var err error
				for err == nil {
					_, err = leader.Append(t.Context(), g.requests[0], []byte("row"))
				}
				if !errors.Is(err, catalog.ErrDiskWriteLocked) {
					t.Errorf("Append() = %v, want DISK_WRITE_LOCKED", err)
				}
			})
		}

		time.Sleep(20 * time.Millisecond)
		g.setFree(exhaustedDisk, 1, 2)
		writers.Wait()

		// The follower that reports its disk first may leave the ISR, because the other one can then still commit.
		time.Sleep(ttl)
		if s := g.state(); len(s.ISR) < int(s.MinISR) {
			t.Errorf("the ISR is %v, want at least %d replicas", s.ISR, s.MinISR)
		}
	})
}

func TestSpace_FollowerAndDeadServer(t *testing.T) {
	runGroup(t, tablet.Config{}, func(_ *testing.T, g *group) {
		g.setFree(exhaustedDisk, 2)
		g.write(1)
		g.awaitISR(0, 1)
		g.stop(1)
		g.awaitISR(0)
		g.awaitRejection()
		g.wantDiskError(2)

		g.setFree(emptyDisk, 2)
		g.wantRecovered(0, 2)
	})
}

func TestSpace_FullLeaderHandsOver(t *testing.T) {
	runGroup(t, tablet.Config{}, func(t *testing.T, g *group) {
		g.setFree(fullDisk, 0)
		g.awaitISR(0, 1, 2)
		moved := g.state()
		g.write(3)

		time.Sleep(30 * ttl) // leadership would have returned to a server that had only stalled
		if now := g.state(); now.Leader == 0 || now.LeaderEpoch != moved.LeaderEpoch {
			t.Fatalf("the bucket has changed from %+v to %+v, want it to stay away from server 0", moved, now)
		}

		g.setFree(emptyDisk, 0)
		g.await(10*ttl, "leadership has returned", func() bool { return g.state().Leader == 0 })
		g.wantRecovered(0, 1, 2)
		g.wantNoDamage()
	})
}

// A leader that stayed because its followers were full as well hands over once they have space.
func TestSpace_FullLeaderHandsOverLater(t *testing.T) {
	runGroup(t, tablet.Config{}, func(_ *testing.T, g *group) {
		g.setFree(fullDisk, 0, 1, 2)
		leader := g.state().Leader
		g.setFree(emptyDisk, (leader+1)%3, (leader+2)%3)
		g.await(ttl, "another server leads", func() bool { return g.state().Leader != leader })
		g.wantRecovered(0, 1, 2)
	})
}

// The marker of a new leader must reach exhausted followers, because reads wait for it.
func TestSpace_ReadsAfterRestart(t *testing.T) {
	for name, stop := range map[string]func(*group, ...catalog.ServerID){"stop": (*group).stop, "crash": (*group).powerOff} {
		t.Run(name, func(t *testing.T) {
			runGroup(t, tablet.Config{}, func(t *testing.T, g *group) {
				for id := range catalog.ServerID(3) {
					g.machine(id).host.Volume.SetFree(0)
				}
				stop(g, 0, 1, 2)
				g.boot(0, 1, 2)
				if level := g.diskOf(0).Level; level != catalog.DiskExhausted {
					t.Errorf("server 0 has registered with a disk that is %s, want exhausted", level)
				}

				g.await(6*ttl, "the rows can be read", func() bool {
					leader := g.leading()
					if leader == nil {
						return false
					}
					rows, _, err := g.readRows(leader, catalog.LogPosition{})
					return err == nil && slices.Equal(rows, g.acked)
				})

				g.setFree(emptyDisk, 0, 1, 2)
				g.wantRecovered(0, 1, 2)
			})
		})
	}
}

func TestSpace_RebuildWaits(t *testing.T) {
	runGroup(t, tablet.Config{}, func(t *testing.T, g *group) {
		g.stop(2)
		g.deleteLogs(2)
		g.machine(2).host.Volume.SetFree(exhaustedDisk)
		g.boot(2)
		time.Sleep(5 * ttl)
		if n := len(g.logOf(2).Records); n > 0 {
			t.Fatalf("the exhausted server has copied %d records", n)
		}

		g.setFree(emptyDisk, 2)
		g.wantRecovered(0, 1, 2)
	})
}

// A copy of the leader's state can be far larger than the reserve.
func TestSpace_StateCopyIsInterrupted(t *testing.T) {
	runGroup(t, tablet.Config{}, func(t *testing.T, g *group) {
		g.stop(2)
		g.write(5)
		testkit.NoError(t, g.server(0).Trim(t.Context(), g.requests[0].Bucket, catalog.AtOffset(math.MaxInt64)))
		g.machine(2).slowDown("reset", ttl)
		g.boot(2)
		time.Sleep(ttl / 2)

		g.setFree(exhaustedDisk, 2)
		time.Sleep(ttl)

		// The leader may have sent an instruction before it knew of the disk.
		pos := testkit.Must(g.server(2).Position(g.requests[0].Bucket))(t)
		late := tablet.Instruction{
			Bucket: pos.Bucket, Epoch: pos.Epoch, Action: tablet.ActionReset, From: pos.End, LastEpoch: pos.LastEpoch,
			Start: g.logOf(0).Start, End: g.logOf(0).End(),
		}
		testkit.Must(g.server(2).Apply(t.Context(), late, nil))(t)

		time.Sleep(5 * ttl)
		if start := g.logOf(2).Start; start > 0 {
			t.Fatalf("the exhausted server has copied the state up to offset %d", start)
		}

		g.setFree(emptyDisk, 2)
		g.awaitISR(0, 1, 2)
		g.wantNoDamage()
	})
}

func TestSpace_ReshardIsRejected(t *testing.T) {
	runReshard(t, false, tablet.Config{}, func(t *testing.T, r *resharded) {
		r.stopLoad()
		r.setFree(fullDisk, 0, 1, 2)
		if _, err := r.admin.Do(t.Context(), r.command(6)); !errors.Is(err, catalog.ErrDiskWriteLocked) {
			t.Errorf("the reshard returned %v, want DISK_WRITE_LOCKED", err)
		}

		r.setFree(emptyDisk, 0, 1, 2)
		r.reshard(6)
		r.wantRows()
	})
}

// Each append measures the volume, so rows stop at the reserve even if they reach it between two periodic measurements.
func TestSpace_FastWrites(t *testing.T) {
	runGroup(t, tablet.Config{}, func(t *testing.T, g *group) {
		g.setFree(lowDisk, 0)
		g.machine(0).intercept(func(op string, _ routing.TableBucket) error {
			if op == "append" {
				g.machine(0).host.Volume.Use(1 << 30)
			}
			return nil
		})

		for range 20 {
			if !g.tryWrite() {
				break
			}
		}
		if free := g.machine(0).host.Volume.Free(); free != fullDisk {
			t.Fatalf("the leader has %d bytes left, want %d", free, fullDisk)
		}
	})
}

// Rows take no space until they are synced, so a measurement cannot stop a burst.
func TestSpace_BurstIsLimited(t *testing.T) {
	requireFetch(t)
	const reserve, rowBytes = 8 << 20, 512 << 10
	runGroup(t, tablet.Config{ReserveBytes: reserve}, func(t *testing.T, g *group) {
		g.setFree(reserve, 0)
		resume := g.machine(0).hang("sync")
		results := make(chan error, 16)
		leader := g.leading()
		for range cap(results) {
			go func() {
				_, err := leader.Append(t.Context(), g.requests[0], make([]byte, rowBytes))
				results <- err
			}()
		}
		time.Sleep(ttl / 100)
		resume()

		accepted := 0
		for range cap(results) {
			err := <-results
			if err == nil {
				accepted++
			} else if !errors.Is(err, catalog.ErrDiskWriteLocked) {
				t.Errorf("Append() = %v, want DISK_WRITE_LOCKED", err)
			}
		}
		if want := reserve / 8 / rowBytes; accepted != want {
			t.Errorf("%d rows were accepted, want %d", accepted, want)
		}
	})
}

func TestSpace_Reports(t *testing.T) {
	runGroup(t, tablet.Config{}, func(t *testing.T, g *group) {
		time.Sleep(2 * ttl) // the last checkpoint
		volume := &g.machine(1).host.Volume
		volume.Use(1 << 20)
		time.Sleep(2 * ttl)
		want := catalog.Disk{Dir: g.machine(1).dir, Size: emptyDisk, Free: emptyDisk, Reserve: 4 << 30}
		if got := g.diskOf(1); got != want {
			t.Errorf("after a small change, the cluster has %+v, want %+v", got, want)
		}

		for _, step := range []struct {
			free  int64
			level catalog.DiskLevel
		}{{emptyDisk / 2, catalog.DiskOK}, {lowDisk, catalog.DiskLow}, {fullDisk, catalog.DiskFull}} {
			g.setFree(step.free, 1)
			want.Free = step.free
			want.Level = step.level
			if got := g.diskOf(1); got != want || g.server(1).Disk() != want {
				t.Errorf("the cluster has %+v, and the server %+v; want %+v", got, g.server(1).Disk(), want)
			}
		}
	})
}

func TestSpace_Health(t *testing.T) {
	runGroup(t, tablet.Config{}, func(t *testing.T, g *group) {
		evaluate := func() admin.Health { return testkit.Must(admin.New(g.admin).Health(t.Context()))(t) }
		wantFinding := func(list []admin.Problem, code, space string) {
			t.Helper()
			disk := fmt.Sprintf("tablet server 1 has %s free on the volume of %s,", space, g.machine(1).dir)
			if len(list) != 1 || list[0].Code != code || !strings.HasPrefix(list[0].Message, disk) {
				t.Errorf("the findings are %+v, want %s for %q", list, code, disk)
			}
		}

		g.setFree(lowDisk, 1)
		wantFinding(evaluate().Advice, "DISK_LOW", "10 GiB")
		g.setFree(fullDisk, 1)
		wantFinding(evaluate().Problems, "DISK_FULL", "3 GiB")
		g.setFree(emptyDisk, 1)
		if report := evaluate(); len(report.Problems) > 0 || len(report.Advice) > 0 {
			t.Errorf("with space, the report is %+v", report)
		}
	})
}

// A router waits for space without asking the cluster, and returns the disk's error at its deadline.
func TestSpace_Router(t *testing.T) {
	runGroup(t, tablet.Config{}, func(t *testing.T, g *group) {
		g.setFree(fullDisk, 0, 1, 2)
		router := testkit.Must(g.Client().OpenRouter(t.Context(), table))(t)
		defer router.Close()

		attempts := 0
		put := func(ctx context.Context) error {
			return router.Do(ctx, []routing.Value{routing.Int(1)}, func(ctx context.Context, r routing.Route) error {
				attempts++
				leader, _ := r.Leader()
				if _, err := g.server(leader.Server).Append(ctx, r.Request(), []byte("row")); err != nil {
					return routing.ParseError(routing.FormatError(err))
				}
				return nil
			})
		}

		ctx, cancel := context.WithTimeout(t.Context(), 10*time.Second)
		defer cancel()
		err := put(ctx)
		namesDisk := errors.Is(err, catalog.ErrDiskWriteLocked) && strings.Contains(err.Error(), "3 GiB free")
		if !namesDisk || errors.Is(err, catalog.ErrOutcomeUnknown) || attempts > 30 {
			t.Fatalf("Do() = %v after %d attempts, want the disk's error after at most 30", err, attempts)
		}

		time.AfterFunc(5*time.Second, func() {
			for id := range catalog.ServerID(3) {
				g.machine(id).host.Volume.SetFree(emptyDisk)
			}
		})
		testkit.NoError(t, put(t.Context()))
	})
}
