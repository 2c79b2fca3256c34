package demo

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"log/slog"
	"math/rand/v2"
	"regexp"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/client"
	"github.com/stavedb/stave/internal/testing/testkit"
	"github.com/stavedb/stave/stavetest"
)

var soak = flag.Duration("soak", 0, "virtual duration of TestDemo_SurvivesItsFaults")

// harness is a demo in virtual time, with the client of its user.
type harness struct {
	*Demo
	t       *testing.T
	cluster *stavetest.Cluster
	user    *client.Client

	mu      sync.Mutex
	reports []string
}

func runDemo(t *testing.T, test func(t *testing.T, h *harness)) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		cluster := stavetest.NewCluster(t, 3)
		h := &harness{t: t, cluster: cluster, user: cluster.Client()}
		h.Demo = testkit.Must(Start(t.Context(), Config{
			Connect: func(opts ...client.Option) (*client.Client, error) { return cluster.Client(opts...), nil },
			Dir:     t.TempDir(),
			Report:  h.record,
			Logger:  slog.New(slog.DiscardHandler),
		}))(t)
		defer h.Close()

		time.Sleep(3 * checkInterval)
		test(t, h)
	})
}

func (h *harness) record(line string) {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.reports = append(h.reports, line)
}

// awaitReport waits for a line that the reader has reported since the previous call.
func (h *harness) awaitReport(pattern string) {
	h.t.Helper()
	testkit.AwaitState(h.t, pattern, func() (bool, string) {
		h.mu.Lock()
		defer h.mu.Unlock()

		if !slices.ContainsFunc(h.reports, regexp.MustCompile(pattern).MatchString) {
			return false, fmt.Sprint(h.reports)
		}
		h.reports = nil
		return true, ""
	})
}

func (h *harness) do(commands ...catalog.Command) {
	h.t.Helper()
	testkit.NoError(h.t, doAll(h.t.Context(), h.user, commands...))
}

func (h *harness) wantMissing(want int64) {
	h.t.Helper()
	if got := h.Counts(); got.Missing != want {
		h.t.Fatalf("counts = %+v, want %d missing", got, want)
	}
}

// firstDay returns the oldest partition of orders.
func (h *harness) firstDay() partition {
	return testkit.Must(listPartitions(h.t.Context(), h.user, orders))(h.t)[0]
}

// lose removes rows from all replicas.
func (h *harness) lose(p partition, ids ...int64) {
	for _, s := range h.servers.all {
		for _, b := range s.store.all() {
			if b.id.Table != p.table || b.id.Partition != p.id {
				continue
			}

			testkit.Must(s.process.Load().CatchUpReplica(h.t.Context(), b.id))(h.t)
			b.mu.Lock()
			for _, id := range ids {
				delete(b.versions, id)
			}
			b.mu.Unlock()
		}
	}
}

func TestReader_CountsPlantedLossOnce(t *testing.T) {
	runDemo(t, func(t *testing.T, h *harness) {
		h.wantMissing(0)

		day := h.firstDay()
		lost := h.ledger.expected(day.lineage)[0]
		h.lose(day, lost.id)

		h.awaitReport(`demo.orders: found \d+ of \d+ rows`)
		time.Sleep(3 * checkInterval)
		h.wantMissing(1)
	})
}

// The writer reaches some of the lost rows before the reader does.
func TestWriter_DoesNotHideLoss(t *testing.T) {
	testkit.Slow(t)
	runDemo(t, func(t *testing.T, h *harness) {
		time.Sleep(3*checkInterval + checkInterval/10)
		table := testkit.Must(listPartitions(t.Context(), h.user, customers))(t)[0]
		var ids []int64
		for id := range int64(steadyRows) {
			ids = append(ids, id)
		}
		h.lose(table, ids...)

		// One write may have been in flight.
		time.Sleep(2 * checkInterval)
		if got := h.Counts().Missing; got < steadyRows-1 || got > steadyRows {
			t.Errorf("%d rows are missing, want %d", got, steadyRows)
		}
	})
}

func TestServers_RejectRowInWrongBucket(t *testing.T) {
	testkit.Slow(t)
	runDemo(t, func(t *testing.T, h *harness) {
		day := h.firstDay()
		l := testkit.Must(h.newLoad(t.Context(), orders, h.record))(t)
		r := h.ledger.newVersion(steadyRows + staleRows)

		route := testkit.Must(l.router.Route(t.Context(), columnsOf(day.partition, r.id)))(t)
		route.Bucket = (route.Bucket + 1) % route.Count
		if err := l.send(t.Context(), day, route, r); !errors.Is(err, catalog.ErrInvalidArgument) {
			t.Fatalf("the row was sent with the result %v", err)
		}

		h.ledger.acknowledge(day.lineage, r) // as a server without that check would
		time.Sleep(2 * checkInterval)
		h.wantMissing(1)
	})
}

