package state

import (
	"fmt"
	"math"
	"slices"
	"strings"
	"testing"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/catalog/internal/tablerules"
	"github.com/stavedb/stave/catalog/znode"
	"github.com/stavedb/stave/internal/syscmd"
)

// outcomeOf returns the result that a command would have, and leaves the history unchanged.
func (h *history) outcomeOf(cmd catalog.Command) catalog.Result {
	h.t.Helper()
	tx := h.last.Begin()
	res, event := tx.Apply(h.rev+1, h.env, cmd)
	hasEffect := event != nil || tx.View().hash != h.last.hash
	if res.Err() != nil && hasEffect && h.env.Client == 0 {
		h.t.Errorf("%s was rejected with %v but changed the state", cmd.Kind(), res.Err())
	}
	return res
}

// wantOutcome checks the code that a command would have, and leaves the history unchanged.
func (h *history) wantOutcome(what string, want catalog.Code, cmd catalog.Command) {
	h.t.Helper()
	if res := h.outcomeOf(cmd); res.Rejection.Code != want {
		h.t.Errorf("%s: %s = %v, want %v", what, cmd.Kind(), res.Err(), want)
	}
}

func propertyNamed(name string) catalog.Property { return catalog.Property{Key: name} }

func columnNamed(name string) catalog.NewColumn { return catalog.NewColumn{Name: name, Type: "INT"} }

func tableWith(edit func(*catalog.CreateTable)) catalog.Command {
	c := plainTable("d.new", 1)
	edit(&c)
	return c
}

func serverWith(edit func(*syscmd.RegisterServer)) catalog.Command {
	c := syscmd.RegisterServer{ID: 9, DirectoryID: "d", Listeners: []string{"h:1"}, TTL: 10_000}
	edit(&c)
	return c
}

func importedTableWith(edit func(*catalog.Table)) catalog.Command {
	return syscmd.ImportBatch{Import: importID, Tables: []syscmd.ImportTable{exportedTable(50, "d.new", 1, edit)}}
}

// limitsHistory returns a history with three servers, the table d.t with partition p, and an operator.
func limitsHistory(t *testing.T) (*history, catalog.BucketRef) {
	h, ref := replicated(t, 3, catalog.StorageSynced)
	h.must(catalog.Grant{Principal: "root", Permission: operatorPermission})
	return h, ref
}

