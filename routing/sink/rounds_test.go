package sink

import (
	"slices"
	"testing"

	"pgregory.net/rapid"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/internal/testing/testlayout"
	"github.com/stavedb/stave/routing"
)

// Rounds never use the table's default bucket count. Partition p1 has two buckets in every round,
// and partitions created after a rescale have four.
func TestNextRound_OwnCountInEveryRound(t *testing.T) {
	w := testlayout.New(t)
	w.Create("p1")
	var last Round
	for round, want := range []int{2, 6, 6} {
		next, ended, err := NextRound(w.Layout(), last)
		if err != nil || len(next.Offsets) != want || ended != nil {
			t.Fatalf("round %d: NextRound() = %+v, %v, %v; want %d buckets", round, next, ended, err, want)
		}

		for i := range next.Offsets {
			if got, want := next.Offsets[i].Offset, catalog.LogOffset(round*10); i < 2 && got != want {
				t.Errorf("round %d: %s resumes at %d, want %d", round, next.Offsets[i].Bucket, got, want)
			}
			next.Offsets[i].Offset += 10
		}

		last = next
		if round == 0 {
			w.Must(catalog.RescaleTable{Table: "d.t", Buckets: 4})
			w.Create("p2")
		}
	}
}

// NextRound returns a typed error if it cannot resume from the last round.
func TestNextRound_Errors(t *testing.T) {
	w := twoAndFour(t)
	old := w.Layout()
	w.Create("p3")
	l := w.Layout()
	last, _, err := NextRound(l, Round{})
	if err != nil {
		t.Fatal(err)
	}

	with := func(offsets ...BucketOffset) Round {
		return Round{Incarnation: last.Incarnation, Revision: last.Revision, Offsets: offsets}
	}
	b := last.Offsets[0].Bucket
	beyond := b
	beyond.Bucket = 2
	tests := []struct {
		name   string
		layout *routing.Layout
		last   Round
		want   error
	}{
		{"partial layout", l.Without(b.Partition), last, routing.ErrPartialLayout},
		{"older layout", old, last, ErrOldLayout},
		{
			"restored cluster", l,
			Round{Incarnation: catalog.Incarnation{Number: 9}, Offsets: last.Offsets},
			catalog.ErrRestored,
		},
		{"offsets without an incarnation", l, Round{Offsets: last.Offsets}, catalog.ErrRestored},
		{"negative offset", l, with(BucketOffset{b, -1}), ErrRestoreState},
		{"a bucket twice", l, with(BucketOffset{b, 1}, BucketOffset{b, 2}), ErrRestoreState},
		{"a bucket of another count", l, with(BucketOffset{beyond, 1}), ErrBucketRange},
	}

	for _, tt := range tests {
		t.Run(tt.name, func(t *testing.T) {
			next, ended, err := NextRound(tt.layout, tt.last)
			wantError(t, err, tt.want)
			if next.Offsets != nil || ended != nil {
				t.Errorf("NextRound() returned next = %v and ended = %v with an error, want neither", next, ended)
			}
		})
	}
}

// tableLog records, for each bucket of one partition, how many times each row was read.
type tableLog [][]int

// readers models a table that is read in rounds. It keeps a log for each partition name,
// and starts a new log whenever the partition is created.
type readers struct {
	w       *testlayout.Catalog
	buckets int32
	live    map[string]tableLog
	last    Round
}

func (m *readers) do(t *rapid.T, c catalog.Command) {
	if err := m.w.Do(c); err != nil {
		t.Fatalf("%s: %v", c.Kind(), err)
	}
}

func partitionSpecs(name string) []catalog.PartitionSpec {
	return []catalog.PartitionSpec{{{Key: "dt", Value: name}}}
}

// toggle creates a partition, or drops it if it exists.
func (m *readers) toggle(t *rapid.T) {
	name := rapid.SampledFrom([]string{"p1", "p2", "p3"}).Draw(t, "partition")
	if _, there := m.live[name]; there {
		m.do(t, catalog.DropPartitions{Table: "d.t", Specs: partitionSpecs(name)})
		delete(m.live, name)
		return
	}
	m.do(t, catalog.CreatePartitions{Table: "d.t", Specs: partitionSpecs(name)})
	m.live[name] = make(tableLog, m.buckets)
}

func (m *readers) rescale(t *rapid.T) {
	m.buckets = rapid.Int32Range(1, 5).Draw(t, "buckets")
	m.do(t, catalog.RescaleTable{Table: "d.t", Buckets: m.buckets})
}

