package costfuzz

import (
	"cmp"
	"encoding/binary"
	"fmt"
	"iter"
	"slices"
	"strings"

	. "github.com/stavedb/stave/catalog" //nolint:revive // nearly every line names a catalog type
	"github.com/stavedb/stave/catalog/state"
	"github.com/stavedb/stave/catalog/znode"
	"github.com/stavedb/stave/internal/base/opcode"
	"github.com/stavedb/stave/internal/protocol/wire"
	"github.com/stavedb/stave/internal/syscmd"
)

// generators builds a command of each kind, or nil if the state offers no target. Parameters are
// independent, and range up to the default limits. A command that only the leader proposes is built
// as the leader builds it. The parameter "variant" selects among unrelated forms of a command.
var generators = map[Kind]func(g *gen) Command{
	opcode.NewTerm: func(g *gen) Command { return state.NewTerm{Term: g.s.Cluster().Term + 1} },
	opcode.ActivateIncarnation: func(g *gen) Command {
		return state.ActivateIncarnation{Incarnation: Incarnation{Number: g.s.Incarnation().Number + 1}}
	},
	opcode.SetLimits: func(g *gen) Command {
		return SetLimits{Database: g.database(), Limits: Limits{Bytes: uint64(g.n("quotaKiB", 1, 1<<18)) << 10}}
	},
	opcode.SetFeatureLevel:   func(*gen) Command { return state.SetFeatureLevel{Level: state.CurrentLevel} },
	opcode.Checksum:          func(*gen) Command { return state.Checksum{} },
	opcode.AnnounceMember:    func(g *gen) Command { return state.AnnounceMember{NodeID: g.member(), Level: state.CurrentLevel} },
	opcode.ForgetMember:      func(g *gen) Command { return state.ForgetMember{NodeID: g.member()} },
	opcode.SetMemberSettings: func(*gen) Command { return SetMemberSettings{Voters: Some[uint32](3)} },
	opcode.BeginRestore:      func(*gen) Command { return state.BeginRestore{} },
	opcode.RestorePart:       restore,
	opcode.CommitRestore:     restore,
	opcode.AbortRestore: func(g *gen) Command {
		return state.AbortRestore{Restore: cmp.Or(g.s.Restore(), &state.Restore{}).ID}
	},

	opcode.CreateDatabase: func(g *gen) Command { return CreateDatabase{Name: g.name(200), Properties: g.properties()} },
	opcode.AlterDatabase:  func(g *gen) Command { return AlterDatabase{Name: g.database(), Set: g.properties()} },
	opcode.DropDatabase:   func(g *gen) Command { return DropDatabase{Name: g.database(), Cascade: g.n("variant", 0, 1) == 1} },
	opcode.CreateTable:    func(g *gen) Command { return g.newTable() },
	opcode.AlterTable: func(g *gen) Command {
		if g.n("variant", 0, 1) == 1 {
			return AlterTable{Table: g.table().Path, AddColumns: g.columns(g.count(2047))}
		}
		return AlterTable{Table: g.table().Path, Set: g.properties(), Comment: Some(g.name(4096))}
	},
	opcode.RescaleTable: func(g *gen) Command {
		return RescaleTable{Table: g.table().Path, Buckets: int32(g.n("buckets", 2, 4096) - g.repetition%2)}
	},
	opcode.ReshardTable: func(g *gen) Command {
		c, _ := g.reshard()
		if g.n("variant", 0, 1) == 1 {
			g.before = append(g.before, c)
			return ReshardTable{Table: c.Table, Partition: c.Partition, Cancel: true}
		}
		return c
	},
	opcode.ReportCopies: func(g *gen) Command { return g.reportCopies(g.server()) },
	opcode.StepReshard: func(g *gen) Command {
		_, source := g.reshard()
		g.wait(Millis(g.n("waitMillis", 0, 16_000)))
		return state.StepReshard{Source: source}
	},
	opcode.DropTable: func(g *gen) Command { return DropTable{Table: g.table().Path} },
	opcode.Undrop: func(g *gen) Command {
		w := g.waiting()
		if !strings.Contains(w.Path, ".") {
			return Undrop{Database: w.Path}
		}
		return Undrop{Table: w.Path, Partition: w.Partition, ID: Some(w.ID), Replace: true}
	},
	opcode.Purge: func(g *gen) Command {
		database, _, _ := strings.Cut(g.waiting().Path, ".")
		return Purge{Database: database, Through: Revision(g.n("through", 0, 1))}
	},
	opcode.CreatePartitions: func(g *gen) Command { return g.createPartitions() },
	opcode.ExpirePartitions: func(g *gen) Command {
		t := g.table()
		ids := each(g, g.partitions(t, g.count(2048)), func(p *Partition) PartitionID { return p.ID })
		if g.n("variant", 0, 1) == 1 {
			return state.ExpirePartitions{Table: t.ID, Revision: t.Revision, Retained: ids}
		}
		return state.ExpirePartitions{Table: t.ID, Revision: t.Revision, Expired: ids}
	},
	opcode.RecordPeriodSizes: func(g *gen) Command {
		t := g.table()
		g.before = append(g.before, AlterTable{Table: t.Path, Set: []Property{
			{Key: PropAutoEnabled, Value: "true"}, {Key: PropAutoRetention, Value: "-1"}, {Key: PropTargetSize, Value: "1GiB"},
		}})

		c := state.RecordPeriodSizes{Table: t.ID, End: "9"}
		for i := range g.count(1024) {
			c.Sizes = append(c.Sizes, PeriodSize{Period: fmt.Sprintf("%010d", i), Bytes: 1})
		}
		return c
	},
	opcode.DropPartitions: func(g *gen) Command {
		t := g.table()
		return DropPartitions{Table: t.Path, IDs: each(g, g.partitions(t, g.count(16_384)), func(p *Partition) PartitionID {
			return p.ID
		})}
	},
	opcode.ImportBatch: importBatch,

	opcode.RegisterServer: func(g *gen) Command {
		id := g.at("server", 1<<20)
		c := syscmd.RegisterServer{
			ID: ServerID(id), DirectoryID: fmt.Sprint(g.n("directory", 0, 1)), TTL: syscmd.MaxServerTTL, Clean: g.on("clean"),
			Storage: Storage(g.n("storage", 0, 3)), Listeners: []string{g.pad("listenerBytes", 256, "h:1")},
			Copies: true,
		}
		if racks := g.n("racks", 0, 1<<18); racks > 0 && g.on("skewed") {
			c.Rack = g.pad("rackBytes", 256, fmt.Sprint(min(id, racks-1)))
		} else if racks > 0 {
			c.Rack = g.pad("rackBytes", 256, fmt.Sprint(id%racks))
		}
		return c
	},
	opcode.RenewLeases: func(g *gen) Command {
		return state.RenewLeases{
			Leases: each(g, g.servers(g.count(20_000)),
				func(v *Server) Lease { return Lease{ID: v.ID, Incarnation: v.Incarnation} }),
			Clients: each(g, take(g, "client", g.s.Clients(), 0, g.size("clients", 1, 20_000)), func(c *state.Client) ClientID {
				return c.ID
			}),
		}
	},
	opcode.ExpireServers: func(g *gen) Command {
		return state.ExpireServers{Servers: g.s.ExpiredServers(g.wait(syscmd.MaxServerTTL).Lease, g.count(20_000))}
	},
	opcode.UnregisterServer: func(g *gen) Command { return UnregisterServer{ID: g.server().ID, Abandon: true} },
	opcode.TagServer: func(g *gen) Command {
		ids := each(g, g.servers(g.count(1024)), func(v *Server) ServerID { return v.ID })
		return TagServer{IDs: ids, Tag: ServerTag(g.n("tag", 1, 2)), Remove: g.on("remove")}
	},
	opcode.AssignPending: func(g *gen) Command {
		if g.n("variant", 0, 1) == 1 { // a client
			return syscmd.AssignPending{}
		}
		return syscmd.AssignPending{From: g.s.Assignable()}
	},
	opcode.AdjustISR: func(g *gen) Command {
		v := g.server()
		led := g.buckets(MaxBucketChanges, func(b bucket) bool { return b.Leader == v.ID })
		return syscmd.AdjustISR{
			Server:      v.ID,
			Incarnation: v.Incarnation,
			Changes: each(g, led, func(b bucket) syscmd.ISRChange {
				c := syscmd.ISRChange{Bucket: b.ref, LeaderEpoch: b.LeaderEpoch, BucketEpoch: b.BucketEpoch, ISR: []ServerID{v.ID}}
				c.Coordinator = b.CoordinatorEpoch
				for _, id := range b.Replicas {
					if other, ok := g.s.Server(id); ok && other.Live && id != v.ID && len(c.ISR) < g.n("isr", 1, 256) {
						c.ISR = append(c.ISR, id)
						if !slices.Contains(b.ISR, id) {
							c.Added = append(c.Added, Lease{ID: id, Incarnation: other.Incarnation})
						}
					}
				}
				return c
			}),
		}
	},
	opcode.ElectLeaders: func(g *gen) Command {
		c := ElectLeaders{Reason: ElectionReason(g.n("variant", 0, 4))}
		found := g.buckets(MaxBucketChanges, func(b bucket) bool { return !g.on("displaced") || b.Leader != b.Replicas[0] })
		c.Buckets = each(g, found, func(b bucket) BucketRef { return b.ref })
		if c.Reason == ElectControlledShutdown || c.Reason == ElectReplica {
			c.Server = Some(g.server().ID)
			c.Buckets = c.Buckets[:min(1, len(found))]
		}
		return c
	},
	opcode.ReportLogs: func(g *gen) Command {
		v := g.server()
		waiting := g.buckets(MaxBucketChanges, func(b bucket) bool { return b.Leader == NoServer })
		return syscmd.ReportLogs{
			Server:      v.ID,
			Incarnation: v.Incarnation,
			Logs: each(g, waiting, func(b bucket) syscmd.LogReport {
				return syscmd.LogReport{
					Bucket: b.ref, LeaderEpoch: b.LeaderEpoch, AssignmentEpoch: BucketEpoch(g.n("moved", 0, 1)), Replicas: b.Replicas,
				}
			}),
		}
	},
	opcode.ReportDamage: func(g *gen) Command {
		v := g.server()
		hosted := g.buckets(MaxBucketChanges, func(b bucket) bool { return slices.Contains(b.Replicas, v.ID) })
		replicas := each(g, hosted, func(b bucket) syscmd.DamagedReplica {
			return syscmd.DamagedReplica{Bucket: b.ref, AssignmentEpoch: b.AssignmentEpoch}
		})
		return syscmd.ReportDamage{Server: v.ID, Incarnation: v.Incarnation, Replicas: replicas}
	},
	opcode.ReportSealed: func(g *gen) Command { return g.reportEnds(g.server()) },
	opcode.ReportServer: func(g *gen) Command {
		v := g.server()
		warnings := list(g, g.count(syscmd.MaxWarnings), func(int) string { return g.name(syscmd.MaxWarningBytes) })
		return syscmd.ReportServer{Server: v.ID, Incarnation: v.Incarnation, Warnings: warnings}
	},
	opcode.ReportUnassigned: func(g *gen) Command {
		v := g.server()
		stored := g.buckets(MaxBucketChanges, func(bucket) bool { return true })
		refs := each(g, stored, func(b bucket) BucketRef { return b.ref })
		return syscmd.ReportUnassigned{Server: v.ID, Incarnation: v.Incarnation, Replicas: refs}
	},
	opcode.ReportRemovals: func(g *gen) Command {
		v := g.server()
		stored := g.buckets(MaxBucketChanges, func(bucket) bool { return true })
		c := syscmd.ReportRemovals{Server: v.ID, Incarnation: v.Incarnation}
		for _, b := range stored {
			c.Deleted = append(c.Deleted, b.ref.Object())
			c.Replaced = append(c.Replaced, g.forgottenReshard(b.ref.Object()))
		}
		return c
	},
	opcode.AckFeed: func(g *gen) Command {
		v := g.server()
		return syscmd.AckFeed{Server: v.ID, Incarnation: v.Incarnation, Previous: v.Seen, Seen: g.s.Revision()}
	},
	opcode.ReportRollback: func(g *gen) Command {
		v := g.server()
		return syscmd.ReportRollback{Server: v.ID, ClusterID: g.s.Cluster().ID, Seen: v.Seen + Revision(g.n("lost", 0, 1))}
	},
	opcode.Reassign: func(g *gen) Command { return Reassign{Moves: g.moves()} },
	opcode.StartRebalance: func(g *gen) Command {
		return StartRebalance{ID: g.name(256), Moves: g.moves(), InFlight: uint32(g.n("inFlight", 0, MaxInFlight))}
	},
	opcode.StepRebalance:   func(g *gen) Command { return state.StepRebalance{ID: cmp.Or(g.s.Rebalance(), &Rebalance{}).ID} },
	opcode.CancelRebalance: func(*gen) Command { return CancelRebalance{} },
	opcode.StepFailover:    func(*gen) Command { return state.StepFailover{} },
	opcode.AckDeletion: func(g *gen) Command {
		v := g.server()
		records := []iter.Seq[*DroppedObject]{g.s.DroppedPartitions(0), g.s.DroppedTables(), g.s.DroppedBuckets()}
		found := take(g, "record", records[g.n("records", 0, 2)], 1<<20, g.count(4096))
		return syscmd.AckDeletion{
			Server:      v.ID,
			Incarnation: v.Incarnation,
			Objects: each(g, found, func(d *DroppedObject) syscmd.DeletionAck {
				return syscmd.DeletionAck{Table: d.Table, Partition: d.Partition, Bucket: d.Bucket, Failed: g.on("failed")}
			}),
		}
	},
	opcode.SweepDropped: func(g *gen) Command {
		before := Millis(g.n("variant", 0, 1)) * g.wait(1).Wall
		return state.SweepDropped{Max: 4096, Before: before, From: g.s.Forgettable(before)}
	},

	opcode.RegisterClient:   func(g *gen) Command { return syscmd.RegisterClient{Name: g.text("nameBytes", 256)} },
	opcode.UnregisterClient: func(g *gen) Command { return syscmd.UnregisterClient{ID: g.client().ID} },
	opcode.ExpireClients: func(g *gen) Command {
		return state.ExpireClients{Clients: g.s.ExpiredClients(g.wait(ClientTTL).Lease, g.count(1000))}
	},
	opcode.CancelWrite: func(g *gen) Command {
		g.session = g.client().ID
		return syscmd.CancelWrite{}
	},

	opcode.PutKV: func(g *gen) Command {
		op := g.keyOp()
		return PutKV{Key: op.Key, Value: op.Value, Session: op.Session}
	},
	opcode.DeleteKV: func(g *gen) Command {
		key := g.key()
		return DeleteKV{Key: key[:min(len(key), g.n("prefixBytes", 1, MaxKeyBytes))], Prefix: true}
	},
	opcode.Txn:         (*gen).txn,
	opcode.AllocateIDs: func(g *gen) Command { return AllocateIDs{Counter: g.name(256), Count: 1} },

	opcode.CommitSnapshots: func(g *gen) Command {
		v := g.server()
		led := g.buckets(MaxBucketChanges, func(b bucket) bool { return b.Leader == v.ID })
		return CommitSnapshots{
			Server:      v.ID,
			Incarnation: v.Incarnation,
			Snapshots: each(g, led, func(b bucket) SnapshotCommit {
				snapshot := BucketSnapshot{ID: SnapshotID(g.s.Revision()), Location: g.text("locationBytes", 512)}
				return SnapshotCommit{Bucket: b.ref, LeaderEpoch: b.LeaderEpoch, Snapshot: snapshot}
			}),
		}
	},
	opcode.CommitLakeSnapshot: func(g *gen) Command {
		t := g.table()
		offsets := list(g, min(int(t.Buckets), g.n("perRow", 1, 4096)), func(i int) BucketOffset {
			return BucketOffset{Bucket: BucketID(i), Position: LogPosition{Offset: 1}}
		})
		c := CommitLakeSnapshot{Table: t.Path, ID: SnapshotID(g.s.Revision())}
		c.Offsets = each(g, g.partitions(t, g.count(100_000)), func(p *Partition) LakeOffsets {
			g.room -= 3 * len(offsets)
			return LakeOffsets{Partition: Some(p.ID), Buckets: offsets}
		})
		slices.SortFunc(c.Offsets, func(a, b LakeOffsets) int { return cmp.Compare(a.Partition.V, b.Partition.V) })
		return c
	},

	opcode.Grant: func(g *gen) Command {
		if !g.s.HasPrincipals() || g.on("operator") {
			return Grant{Principal: g.principal(), Permission: Permission{Role: Operator, Database: AllDatabases}}
		}
		return Grant{Principal: g.principal(), Permission: Permission{Role: Reader, Database: g.name(200)}}
	},
	opcode.Revoke: func(g *gen) Command { return Revoke{Principal: g.principal()} },
	opcode.AddToken: func(g *gen) Command {
		hash := binary.BigEndian.AppendUint64(make([]byte, TokenHashBytes-8), uint64(g.s.Revision()))
		return AddToken{Principal: g.principal(), Hash: hash, TTL: MaxTokenTTL}
	},

	opcode.AttachSession: func(g *gen) Command {
		c := newSession
		if g.on("existing") {
			c.ID = g.client().ID
		}
		return c
	},
	opcode.WriteZnodes: func(g *gen) Command { return g.znodeWrite() },
	opcode.WriteZnodesPart: func(g *gen) Command {
		g.room = 2 * znode.MaxDataBytes
		parts, _ := g.znodeWrite().Split()
		for _, part := range parts[:len(parts)-1] {
			g.before = append(g.before, part)
		}
		return parts[len(parts)-1]
	},
	opcode.ExpireZnodes: func(g *gen) Command {
		g.wait(2)
		return state.ExpireZnodes{ContainerRetention: 1}
	},
	opcode.RepairZnodes: func(g *gen) Command {
		c := syscmd.RepairZnodes{IfExists: g.on("ifExists")}
		for _, op := range g.znodeWrite().Ops {
			if len(c.Ops) < syscmd.MaxImportZnodes {
				c.Ops = append(c.Ops, znode.RepairOp{Type: op.Type, Path: op.Path, Data: op.Data, ACL: op.ACL, Version: op.Version})
			}
		}
		return c
	},
	opcode.MirrorZnodes: func(g *gen) Command {
		c := syscmd.MirrorZnodes{Step: znode.StepWrite, Token: uint64(g.s.Revision())}
		g.before = append(g.before, syscmd.MirrorZnodes{Step: znode.StepClaim, Token: c.Token})
		paths := g.znodes()
		n := g.count(syscmd.MaxImportZnodes)
		switch {
		case g.on("delete"):
			c.Deletes = paths[max(0, len(paths)-n):]
		case g.on("sessions"):
			c.Sessions = list(g, n, func(i int) znode.ImportedSession {
				return znode.ImportedSession{ID: c.Token<<16 + uint64(i), TTL: 5000, PasswordHash: make([]byte, 32)}
			})
		default:
			replace := g.on("replace")
			c.Znodes = list(g, n, func(i int) syscmd.ImportedZnode {
				z := syscmd.ImportedZnode{Path: paths[i%len(paths)], ACL: g.acl(), Data: []byte(g.text("dataBytes", 1<<19))}
				if !replace {
					z.Path = strings.TrimSuffix(z.Path, "/") + "/" + g.name(znode.MaxPathBytes)
				}
				return z
			})
		}
		return c
	},
}

