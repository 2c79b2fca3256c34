package replog_test

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"runtime"
	"slices"
	"strconv"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/client"
	"github.com/stavedb/stave/internal/testing/testkit"
	"github.com/stavedb/stave/routing"
	"github.com/stavedb/stave/stavetest"
	"github.com/stavedb/stave/tablet"
	"github.com/stavedb/stave/tablet/replog"
)

const (
	messageBytes = 16 << 10
	maxRowBytes  = messageBytes - 256
)

var errInjected = errors.New("injected failure")

// pair is two servers that replicate one bucket.
type pair struct {
	t       *testing.T
	admin   *client.Client
	req     routing.Request
	servers [2]atomic.Pointer[replog.Server]
	logs    [2]stateLog

	leader, follower       *replog.Server
	leaderLog, followerLog *stateLog
}

// stateLog is a replog.Applier whose state is the list of its rows.
type stateLog struct {
	memoryLog
	applied catalog.LogOffset
	rows    []string
	// beforeApply, if set, can fail Apply.
	beforeApply func() error
	// isStuck keeps Apply from advancing the offset.
	isStuck      bool
	isUnreadable atomic.Bool
}

func (l *stateLog) Read(from catalog.LogOffset, maxBytes int) ([]replog.Record, error) {
	if l.isUnreadable.Load() {
		return nil, errInjected
	}
	return l.memoryLog.Read(from, maxBytes)
}

func (l *stateLog) Applied() catalog.LogOffset { return l.applied }

func (l *stateLog) Apply(r replog.Record) error {
	if l.beforeApply != nil {
		if err := l.beforeApply(); err != nil {
			return err
		}
	}
	if !l.isStuck {
		l.rows = append(l.rows, string(r.Data))
		l.applied++
	}
	return nil
}

// pairStore is the replog.Store of one server.
type pairStore struct {
	*pair
	id int
}

func (s pairStore) Open(routing.TableBucket) (replog.Log, error) { return &s.logs[s.id], nil }

func (s pairStore) Delete(context.Context, tablet.Deletion) error { return errInjected }

func (s pairStore) Fetch(ctx context.Context, _ string, request []byte) ([]byte, error) {
	time.Sleep(time.Millisecond)
	response, err := s.servers[1-s.id].Load().ServeFetch(ctx, request)
	if size := max(len(request), len(response)); size > messageBytes {
		s.t.Errorf("a message has %d bytes, limit %d", size, messageBytes)
	}
	return response, err
}

func runPair(t *testing.T, test func(*testing.T, *pair)) {
	synctest.Test(t, func(t *testing.T) {
		cluster := stavetest.NewCluster(t, 1)
		p := &pair{t: t, admin: cluster.Client()}
		for id := range p.servers {
			ts := testkit.Must(replog.Start(t.Context(), cluster.Client(), replog.Config{
				Tablet:          tablet.Config{ID: catalog.ServerID(id), Addr: "s:" + strconv.Itoa(id+1), Dir: t.TempDir()},
				Store:           pairStore{pair: p, id: id},
				MaxMessageBytes: messageBytes,
			}))(t)
			defer ts.Close()
			p.servers[id].Store(ts)
		}

		testkit.NoError(t, p.admin.CreateDatabase(t.Context(), "db"))
		testkit.Must(p.admin.Do(t.Context(), catalog.CreateTable{
			Table: "db.t", Columns: []catalog.NewColumn{{Name: "k", Type: "INT"}}, Buckets: catalog.Some[int32](1),
			ReplicationFactor: 2,
		}))(t)
		time.Sleep(time.Second)

		table := p.table()
		leader := table.Placement.Bucket(0).Leader
		p.req = routing.Request{Bucket: routing.TableBucket{Table: table.ID, Partition: routing.NoPartition}, Count: 1}
		p.leader = p.servers[leader].Load()
		p.leaderLog = &p.logs[leader]
		p.follower = p.servers[1-leader].Load()
		p.followerLog = &p.logs[1-leader]
		test(t, p)
	})
}

func (p *pair) table() *catalog.Table {
	table, _, err := p.admin.Table(p.t.Context(), "db.t")
	testkit.NoError(p.t, err)
	return table
}

func (p *pair) append(rows ...string) {
	p.t.Helper()
	for _, row := range rows {
		testkit.Must(p.leader.Append(p.t.Context(), p.req, []byte(row)))(p.t)
	}
}

func (p *pair) read(f replog.RowFunc) error {
	_, err := p.leader.Read(p.t.Context(), p.req, catalog.LogPosition{}, f)
	return err
}

// wantUnharmed checks that both replicas have exactly the given rows, and that the bucket has never changed.
func (p *pair) wantUnharmed(want ...string) {
	p.t.Helper()
	time.Sleep(10 * time.Second) // twice the default MaxLag
	if b := p.table().Placement.Bucket(0); b.BucketEpoch != 0 {
		p.t.Errorf("the bucket has changed to %+v", b)
	}

	for _, ts := range []*replog.Server{p.leader, p.follower} {
		var got []string
		collect := func(_ catalog.LogOffset, row []byte) bool {
			got = append(got, string(row))
			return true
		}
		_, err := ts.ReadReplica(p.t.Context(), p.req.Bucket, catalog.LogPosition{}, collect)
		if err != nil || !slices.Equal(got, want) {
			p.t.Errorf("ReadReplica() returned %.20q, %v; want %.20q", got, err, want)
		}
	}
}

