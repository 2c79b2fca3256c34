package fsm_test

import (
	"fmt"
	"runtime"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/test/testinflate"
)

// benchQuota approximates the default quota of a node with 1 GiB of memory.
const benchQuota = 150 << 20

// cost is the CPU time and the allocations of one apply.
type cost struct {
	name  string
	cpu   time.Duration
	bytes int64
}

func processCPU(b *testing.B) time.Duration {
	b.Helper()
	var r syscall.Rusage
	if err := syscall.Getrusage(syscall.RUSAGE_SELF, &r); err != nil {
		b.Fatal(err)
	}
	return time.Duration(r.Utime.Nano() + r.Stime.Nano())
}

// measure runs a command up to twice and returns the lower cost. A single run can be misleading,
// because the process's CPU time includes garbage collections that earlier work started.
func measure(b *testing.B, name string, s *catalog.State, cmd catalog.Command) cost {
	b.Helper()
	c := cost{name: name, cpu: time.Hour}
	for i := 0; i < 2 && c.cpu > 5*time.Millisecond; i++ {
		if i > 0 {
			runtime.GC()
		}
		c.bytes = allocated(func() {
			start := processCPU(b)
			apply(s, cmd)
			c.cpu = min(c.cpu, processCPU(b)-start)
		})
	}
	return c
}

func (c cost) report(b *testing.B) {
	b.Helper()
	b.ReportMetric(0, "ns/op")
	b.ReportMetric(c.cpu.Seconds()*1000, "cpu-ms")
	b.ReportMetric(float64(c.bytes)/(1<<20), "alloc-MiB")
}

// BenchmarkWorstApply reports the apply time of the slowest inflated variant of each command kind.
// It also measures commands whose cost depends on the state. Run it with -benchtime=1x. The target
// is 250 ms.
func BenchmarkWorstApply(b *testing.B) {
	b.Run("inflated", func(b *testing.B) {
		s := mustApply(b, populated(b), catalog.SetLimits{Limits: catalog.Limits{Bytes: benchQuota}})
		for _, kind := range catalog.Kinds() {
			b.Run(kind.String(), func(b *testing.B) {
				var worst cost
				for _, c := range samples(b, s, kind) {
					inflated(b, c.cmd, 1, func(name string, cmd catalog.Command) {
						m := measure(b, name, c.state, cmd)
						if m.bytes > maxApplyBytes {
							b.Errorf("%s allocates %d bytes, limit %d", name, m.bytes, maxApplyBytes)
						}
						if m.cpu >= worst.cpu {
							worst = m
						}
					})
				}
				if worst.report(b); testing.Verbose() {
					b.Log(worst.name)
				}
			})
		}
	})
	b.Run("wide", func(b *testing.B) { benchPlaced(b, 4096, 5) })
	b.Run("narrow", func(b *testing.B) { benchPlaced(b, 1, 4096) })
	b.Run("tables", benchTables)
	b.Run("keys", benchPartitionKeys)
	b.Run("racks", benchRacks)
	b.Run("sessions", benchSessions)
}

// bench measures a command that must be accepted.
func bench(b *testing.B, variant string, s *catalog.State, cmd catalog.Command) {
	b.Helper()
	if _, err := roundTrip(cmd); err != nil {
		b.Fatal(err)
	}
	b.Run(cmd.Kind().String()+variant, func(b *testing.B) {
		mustApply(b, s, cmd)
		measure(b, "", s, cmd).report(b)
	})
}

// chain measures each command on the state that the previous command produced.
func chain(b *testing.B, s *catalog.State, cmds ...catalog.Command) {
	b.Helper()
	for _, cmd := range cmds {
		bench(b, "", s, cmd)
		s = mustApply(b, s, cmd)
	}
}

