package catalog

import (
	"fmt"
	"runtime"
	"slices"
	"strings"
	"testing"
)

func liveHeap() int64 {
	runtime.GC()
	var m runtime.MemStats
	runtime.ReadMemStats(&m)
	return int64(m.HeapAlloc)
}

// BenchmarkSize reports the ratio of live heap to accounted bytes for each kind of row. It fails if
// the two differ by more than a factor of 1.5. Placed partitions may use less, because buckets are
// counted at their unpacked size. Each string is allocated separately, as by a decoder.
func BenchmarkSize(b *testing.B) {
	const rows = 4000
	name := func(i int) string { return fmt.Sprintf("name-%08d", i*7919%rows) }
	table := func(i int) *Table {
		t := &Table{ID: TableID(i), Path: "db." + name(i), History: make([]LayoutEntry, 1), Schemas: []Schema{
			{Columns: make([]Column, 8)},
		}}
		for k := range t.Schemas[0].Columns {
			t.Schemas[0].Columns[k] = Column{Name: name(k), Type: DataType(strings.Clone("STRING"))}
		}
		return t
	}
	partition := func(buckets int32) func(int) Object {
		return func(i int) Object {
			replicas := new(assignment).assign([]candidate{{ID: 1}, {ID: 2}, {ID: 3}}, 0, buckets, 3, 0, 0)
			return &Partition{
				ID: PartitionID(i), Name: name(i), Placement: new(Txn).newPlacement(new(Placement), new(Table), replicas, replicas),
			}
		}
	}
	kinds := map[string]func(*Loader, int){
		"result": func(l *Loader, i int) { _ = l.AddResult(1, uint64(i), Result{IDs: make([]IDRange, 1)}) },
		"rejection": func(l *Loader, i int) {
			_ = l.AddResult(1, uint64(i), Result{Code: ErrBusy, Message: strings.Repeat("x", 60)})
		},
	}
	for kind, row := range map[string]func(int) Object{
		"database":    func(i int) Object { return &Database{Name: name(i), Properties: []Property{{name(1), name(2)}}} },
		"table":       func(i int) Object { return table(i) },
		"unplaced":    func(i int) Object { return &Partition{ID: PartitionID(i), Name: name(i)} },
		"1 bucket":    partition(1),
		"64 buckets":  partition(64),
		"past":        func(i int) Object { return &PastPartition{Name: name(i)} },
		"small value": func(i int) Object { return &KeyValue{Key: name(i), Value: make([]byte, 8)} },
		"large value": func(i int) Object { return &KeyValue{Key: name(i), Value: make([]byte, 5000)} },
		"session key": func(i int) Object { return &KeyValue{Key: name(i), Session: ClientID(i + 1)} },
		"offsets":     func(i int) Object { return &RemoteStorage{Table: TableID(i), Offsets: make([]LogOffset, 64)} },
		"large buckets": func(i int) Object { // the worst case: an incomplete ISR and long varints
			replicas := []ServerID{1 << 30, 1<<30 + 1, 1<<30 + 2}
			s := BucketState{Leader: replicas[0], LeaderEpoch: 100_000, BucketEpoch: 100_000, ISR: replicas[:2]}
			return &Partition{
				ID: PartitionID(i), Name: name(i), Placement: NewPlacement(slices.Repeat([]Bucket{{s, replicas}}, 64)),
			}
		},
		"znode":     func(i int) Object { return &Znode{Path: "/" + name(i), Data: make([]byte, 8)} },
		"ephemeral": func(i int) Object { return &Znode{Path: "/" + name(i), Owner: 1} },
		"counter":   func(i int) Object { return &Counter{Name: name(i)} },
		"server": func(i int) Object {
			return &Server{ID: ServerID(i), DirectoryID: name(i), Listeners: []string{name(i)}}
		},
		"client": func(i int) Object { return &Client{ID: ClientID(i + 2), Name: name(i)} },
		"import": func(i int) Object { return &Import{ID: ImportID{Revision: Revision(i)}} },
		"dropped": func(i int) Object {
			return &DroppedObject{Table: TableID(i), Path: name(i), Pending: make([]PendingDeletion, 3)}
		},
		"snapshots": func(i int) Object {
			return &RemoteStorage{Table: TableID(i), Snapshots: [][]BucketSnapshot{{{Location: name(1)}, {Location: name(2)}}}}
		},
		"principal": func(i int) Object {
			return &Principal{
				Name: name(i), Permissions: []Permission{{Reader, name(i)}}, Tokens: []Token{{Hash: make([]byte, 32)}},
			}
		},
	} {
		kinds[kind] = func(l *Loader, i int) { l.Add(row(i)) }
	}
	for kind, add := range kinds {
		b.Run(kind, func(b *testing.B) {
			for b.Loop() {
				l := NewLoader()
				l.Add(&Client{ID: 1})
				before := liveHeap()
				for i := range rows {
					add(l, i)
				}
				heap, usage := liveHeap()-before, l.Built().Usage()
				ratio := float64(heap) / float64(usage.Data+usage.Clients)
				if b.ReportMetric(ratio, "heap/byte"); ratio > 1.5 || ratio < 1/1.5 && !strings.Contains(kind, "bucket") {
					b.Fatalf("heap size of %d bytes is not within a factor of 1.5 of usage %+v", heap, usage)
				}
			}
		})
	}
}