func wantError(t *testing.T, got, want error) {
	t.Helper()
	if !errors.Is(got, want) {
		t.Fatalf("error = %v, want %v", got, want)
	}
}

func TestAppend_ChecksSizeBeforeItStoresRows(t *testing.T) {
	runPair(t, func(t *testing.T, p *pair) {
		largest := bytes.Repeat([]byte("x"), maxRowBytes)
		_, err := p.leader.Append(t.Context(), p.req, []byte("small"), append(largest, 'x'))
		wantError(t, err, catalog.ErrTooLarge)

		testkit.Must(p.leader.Append(t.Context(), p.req, largest, largest))(t)
		p.wantUnharmed(string(largest), string(largest))
	})
}

func TestRows_AreNotSharedWithCaller(t *testing.T) {
	runPair(t, func(t *testing.T, p *pair) {
		row := []byte("row")
		testkit.Must(p.leader.Append(t.Context(), p.req, row))(t)
		clear(row)

		testkit.NoError(t, p.read(func(_ catalog.LogOffset, row []byte) bool {
			clear(row)
			return true
		}))
		p.wantUnharmed("row")
	})
}

func TestRead_ConsumerMayBlockAndAppend(t *testing.T) {
	runPair(t, func(t *testing.T, p *pair) {
		p.append("a")
		testkit.NoError(t, p.read(func(catalog.LogOffset, []byte) bool {
			p.append("b")
			time.Sleep(10 * time.Second)
			return true
		}))
		p.wantUnharmed("a", "b")
	})
}

func TestCallback_InterruptionIsNotDamage(t *testing.T) {
	for name, interrupt := range map[string]func(){"panic": func() { panic(errInjected) }, "exit": runtime.Goexit} {
		t.Run(name, func(t *testing.T) {
			runPair(t, func(t *testing.T, p *pair) {
				wantInterrupted := func(call func()) {
					done := make(chan struct{})
					go func() {
						defer close(done)
						defer func() { _ = recover() }()
						call()
						t.Error("the call has returned")
					}()
					<-done
				}

				p.append("a")
				wantInterrupted(func() {
					_ = p.read(func(catalog.LogOffset, []byte) bool {
						interrupt()
						return true
					})
				})

				p.leaderLog.beforeApply = func() error {
					interrupt()
					return nil
				}
				wantInterrupted(func() { _, _ = p.leader.CatchUp(t.Context(), p.req) })

				p.append("b")
				p.wantUnharmed("a", "b")
			})
		})
	}
}

func TestRead_ErrorOfLogIsDamage(t *testing.T) {
	runPair(t, func(t *testing.T, p *pair) {
		p.append("a")
		p.leaderLog.isUnreadable.Store(true)
		err := p.read(nil)
		wantError(t, err, catalog.ErrStorage)
		wantError(t, err, errInjected)
		if got := p.leader.Metrics().OfflineReplicas; got != 1 {
			t.Errorf("%d replicas are offline, want 1", got)
		}
		p.leaderLog.isUnreadable.Store(false)
	})
}

func TestAppendAt_NeedsCurrentEnd(t *testing.T) {
	runPair(t, func(t *testing.T, p *pair) {
		appendAt := func(end catalog.LogPosition, row string) error {
			_, err := p.leader.AppendAt(t.Context(), p.req, end, []byte(row))
			return err
		}

		empty := testkit.Must(p.leader.CatchUp(t.Context(), p.req))(t)
		testkit.NoError(t, appendAt(empty, "a"))
		wantError(t, appendAt(empty, "outdated"), catalog.ErrVersionConflict)

		end := testkit.Must(p.leader.CatchUp(t.Context(), p.req))(t)
		otherHistory := catalog.LogPosition{Offset: end.Offset, Epoch: end.Epoch + 1}
		wantError(t, appendAt(otherHistory, "other"), catalog.ErrVersionConflict)
		testkit.NoError(t, appendAt(end, "b"))
		p.wantUnharmed("a", "b")
	})
}

func TestAppendAt_AcceptsResultOfReadWithoutRows(t *testing.T) {
	runPair(t, func(t *testing.T, p *pair) {
		for _, from := range []catalog.LogOffset{tablet.FirstOffset, 1} {
			end := testkit.Must(p.leader.Read(t.Context(), p.req, catalog.AtOffset(from), nil))(t)
			testkit.Must(p.leader.AppendAt(t.Context(), p.req, end, []byte("row")))(t)

			_, err := p.leader.AppendAt(t.Context(), p.req, end, []byte("outdated"))
			wantError(t, err, catalog.ErrVersionConflict)
		}
	})
}