// The rejections come from the servers, so they stop when the stale count happens to be right again.
func TestStaleWriter_IsOnlyRejectedWhileItsCountIsWrong(t *testing.T) {
	testkit.Slow(t)
	runDemo(t, func(t *testing.T, h *harness) {
		if n := h.Counts().Rejected; n != 0 {
			t.Errorf("%d routes were rejected before any rescale", n)
		}
		h.do(catalog.RescaleTable{Table: orders, Buckets: 8})
		h.awaitReport(`that partition has 8 buckets, so readers look for the row in bucket [4-7]\.`)

		h.do(catalog.RescaleTable{Table: orders, Buckets: oldCount})
		h.awaitReport("buckets 4 4 4 4 8 4;")
		time.Sleep(checkInterval)
		before := h.Counts()

		time.Sleep(2 * checkInterval)
		after := h.Counts()
		if before.Rejected == 0 || after.Rejected != before.Rejected || after.Written == before.Written {
			t.Errorf("counts went from %+v to %+v, want earlier rejections, and then only writes", before, after)
		}
		h.wantMissing(0)
	})
}

// The reader looks for the source's rows in the successor, which gets those of a trimmed log from the state.
func TestReader_FollowsReshard(t *testing.T) {
	testkit.Slow(t)
	runDemo(t, func(t *testing.T, h *harness) {
		time.Sleep(15 * time.Second)
		isTrimmed := func(b *bucket) bool { return b.Start() > 0 }
		if !slices.ContainsFunc(h.servers.all[0].store.all(), isTrimmed) {
			t.Fatal("no log was trimmed")
		}

		// Without writers, the successor can only have copied rows.
		h.stop()
		h.tasks.Wait()
		testkit.NoError(t, h.user.Reshard(t.Context(), catalog.ReshardTable{Table: customers, Buckets: 7}, nil))

		l := testkit.Must(h.newLoad(t.Context(), customers, h.record))(t)
		got := l.checkTable(t.Context()).text
		if want := "found 200 of 200 rows; buckets 7;"; !strings.HasPrefix(got, want) {
			t.Errorf("the reader reported %q, want %q", got, want)
		}
	})
}

// A partition that is created again under the same name has other rows, and none of them is missing.
func TestReader_DistinguishesPartitionsOfOneName(t *testing.T) {
	testkit.Slow(t)
	runDemo(t, func(t *testing.T, h *harness) {
		name := dayName(0)
		h.do(catalog.DropPartitions{Table: orders, Specs: []catalog.PartitionSpec{daySpec(name)}}, createDays(0, 1))
		time.Sleep(3 * checkInterval)

		for range 2 {
			h.do(catalog.Undrop{Table: orders, Partition: name, Replace: true})
			time.Sleep(3 * checkInterval)
		}
		h.wantMissing(0)
	})
}

// The reader can list a replacement before any server has rejected a route to the object that it replaces.
func TestLoad_FollowsReplacementThatReaderSeesFirst(t *testing.T) {
	testkit.Slow(t)
	dropDay := catalog.DropPartitions{Table: orders, Specs: []catalog.PartitionSpec{daySpec(dayName(0))}}
	createCustomers := catalog.CreateTable{
		Table: customers, PrimaryKey: []string{"id"},
		Columns: []catalog.NewColumn{{Name: "id", Type: "BIGINT"}, {Name: "version", Type: "BIGINT"}},
	}
	for table, replace := range map[string][]catalog.Command{
		orders:    {dropDay, createDays(0, 1)},
		customers: {catalog.DropTable{Table: customers}, createCustomers},
	} {
		t.Run(table, func(t *testing.T) {
			runDemo(t, func(t *testing.T, h *harness) {
				h.stop()
				h.tasks.Wait()
				l := testkit.Must(h.newLoad(t.Context(), table, h.record))(t)
				l.checkTable(t.Context())

				h.do(replace...)
				partitions := testkit.Must(l.refresh(t.Context()))(t)
				replacement := partitions[len(partitions)-1]
				testkit.AwaitState(t, "a write to the replacement", func() (bool, string) {
					err := l.overwrite(t.Context(), replacement, 0)
					return err == nil, fmt.Sprint(err)
				})
			})
		})
	}
}