func TestLimits_Strings(t *testing.T) {
	h, ref := limitsHistory(t)
	type command = catalog.Command
	next := catalog.Incarnation{Number: 2000}
	hash := make([]byte, catalog.TokenHashBytes)
	cases := map[string]struct {
		limit int
		cmd   func(s string) command
	}{
		"leader": {maxNameBytes, func(s string) command { return NewTerm{Term: 9, Leader: s} }},
		"initial operator": {maxNameBytes, func(s string) command {
			return ActivateIncarnation{Incarnation: next, Operators: []string{s}}
		}},
		"node ID":      {maxNameBytes, func(s string) command { return AnnounceMember{NodeID: s, Level: 1} }},
		"member build": {maxNameBytes, func(s string) command { return AnnounceMember{NodeID: "n", Level: 1, Build: s} }},
		"client name":  {maxNameBytes, func(s string) command { return syscmd.RegisterClient{Name: s} }},
		"counter":      {maxNameBytes, func(s string) command { return catalog.AllocateIDs{Counter: s, Count: 1} }},
		"principal": {maxNameBytes, func(s string) command {
			return catalog.Grant{Principal: s, Permission: operatorPermission}
		}},
		"granted prefix": {catalog.MaxGrantedPrefixBytes, func(s string) command {
			return catalog.Grant{Principal: "job", Permission: catalog.KeyPermission(catalog.Reader, s)}
		}},
		"revoked principal": {maxNameBytes, func(s string) command { return catalog.Revoke{Principal: s} }},

		"database comment": {maxComment, func(s string) command { return catalog.CreateDatabase{Name: "n", Comment: s} }},
		"altered database comment": {maxComment, func(s string) command {
			return catalog.AlterDatabase{Name: "d", Comment: catalog.Some(s)}
		}},
		"property key": {maxNameBytes, func(s string) command {
			return catalog.CreateDatabase{Name: "n", Properties: []catalog.Property{{Key: s}}}
		}},
		"property value": {tablerules.MaxPropertyBytes, func(s string) command {
			return catalog.AlterDatabase{Name: "d", Set: []catalog.Property{{Key: "k", Value: s}}}
		}},
		"table comment": {maxComment, func(s string) command {
			return tableWith(func(c *catalog.CreateTable) { c.Comment = s })
		}},
		"altered table comment": {maxComment, func(s string) command {
			return catalog.AlterTable{Table: "d.t", Comment: catalog.Some(s)}
		}},
		"custom property": {maxNameBytes, func(s string) command {
			return tableWith(func(c *catalog.CreateTable) { c.CustomProperties = []catalog.Property{{Key: s}} })
		}},
		"column name": {maxNameBytes, func(s string) command {
			return catalog.AlterTable{Table: "d.t", AddColumns: []catalog.NewColumn{columnNamed(s)}}
		}},
		"column comment": {maxComment, func(s string) command {
			return tableWith(func(c *catalog.CreateTable) { c.Columns[0].Comment = s })
		}},

		"key":         {catalog.MaxKeyBytes, func(s string) command { return catalog.PutKV{Key: s} }},
		"deleted key": {catalog.MaxKeyBytes, func(s string) command { return catalog.DeleteKV{Key: s, IfExists: true} }},
		"key in a transaction": {catalog.MaxKeyBytes, func(s string) command {
			return catalog.Txn{Ops: []catalog.Op{{Key: s}}}
		}},
		"compared key": {catalog.MaxKeyBytes, func(s string) command {
			return catalog.Txn{Compares: []catalog.Compare{{Key: s, Exists: catalog.Some(false)}}}
		}},

		"rack": {maxNameBytes, func(s string) command { return serverWith(func(c *syscmd.RegisterServer) { c.Rack = s }) }},
		"directory ID": {maxNameBytes, func(s string) command {
			return serverWith(func(c *syscmd.RegisterServer) { c.DirectoryID = s })
		}},
		"listener": {maxNameBytes - len(":1"), func(s string) command {
			return serverWith(func(c *syscmd.RegisterServer) { c.Listeners[0] = s + ":1" })
		}},
		"warning": {syscmd.MaxWarningBytes, func(s string) command {
			return syscmd.ReportServer{Incarnation: h.incarnation(0), Warnings: []string{s}}
		}},
		"snapshot location": {maxLocationBytes, func(s string) command {
			return h.commit(h.partition("d.t", "p"), 0, catalog.BucketSnapshot{ID: 1, Location: s})
		}},
		"rebalance ID": {maxNameBytes, func(s string) command {
			return catalog.StartRebalance{ID: s, Moves: []catalog.Move{{Bucket: ref, From: ids(0, 1, 2), To: ids(2, 1, 0)}}}
		}},

		"imported database comment": {maxComment, func(s string) command {
			return syscmd.ImportBatch{Import: importID, Databases: []catalog.Database{{Name: "n", Comment: s}}}
		}},
		"imported database property": {maxNameBytes, func(s string) command {
			database := catalog.Database{Name: "n", Properties: []catalog.Property{{Key: s}}}
			return syscmd.ImportBatch{Import: importID, Databases: []catalog.Database{database}}
		}},
		"imported table comment": {maxComment, func(s string) command {
			return importedTableWith(func(t *catalog.Table) { t.Comment = s })
		}},
		"imported column comment": {maxComment, func(s string) command {
			return importedTableWith(func(t *catalog.Table) { t.Schemas[0].Columns[0].Comment = s })
		}},
		"imported custom property": {maxNameBytes, func(s string) command {
			return importedTableWith(func(t *catalog.Table) { t.CustomProperties = []catalog.Property{{Key: s}} })
		}},
		"imported key": {catalog.MaxKeyBytes, func(s string) command {
			return syscmd.ImportBatch{Import: importID, KeyValues: []syscmd.ImportKeyValue{{Key: s, Version: 1}}}
		}},
		"imported counter": {maxNameBytes, func(s string) command {
			return syscmd.ImportBatch{Import: importID, IDCounters: []syscmd.ImportCounter{{Name: s}}}
		}},

		"session name": {maxNameBytes, func(s string) command {
			return AttachSession{PasswordHash: passwordHash, TTL: 10_000, Name: s}
		}},
		"session account": {maxAccountBytes, func(s string) command {
			return AttachSession{PasswordHash: passwordHash, TTL: 10_000, Account: s}
		}},
		"ZooKeeper source": {maxSourceBytes, func(s string) command {
			return syscmd.MirrorZnodes{Step: znode.StepClaim, Source: s}
		}},
	}
	for name, c := range cases {
		h.wantOutcome(name+" at the limit", catalog.Done, c.cmd(strings.Repeat("x", c.limit)))
		h.wantOutcome(name+" above the limit", catalog.ErrTooLarge, c.cmd(strings.Repeat("x", c.limit+1)))
		h.wantOutcome(name+" that is not UTF-8", catalog.ErrInvalidArgument, c.cmd("\xff"))
	}

	long := strings.Repeat("x", maxNameBytes+1)
	h.wantOutcome("token's principal", catalog.ErrTooLarge, catalog.AddToken{Principal: long, Hash: hash, TTL: 1})
	newHistory(t).wantOutcome("cluster ID", catalog.ErrTooLarge, ActivateIncarnation{ClusterID: long, Incarnation: next})
}

