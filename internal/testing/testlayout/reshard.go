package testlayout

import (
	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/catalog/state"
	"github.com/stavedb/stave/internal/syscmd"
)

// After the reports of CopyReports, each source bucket ends at SourceEnd, and each bucket of the successor starts at
// SuccessorStart.
const (
	SourceEnd      catalog.LogOffset = 20
	SuccessorStart catalog.LogOffset = 9
)

// CopyReports returns the commands with which the leaders of a source end the current phase of its reshard: the first
// set seals the source, and the second one commits. It returns nil if the source is not being resharded.
func CopyReports(st *state.State, source catalog.ObjectRef) (commands []catalog.Command) {
	var reshard *catalog.Reshard
	if t, ok := st.TableByID(source.Table); ok {
		reshard = t.Reshard
	}
	if p, ok := st.PartitionByID(source.Partition.V); ok && source.Partition.Set {
		reshard = p.Reshard
	}
	if reshard == nil {
		return nil
	}

	stage := catalog.CopyCaughtUp
	if reshard.Seal != 0 {
		stage = catalog.CopyFinished
	}

	var ends []syscmd.SuccessorEnd
	for i := range reshard.SuccessorEnds {
		ends = append(ends, syscmd.SuccessorEnd{Bucket: reshard.Successor.V.Bucket(catalog.BucketID(i)), End: SuccessorStart})
	}

	for i := range reshard.Copies {
		ref := source.Bucket(catalog.BucketID(i))
		bucket, _, _ := st.Bucket(ref)
		leader, ok := st.Server(bucket.Leader)
		if !ok {
			continue
		}

		report := syscmd.CopyReport{
			Bucket: ref, LeaderEpoch: bucket.LeaderEpoch, Successor: reshard.Successor.V, Seal: reshard.Seal, Stage: stage,
			Part: catalog.CopyLog, Copied: SourceEnd, End: SourceEnd,
		}
		commands = append(commands, syscmd.ReportCopies{
			Server: leader.ID, Incarnation: leader.Incarnation, Buckets: []syscmd.CopyReport{report}, Ends: ends,
		})
		ends = nil
	}
	return commands
}

// AddCopyingServer registers a tablet server that can copy rows. Call it before creating what Reshard gets.
func (c *Catalog) AddCopyingServer() {
	c.t.Helper()
	c.Must(syscmd.RegisterServer{ID: 1, DirectoryID: "d", Listeners: []string{"h:1"}, TTL: 10_000, Copies: true})
}

// StartReshard starts to reshard a partition of d.t, or the table itself if dt is empty. It returns the source.
func (c *Catalog) StartReshard(dt string, buckets int32) catalog.ObjectRef {
	c.t.Helper()
	t, _ := c.State().Table("d.t")
	source := catalog.ObjectRef{Table: t.ID}
	command := catalog.ReshardTable{Table: t.Path, Buckets: buckets, KeysConfirmed: true}
	if p, ok := c.State().Partition(t.ID, dt); ok {
		source.Partition = catalog.Some(p.ID)
		command.Partition = catalog.PartitionSpec{{Key: "dt", Value: dt}}
	}

	c.Must(command)
	return source
}

// EndReshardPhase seals the source of a reshard, or commits the reshard if the source is sealed.
func (c *Catalog) EndReshardPhase(source catalog.ObjectRef) {
	c.t.Helper()
	for _, report := range CopyReports(c.State(), source) {
		c.Must(report)
	}
}

// Reshard starts and commits a reshard; see StartReshard.
func (c *Catalog) Reshard(dt string, buckets int32) {
	c.t.Helper()
	source := c.StartReshard(dt, buckets)
	c.EndReshardPhase(source)
	c.EndReshardPhase(source)
}

// RemovePartitionKey recreates d.t without partitions.
func (c *Catalog) RemovePartitionKey() {
	c.t.Helper()
	table := CreateTable(2)
	table.PartitionKeys = nil
	c.Must(catalog.DropTable{Table: table.Table})
	c.Must(table)
}
