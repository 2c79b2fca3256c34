package sizing

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/catalog/state"
	"github.com/stavedb/stave/internal/syscmd"
)

const (
	mib  = 1 << 20
	path = "d.t"
)

var noon = time.Date(2027, time.March, 20, 12, 0, 0, 0, time.UTC)

// testCatalog is a state with three tablet servers and the table d.t, whose target is 1 MiB.
type testCatalog struct {
	t        *testing.T
	st       *state.State
	now      catalog.Millis
	sizes    Sizes
	sequence uint64
	records  []state.RecordPeriodSizes
}

// newTestCatalog creates the table with four buckets. The properties have the form "key=value".
func newTestCatalog(t *testing.T, partitionKeys []string, properties ...string) *testCatalog {
	c := &testCatalog{t: t, st: state.New(), now: catalog.Millis(noon.UnixMilli())}
	c.must(catalog.CreateDatabase{Name: "d"})
	for id := range catalog.ServerID(3) {
		c.register(id)
	}

	create := catalog.CreateTable{
		Table: path, Columns: []catalog.NewColumn{{Name: "id", Type: "INT"}}, BucketKeys: []string{"id"},
		PartitionKeys: partitionKeys, Buckets: catalog.Some[int32](4),
		Properties: propertiesOf(append(properties, catalog.PropTargetSize+"=1MiB")),
	}
	for _, key := range partitionKeys {
		create.Columns = append(create.Columns, catalog.NewColumn{Name: key, Type: "STRING"})
	}
	c.must(create)
	return c
}

func newDailyTable(t *testing.T, properties ...string) *testCatalog {
	return newTestCatalog(t, []string{"dt"}, append(properties, catalog.PropAutoEnabled+"=true")...)
}

func propertiesOf(texts []string) (list []catalog.Property) {
	for _, text := range texts {
		key, value, _ := strings.Cut(text, "=")
		list = append(list, catalog.Property{Key: key, Value: value})
	}
	return list
}

func (c *testCatalog) must(cmd catalog.Command) {
	c.t.Helper()
	tx := c.st.Begin()
	result, _ := tx.Apply(c.st.Revision()+1, state.Envelope{Wall: c.now}, cmd)
	c.st = tx.Publish()
	if err := result.Err(); err != nil {
		c.t.Fatalf("%s: %v", cmd.Kind(), err)
	}
}

func (c *testCatalog) register(id catalog.ServerID) {
	cmd := syscmd.RegisterServer{
		ID: id, DirectoryID: fmt.Sprint("dir", id), Listeners: []string{fmt.Sprint("h:", id+1)}, TTL: 10_000, Copies: true,
	}
	if old, ok := c.st.Server(id); ok {
		cmd.Previous = old.Incarnation
		cmd.Replaces = old.Incarnation
		cmd.Clean = true
	}
	c.must(cmd)
}

func (c *testCatalog) table() *catalog.Table {
	t, _ := c.st.Table(path)
	return t
}

// day returns the partition value of a day relative to today.
func day(offset int) string { return noon.AddDate(0, 0, offset).Format("20060102") }

// create creates a partition with the given values.
func (c *testCatalog) create(values ...string) catalog.ObjectRef {
	c.t.Helper()
	var spec catalog.PartitionSpec
	for i, value := range values {
		spec = append(spec, catalog.Property{Key: c.table().PartitionKeys[i], Value: value})
	}
	c.must(catalog.CreatePartitions{Table: path, Specs: []catalog.PartitionSpec{spec}})

	p, _ := c.st.Partition(c.table().ID, strings.Join(values, "$"))
	return catalog.ObjectRef{Table: p.Table, Partition: catalog.Some(p.ID)}
}

// reportOf returns the report that a bucket's leader sends.
func (c *testCatalog) reportOf(b catalog.BucketRef, bytes int64) Report {
	leader, epoch := c.st.Placement(b.Object()).Leader(int(b.Bucket))
	server, _ := c.st.Server(leader)
	c.sequence++
	return Report{
		Lease: catalog.Lease{ID: leader, Incarnation: server.Incarnation}, Sequence: c.sequence,
		Buckets: []BucketSize{{Bucket: b, LeaderEpoch: epoch, Bytes: bytes}},
	}
}

