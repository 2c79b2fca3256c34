package fsm

import (
	"bytes"
	"fmt"
	"io"
	"runtime"
	"syscall"
	"testing"
	"time"

	"github.com/hashicorp/raft"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/catalog/state"
	"github.com/stavedb/stave/internal/syscmd"
	"github.com/stavedb/stave/snapshots"
)

// feed applies commands to an FSM one at a time.
type feed struct {
	t     testing.TB
	f     *FSM
	index uint64
}

func (fd *feed) log(env state.Envelope, cmd catalog.Command) *raft.Log {
	fd.t.Helper()
	fd.index++
	return &raft.Log{Index: fd.index, Type: raft.LogCommand, Data: mustEntry(fd.t, env, cmd)}
}

func (fd *feed) do(cmd catalog.Command) *catalog.Result {
	fd.t.Helper()
	list := results(fd.f.Apply(fd.log(state.Envelope{Wall: 1_700_000_000_000, Lease: catalog.Millis(fd.index)},
		cmd)))
	if len(list) != 1 {
		fd.t.Fatalf("%s returned %d results, want 1", cmd.Kind(), len(list))
	}
	res := &list[0]
	if err := res.Err(); err != nil {
		fd.t.Fatalf("%s: %v", cmd.Kind(), err)
	}
	return res
}

func spec(value string) []catalog.PartitionSpec {
	return []catalog.PartitionSpec{{{Key: "dt", Value: value}}}
}

// newShop returns an FSM that contains a partitioned table with 4 buckets, the given number of
// servers, and client 1.
func newShop(t testing.TB, cfg Config, servers int) *feed {
	t.Helper()
	fd := &feed{t: t, f: New(cfg)}
	fd.do(state.ActivateIncarnation{ClusterID: "c", Incarnation: catalog.Incarnation{Number: 1, Random: 2}, Level: 1})
	fd.do(state.NewTerm{Term: 1, Leader: "n1"})
	fd.do(catalog.SetLimits{Limits: catalog.Limits{Partitions: 10_000_000}})
	for i := range servers {
		fd.do(syscmd.RegisterServer{
			ID: catalog.ServerID(i), DirectoryID: fmt.Sprint(i), Listeners: []string{fmt.Sprintf("h%d:1", i)}, TTL: 10_000,
		})
	}

	fd.do(syscmd.RegisterClient{Name: "bench"})
	fd.do(catalog.CreateDatabase{Name: "shop"})
	replication := catalog.Property{Key: "table.replication.factor", Value: "3"}
	if servers < 3 {
		replication.Value = "1"
	}

	fd.do(catalog.CreateTable{
		Table: "shop.orders", Columns: []catalog.NewColumn{{Name: "a", Type: "INT"}, {Name: "dt", Type: "STRING"}},
		PrimaryKey: []string{"a", "dt"}, PartitionKeys: []string{"dt"}, Buckets: catalog.Some[int32](4),
		Properties: []catalog.Property{replication},
	})
	return fd
}

const benchBatch = 64

// BenchmarkApply applies entries in batches of 64. Each entry has one CreatePartitions command with
// one spec. The benchmark covers the checksum, decoding, deduplication, placement, hashing and the
// event.
func BenchmarkApply(b *testing.B) {
	fd := newShop(b, Config{}, 3)
	var used time.Duration
	for i := 0; i < b.N; {
		b.StopTimer()
		var batches [][]*raft.Log
		for ; i < b.N && len(batches) < 500; i += benchBatch {
			logs := make([]*raft.Log, benchBatch)
			for j := range logs {
				seq := uint64(i + j + 1)
				env := state.Envelope{
					Client: 1, Sequence: seq, Ack: max(seq, 32) - 32, Lease: 1000, Wall: 1_700_000_000_000, Actor: "bench",
				}
				logs[j] = fd.log(env, catalog.CreatePartitions{
					Table: "shop.orders", TableID: catalog.Some[catalog.TableID](0), Specs: spec(fmt.Sprintf("p%09d", i+j)),
				})
			}
			batches = append(batches, logs)
		}

		b.StartTimer()
		from := cpuTime(b)
		for _, logs := range batches {
			out := fd.f.ApplyBatch(logs)
			if res := results(out[0]); res[0].Rejection.Code != catalog.Done {
				b.Fatal(res[0].Err())
			}
		}
		used += cpuTime(b) - from
	}

	b.ReportMetric(float64(b.N)/b.Elapsed().Seconds(), "entries/s")
	b.ReportMetric(float64(b.N)/used.Seconds(), "entries/cpu-s")
}

// cpuTime returns the CPU time that the process has used. Other processes affect CPU time less than
// they affect wall time.
func cpuTime(b *testing.B) time.Duration {
	b.Helper()
	var r syscall.Rusage
	if err := syscall.Getrusage(syscall.RUSAGE_SELF, &r); err != nil {
		b.Fatal(err)
	}
	return time.Duration(r.Utime.Nano() + r.Stime.Nano())
}

const million = 1_000_000