func (g *gen) member() string { return fmt.Sprint("n", g.at("member", 15)) }

func (g *gen) keyOp() Op {
	op := Op{Key: g.key(), Value: []byte(g.text("valueBytes", MaxValueBytes))}
	if g.on("session") {
		op.Session = g.client().ID
	}
	return op
}

// reportEnds reports the ends of buckets that a server leads, with the seals of their partitions.
func (g *gen) reportEnds(v *Server) syscmd.ReportSealed {
	led := g.buckets(MaxBucketChanges, func(b bucket) bool { return b.Leader == v.ID && b.ref.Partition.Set })
	return syscmd.ReportSealed{
		Server:      v.ID,
		Incarnation: v.Incarnation,
		Buckets: each(g, led, func(b bucket) syscmd.SealedEnd {
			p, _ := g.s.PartitionByID(b.ref.Partition.V)
			end := LogPosition{Offset: LogOffset(g.repetition)}
			return syscmd.SealedEnd{Bucket: b.ref, LeaderEpoch: b.LeaderEpoch, End: end, Seal: p.Seal()}
		}),
	}
}

// reshard returns a command that reshards a table or one of its partitions, and that source.
func (g *gen) reshard() (ReshardTable, ObjectRef) {
	t := g.table()
	c := ReshardTable{Table: t.Path, Buckets: int32(g.n("buckets", 1, 4096))}
	source := ObjectRef{Table: t.ID}
	for _, p := range g.partitions(t, 1) {
		source.Partition = Some(p.ID)
		for i, value := range strings.SplitN(p.Name, "$", len(t.PartitionKeys)) {
			c.Partition = append(c.Partition, Property{Key: t.PartitionKeys[i], Value: value})
		}
	}
	return c, source
}