func TestCatchUp_AppliesEachCommittedRowOnce(t *testing.T) {
	runPair(t, func(t *testing.T, p *pair) {
		var rows []string
		for i := range 70 { // more than one batch
			rows = append(rows, fmt.Sprintf("%*d", maxRowBytes, i))
		}
		p.append(rows...)
		time.Sleep(time.Second)

		want := catalog.LogPosition{Offset: 70}
		for range 2 {
			if got, err := p.leader.CatchUp(t.Context(), p.req); got != want || err != nil {
				t.Errorf("CatchUp() = %s, %v; want %s", got, err, want)
			}
			if got, err := p.follower.CatchUpReplica(t.Context(), p.req.Bucket); got != want || err != nil {
				t.Errorf("CatchUpReplica() = %s, %v; want %s", got, err, want)
			}
			if !slices.Equal(p.leaderLog.rows, rows) || !slices.Equal(p.followerLog.rows, rows) {
				t.Fatalf("the states have %d and %d rows, want all 70", len(p.leaderLog.rows), len(p.followerLog.rows))
			}
		}

		_, err := p.follower.CatchUp(t.Context(), p.req)
		wantError(t, err, catalog.ErrNotLeaderOrFollower)
	})
}

func TestCatchUp_ErrorOfApplierIsNotDamage(t *testing.T) {
	runPair(t, func(t *testing.T, p *pair) {
		p.append("a")
		for _, cause := range []error{errInjected, fmt.Errorf("index: %w", catalog.ErrStorage)} {
			p.leaderLog.beforeApply = func() error { return cause }
			_, err := p.leader.CatchUp(t.Context(), p.req)
			wantError(t, err, cause)
		}

		p.leaderLog.beforeApply = nil
		p.leaderLog.isStuck = true
		if _, err := p.leader.CatchUp(t.Context(), p.req); err == nil {
			t.Error("CatchUp() succeeded although the state did not advance")
		}

		p.leaderLog.isStuck = false
		testkit.Must(p.leader.CatchUp(t.Context(), p.req))(t)
		p.wantUnharmed("a")
	})
}

func TestCatchUp_BacklogCostsNoElection(t *testing.T) {
	runPair(t, func(t *testing.T, p *pair) {
		rows := slices.Repeat([][]byte{[]byte("key=value")}, 10_000)
		testkit.Must(p.leader.Append(t.Context(), p.req, rows...))(t)
		before := p.table().Placement.Bucket(0)
		p.leaderLog.beforeApply = func() error {
			time.Sleep(time.Millisecond)
			return nil
		}

		done := make(chan error)
		go func() {
			_, err := p.leader.CatchUp(t.Context(), p.req)
			done <- err
		}()
		time.Sleep(100 * time.Millisecond)
		_, appendErr := p.leader.Append(t.Context(), p.req, []byte("x"))
		testkit.NoError(t, errors.Join(appendErr, <-done))

		if after := p.table().Placement.Bucket(0); after.LeaderEpoch != before.LeaderEpoch {
			t.Errorf("leader epoch = %d, want %d", after.LeaderEpoch, before.LeaderEpoch)
		}
	})
}

func TestCatchUp_ApplierMayNotWaitForItself(t *testing.T) {
	calls := map[string]func(ctx context.Context, p *pair) error{
		"Append": func(ctx context.Context, p *pair) error {
			_, err := p.leader.Append(ctx, p.req, []byte("x"))
			return err
		},
		"CatchUp": func(ctx context.Context, p *pair) error {
			_, err := p.leader.CatchUp(ctx, p.req)
			return err
		},
	}
	for name, call := range calls {
		t.Run(name, func(t *testing.T) {
			runPair(t, func(t *testing.T, p *pair) {
				testkit.Must(p.leader.Append(t.Context(), p.req, []byte("row")))(t)
				before := p.table().Placement.Bucket(0)
				p.leaderLog.beforeApply = func() error { return call(t.Context(), p) }

				if _, err := p.leader.CatchUp(t.Context(), p.req); !errors.Is(err, catalog.ErrInvalidArgument) {
					t.Errorf("CatchUp() = %v, want %v", err, catalog.ErrInvalidArgument)
				}

				testkit.Must(p.leader.Append(t.Context(), p.req, []byte("next")))(t)
				if after := p.table().Placement.Bucket(0); after.BucketEpoch != before.BucketEpoch {
					t.Errorf("bucket = %+v, want %+v", after, before)
				}
			})
		})
	}
}

// A caller that lost against uncommitted rows would otherwise read the same position again, and spin.
func TestAppendAt_ConflictsOnlyWithCommittedRows(t *testing.T) {
	runPair(t, func(t *testing.T, p *pair) {
		const writers = 10
		all := func(catalog.LogOffset, []byte) bool { return true }
		var running sync.WaitGroup
		for range writers {
			running.Go(func() {
				for range writers {
					end, readErr := p.leader.Read(t.Context(), p.req, catalog.LogPosition{}, all)
					_, err := p.leader.AppendAt(t.Context(), p.req, end, []byte("row"))
					if readErr == nil && err == nil {
						return
					}
				}
				t.Errorf("AppendAt failed %d times, although there are only %d other rows", writers, writers-1)
			})
		}
		running.Wait()
	})
}
