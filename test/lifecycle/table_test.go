package lifecycle

import (
	"context"
	"errors"
	"fmt"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/client"
	"github.com/stavedb/stave/internal/testing/testkit"
	"github.com/stavedb/stave/routing"
	"github.com/stavedb/stave/tablet"
)

const (
	// numKeys is small, so that most keys are written several times to a partition.
	numKeys      = 8
	rowsPerRound = 12
	backfillDays = 15
)

// table is a table with daily partitions, and what the simulation expects of it.
type table struct {
	path             string
	hasPrimaryKey    bool
	retention, grace day
	lake             *lake // nil if the table is not tiered
	// routers are opened once, and outlive every change to the table.
	routers []*client.Router

	id           catalog.TableID
	buckets      int32
	factor       int
	hasWideKey   bool
	addedColumns int
	partitions   map[catalog.PartitionID]*partition
}

// isExpired reports whether a partition is older than the table's retention.
func (tb *table) isExpired(name string, today day) bool {
	return name < (today - tb.retention).String()
}

func (y *year) createTable(tb *table) {
	tb.buckets = y.otherCount(tb.buckets)
	tb.factor = 3
	tb.addedColumns = 0
	tb.partitions = map[catalog.PartitionID]*partition{}

	spec := client.TableSpec{
		Columns:       []catalog.NewColumn{{Name: "id", Type: "INT"}, {Name: "dt", Type: "STRING"}},
		PartitionKeys: []string{"dt"},
		BucketKeys:    []string{"id"},
		Buckets:       tb.buckets,
		Properties: map[string]string{
			catalog.PropAutoEnabled:   "true",
			catalog.PropAutoRetention: fmt.Sprint(int(tb.retention)),
			catalog.PropGracePeriod:   fmt.Sprintf("%dh", 24*tb.grace),
		},
	}
	if tb.hasWideKey {
		spec.Columns[0].Type = "BIGINT"
	}
	if tb.hasPrimaryKey {
		spec.PrimaryKey = []string{"id", "dt"}
	}
	if tb.lake != nil {
		spec.Properties[catalog.PropLakeEnabled] = "true"
		spec.Properties[catalog.PropLakeFormat] = "paimon"
		tb.lake.buckets = tb.buckets
	}

	testkit.NoError(y.t, y.admin.CreateTable(y.ctx, tb.path, spec))
	created, _, err := y.admin.Table(y.ctx, tb.path)
	testkit.NoError(y.t, err)
	tb.id = created.ID
	settle()
}

func (y *year) openRouters(tb *table, clients []*client.Client) {
	for _, c := range clients {
		router := testkit.Must(c.OpenRouter(y.ctx, tb.path))(y.t)
		y.t.Cleanup(func() { _ = router.Close() }) // it always returns nil
		tb.routers = append(tb.routers, router)
	}
}

// row identifies a row.
type row struct {
	table *table
	day   day
	key   int64
}

func (r row) String() string { return fmt.Sprintf("key %d of %s/%s", r.key, r.table.path, r.day) }

// values returns the row in the table's current schema.
func (r row) values() []routing.Value {
	values := []routing.Value{routing.Int(int32(r.key)), routing.String(r.day.String())}
	if r.table.hasWideKey {
		values[0] = routing.BigInt(r.key << 32)
	}
	for range r.table.addedColumns {
		values = append(values, routing.String("added"))
	}
	return values
}

// write sends a row with a random key through a random router.
func (y *year) write(tb *table, d day, opts ...client.RouteOption) error {
	r := row{table: tb, day: d, key: 1 + y.random.Int64N(numKeys)}
	router := tb.routers[y.random.IntN(len(tb.routers))]
	err := router.Do(y.ctx, r.values(), func(_ context.Context, route routing.Route) error {
		leader, _ := route.Leader()
		if err := y.storage.write(y.server(leader.Server), route.Request(), r); err != nil {
			return err
		}
		if route.Count != tb.buckets {
			y.seen[oldCountWritten]++
		}
		return nil
	}, opts...)
	if err != nil {
		return fmt.Errorf("write %s: %w", r, err)
	}
	return nil
}

// writeRows writes to all tables. Half of the rows are late, and sometimes one is too late.
func (y *year) writeRows() {
	for _, tb := range y.rowTables {
		for range rowsPerRound / 2 {
			testkit.NoError(y.t, y.write(tb, y.today))

			late := y.today - y.days(1, tb.retention)
			if tb.hasPartition(late) {
				testkit.NoError(y.t, y.write(tb, late))
			}
		}

		if y.oneIn(8) {
			y.writeExpired(tb)
		}
	}
}

