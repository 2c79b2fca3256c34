package sizing_test

import (
	"fmt"
	"runtime"
	"slices"
	"testing"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/catalog/state"
	"github.com/stavedb/stave/internal/protocol/sizing"
	"github.com/stavedb/stave/internal/syscmd"
)

const (
	benchTable      = "db.t"
	benchPartitions = 1_000_000
	benchServers    = 6
)

// BenchmarkMillion measures what the sizes of a million partitions add to the live heap of their state, and the passes
// over them. A metrics scrape calls Totals, a health report calls Review, and GetTableSize calls both.
func BenchmarkMillion(b *testing.B) {
	const maxGrowthPercent = 10
	for _, buckets := range []int32{1, 4, 16} {
		b.Run(fmt.Sprint(buckets, "-buckets"), func(b *testing.B) {
			empty := liveHeap()
			st := millionPartitions(b, buckets)
			withState := liveHeap()
			sizes := recordAllSizes(b, st)
			withSizes := liveHeap()

			growthPercent := 100 * (withSizes - withState) / (withState - empty)
			if growthPercent > maxGrowthPercent {
				b.Errorf("the sizes add %.1f%% to the heap, want at most %d%%", growthPercent, maxGrowthPercent)
			}

			table, _ := st.Table(benchTable)
			b.Run("Totals", func(b *testing.B) {
				for b.Loop() {
					if totals := sizes.View(st).Totals(table); totals.KnownBuckets != benchPartitions*int64(buckets) {
						b.Fatalf("the totals are %+v, want all sizes", totals)
					}
				}
				b.ReportMetric((withState-empty)/1e6, "state-MB")
				b.ReportMetric((withSizes-withState)/1e6, "sizes-MB")
				b.ReportMetric(growthPercent, "growth-%")
			})
			b.Run("Review", func(b *testing.B) {
				b.ReportAllocs()
				for b.Loop() {
					sizes.View(st).Review(table, 0)
				}
			})
		})
	}
}

func liveHeap() float64 {
	runtime.GC()
	runtime.GC() // the first one leaves the contents of sync.Pools
	var stats runtime.MemStats
	runtime.ReadMemStats(&stats)
	return float64(stats.HeapAlloc)
}

// millionPartitions returns a state with one table, whose buckets have three replicas.
func millionPartitions(b *testing.B, buckets int32) *state.State {
	st := state.New()
	apply := func(cmd catalog.Command) {
		batch := st.Begin()
		if result, _ := batch.Apply(st.Revision()+1, state.Envelope{}, cmd); result.Err() != nil {
			b.Fatalf("%s: %v", cmd.Kind(), result.Err())
		}
		st = batch.Publish()
	}

	apply(catalog.SetLimits{Limits: catalog.Limits{Partitions: catalog.MaxLimits().Partitions, Bytes: 8 << 30}})
	apply(catalog.CreateDatabase{Name: "db"})
	for id := range catalog.ServerID(benchServers) {
		apply(syscmd.RegisterServer{ID: id, DirectoryID: fmt.Sprint("d", id), Listeners: []string{"h:1"}, TTL: 10_000})
	}
	apply(catalog.CreateTable{
		Table: benchTable, Columns: []catalog.NewColumn{{Name: "id", Type: "INT"}, {Name: "p", Type: "STRING"}},
		PartitionKeys: []string{"p"}, BucketKeys: []string{"id"}, Buckets: catalog.Some(buckets), ReplicationFactor: 3,
		Properties: []catalog.Property{{Key: catalog.PropTargetSize, Value: "1GiB"}},
	})

	const perCommand = 1000
	for first := 0; first < benchPartitions; first += perCommand {
		create := catalog.CreatePartitions{Table: benchTable}
		for i := range perCommand {
			create.Specs = append(create.Specs, catalog.PartitionSpec{{Key: "p", Value: fmt.Sprintf("v%09d", first+i)}})
		}
		apply(create)
	}
	return st
}

// recordAllSizes reports 1 GiB for every bucket, as the servers would.
func recordAllSizes(b *testing.B, st *state.State) *sizing.Sizes {
	table, _ := st.Table(benchTable)
	sizes := &sizing.Sizes{}
	for server := range st.Servers() {
		var led []sizing.BucketSize
		for p := range st.Partitions(table.ID, "") {
			object := catalog.ObjectRef{Table: table.ID, Partition: catalog.Some(p.ID)}
			for i := range p.Placement.Len() {
				if leader, epoch := p.Placement.Leader(i); leader == server.ID {
					bucket := object.Bucket(catalog.BucketID(i))
					led = append(led, sizing.BucketSize{Bucket: bucket, LeaderEpoch: epoch, Bytes: 1 << 30})
				}
			}
		}

		report := sizing.Report{Lease: catalog.Lease{ID: server.ID, Incarnation: server.Incarnation}}
		for batch := range slices.Chunk(led, syscmd.MaxReportedSizes) {
			report.Sequence++
			report.Buckets = batch
			if !sizes.Record(st, report) {
				b.Fatalf("report %d of server %d was rejected", report.Sequence, server.ID)
			}
		}
	}
	return sizes
}