// fill applies generated commands until the usage of s is within 16 MiB of benchQuota.
func fill(b *testing.B, s *catalog.State, next func(i int) []catalog.Command) *catalog.State {
	b.Helper()
	for i := 0; s.Usage().Data < benchQuota-16<<20; i++ {
		var res catalog.Result
		if s, res = apply(s, next(i)...); res.Err() != nil {
			b.Fatal(res.Err())
		}
	}
	return s
}

func cluster(b *testing.B) *catalog.State {
	b.Helper()
	return mustApply(b, catalog.NewState(), catalog.SetLimits{Limits: catalog.Limits{Bytes: benchQuota}},
		catalog.CreateDatabase{Name: "db"},
		testinflate.Server(1), testinflate.Server(2), testinflate.Server(3))
}

// benchPlaced fills the quota with partitions whose buckets each have a replica on all three
// servers. The step argument is the number of partitions per command.
func benchPlaced(b *testing.B, buckets int32, step int) {
	b.Helper()
	steps := int(catalog.DefaultLimits.Partitions) / step // per table
	s := fill(b, cluster(b), func(i int) []catalog.Command {
		path := fmt.Sprint("db.t", i/steps)
		table := testinflate.Table(path, buckets, 3, "p")
		table.IfNotExists = true
		return []catalog.Command{table, testinflate.Partitions(path, i*step, step)}
	})
	s = mustApply(b, s, testinflate.Server(4))
	t, _ := s.Table("db.t0")
	one, _ := s.Server(1)

	// Each element refers to a different partition until the partitions run out.
	isr := catalog.AdjustISR{Server: 1, Incarnation: one.Incarnation}
	snapshots := catalog.CommitSnapshots{Server: 1, Incarnation: one.Incarnation}
	lake := catalog.CommitLakeSnapshot{Table: t.Path, ID: 1}
	var moves []catalog.Move
	for p := range s.PartitionsByID(0) {
		lake.Offsets = append(lake.Offsets, catalog.LakeOffsets{
			Partition: catalog.Some(p.ID), Buckets: []catalog.BucketOffset{{Offset: 1}},
		})
		for i := range int(min(buckets, 14)) {
			state := p.Placement.Bucket(i)
			ref := catalog.BucketRef{Table: t.ID, Partition: catalog.Some(p.ID), Bucket: catalog.BucketID(i)}
			if len(moves) < catalog.MaxMoves {
				moves = append(moves, catalog.Move{Bucket: ref, From: state.Replicas, To: []catalog.ServerID{4}})
			}
			if state.Leader == 1 && i < 3 && len(isr.Changes) < catalog.MaxBucketChanges {
				isr.Changes = append(isr.Changes, catalog.ISRChange{
					Bucket: ref, Coordinator: state.CoordinatorEpoch, ISR: []catalog.ServerID{1},
				})
				snapshots.Snapshots = append(snapshots.Snapshots, catalog.SnapshotCommit{
					Bucket: ref, Snapshot: catalog.BucketSnapshot{ID: 1},
				})
			}
		}
		if len(lake.Offsets) >= 32_768 {
			break
		}
	}
	roomy := withRoom(b, s, 64<<20)
	bench(b, "", s, isr)
	bench(b, "", roomy, snapshots)
	bench(b, "", roomy, lake)
	bench(b, "", s, catalog.StartRebalance{ID: "plan", Moves: moves, InFlight: catalog.MaxInFlight})
	chain(b, s, catalog.Reassign{Moves: moves}, catalog.CancelRebalance{})
	bench(b, "", s, testinflate.Partitions(t.Path, -1-min(step, 1024), min(step, 1024)))
	bench(b, "", s, dropPartitions(s, t, 4096))
	bench(b, "", s, catalog.DropTable{Table: t.Path})
	chain(b, s, catalog.DropDatabase{Name: "db", Cascade: true}, catalog.PurgeDropped{Max: 4096})

	bench(b, "", s, testinflate.Server(1))
	bench(b, "-shutdown", s, catalog.ElectLeaders{
		Reason: catalog.ElectControlledShutdown, Server: catalog.Some[catalog.ServerID](1),
	})
	bench(b, "-all", s, expiry(s, 1, 2, 3))
	bench(b, "", s, expiry(s, 1))
	expired := mustApply(b, s, expiry(s, 1))
	bench(b, "", expired, catalog.StepFailover{})
	expired = failedOver(b, expired)
	bench(b, "", expired, catalog.UnregisterServer{ID: 1, Abandon: true})
	replaced := testinflate.Server(1)
	replaced.DirectoryID = "new"
	bench(b, "-new-directory", expired, replaced)

	id := s.Revision() + 1
	commit := catalog.CommitRestore{Restore: id, Incarnation: catalog.Incarnation{Number: 1}, Parts: 1}
	next := s.PrepareRestore(s, commit.Incarnation)
	commit.Revision, commit.Hash = next.Revision(), next.Hash()
	bench(b, "", mustApply(b, s, catalog.BeginRestore{}, onePart(b, id, next)), commit)
}