func TestLimits_Ranges(t *testing.T) {
	h, ref := limitsHistory(t)
	h.must(catalog.AlterDatabase{Name: "d", Set: []catalog.Property{{Key: "existing"}}})
	type command = catalog.Command
	const (
		invalid  = catalog.ErrInvalidArgument
		tooLarge = catalog.ErrTooLarge
		// unchecked marks a range whose low end is not a limit.
		unchecked = catalog.Done
	)
	lease := h.incarnation(0)
	table := h.table("d.t")
	highest := catalog.MaxLimits()
	same := func(name string) string { return name }
	property := func(key string, n int64) command {
		return tableWith(func(c *catalog.CreateTable) { c.Properties = []catalog.Property{{Key: key, Value: itoa(n)}} })
	}
	report := func(l syscmd.LogReport) command {
		l.Bucket = ref
		return syscmd.ReportLogs{Incarnation: lease, Logs: []syscmd.LogReport{l}}
	}

	cases := map[string]struct {
		low, high    int64
		below, above catalog.Code
		cmd          func(n int64) command
	}{
		"initial operators": {0, maxInitialOperators, unchecked, tooLarge, func(n int64) command {
			return ActivateIncarnation{Incarnation: catalog.Incarnation{Number: 2000}, Operators: numbered(int(n), same)}
		}},
		"voters": {1, maxVoters, unchecked, tooLarge, func(n int64) command {
			return catalog.SetMemberSettings{Voters: catalog.Some(uint32(n))}
		}},
		"removal delay": {int64(catalog.MinRemoveAfter), int64(maxRemoveAfter), invalid, invalid, func(n int64) command {
			return catalog.SetMemberSettings{RemoveAfter: catalog.Some(catalog.Millis(n))}
		}},
		"quota": {1, int64(highest.Bytes), unchecked, tooLarge, func(n int64) command {
			return catalog.SetLimits{Limits: catalog.Limits{Bytes: uint64(n)}}
		}},
		"znode quota": {1, 999, unchecked, invalid, func(n int64) command {
			return catalog.SetLimits{Limits: catalog.Limits{Bytes: 1000, ZnodeBytes: uint64(n)}}
		}},
		"partition limit": {1, int64(highest.Partitions), unchecked, tooLarge, func(n int64) command {
			return catalog.SetLimits{Limits: catalog.Limits{Partitions: uint32(n)}}
		}},
		"token TTL": {1, int64(catalog.MaxTokenTTL), invalid, invalid, func(n int64) command {
			return catalog.AddToken{Principal: "root", Hash: make([]byte, catalog.TokenHashBytes), TTL: catalog.Millis(n)}
		}},
		"role": {int64(catalog.Reader), int64(catalog.Operator), invalid, invalid, func(n int64) command {
			permission := catalog.Permission{Role: catalog.Role(n), Database: catalog.AllDatabases}
			return catalog.Grant{Principal: "new", Permission: permission}
		}},
		"client TTL": {int64(catalog.MinClientTTL), int64(catalog.ClientTTL), invalid, invalid, func(n int64) command {
			return syscmd.RegisterClient{TTL: catalog.Millis(n)}
		}},
		"allocated IDs": {1, maxAllocate, invalid, invalid, func(n int64) command {
			return catalog.AllocateIDs{Counter: "c", Count: uint64(n)}
		}},
		"value": {0, catalog.MaxValueBytes, unchecked, tooLarge, func(n int64) command {
			return catalog.Txn{Ops: []catalog.Op{{Key: "k", Value: make([]byte, n)}}}
		}},

		"properties": {0, tablerules.MaxProperties, unchecked, tooLarge, func(n int64) command {
			return catalog.CreateDatabase{Name: "n", Properties: numbered(int(n), propertyNamed)}
		}},
		"added properties": {0, tablerules.MaxProperties - 1, unchecked, tooLarge, func(n int64) command {
			return catalog.AlterDatabase{Name: "d", Set: numbered(int(n), propertyNamed)}
		}},
		"reset properties": {0, tablerules.MaxProperties, unchecked, tooLarge, func(n int64) command {
			return catalog.AlterTable{Table: "d.t", Reset: numbered(int(n), same)}
		}},
		"reset properties of both kinds": {0, tablerules.MaxProperties, unchecked, tooLarge, func(n int64) command {
			own := slices.Repeat([]string{tablerules.PropLogTTL}, int(n))
			return catalog.AlterTable{Table: "d.t", Reset: append(own, numbered(tablerules.MaxProperties, same)...)}
		}},
		"columns": {1, tablerules.MaxColumns, catalog.ErrInvalidTable, tooLarge, func(n int64) command {
			return catalog.CreateTable{Table: "d.new", Columns: numbered(int(n), columnNamed)}
		}},
		"added columns": {0, tablerules.MaxColumns - 2, unchecked, tooLarge, func(n int64) command {
			return catalog.AlterTable{Table: "d.t", AddColumns: numbered(int(n), columnNamed)}
		}},
		"retained snapshots": {
			1,
			tablerules.MaxSnapshots,
			catalog.ErrInvalidConfig,
			catalog.ErrInvalidConfig,
			func(n int64) command {
				return property(tablerules.PropSnapshots, n)
			},
		},
		"days of a duration": {
			0, math.MaxInt64 / (24 * 60 * 60), catalog.ErrInvalidConfig, catalog.ErrInvalidConfig,
			func(n int64) command {
				ttl := catalog.Property{Key: tablerules.PropLogTTL, Value: fmt.Sprint(n, "d")}
				return catalog.AlterTable{Table: "d.t", Set: []catalog.Property{ttl}}
			},
		},
		"local log TTL": {
			0,
			tablerules.DefaultLogTTL.Milliseconds(),
			unchecked,
			catalog.ErrInvalidConfig,
			func(n int64) command {
				return property(tablerules.PropLogLocalTTL, n)
			},
		},
		"dropped partitions": {1, maxSpecs, invalid, invalid, func(n int64) command {
			return catalog.DropPartitions{Table: "d.t", IDs: slices.Repeat([]catalog.PartitionID{99}, int(n)), IfExists: true}
		}},
		"created partitions": {1, maxSpecs, invalid, invalid, func(n int64) command {
			return catalog.CreatePartitions{Table: "d.t", Specs: slices.Repeat(dt("p"), int(n)), IfNotExists: true}
		}},
		"expired partitions": {0, maxSpecs, unchecked, invalid, func(n int64) command {
			missing := slices.Repeat([]catalog.PartitionID{99}, int(n))
			return ExpirePartitions{Table: table.ID, Revision: table.Revision, Expired: missing}
		}},

		"server TTL": {int64(minServerTTL), int64(syscmd.MaxServerTTL), invalid, invalid, func(n int64) command {
			return serverWith(func(c *syscmd.RegisterServer) { c.TTL = catalog.Millis(n) })
		}},
		"listeners": {1, maxListeners, invalid, invalid, func(n int64) command {
			return serverWith(func(c *syscmd.RegisterServer) { c.Listeners = slices.Repeat(c.Listeners, int(n)) })
		}},
		"port": {1, math.MaxUint16, invalid, invalid, func(n int64) command {
			return serverWith(func(c *syscmd.RegisterServer) { c.Listeners[0] = "h:" + itoa(n) })
		}},
		"tagged servers": {1, maxTagged, invalid, invalid, func(n int64) command {
			return catalog.TagServer{IDs: make([]catalog.ServerID, n), Tag: catalog.TemporaryOffline}
		}},
		"warnings": {0, syscmd.MaxWarnings, unchecked, invalid, func(n int64) command {
			return syscmd.ReportServer{Incarnation: lease, Warnings: make([]string, n)}
		}},
		"unassigned replicas": {0, catalog.MaxBucketChanges, unchecked, invalid, func(n int64) command {
			return syscmd.ReportUnassigned{Incarnation: lease, Replicas: make([]catalog.BucketRef, n)}
		}},
		"log reports": {1, catalog.MaxBucketChanges, invalid, invalid, func(n int64) command {
			return syscmd.ReportLogs{Incarnation: lease, Logs: make([]syscmd.LogReport, n)}
		}},
		"damaged replicas": {1, catalog.MaxBucketChanges, invalid, invalid, func(n int64) command {
			return syscmd.ReportDamage{Incarnation: lease, Replicas: make([]syscmd.DamagedReplica, n)}
		}},
		"sealed buckets": {1, catalog.MaxBucketChanges, invalid, invalid, func(n int64) command {
			return syscmd.ReportSealed{Incarnation: lease, Buckets: slices.Repeat([]syscmd.SealedEnd{{Seal: 1}}, int(n))}
		}},
		"sealed epoch": {-1, -1, invalid, unchecked, func(n int64) command {
			end := syscmd.SealedEnd{Seal: 1, End: catalog.LogPosition{Epoch: catalog.LeaderEpoch(n)}}
			return syscmd.ReportSealed{Incarnation: lease, Buckets: []syscmd.SealedEnd{end}}
		}},
		"sealed end": {0, 0, invalid, unchecked, func(n int64) command {
			end := syscmd.SealedEnd{Seal: 1, End: catalog.LogPosition{Offset: catalog.LogOffset(n)}}
			return syscmd.ReportSealed{Incarnation: lease, Buckets: []syscmd.SealedEnd{end}}
		}},
		"reported replicas": {1, 2 * tablerules.MaxReplication, invalid, invalid, func(n int64) command {
			l := syscmd.LogReport{AssignmentEpoch: 1}
			for id := range catalog.ServerID(n) {
				l.Replicas = append(l.Replicas, id)
			}
			return report(l)
		}},
		"reported epoch": {-1, -1, invalid, unchecked, func(n int64) command {
			return report(syscmd.LogReport{LastEpoch: catalog.LeaderEpoch(n)})
		}},
		"reported end": {0, 0, invalid, unchecked, func(n int64) command {
			return report(syscmd.LogReport{End: catalog.LogOffset(n)})
		}},
		"ISR changes": {1, catalog.MaxBucketChanges, invalid, invalid, func(n int64) command {
			return syscmd.AdjustISR{Incarnation: lease, Changes: make([]syscmd.ISRChange, n)}
		}},
		"elections": {1, catalog.MaxBucketChanges, invalid, invalid, func(n int64) command {
			return catalog.ElectLeaders{Buckets: make([]catalog.BucketRef, n)}
		}},
		"election reason": {0, int64(catalog.ElectReplica), unchecked, invalid, func(n int64) command {
			c := catalog.ElectLeaders{Reason: catalog.ElectionReason(n), Buckets: []catalog.BucketRef{ref}}
			if c.Reason == catalog.ElectReplica {
				c.Server = catalog.Some[catalog.ServerID](0)
			}
			return c
		}},
		"moves in flight": {0, catalog.MaxInFlight, unchecked, invalid, func(n int64) command {
			move := catalog.Move{Bucket: ref, From: ids(0, 1, 2), To: ids(2, 1, 0)}
			return catalog.StartRebalance{ID: "r", Moves: []catalog.Move{move}, InFlight: uint32(n)}
		}},
		"zxid of imported znodes": {0, maxImportedID, invalid, invalid, func(n int64) command {
			return syscmd.MirrorZnodes{Step: znode.StepClaim, Zxid: znode.Zxid(n)}
		}},
		"snapshots": {1, catalog.MaxBucketChanges, invalid, invalid, func(n int64) command {
			return catalog.CommitSnapshots{Incarnation: lease, Snapshots: make([]catalog.SnapshotCommit, n)}
		}},
		"acknowledged deletions": {1, 16 * catalog.MaxBucketChanges, invalid, invalid, func(n int64) command {
			return syscmd.AckDeletion{Incarnation: lease, Objects: make([]syscmd.DeletionAck, n)}
		}},

		"imported rows": {0, syscmd.MaxImportRows, unchecked, tooLarge, func(n int64) command {
			counters := slices.Repeat([]syscmd.ImportCounter{{Name: "c"}}, int(n))
			return syscmd.ImportBatch{Import: importID, IDCounters: counters}
		}},
		"skipped rows": {0, maxImportedID, unchecked, tooLarge, func(n int64) command {
			return syscmd.ImportBatch{Import: importID, Skip: uint64(n)}
		}},
		"imported version": {1, maxImportedID, invalid, invalid, func(n int64) command {
			return syscmd.ImportBatch{Import: importID, KeyValues: []syscmd.ImportKeyValue{{Key: "k", Version: uint64(n)}}}
		}},
		"imported value": {0, catalog.MaxValueBytes, unchecked, tooLarge, func(n int64) command {
			row := syscmd.ImportKeyValue{Key: "k", Value: make([]byte, n), Version: 1}
			return syscmd.ImportBatch{Import: importID, KeyValues: []syscmd.ImportKeyValue{row}}
		}},
		"imported table counter": {0, maxImportedID, unchecked, tooLarge, func(n int64) command {
			counters := syscmd.ImportCounters{NextTable: catalog.TableID(n)}
			return syscmd.ImportBatch{Import: importID, Counters: catalog.Some(counters)}
		}},
		"imported partition counter": {0, maxImportedID, unchecked, tooLarge, func(n int64) command {
			counters := syscmd.ImportCounters{NextPartition: catalog.PartitionID(n)}
			return syscmd.ImportBatch{Import: importID, Counters: catalog.Some(counters)}
		}},
		"imported table ID": {1, maxImportedID, catalog.ErrTableAlreadyExist, tooLarge, func(n int64) command {
			return importedTableWith(func(t *catalog.Table) { t.ID = catalog.TableID(n) })
		}},
		"imported column counter": {
			2,
			maxImportedColumn,
			catalog.ErrInvalidTable,
			catalog.ErrInvalidTable,
			func(n int64) command {
				return importedTableWith(func(t *catalog.Table) { t.NextColumn = catalog.ColumnID(n) })
			},
		},
		"imported rescale token": {0, maxImportedID, unchecked, tooLarge, func(n int64) command {
			return importedTableWith(func(t *catalog.Table) { t.LastRescaleToken = catalog.Revision(n) })
		}},

		"imported zxid": {0, maxImportedID, invalid, invalid, func(n int64) command {
			return syscmd.MirrorZnodes{Step: znode.StepClaim, Zxid: znode.Zxid(n)}
		}},
		"znode repairs": {0, syscmd.MaxImportZnodes, unchecked, tooLarge, func(n int64) command {
			check := znode.RepairOp{Type: znode.Check, Path: "/"}
			return syscmd.RepairZnodes{Ops: slices.Repeat([]znode.RepairOp{check}, int(n))}
		}},
		"chosen session ID": {int64(MinChosenSession), math.MaxInt64, invalid, invalid, func(n int64) command {
			return AttachSession{PasswordHash: passwordHash, TTL: 10_000, ChosenID: catalog.ClientID(n)}
		}},
	}
	for name, c := range cases {
		h.wantOutcome(name+" at the minimum", catalog.Done, c.cmd(c.low))
		h.wantOutcome(name+" at the maximum", catalog.Done, c.cmd(c.high))
		h.wantOutcome(name+" above the maximum", c.above, c.cmd(c.high+1))
		if c.below != unchecked {
			h.wantOutcome(name+" below the minimum", c.below, c.cmd(c.low-1))
		}
	}
}