// In these tables, the reader would look for a row in another bucket than the one that a writer has chosen.
func TestReader_CountsNoLossInTableWithOtherPlacement(t *testing.T) {
	testkit.Slow(t)
	columns := []catalog.NewColumn{{Name: "id", Type: "BIGINT"}, {Name: "version", Type: "BIGINT"}}
	buckets := catalog.Some[int32](oldCount)
	for name, table := range map[string]catalog.CreateTable{
		"no bucket key": {Table: customers, Columns: columns, Buckets: buckets},
		"other hash function": {
			Table: orders, Columns: columns, Buckets: buckets, PrimaryKey: []string{"id"},
			Properties: []catalog.Property{{Key: catalog.PropLakeFormat, Value: "iceberg"}},
		},
	} {
		t.Run(name, func(t *testing.T) {
			runDemo(t, func(t *testing.T, h *harness) {
				h.do(catalog.DropTable{Table: table.Table}, table)
				time.Sleep(5 * checkInterval)
				h.wantMissing(0)
				h.awaitReport(table.Table + ": .*the only bucket key")

				h.do(catalog.Undrop{Table: table.Table, Replace: true})
				h.awaitReport(table.Table + ": found [1-9]")
				h.wantMissing(0)
			})
		})
	}
}

// No table is listed during an outage. Afterward, one reader is always ahead of the other.
func TestLedger_ForgetsOnlyWhatItsTableNoLongerLists(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		l := newLedger()
		day := partition{lineage: lineage{partition: dayName(0), created: 1}}
		l.retain(orders, []partition{day})
		l.acknowledge(day.lineage, l.newVersion(7))

		time.Sleep(3 * gracePeriod)
		l.retain(customers, nil)
		if len(l.expected(day.lineage)) == 0 {
			t.Fatalf("a listing of %s removed the rows of %s", customers, orders)
		}

		l.retain(orders, nil)
		if rows := l.expected(day.lineage); len(rows) > 0 {
			t.Errorf("the ledger has the rows %v of a partition that is gone, want none", rows)
		}
	})
}

// The demo runs under random faults of the kinds that it suggests. It must keep writing, lose no row, and keep a limited
// number of buckets and records.
func TestDemo_SurvivesItsFaults(t *testing.T) {
	testkit.Slow(t)
	duration := testkit.QuickOrFull(30*time.Second, 3*time.Minute)
	if *soak > 0 {
		duration = *soak
	}
	seed := testkit.Seed(t)

	runDemo(t, func(t *testing.T, h *harness) {
		u := &user{harness: h, random: rand.New(rand.NewPCG(seed, 0))}
		faults := []func(){u.rescale, u.reshard, u.toggleTabletServer, u.crashLeader, u.dropAndUndrop}
		for start := time.Now(); time.Since(start) < duration; {
			for _, i := range u.random.Perm(len(faults)) {
				faults[i]()
				time.Sleep(time.Duration(u.random.Int64N(int64(2 * leaseTTL))))
			}

			before := h.Counts()
			testkit.AwaitState(t, "more writes", func() (bool, string) {
				now := h.Counts()
				return now.Written > before.Written+steadyRows, fmt.Sprintf("%+v", now)
			})
			h.wantMissing(0)
			h.checkMemory()
		}
		t.Logf("counts: %+v", h.Counts())
	})
}

// checkMemory checks that the running servers trim their logs.
func (h *harness) checkMemory() {
	h.t.Helper()
	const limit = 2*retainedRecords + 2*steadyRows // a reshard appends all rows at once
	for _, s := range h.servers.all {
		for _, b := range s.store.all() {
			if records := b.End() - b.Start(); records > limit {
				h.t.Fatalf("tablet server %d has %d records of %s, want at most %d", s.id, records, b.id, limit)
			}
		}
	}

	days, _, err := h.user.Partitions(h.t.Context(), orders)
	testkit.NoError(h.t, err)
	if len(days.Partitions) > retainedDays+1 { // the oldest is dropped after the next one is created
		h.t.Fatalf("%s has %d partitions, want at most %d", orders, len(days.Partitions), retainedDays+1)
	}
}

// user does what the demo suggests.
type user struct {
	*harness
	random *rand.Rand
}

func (u *user) count() int32 { return 2 + u.random.Int32N(11) }

func (u *user) rescale() { u.do(catalog.RescaleTable{Table: orders, Buckets: u.count()}) }

func (u *user) reshard() {
	ctx, cancel := context.WithTimeout(u.t.Context(), time.Minute)
	defer cancel()
	testkit.NoError(u.t, u.user.Reshard(ctx, catalog.ReshardTable{Table: customers, Buckets: u.count()}, nil))
}

func (u *user) toggleTabletServer() {
	if stopped := u.StoppedServers(); len(stopped) > 0 {
		testkit.NoError(u.t, u.RestartServer(u.t.Context(), stopped[0]))
		return
	}
	testkit.Must(u.StopServer(""))(u.t)
}

func (u *user) crashLeader() {
	leader := u.cluster.Leader()
	u.cluster.Kill(leader)
	time.Sleep(leaseTTL)
	u.cluster.Restart(leader)
}

func (u *user) dropAndUndrop() {
	table := []string{customers, orders}[u.random.IntN(2)]
	u.do(catalog.DropTable{Table: table})
	u.awaitReport(table + ": dropped")
	u.do(catalog.Undrop{Table: table})
	u.awaitReport(table + ": found [1-9]")
}
