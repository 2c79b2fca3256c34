// Package lifecycle simulates a year in the life of several tables, in virtual time. Tiering lags, rescales fail,
// and racks go down, while routers write rows. No key may be in two buckets, no partition may be dropped before the lake
// has its rows, and a lake must have its table's bucket count unless a rescale is pending.
package lifecycle

import (
	"context"
	"flag"
	"fmt"
	"math/rand/v2"
	"runtime/debug"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stavedb/stave"
	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/client"
	"github.com/stavedb/stave/internal/testing/testcluster"
	"github.com/stavedb/stave/internal/testing/testkit"
)

var (
	firstSeed = flag.Uint64("seed", 1, "the seed of the first year")
	numSeeds  = flag.Uint64("seeds", 1, "the number of years to simulate")
)

const (
	daysPerYear day = 366
	// quietDays follow the year. They have no new events, so that all work can finish.
	quietDays day = 10
	// maxDayLength limits the virtual time that a day takes after its skip. It is far above the timeouts of the pollers.
	maxDayLength = time.Hour
)

func TestMain(m *testing.M) {
	testkit.TempDirInMemory()
	debug.SetGCPercent(800) // the heap is small, so the default would spend a fifth of the time on collections
	m.Run()
}

func TestYear(t *testing.T) {
	testkit.Slow(t)
	for i := range *numSeeds {
		seed := *firstSeed + i
		t.Run(fmt.Sprint("seed=", seed), func(t *testing.T) {
			t.Parallel()
			synctest.Test(t, func(t *testing.T) {
				y := newYear(t, seed)
				y.createTables()
				y.planEvents()
				y.planTraffic()
				y.run()
			})
		})
	}
}

// year is one simulation. Only the test's goroutine uses it.
type year struct {
	t      *testing.T
	ctx    context.Context
	random *rand.Rand

	clock   *skippingClock
	cluster *testcluster.Cluster
	admin   *client.Client
	storage *storage
	volumes *volumes
	racks   []*rack
	// tables includes the one of the traffic, and rowTables does not.
	tables, rowTables []*table
	traffic           *traffic // nil outside of its season

	today  day
	agenda map[day][]func()
	// hasOutage is set while a rack is down.
	hasOutage bool
	seen      map[outcome]int
}

// newYear starts a cluster without tables.
func newYear(t *testing.T, seed uint64) *year {
	y := &year{
		t: t, ctx: t.Context(), random: rand.New(rand.NewPCG(seed, 0)),
		clock:   &skippingClock{origin: time.Now()},
		storage: &storage{t: t, claims: map[string]string{}, partitions: map[catalog.PartitionID]*storedPartition{}},
		volumes: &volumes{bytes: map[string]int64{}},
		agenda:  map[day][]func(){}, seen: map[outcome]int{},
	}

	// The other simulations cover consensus. Here, its heartbeats would only take time.
	y.cluster = testcluster.Start(t, testcluster.Options{Size: 1, Clock: y.clock}, func(cfg *stave.Config) {
		cfg.HeartbeatTimeout = 5 * time.Second
	})
	y.admin = y.cluster.Client()  // the embedded client would not survive a restart
	y.addRack(y.cluster.Client()) // only this rack can be isolated; a shared client is cheaper
	y.addRack(y.admin)
	y.addRack(y.admin)

	testkit.NoError(t, y.admin.CreateDatabase(y.ctx, "shop"))
	return y
}

func (y *year) createTables() {
	y.rowTables = []*table{
		{path: "shop.orders", hasPrimaryKey: true, retention: 5, grace: 2, lake: &lake{checksTokens: true}},
		{path: "shop.clicks", retention: 3, grace: 1, lake: &lake{}},
		{path: "shop.carts", hasPrimaryKey: true, retention: 2},
	}
	writers := []*client.Client{y.admin, y.cluster.Client()}
	for _, tb := range y.rowTables {
		y.createTable(tb)
		y.openRouters(tb, writers)
		y.tables = append(y.tables, tb)
	}
}

// planEvents spreads the events over the year.
func (y *year) planEvents() {
	orders := y.rowTables[0]
	clicks := y.rowTables[1]
	carts := y.rowTables[2]

	for _, tb := range y.rowTables {
		y.plan(3, 0, func() { y.addColumn(tb) })
		y.plan(2, 0, func() { y.backfill(tb) })
	}
	for _, tb := range []*table{orders, clicks} {
		y.plan(3, 0, func() { y.stallTiering(tb) })
		for _, rescale := range lakeRescales {
			y.plan(2, 0, func() { rescale(y, tb) })
		}
	}
	y.plan(8, 0, func() { y.rescale(carts) })
	y.plan(1, 30, func() { y.widenKey(carts) })
	y.plan(3, 0, func() { y.changeFactor(clicks) })
	y.plan(3, 0, func() { y.changeFactor(carts) })

	// At first, the orders have as many replicas as there are racks, so that an outage crowds the other racks.
	y.plan(4, 0, func() { y.failRack(y.isolateRack) })
	y.plan(4, 0, func() { y.failRack(y.stopRack) })
	y.plan(1, daysPerYear/2, func() {
		y.addRack(y.admin)
		y.seen[rackAdded]++
	})
}

