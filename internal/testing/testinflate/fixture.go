package testinflate

import (
	"fmt"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/catalog/state"
	"github.com/stavedb/stave/catalog/znode"
	"github.com/stavedb/stave/internal/protocol/wire"
	"github.com/stavedb/stave/internal/syscmd"
)

// Names of the objects that Setup creates.
const (
	Database = "db"
	// WideTable is partitioned by column "p". It has the partitions "a" and "b", each with 4,096
	// buckets and a replication factor of 3.
	WideTable = "db.wide"
	// FlatTable is not partitioned. It has 4,096 buckets and a replication factor of 1.
	FlatTable = "db.flat"
	// LongTable is partitioned by column "p". It has 4,096 partitions with one bucket each.
	LongTable = "db.long"
	Key       = "key"
	// Principal is the principal that the Grant, Revoke and AddToken commands use. It has no
	// permissions after Setup.
	Principal = "operator"
	// Servers is the number of tablet servers that host replicas. Their IDs start at 1. One
	// additional server is registered but hosts no replicas.
	Servers = 3
)

// droppedPartition is a partition of LongTable that can be undropped after Setup.
const droppedPartition = "dropped"

// Setup returns the public commands that populate an empty catalog with the objects that Commands
// and Requests refer to. The resulting state uses about 3 MB of the quota.
func Setup() []catalog.Command {
	out := []catalog.Command{catalog.CreateDatabase{Name: Database}, catalog.PutKV{Key: Key, Value: []byte("v")}}
	for id := range catalog.ServerID(Servers) {
		out = append(out, Server(id+1))
	}
	return append(out,
		Table(WideTable, 4096, 3, "p"), catalog.CreatePartitions{Table: WideTable, Specs: specs("a", "b")},
		Table(FlatTable, 4096, 1),
		Table(LongTable, 1, 3, "p"), Partitions(LongTable, 0, 4096),
		catalog.CreatePartitions{Table: LongTable, Specs: specs(droppedPartition)},
		catalog.DropPartitions{Table: LongTable, Specs: specs(droppedPartition)},
		Server(Servers+1),
	)
}

// Server returns a command that registers a tablet server.
func Server(id catalog.ServerID) syscmd.RegisterServer {
	return syscmd.RegisterServer{
		ID: id, DirectoryID: fmt.Sprint("dir", id), Listeners: []string{"a:1", "b:1"}, TTL: syscmd.MaxServerTTL,
		Copies: true,
	}
}

// Table returns a command that creates a table with the columns "id" and "p".
func Table(path string, buckets int32, replication int, partitionKeys ...string) catalog.CreateTable {
	return catalog.CreateTable{
		Table: path, Columns: []catalog.NewColumn{{Name: "id", Type: "STRING"}, {Name: "p", Type: "STRING"}},
		PrimaryKey: []string{"id", "p"}, PartitionKeys: partitionKeys, Buckets: catalog.Some(buckets),
		Properties: []catalog.Property{{Key: catalog.PropReplication, Value: fmt.Sprint(replication)}},
	}
}

// Partitions returns a command that creates the given number of partitions on column "p". The
// partitions are numbered consecutively, starting at the given number.
func Partitions(table string, first, count int) catalog.CreatePartitions {
	c := catalog.CreatePartitions{Table: table}
	for i := range count {
		c.Specs = append(c.Specs, specs(fmt.Sprint("p", first+i))...)
	}
	return c
}

func specs(values ...string) (out []catalog.PartitionSpec) {
	for _, v := range values {
		out = append(out, catalog.PartitionSpec{{Key: "p", Value: v}})
	}
	return out
}

// Requests converts each command in Commands(s) to a request. The requests have no client
// reference.
func Requests(s *state.State) (out []wire.Request) {
	for _, cmd := range Commands(s) {
		req, err := wire.RequestFromCommand(cmd)
		if err != nil {
			panic(err)
		}
		out = append(out, req)
	}
	return out
}