// reportCopies reports the next stage, or a failure, of the buckets that a server leads and that are being resharded.
func (g *gen) reportCopies(v *Server) syscmd.ReportCopies {
	reshardOf := func(b bucket) *Reshard {
		if b.ref.Partition.Set {
			p, _ := g.s.PartitionByID(b.ref.Partition.V)
			return p.Reshard
		}
		t, _ := g.s.TableByID(b.ref.Table)
		return t.Reshard
	}

	led := g.buckets(MaxBucketChanges, func(b bucket) bool { return b.Leader == v.ID && reshardOf(b) != nil })
	reports := each(g, led, func(b bucket) syscmd.CopyReport {
		r := reshardOf(b)
		report := syscmd.CopyReport{
			Bucket: b.ref, LeaderEpoch: b.LeaderEpoch, Successor: r.Successor.V, Seal: r.Seal, Stage: CopyCaughtUp,
			Part: CopyLog, Cursor: []byte(g.name(syscmd.MaxCursorBytes)), Obstacle: g.name(syscmd.MaxObstacleBytes),
		}
		if r.Seal != 0 {
			report.Stage = CopyFinished
		}
		if g.on("failed") {
			report.Restart = RestartLogTrimmed
		}
		return report
	})
	return syscmd.ReportCopies{Server: v.ID, Incarnation: v.Incarnation, Buckets: reports}
}

