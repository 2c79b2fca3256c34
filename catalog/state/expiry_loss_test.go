package state

import (
	"testing"

	"github.com/stavedb/stave/catalog"
)

// After a data loss, new rows reuse offsets that the lake has already passed.
func TestExpiry_LakeOffsetFromBeforeDataLoss(t *testing.T) {
	for name, c := range map[string]struct {
		loses       bool
		end, tiered catalog.LogOffset
		kept        bool
	}{
		"rows below the lake offset": {loses: true, end: 80, tiered: 100, kept: true},
		"tiered again":               {loses: true, end: 80, tiered: 80},
		"no rows":                    {loses: true, end: 0, tiered: 100},
		"no loss":                    {end: 80, tiered: 81},
	} {
		t.Run(name, func(t *testing.T) {
			h := syncedServers(t, 2)
			h.must(partitionedTable(minISRProperty(1),
				catalog.Property{Key: catalog.PropLakeEnabled, Value: "true"},
				catalog.Property{Key: catalog.PropLakeFormat, Value: "paimon"},
				catalog.Property{Key: catalog.PropAutoGrace, Value: "0"}))
			h.must(catalog.CreatePartitions{Table: "d.t", Specs: dt("p"), Assignment: [][]catalog.ServerID{{0, 1}}})
			ref := partitionRef(h, "p", 0)
			h.must(catalog.CommitLakeSnapshot{Table: "d.t", ID: 1, Offsets: []catalog.LakeOffsets{
				{Partition: ref.Partition, Buckets: []catalog.BucketOffset{{Offset: c.tiered}}},
			}})

			if c.loses {
				h.inSync(ref, 0)
				h.expireNow(0)
				h.must(catalog.ElectLeaders{
					Reason: catalog.ElectReplica, Buckets: []catalog.BucketRef{ref},
					Server: catalog.Some[catalog.ServerID](1), AcceptDataLoss: true,
				})
			}

			expire := ExpirePartitions{
				Table: ref.Table, Revision: h.table("d.t").Revision, Expired: []catalog.PartitionID{ref.Partition.V},
			}
			h.must(expire)
			b, _ := h.bucket(ref)
			end := catalog.SealedEnd{
				Bucket: ref, LeaderEpoch: b.LeaderEpoch, Seal: h.partition("d.t", "p").Seal(),
				End: catalog.LogPosition{Offset: c.end},
			}
			lease := h.incarnation(b.Leader)
			h.must(catalog.ReportSealed{Server: b.Leader, Incarnation: lease, Buckets: []catalog.SealedEnd{end}})
			h.must(expire)

			if kept := h.last.LakeBacklog(0).Untiered == 1; kept != c.kept {
				t.Errorf("kept = %t, want %t", kept, c.kept)
			}
		})
	}
}