func (m *readers) recreateTable(t *rapid.T) {
	m.do(t, catalog.DropTable{Table: "d.t"})
	m.do(t, testlayout.CreateTable(m.buckets))
	clear(m.live)
}

// write adds rows to a bucket of each partition.
func (m *readers) write(t *rapid.T) {
	at := rapid.Int32Range(0, 4).Draw(t, "bucket")
	for _, log := range m.live {
		b := at % int32(len(log))
		log[b] = append(log[b], 0, 0, 0)
	}
}

// read runs one round, which reads either some or all of the rows in each bucket.
func (m *readers) read(t *rapid.T, all bool) {
	l := m.w.Layout()
	next, ended, err := NextRound(l, m.last)
	if err != nil {
		t.Fatal(err)
	}

	for _, o := range m.last.Offsets {
		at := func(x BucketOffset) bool { return x == o }
		if slices.ContainsFunc(next.Offsets, at) == slices.ContainsFunc(ended, at) {
			t.Fatalf("offset %+v is in both or neither of next = %v and ended = %v, want exactly one", o, next.Offsets, ended)
		}
	}

	buckets := 0
	for _, log := range m.live {
		buckets += len(log)
	}

	if len(next.Offsets) != buckets {
		t.Fatalf("the round lists %d buckets, want %d", len(next.Offsets), buckets)
	}

	for i := range next.Offsets {
		o := &next.Offsets[i]
		p, _ := l.PartitionByID(o.Bucket.Partition)
		log := m.live[p.Name][o.Bucket.Bucket]
		if o.Offset > catalog.LogOffset(len(log)) {
			t.Fatalf("%s (partition %s) resumes at offset %d, but has only %d rows", o.Bucket, p.Name, o.Offset, len(log))
		}

		end := catalog.LogOffset(len(log))
		if !all {
			end = catalog.LogOffset(rapid.Int64Range(int64(o.Offset), int64(end)).Draw(t, "end"))
		}

		for ; o.Offset < end; o.Offset++ {
			log[o.Offset]++
		}
	}
	m.last = next
}

// Every row of the remaining partitions is read exactly once, regardless of the creations,
// rescales, drops and recreations between rounds.
func TestNextRound_Histories(t *testing.T) {
	rapid.Check(t, func(rt *rapid.T) {
		m := readers{w: testlayout.New(t), buckets: 2, live: map[string]tableLog{}}
		rt.Repeat(map[string]func(*rapid.T){
			"toggle":   m.toggle,
			"toggle 2": m.toggle,
			"rescale":  m.rescale,
			"recreate": m.recreateTable,
			"write":    m.write,
			"write 2":  m.write,
			"read":     func(t *rapid.T) { m.read(t, false) },
			"read all": func(t *rapid.T) { m.read(t, true) },
		})

		m.read(rt, true)
		for name, log := range m.live {
			for b, rows := range log {
				if i := slices.IndexFunc(rows, func(times int) bool { return times != 1 }); i >= 0 {
					rt.Fatalf("row %d in bucket %d of %s was read %d times, want once", i, b, name, rows[i])
				}
			}
		}
	})
}

// For an unpartitioned table, a round continues at the last offsets, or starts at 0 if the table
// was recreated.
func TestNextRound_NoPartitions(t *testing.T) {
	w := testlayout.New(t)
	flat := testlayout.CreateTable(3)
	flat.Table = "d.flat"
	flat.PartitionKeys = nil
	read := func(last Round) (Round, []BucketOffset) {
		t.Helper()
		l, err := testlayout.Of(w.State(), flat.Table)
		if err != nil {
			t.Fatal(err)
		}
		next, ended, err := NextRound(l, last)
		if err != nil || len(next.Offsets) != 3 {
			t.Fatalf("NextRound() = %+v, %v; want 3 buckets", next, err)
		}
		return next, ended
	}

	w.Must(flat)
	last, _ := read(Round{})
	last.Offsets[1].Offset = 5
	if next, ended := read(last); next.Offsets[1] != last.Offsets[1] || ended != nil {
		t.Errorf("next = %+v, ended = %v; want the previous offsets and no ended buckets", next, ended)
	}

	w.Must(catalog.DropTable{Table: flat.Table})
	w.Must(flat)
	if next, ended := read(last); next.Offsets[1].Offset != 0 || !slices.Equal(ended, last.Offsets) {
		t.Errorf("after recreating the table: next = %+v, ended = %v; want offset 0 and all old buckets ended", next, ended)
	}
}