func (g *gen) createPartitions() CreatePartitions {
	t := g.table()
	c := CreatePartitions{Table: t.Path, Specs: list(g, g.count(16_384), func(int) (spec PartitionSpec) {
		for _, key := range t.PartitionKeys {
			value := g.name(199) + strings.Repeat("X", g.n("uppercase", 0, 1))
			spec = append(spec, Property{Key: key, Value: value})
			g.room -= len(key)
		}
		return spec
	})}

	c.Buckets = int32(g.n("ownBuckets", 0, 4096))
	if n := g.n("assigned", 0, 128); n > 0 {
		ids := each(g, g.servers(n), func(v *Server) ServerID { return v.ID })
		c.Assignment = slices.Repeat([][]ServerID{ids}, int(cmp.Or(c.Buckets, t.Buckets)))
	}
	return c
}

// txn may include CreatePartitions, which is the most expensive table command.
func (g *gen) txn() Command {
	var txn Txn
	switch n := g.count(MaxTxnKeys); g.n("variant", 0, 3) {
	case 0:
		txn.Ops = list(g, n, func(int) Op { return g.keyOp() })
	case 1:
		prefix := g.name(MaxKeyBytes - 8)
		txn.Ops = list(g, n, func(i int) Op { return Op{Key: fmt.Sprint("p", prefix, i)} })
	case 2:
		txn.Ops = []Op{{Key: "p", DeletePrefix: true}}
	default:
		txn.Compares = list(g, 4*n, func(i int) Compare { return Compare{Key: fmt.Sprint(i), Exists: Some(false)} })
	}

	if g.on("partitions") {
		txn.CreatePartitions = Some(g.createPartitions())
	}
	return txn
}