// benchTables fills the quota with small tables whose replicas have not been assigned.
func benchTables(b *testing.B) {
	s := mustApply(b, catalog.NewState(), catalog.CreateDatabase{Name: "db"})
	s = fill(b, s, func(i int) (out []catalog.Command) {
		for k := range 1000 {
			out = append(out, testinflate.Table(fmt.Sprint("db.t", 1000*i+k), 1, 1))
		}
		return out
	})
	s = mustApply(b, s, testinflate.Server(1))
	bench(b, "", s, catalog.AssignPending{})
	bench(b, "", s, catalog.DropDatabase{Name: "db", Cascade: true})
}

// benchPartitionKeys uses a table in which all columns but one are partition keys.
func benchPartitionKeys(b *testing.B) {
	table := catalog.CreateTable{Table: "db.t"}
	var keys []string
	for i := range 2048 {
		keys = append(keys, fmt.Sprintf("%03x", i))
		table.Columns = append(table.Columns, catalog.NewColumn{Name: keys[i], Type: "INT"})
	}
	table.PrimaryKey, table.PartitionKeys = keys, keys[1:]
	create := catalog.CreatePartitions{Table: table.Table}
	for i := range 60 {
		var spec catalog.PartitionSpec
		for _, key := range table.PartitionKeys {
			spec = append(spec, catalog.Property{Key: key, Value: fmt.Sprint(i)})
		}
		create.Specs = append(create.Specs, spec)
	}
	chain(b, cluster(b), table, create, catalog.DropPartitions{Table: table.Table, Specs: create.Specs})
}

// benchRacks places buckets on 1,000 servers in two layouts. In the first, each server has its own
// rack. In the second, all servers but one are in the same rack.
func benchRacks(b *testing.B) {
	for _, racks := range []catalog.ServerID{1000, 2} {
		s := mustApply(b, catalog.NewState(), catalog.CreateDatabase{Name: "db"}, testinflate.Table("db.t", 4096, 2, "p"))
		for id := range catalog.ServerID(1000) {
			server := testinflate.Server(id)
			server.Rack = fmt.Sprint("rack", min(id, racks-1))
			s = mustApply(b, s, server)
		}
		bench(b, fmt.Sprint("-", racks, "-racks"), s, testinflate.Partitions("db.t", 0, 8))
	}
}

// benchSessions expires as many sessions as the leader would expire in one command. Each session
// has the maximum number of keys.
func benchSessions(b *testing.B) {
	s := catalog.NewState()
	for range 10 {
		var res catalog.Result
		s, res = apply(s, catalog.RegisterClient{})
		id, _ := res.FirstID()
		var txn catalog.TxnKV
		for k := range 128 {
			txn.Ops = append(txn.Ops, catalog.OpKV{
				Key: fmt.Sprint(strings.Repeat("k", 200), k, "/", id), Session: catalog.ClientID(id),
			})
		}
		s = mustApply(b, s, txn)
	}
	bench(b, "", s, catalog.ExpireClients{Clients: s.ExpiredClients(catalog.ClientTTL, 1000)})
}