// report records the sizes of an object's first buckets.
func (c *testCatalog) report(o catalog.ObjectRef, sizes ...int64) {
	c.t.Helper()
	for i, bytes := range sizes {
		if !c.sizes.Record(c.st, c.reportOf(o.Bucket(catalog.BucketID(i)), bytes)) {
			c.t.Fatalf("the report of bucket %d of %s was rejected", i, o)
		}
	}
}

// fill spreads a size evenly over an object's buckets.
func (c *testCatalog) fill(o catalog.ObjectRef, bytes int64) {
	count := c.st.Placement(o).Len()
	c.report(o, slices.Repeat([]int64{bytes / int64(count)}, count)...)
}

// fillDays creates the partitions of consecutive days, with sizes in MiB. Those that are Unknown get no report.
func (c *testCatalog) fillDays(first int, sizes ...int64) {
	for i, size := range sizes {
		o := c.create(day(first + i))
		if size != Unknown {
			c.fill(o, size*mib)
		}
	}
}

func (c *testCatalog) view() *View { return c.sizes.View(c.st) }

// runLeader applies the commands that are due. Like the leader, it plans them all from one state.
func (c *testCatalog) runLeader() {
	c.t.Helper()
	record, mustRecord := c.view().RecordPeriods(c.table(), c.now)
	rescale, mustRescale := c.view().Rescale(c.table(), c.now)
	if mustRecord {
		c.must(record)
		c.records = append(c.records, record)
	}
	if mustRescale {
		c.must(rescale)
	}
}

// today returns the partition value of the current day.
func (c *testCatalog) today() string { return time.UnixMilli(int64(c.now)).UTC().Format("20060102") }

func (c *testCatalog) advance(d time.Duration) { c.now += catalog.Millis(d.Milliseconds()) }

// passDays fills the partitions of today and the following days, with sizes in MiB. The leader runs after each day.
func (c *testCatalog) passDays(sizes ...int64) (partitions []catalog.ObjectRef) {
	c.t.Helper()
	for _, size := range sizes {
		o := c.create(c.today())
		if size != Unknown {
			c.fill(o, size*mib)
		}
		partitions = append(partitions, o)

		c.advance(24 * time.Hour)
		c.runLeader()
	}
	return partitions
}

func (c *testCatalog) drop(o catalog.ObjectRef) {
	c.t.Helper()
	c.must(catalog.DropPartitions{Table: path, IDs: []catalog.PartitionID{o.Partition.V}})
}

// wantCount applies the commands that are due, and checks the table's count.
func (c *testCatalog) wantCount(want int32) {
	c.t.Helper()
	c.runLeader()
	if got := c.table().Buckets; got != want {
		c.t.Fatalf("the table has %d buckets, want %d; %+v", got, want, c.view().Review(c.table(), c.now))
	}
}

// reshard changes the count of a day's partition, and returns its successor.
func (c *testCatalog) reshard(offset int, buckets int32) catalog.ObjectRef {
	c.t.Helper()
	spec := catalog.PartitionSpec{{Key: "dt", Value: day(offset)}}
	c.must(catalog.ReshardTable{Table: path, Partition: spec, Buckets: buckets, KeysConfirmed: true})
	for _, stage := range []catalog.CopyStage{catalog.CopyCaughtUp, catalog.CopyFinished} {
		p, _ := c.st.Partition(c.table().ID, day(offset))
		source := object{table: c.table(), partition: p}.ref()
		for i := range p.Placement.Len() {
			leader, epoch := p.Placement.Leader(i)
			server, _ := c.st.Server(leader)
			c.must(syscmd.ReportCopies{Server: leader, Incarnation: server.Incarnation, Buckets: []syscmd.CopyReport{{
				Bucket: source.Bucket(catalog.BucketID(i)), LeaderEpoch: epoch, Successor: p.Reshard.Successor.V,
				Seal: p.Reshard.Seal, Stage: stage, Part: catalog.CopyLog,
			}}})
		}
	}

	p, _ := c.st.Partition(c.table().ID, day(offset))
	if p.Buckets != buckets {
		c.t.Fatalf("the partition has %d buckets after its reshard, want %d", p.Buckets, buckets)
	}
	return object{table: c.table(), partition: p}.ref()
}