// newMillion returns an FSM that contains a million partitions of 4 buckets each. It also returns
// the heap bytes used per partition.
func newMillion(b *testing.B, servers int) (*feed, float64) {
	b.Helper()
	fd := newShop(b, Config{}, servers)
	var before, after runtime.MemStats
	runtime.GC()
	runtime.ReadMemStats(&before)
	const perCommand = 1000
	for i := 0; i < million; i += perCommand {
		specs := make([]catalog.PartitionSpec, perCommand)
		for j := range specs {
			specs[j] = spec(fmt.Sprintf("p%09d", i+j))[0]
		}
		fd.do(catalog.CreatePartitions{Table: "shop.orders", Specs: specs})
	}

	runtime.GC()
	runtime.GC()
	runtime.ReadMemStats(&after)
	return fd, float64(after.HeapAlloc-before.HeapAlloc) / million
}

// BenchmarkMillion measures heap usage, snapshots, restores, point reads and a tablet server
// failover with a million partitions, both unassigned and assigned.
func BenchmarkMillion(b *testing.B) {
	for _, tt := range []struct {
		name    string
		servers int
	}{{"unplaced", 0}, {"placed", 3}} {
		fd, perPartition := newMillion(b, tt.servers)
		s := fd.f.State()
		var file bytes.Buffer
		if err := snapshots.Write(&file, snapshots.Content{State: s}); err != nil {
			b.Fatal(err)
		}

		b.Run(tt.name+"/write", func(b *testing.B) {
			b.ReportMetric(perPartition, "heap-B/partition")
			b.ReportMetric(float64(file.Len())/million, "file-B/partition")
			for range b.N {
				if err := snapshots.Write(io.Discard, snapshots.Content{State: s}); err != nil {
					b.Fatal(err)
				}
			}
		})

		for name, check := range map[string]func() error{"/verify": s.CheckRows, "/audit": s.Check} {
			b.Run(tt.name+name, func(b *testing.B) {
				b.ReportAllocs()
				for range b.N {
					if err := check(); err != nil {
						b.Fatal(err)
					}
				}
			})
		}

		b.Run(tt.name+"/get", func(b *testing.B) {
			names := make([]string, 1024)
			for i := range names {
				names[i] = fmt.Sprintf("p%09d", i*977)
			}

			b.ReportAllocs()
			b.ResetTimer()
			from := cpuTime(b)
			for i := range b.N {
				if _, ok := s.Partition(0, names[i%len(names)]); !ok {
					b.Fatal("missing")
				}
			}
			b.ReportMetric(float64((cpuTime(b)-from).Nanoseconds())/float64(b.N), "cpu-ns/op")
		})

		if server, ok := s.Server(0); ok {
			b.Run(tt.name+"/failover", func(b *testing.B) {
				expire := state.ExpireServers{
					Servers: []state.Expiry{{Incarnation: server.Incarnation, RenewRevision: server.RenewRevision}},
				}
				b.ReportAllocs()
				for range b.N {
					_, event := s.Begin().Apply(s.Revision()+1, state.Envelope{Lease: server.RenewTime + server.TTL}, expire)
					if event == nil || len(event.Changes) < million {
						b.Fatal("the failover did not change every partition")
					}
				}
			})
		}

		// Release the old state, because a node that is restoring does not have one.
		fd = nil
		s = nil
		runtime.GC()
		b.Run(tt.name+"/restore", func(b *testing.B) {
			from := cpuTime(b)
			for range b.N {
				if _, err := snapshots.Read(bytes.NewReader(file.Bytes()), state.CurrentLevel); err != nil {
					b.Fatal(err)
				}
			}
			b.ReportMetric((cpuTime(b)-from).Seconds()/float64(b.N), "cpu-s/op")
		})
	}
}

// BenchmarkRescale applies RescaleTable through the FSM to a table with a million legacy
// partitions.
func BenchmarkRescale(b *testing.B) {
	fd := newShop(b, Config{}, 0)
	s := fd.f.State()
	l := state.NewLoader()
	cl := s.Cluster()
	cl.NextPartition = million
	cl.NextClient = 1
	db, _ := s.Database("shop")
	t, _ := s.Table("shop.orders")
	for _, row := range []catalog.Object{&cl, db, t} {
		l.Add(row)
	}

	for i := range million {
		p := &catalog.Partition{
			ID: catalog.PartitionID(i), Table: t.ID, Name: fmt.Sprintf("p%09d", i), Legacy: true, Imported: true,
		}
		l.Add(p)
	}

	legacy, err := l.Finish(s.Revision())
	if err != nil {
		b.Fatal(err)
	}

	fd.f.state.Store(legacy)
	data := mustEntry(b, state.Envelope{}, catalog.RescaleTable{
		Table: "shop.orders", TableID: catalog.Some(t.ID), Buckets: 1,
	})
	entries := make([]*raft.Log, b.N)
	for i := range entries {
		entries[i] = fd.log(state.Envelope{}, catalog.RescaleTable{
			Table: "shop.orders", TableID: catalog.Some(t.ID), Buckets: int32(5 + i%2),
		})
	}

	b.ResetTimer()
	for i, e := range entries {
		if i%64 == 0 { // keeps the table's history short
			fd.f.state.Store(legacy)
		}
		if res := results(fd.f.Apply(e)); !res[0].Changed {
			b.Fatal(res[0].Err())
		}
	}
	b.ReportMetric(float64(len(data)), "entry-B")
}