// plan divides the rest of the year into n periods, and schedules an event on a random day of each.
func (y *year) plan(n, from day, event func()) {
	period := (daysPerYear - from) / n
	for i := range n {
		y.schedule(from+i*period+y.days(1, period), event)
	}
}

func (y *year) schedule(d day, event func()) { y.agenda[d] = append(y.agenda[d], event) }

// days returns a random number of days in an inclusive range.
func (y *year) days(low, high day) day { return low + day(y.random.IntN(int(high-low)+1)) }

func (y *year) isQuiet() bool { return y.today > daysPerYear }

func (y *year) oneIn(n int) bool { return y.random.IntN(n) == 0 }

func (y *year) run() {
	defer func() { y.t.Logf("stopped on day %d (%s) after %v", y.today, y.today, y.seen) }()

	for y.today < daysPerYear+quietDays && !y.t.Failed() {
		y.runDay(y.today + 1)
	}
	if y.t.Failed() {
		return
	}

	y.checkEnd()
	for _, o := range requiredOutcomes {
		if y.seen[o] == 0 {
			y.t.Errorf("the year had no %q", o)
		}
	}
}

func (y *year) runDay(d day) {
	// Heartbeats keep virtual time running, so synctest cannot detect a call that blocks forever.
	watchdog := time.AfterFunc(maxDayLength, func() {
		panic(fmt.Sprintf("%s: day %d has not ended after %s", y.t.Name(), d, maxDayLength))
	})
	defer watchdog.Stop()

	y.skipTo(d)
	settle()
	y.checkNewPartition()
	y.operate(y.check())
	y.writeRows() // before the events too, so that the routers have cached what the events change

	for _, event := range y.agenda[y.today] {
		event()
		y.check()
		y.writeRows()
	}

	for _, tb := range y.tables {
		y.tier(tb)
	}
	y.runTraffic()
}

// operate reacts to the health report as an operator does, who may take days to notice it.
func (y *year) operate(v *view) {
	isAttentive := y.isQuiet() || y.oneIn(4)
	if !isAttentive {
		return
	}

	for i, tb := range y.tables {
		if !v.tables[i].Table.PendingRescale.IsZero() {
			y.resolveRescale(tb)
		}
	}
	if len(v.violatedGoals()) > 0 {
		y.rebalance()
	}
}

// outcome is something that the simulation has observed.
type outcome string

const (
	oldCountWritten  outcome = "write to a partition with an older count"
	writeSealed      outcome = "write rejected by a seal"
	partitionDropped outcome = "partition dropped"
	partitionOverdue outcome = "partition kept for the lake"
	partitionRevived outcome = "partition unsealed"
	backfilled       outcome = "partition backfilled"
	expiryConfirmed  outcome = "lower retention confirmed"
	rescaled         outcome = "rescale"
	rescaleFailed    outcome = "lake write failed"
	rescaleCrashed   outcome = "rescale crashed"
	rescaleOvertaken outcome = "rescale overtaken"
	rescaleFinished  outcome = "rescale finished"
	rescaleCanceled  outcome = "rescale canceled"
	lakeDiffers      outcome = "lake differs while pending"
	lakeOverwritten  outcome = "late write applied"
	lakeFenced       outcome = "late write fenced"
	columnAdded      outcome = "column added"
	keyWidened       outcome = "key widened"
	factorChanged    outcome = "factor changed"
	rackIsolated     outcome = "rack isolated"
	rackStopped      outcome = "rack stopped"
	rackAdded        outcome = "rack added"
	rebalanced       outcome = "rebalance"
	goalsHold        outcome = "goals hold"

	sizeRescaled        outcome = "rescale for the target size"
	dipIgnored          outcome = "count kept despite a dip"
	spikeIgnored        outcome = "count kept despite a spike"
	emptyDaysIgnored    outcome = "count kept despite empty days"
	aheadIgnored        outcome = "count kept despite future partitions"
	unreportedIgnored   outcome = "count kept despite unreported sizes"
	silenceIgnored      outcome = "count kept despite silent servers"
	emptyReplicaIgnored outcome = "size kept despite an empty replica"
	sizesResent         outcome = "rescale by a new Raft leader"
	manualCountKept     outcome = "manual count kept, and then replaced"

	// Each of these is a part of the message that reports a violated goal.
	replicasViolated outcome = "than the replication factor"
	racksViolated    outcome = "more replicas in one rack"
	tableUneven      outcome = "spread unevenly"
	totalUneven      outcome = "more replicas in total"
)

// requiredOutcomes must occur in every year, or its checks would prove little.
var requiredOutcomes = []outcome{
	oldCountWritten, writeSealed, partitionDropped, partitionOverdue, partitionRevived, backfilled, expiryConfirmed,
	rescaled, rescaleFailed, rescaleCrashed, rescaleOvertaken, rescaleFinished, rescaleCanceled,
	lakeDiffers, lakeOverwritten, lakeFenced, columnAdded, keyWidened, factorChanged,
	rackIsolated, rackStopped, rackAdded, rebalanced, goalsHold, replicasViolated, racksViolated, tableUneven, totalUneven,
	sizeRescaled, dipIgnored, spikeIgnored, emptyDaysIgnored, aheadIgnored, unreportedIgnored, silenceIgnored,
	emptyReplicaIgnored, sizesResent, manualCountKept,
}