func (y *year) writeExpired(tb *table) {
	err := y.write(tb, y.today-tb.retention-1)
	if errors.Is(err, tablet.ErrSealed) {
		y.seen[writeSealed]++
	} else if !errors.Is(err, catalog.ErrPartitionNotExists) {
		y.t.Fatalf("a write to an expired partition of %s returned %v", tb.path, err)
	}
}

func (tb *table) hasPartition(d day) bool {
	name := d.String()
	for _, p := range tb.partitions {
		if p.name == name {
			return true
		}
	}
	return false
}

func (y *year) addColumn(tb *table) {
	column := catalog.NewColumn{Name: fmt.Sprint("added", tb.addedColumns), Type: "STRING"}
	testkit.Must(y.admin.Do(y.ctx, catalog.AlterTable{Table: tb.path, AddColumns: []catalog.NewColumn{column}}))(y.t)
	tb.addedColumns++
	y.seen[columnAdded]++
}

// widenKey recreates a table with a BIGINT key, and with another bucket count.
func (y *year) widenKey(tb *table) {
	testkit.NoError(y.t, y.admin.DropTable(y.ctx, tb.path))
	tb.hasWideKey = true
	y.createTable(tb)
	y.seen[keyWidened]++
}

func (y *year) changeFactor(tb *table) {
	const maxFactor = 2 * serversPerRack // the number of servers that are left in an outage
	tb.factor = 1 + (tb.factor+y.random.IntN(maxFactor-1))%maxFactor
	testkit.Must(y.admin.Do(y.ctx, setProperty(tb, catalog.PropReplication, tb.factor)))(y.t)
	y.seen[factorChanged]++
}

func setProperty(tb *table, key string, value int) catalog.AlterTable {
	return catalog.AlterTable{Table: tb.path, Set: []catalog.Property{{Key: key, Value: fmt.Sprint(value)}}}
}

// backfill raises the retention for some days, and fills the partitions that this allows. Some of them are sealed, and
// the routers remember others from before they were dropped.
func (y *year) backfill(tb *table) {
	if tb.retention == backfillDays {
		y.schedule(y.today+1, func() { y.backfill(tb) })
		return
	}

	usual := tb.retention
	testkit.Must(y.admin.Do(y.ctx, setProperty(tb, catalog.PropAutoRetention, backfillDays)))(y.t)
	y.check() // the usual retention applies to the partitions that were dropped until now
	tb.retention = backfillDays
	settle()

	var rows [][]routing.Value
	for d := y.today - backfillDays; d < y.today; d++ {
		rows = append(rows, row{table: tb, day: d}.values())
		if !tb.hasPartition(d) {
			y.seen[backfilled]++
		}
	}
	_, errs := tb.routers[0].RouteAll(y.ctx, rows, client.CreatePartition())
	testkit.NoError(y.t, errors.Join(errs...))

	for d := y.today - backfillDays; d < y.today; d++ {
		for range rowsPerRound / 4 {
			testkit.NoError(y.t, y.write(tb, d, client.CreatePartition()))
		}
	}
	y.schedule(y.today+y.days(1, 3), func() { y.lowerRetention(tb, usual) })
}

// lowerRetention checks that the cluster says how many partitions a lower retention expires, and confirms that.
func (y *year) lowerRetention(tb *table, retention day) {
	lowered := *tb
	lowered.retention = retention
	var affected uint32
	for _, p := range tb.partitions {
		if lowered.isExpired(p.name, y.today) && !tb.isExpired(p.name, y.today) {
			affected++
		}
	}

	alter := setProperty(tb, catalog.PropAutoRetention, int(retention))
	if affected > 0 { // a table that was recreated since its backfill has no old partitions
		_, err := y.admin.Do(y.ctx, alter)
		rejection, ok := errors.AsType[*catalog.Error](err)
		if !ok || rejection.Reason != catalog.ReasonExpiryNotConfirmed || rejection.Size != uint64(affected) {
			y.t.Fatalf("expiring %d partitions of %s without confirmation returned %v", affected, tb.path, err)
		}
		y.seen[expiryConfirmed]++
	}

	alter.MaxExpired = affected
	testkit.Must(y.admin.Do(y.ctx, alter))(y.t)
	tb.retention = retention
	for _, p := range tb.partitions {
		p.updateExpiry(tb, y.today)
	}
	settle()
}