func TestLimits_TabletServerCommandsNeedCurrentLease(t *testing.T) {
	h, ref := replicated(t, 3, catalog.StorageSynced)
	h.expire(2)
	callers := map[catalog.Lease]catalog.Code{
		{ID: 0, Incarnation: h.incarnation(0)}:     catalog.Done,
		{ID: 0, Incarnation: h.incarnation(0) - 1}: catalog.ErrFenced,
		{ID: 2, Incarnation: h.incarnation(2)}:     catalog.ErrSessionExpired,
		{ID: 2, Incarnation: h.incarnation(2) - 1}: catalog.ErrFenced,
		{ID: 9, Incarnation: 1}:                    catalog.ErrSessionExpired,
	}
	for l, want := range callers {
		for _, cmd := range []catalog.Command{
			syscmd.AdjustISR{Server: l.ID, Incarnation: l.Incarnation, Changes: []syscmd.ISRChange{{Bucket: ref}}},
			syscmd.ReportLogs{Server: l.ID, Incarnation: l.Incarnation, Logs: []syscmd.LogReport{{Bucket: ref}}},
			syscmd.ReportServer{Server: l.ID, Incarnation: l.Incarnation},
			syscmd.ReportUnassigned{Server: l.ID, Incarnation: l.Incarnation},
			syscmd.ReportDamage{Server: l.ID, Incarnation: l.Incarnation, Replicas: []syscmd.DamagedReplica{{Bucket: ref}}},
			syscmd.ReportSealed{Server: l.ID, Incarnation: l.Incarnation, Buckets: []syscmd.SealedEnd{{Seal: 1}}},
			syscmd.AckFeed{Server: l.ID, Incarnation: l.Incarnation},
			syscmd.AckDeletion{Server: l.ID, Incarnation: l.Incarnation, Objects: make([]syscmd.DeletionAck, 1)},
			catalog.CommitSnapshots{Server: l.ID, Incarnation: l.Incarnation, Snapshots: make([]catalog.SnapshotCommit, 1)},
		} {
			h.wantOutcome("server "+itoa(int64(l.ID)), want, cmd)
		}
	}
}