// restore replaces the state with a snapshot of itself.
func restore(g *gen) Command {
	id := g.s.Revision() + 1
	next := Incarnation{Number: g.s.Incarnation().Number + 1}
	prepared := g.s.PrepareRestore(g.s, next)
	parts, _ := prepared.RestoreParts(256 << 10)
	g.before = []Command{state.BeginRestore{}}
	for _, part := range parts {
		part.Restore = id
		g.before = append(g.before, part)
	}

	return state.CommitRestore{
		Restore: id, Incarnation: next, Revision: prepared.Revision(), Hash: prepared.Hash(), Parts: uint32(len(parts)),
		Grace: Some[Millis](0),
	}
}

func importBatch(g *gen) Command {
	c := syscmd.ImportBatch{Import: ImportID{Revision: Revision(1 + g.at("import", 1<<20))}, Last: g.on("last")}
	next := g.s.Cluster()
	n := g.count(syscmd.MaxImportRows)
	if n > 1 {
		g.room = min(g.room, wire.MaxImportBytes)
	}

	switch g.n("variant", 0, 4) {
	case 0:
		c.Tables = list(g, n, func(i int) syscmd.ImportTable {
			spec := g.newTable()
			t := Table{
				ID: next.NextTable + TableID(i), Path: spec.Table, PrimaryKey: spec.PrimaryKey, PartitionKeys: spec.PartitionKeys,
				Buckets: spec.Buckets.V, History: []LayoutEntry{{Buckets: spec.Buckets.V}}, NextColumn: ColumnID(len(spec.Columns)),
				Properties: append(spec.Properties, Property{Key: PropReplication, Value: fmt.Sprint(spec.ReplicationFactor)}),
			}

			var columns []Column
			for id, column := range spec.Columns {
				columns = append(columns, Column{ID: ColumnID(id), Name: column.Name, Type: column.Type})
			}

			t.Schemas = list(g, g.size("schemas", 1, 4096), func(i int) Schema {
				g.room -= 8 * len(columns)
				return Schema{ID: SchemaID(i + 1), Columns: columns}
			})
			return syscmd.ImportTable{Table: t, Finished: g.on("finished")}
		})
	case 1:
		t := g.table()
		c.Partitions = list(g, n, func(i int) syscmd.ImportPartition {
			name := strings.Repeat("x$", max(0, len(t.PartitionKeys)-1))
			g.room -= len(name)
			return syscmd.ImportPartition{
				Table:   t.ID,
				ID:      next.NextPartition + PartitionID(i),
				Name:    name + g.name(200),
				Buckets: t.Buckets,
			}
		})
	case 2:
		c.KeyValues = list(
			g,
			n,
			func(int) syscmd.ImportKeyValue { return syscmd.ImportKeyValue{Key: g.name(MaxKeyBytes), Version: 1} },
		)
	case 3:
		c.Databases = list(g, n, func(int) Database { return Database{Name: g.name(200)} })
	case 4:
		c.IDCounters = list(g, n, func(int) syscmd.ImportCounter { return syscmd.ImportCounter{Name: g.name(256), Next: 1} })
	}
	return c
}

// waiting returns one of the first objects that wait for their deletion, or the zero value.
func (g *gen) waiting() (chosen state.Waiting) {
	skip := g.n("waiting", 0, 8)
	for chosen = range g.s.WaitingObjects(state.Selection{}) {
		if skip == 0 {
			break
		}
		skip--
	}
	return chosen
}

// forgottenReshard returns the record of a reshard whose commit the state lacks.
func (g *gen) forgottenReshard(source ObjectRef) Replacement {
	t, _ := g.s.TableByID(source.Table)
	r := Replacement{
		Source: source, SourceCreation: Creation{Revision: t.CreateRevision, Time: t.CreateTime},
		Successor: ObjectRef{Table: source.Table + 1}, Replicas: [][]ServerID{{0}},
	}
	if p, ok := g.s.PartitionByID(source.Partition.V); ok && source.Partition.Set {
		r.SourceCreation = Creation{Revision: p.CreateRevision, Time: p.CreateTime}
		r.Successor = ObjectRef{Table: source.Table, Partition: Some(p.ID + 1)}
	}
	return r
}
