package state

import (
	"testing"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/internal/syscmd"
)

// BenchmarkApplyCreatePartitions measures the common path of partition creation: one spec per
// command, 4 buckets with 3 replicas each, and a registered client. The state is published every 64
// commands.
func BenchmarkApplyCreatePartitions(b *testing.B) {
	s := New().Begin()
	rev := catalog.Revision(0)
	do := func(c catalog.Command) {
		rev++
		if r, _ := s.Apply(rev, Envelope{}, c); r.Rejection.Code != catalog.Done {
			b.Fatal(r.Err())
		}
	}

	do(catalog.SetLimits{Limits: catalog.Limits{Partitions: 10_000_000}})
	do(catalog.CreateDatabase{Name: "shop"})
	for i := range catalog.ServerID(5) {
		do(syscmd.RegisterServer{ID: i, DirectoryID: "d", Listeners: []string{"h:1"}, TTL: 10_000})
	}

	c := ordersTable("shop.orders", 4)
	c.Properties = []catalog.Property{replication(3)}
	do(c)
	do(syscmd.RegisterClient{})
	cmds := make([]catalog.CreatePartitions, b.N)
	for i := range cmds {
		cmds[i] = catalog.CreatePartitions{
			Table: "shop.orders",
			Specs: []catalog.PartitionSpec{{{Key: "dt", Value: utoa(uint64(100_000_000 + i))}}},
		}
	}

	b.ReportAllocs()
	b.ResetTimer()
	for i := range cmds {
		rev++
		r, _ := s.Apply(rev, Envelope{Client: 1, Sequence: uint64(i + 1), Ack: uint64(max(0, i-64))}, cmds[i])
		if r.Rejection.Code != catalog.Done {
			b.Fatal(r.Err())
		}
		if i%64 == 63 {
			s.Publish()
		}
	}
	b.ReportMetric(float64(b.N)/b.Elapsed().Seconds(), "commands/s")
}

// BenchmarkRescale shows that the cost of a rescale does not depend on the number of legacy
// partitions. It compares zero partitions with a million.
func BenchmarkRescale(b *testing.B) {
	none := New().Begin()
	none.Apply(1, Envelope{}, catalog.CreateDatabase{Name: "shop"})
	none.Apply(2, Envelope{}, ordersTable("shop.orders", 4))
	for name, s := range map[string]*State{"none": none.Publish(), "million": millionPartitions(b, true)} {
		b.Run(name, func(b *testing.B) {
			for i := range b.N {
				batch := s.Begin()
				r, _ := batch.Apply(s.Revision()+1, Envelope{}, catalog.RescaleTable{Table: "shop.orders", Buckets: int32(5 + i%2)})
				if r.LayoutEpoch != 1 {
					b.Fatal(r.Err())
				}
			}
		})
	}
}

// BenchmarkPartition measures a point lookup among a million partitions.
func BenchmarkPartition(b *testing.B) {
	s := millionPartitions(b, false)
	t, _ := s.Table("shop.orders")
	names := make([]string, 4096)
	for i := range names {
		names[i] = utoa(uint64(1_000_000 + i*7919%1_000_000))
	}

	b.ReportAllocs()
	b.ResetTimer()
	for i := range b.N {
		if _, ok := s.Partition(t.ID, names[i%len(names)]); !ok {
			b.Fatal(names[i%len(names)])
		}
	}
}

// BenchmarkCheck scans a million partitions.
func BenchmarkCheck(b *testing.B) {
	s := millionPartitions(b, false)
	b.ResetTimer()
	for range b.N {
		if err := s.Check(); err != nil {
			b.Fatal(err)
		}
	}
}

// BenchmarkHash measures the hashing overhead of a 200-byte put by a registered client. The put
// hashes the row, the client record and the stored result.
func BenchmarkHash(b *testing.B) {
	h := &hasher{}
	kv := &catalog.KeyValue{
		Key: "k00001", Value: make([]byte, 200), Version: 7, CreateRevision: 1 << 20, Revision: 1 << 21,
		UpdateTime: 1_700_000_000_000,
	}
	client := &Client{ID: 1 << 10, Name: "loader", Watermark: 1 << 20, ActiveTime: 1 << 30, ActiveRevision: 1 << 21}
	result := &catalog.Result{Revision: 1 << 21}
	var sum uint64
	for b.Loop() {
		kv.Revision++
		sum += h.row(kv) + h.row(client) + h.result(client.ID, uint64(kv.Revision), result)
	}

	if sum == 0 {
		b.Error("the hash is zero")
	}
}