// Commands returns at least one command for every command type in the Command message. The state s
// must be the result of applying Setup.
//
// Each command is valid on its own in that state, with seven exceptions: CancelWrite always fails,
// ReportSealed names a partition that is not sealed, ReportRollback names another cluster,
// CancelRebalance must follow StartRebalance, AddToken must follow Grant, ReportCopies is only valid
// if ReshardTable has been applied to s, and ReportLogs is only
// valid if all servers have registered again in s. List fields have two elements where that is
// valid, which Variants can extend into a series.
func Commands(s *state.State) []catalog.Command {
	type ids = []catalog.ServerID
	wide, _ := s.Table(WideTable)
	flat, _ := s.Table(FlatTable)
	long, _ := s.Table(LongTable)
	a, _ := s.Partition(wide.ID, "a")
	p0, _ := s.Partition(long.ID, "p0")

	// Every third bucket has the same leader, and every sixth has the same replica order.
	ref := func(b catalog.BucketID) catalog.BucketRef {
		return catalog.BucketRef{Table: wide.ID, Partition: catalog.Some(a.ID), Bucket: b}
	}
	bucket := a.Placement.Bucket(0)
	leader, _ := s.Server(bucket.Replicas[0])
	isr := func(b catalog.BucketID) syscmd.ISRChange {
		return syscmd.ISRChange{
			Bucket: ref(b), LeaderEpoch: bucket.LeaderEpoch, BucketEpoch: bucket.BucketEpoch,
			Coordinator: bucket.CoordinatorEpoch, ISR: ids{leader.ID},
			Added: []catalog.Lease{{ID: leader.ID, Incarnation: leader.Incarnation}},
		}
	}

	report := func(b catalog.BucketID) syscmd.LogReport {
		return syscmd.LogReport{
			Bucket: ref(b), LeaderEpoch: bucket.LeaderEpoch, End: 1, AssignmentEpoch: 1, Replicas: bucket.Replicas,
		}
	}
	snapshot := func(b catalog.BucketID) catalog.SnapshotCommit {
		return catalog.SnapshotCommit{
			Bucket: ref(b), LeaderEpoch: bucket.LeaderEpoch, Snapshot: catalog.BucketSnapshot{ID: 1, Location: "s3://b"},
		}
	}

	copied := func(b catalog.BucketID) syscmd.CopyReport {
		report := syscmd.CopyReport{Bucket: ref(b), LeaderEpoch: bucket.LeaderEpoch, Stage: catalog.CopyBehind, End: 1}
		if a.Reshard != nil {
			report.Successor = a.Reshard.Successor.V
		}
		return report
	}

	forgotten := func(successor catalog.PartitionID) catalog.Replacement {
		return catalog.Replacement{
			Source: ref(0).Object(), SourceCreation: catalog.Creation{Revision: a.CreateRevision, Time: a.CreateTime},
			Successor: catalog.ObjectRef{Table: wide.ID, Partition: catalog.Some(1<<20 + successor)},
			Replicas:  [][]catalog.ServerID{bucket.Replicas, bucket.Replicas},
		}
	}

	move := func(b catalog.BucketID) catalog.Move {
		return catalog.Move{
			Bucket: catalog.BucketRef{Table: flat.ID, Bucket: b}, From: flat.Placement.Bucket(int(b)).Replicas,
			To: ids{Servers + 1},
		}
	}

	offsets := func(id catalog.PartitionID) catalog.LakeOffsets {
		tiered := catalog.BucketOffset{Position: catalog.LogPosition{Offset: 1}}
		return catalog.LakeOffsets{Partition: catalog.Some(id), Buckets: []catalog.BucketOffset{tiered}}
	}
	imported := func(i uint64) syscmd.ImportTable {
		t := *long
		t.ID = catalog.TableID(1<<20 + i)
		t.Path = fmt.Sprint("db.imported", i)
		return syscmd.ImportTable{Table: t}
	}

	partition := func(i uint64) syscmd.ImportPartition {
		return syscmd.ImportPartition{
			Table: 1 << 20, ID: catalog.PartitionID(1<<20 + i), Name: fmt.Sprint("p", i), Buckets: 1,
		}
	}
	importedZnode := func(path string) syscmd.ImportedZnode {
		entry := znode.ACL{Permissions: znode.PermAll, Identity: znode.Anyone}
		return syscmd.ImportedZnode{Path: path, Data: []byte("v"), ACL: []znode.ACL{entry, entry}}
	}

	permission := catalog.Permission{Role: catalog.Operator, Database: catalog.AllDatabases}
	return []catalog.Command{
		catalog.SetLimits{Database: Database, Limits: catalog.Limits{Partitions: 100_000}},
		catalog.SetMemberSettings{Voters: catalog.Some[uint32](3)},
		catalog.CreateDatabase{Name: "new"},
		catalog.AlterDatabase{Name: Database, Comment: catalog.Some("c")},
		catalog.DropDatabase{Name: Database, Cascade: true},
		Table("db.new", 4, 3),
		catalog.AlterTable{
			Table: WideTable, AddColumns: []catalog.NewColumn{{Name: "x", Type: "INT"}, {Name: "y", Type: "INT"}},
		},
		catalog.AlterTable{Table: WideTable, Comment: catalog.Some("c")},
		catalog.RescaleTable{Table: LongTable, Buckets: 2},
		catalog.ReshardTable{Table: WideTable, Partition: specs("a")[0], Buckets: 2},
		syscmd.ReportCopies{
			Server: leader.ID, Incarnation: leader.Incarnation, Buckets: []syscmd.CopyReport{copied(0), copied(Servers)},
		},
		catalog.DropTable{Table: LongTable},
		catalog.Undrop{Table: LongTable, Partition: droppedPartition},
		catalog.Purge{Table: LongTable},
		catalog.CreatePartitions{Table: WideTable, Specs: specs("x")},
		catalog.CreatePartitions{Table: LongTable, Specs: specs("x", "y")},
		catalog.CreatePartitions{Table: LongTable, Specs: specs("z"), Buckets: 3},
		catalog.DropPartitions{Table: LongTable, IDs: []catalog.PartitionID{p0.ID, p0.ID + 1}, IfExists: true},
		syscmd.ImportBatch{
			Import:     catalog.ImportID{Revision: 1},
			Databases:  []catalog.Database{{Name: "x"}, {Name: "y"}},
			Tables:     []syscmd.ImportTable{imported(0), imported(1)},
			Partitions: []syscmd.ImportPartition{partition(0), partition(1)},
			KeyValues:  []syscmd.ImportKeyValue{{Key: "x", Version: 1}, {Key: "y", Version: 1}},
			IDCounters: []syscmd.ImportCounter{{Name: "x", Next: 1}, {Name: "y", Next: 1}},
		},
		Server(1),
		catalog.UnregisterServer{ID: Servers + 1},
		catalog.TagServer{IDs: ids{1, 2}, Tag: catalog.TemporaryOffline},
		syscmd.AssignPending{},
		syscmd.AdjustISR{
			Server: leader.ID, Incarnation: leader.Incarnation, Changes: []syscmd.ISRChange{isr(0), isr(Servers)},
		},
		catalog.ElectLeaders{Reason: catalog.ElectPreferred, Buckets: []catalog.BucketRef{ref(0), ref(Servers)}},
		catalog.ElectLeaders{
			Reason: catalog.ElectReplica, Buckets: []catalog.BucketRef{ref(0)}, Server: catalog.Some(bucket.Replicas[1]),
		},
		syscmd.ReportLogs{
			Server: leader.ID, Incarnation: leader.Incarnation, Logs: []syscmd.LogReport{report(0), report(2 * Servers)},
		},
		catalog.ElectLeaders{Reason: catalog.ElectControlledShutdown, Server: catalog.Some(leader.ID)},
		catalog.Reassign{
			Moves: []catalog.Move{{Bucket: ref(0), To: ids{Servers + 1}}, {Bucket: ref(1), To: ids{Servers + 1}}},
		},
		catalog.StartRebalance{ID: "plan", Moves: []catalog.Move{move(0), move(Servers)}},
		catalog.CancelRebalance{ID: "plan"},
		syscmd.AckDeletion{Server: leader.ID, Incarnation: leader.Incarnation, Objects: []syscmd.DeletionAck{
			{Table: long.ID, Partition: catalog.Some(p0.ID)}, {Table: long.ID, Partition: catalog.Some(p0.ID + 1)},
		}},
		syscmd.ReportDamage{
			Server: leader.ID, Incarnation: leader.Incarnation,
			Replicas: []syscmd.DamagedReplica{{Bucket: ref(4)}, {Bucket: ref(5)}},
		},
		syscmd.ReportSealed{
			Server: leader.ID, Incarnation: leader.Incarnation,
			Buckets: []syscmd.SealedEnd{{Bucket: ref(0), Seal: 1}, {Bucket: ref(Servers), Seal: 1}},
		},
		syscmd.ReportServer{Server: leader.ID, Incarnation: leader.Incarnation, Warnings: []string{"a", "b"}, Checkpoint: 1},
		syscmd.ReportUnassigned{
			Server: leader.ID, Incarnation: leader.Incarnation, Replicas: []catalog.BucketRef{{Table: 998}, {Table: 999}},
			Creations: []uint64{1, 2},
		},
		syscmd.ReportRemovals{
			Server: leader.ID, Incarnation: leader.Incarnation, Deleted: []catalog.ObjectRef{ref(0).Object(), {Table: 999}},
			Replaced: []catalog.Replacement{forgotten(0), forgotten(1)},
		},
		syscmd.AckFeed{Server: leader.ID, Incarnation: leader.Incarnation, Seen: s.Revision()},
		syscmd.ReportRollback{Server: leader.ID, ClusterID: "other", Seen: 1},
		syscmd.CancelWrite{},
		catalog.PutKV{Key: "new", Value: []byte("v")},
		catalog.DeleteKV{Key: Key},
		catalog.Txn{
			Compares: []catalog.Compare{{Key: "x", Exists: catalog.Some(false)}, {Key: "y", Exists: catalog.Some(false)}},
			Ops:      []catalog.Op{{Key: "x"}, {Key: "y"}},
		},
		catalog.AllocateIDs{Counter: "counter", Count: 1},
		catalog.CommitSnapshots{Server: leader.ID, Incarnation: leader.Incarnation, Snapshots: []catalog.SnapshotCommit{
			snapshot(0), snapshot(Servers),
		}},
		catalog.CommitLakeSnapshot{
			Table: LongTable, ID: 1, Offsets: []catalog.LakeOffsets{offsets(p0.ID), offsets(p0.ID + 1)},
		},
		catalog.Grant{Principal: Principal, Permission: permission},
		catalog.Revoke{Principal: Principal, TokenID: "0123456789ab"},
		catalog.AddToken{Principal: Principal, Hash: make([]byte, catalog.TokenHashBytes), TTL: 1000},
		syscmd.MirrorZnodes{
			Step: znode.StepWrite, Token: 1, Source: "source", Deletes: []string{"/a1"}, Closed: []catalog.ClientID{8},
			Sessions: []znode.ImportedSession{{ID: 7, TTL: 5000, PasswordHash: make([]byte, 32)}},
			Znodes:   []syscmd.ImportedZnode{importedZnode("/a0")},
		},
		syscmd.RepairZnodes{Ops: []znode.RepairOp{{
			Type: znode.Create, Path: "/repaired", Data: []byte("x"), ACL: []znode.ACL{{Permissions: 1, Identity: znode.Anyone}},
		}}},
	}
}
