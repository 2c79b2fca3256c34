package fsm

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"testing"

	"github.com/hashicorp/raft"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/catalog/state"
	"github.com/stavedb/stave/fsm/watch"
	"github.com/stavedb/stave/internal/syscmd"
	"github.com/stavedb/stave/internal/testing/testfill"
	"github.com/stavedb/stave/internal/testing/testkit"
	"github.com/stavedb/stave/snapshots"
)

func readCloser(data []byte) io.ReadCloser { return io.NopCloser(bytes.NewReader(data)) }

// memSink is an in-memory snapshot sink that can fail after a number of bytes.
type memSink struct {
	bytes.Buffer
	limit            int // 0 means no limit
	closed, canceled int
	closeErr         error
}

var errDisk = errors.New("disk is full")

func (s *memSink) Write(p []byte) (int, error) {
	if s.limit > 0 && s.Len()+len(p) > s.limit {
		return 0, errDisk
	}
	return s.Buffer.Write(p)
}
func (s *memSink) Close() error  { s.closed++; return s.closeErr }
func (s *memSink) Cancel() error { s.canceled++; return nil }
func (s *memSink) ID() string    { return "mem" }

// The sink is canceled if a write fails, and never after a success.
func TestPersist_Sink(t *testing.T) {
	fd := newShop(t, Config{}, 3)
	full := len(persisted(t, fd.f))
	snap, err := fd.f.Snapshot()
	if err != nil {
		t.Fatal(err)
	}

	for _, limit := range []int{1, full / 2, full - 1} {
		sink := memSink{limit: limit}
		if err := snap.Persist(&sink); !errors.Is(err, errDisk) || sink.canceled != 1 || sink.closed != 0 {
			t.Errorf("with a write error after %d bytes, Persist() = %v with %d cancels and %d closes, "+
				"want the error and only 1 cancel", limit, err, sink.canceled, sink.closed)
		}
	}

	var good memSink
	if err := snap.Persist(&good); err != nil || good.canceled != 0 || good.closed != 1 {
		t.Errorf("Persist() = %v with %d cancels and %d closes, want nil and only 1 close", err, good.canceled, good.closed)
	}

	bad := memSink{closeErr: errDisk}
	if err := snap.Persist(&bad); !errors.Is(err, errDisk) || bad.canceled != 0 {
		t.Errorf("with a failing Close, Persist() = %v with %d cancels, want the error and no cancel", err, bad.canceled)
	}
}

// This test uses the file store of hashicorp/raft. An error in the middle of Persist leaves the
// older snapshot in place, and a successful snapshot can be opened and restored.
func TestPersist_FileStore(t *testing.T) {
	store, err := raft.NewFileSnapshotStore(t.TempDir(), 2, io.Discard)
	if err != nil {
		t.Fatal(err)
	}

	fd := newShop(t, Config{}, 3)
	save := func(broken bool) error {
		_, trans := raft.NewInmemTransport("n")
		sink, err := store.Create(1, fd.f.Index(), 1, raft.Configuration{}, 1, trans)
		if err != nil {
			t.Fatal(err)
		}

		snap, err := fd.f.Snapshot()
		if err != nil {
			t.Fatal(err)
		}
		if broken {
			return snap.Persist(&failingSink{SnapshotSink: sink})
		}
		return snap.Persist(sink)
	}

	if err := save(false); err != nil {
		t.Fatal(err)
	}

	saved := fd.f.State()
	index := fd.f.Index()
	fd.do(catalog.PutKV{Key: "later"})
	if err := save(true); !errors.Is(err, errDisk) {
		t.Fatalf("saving to a failing sink returned %v, want the disk error", err)
	}

	list, err := store.List()
	if err != nil || len(list) != 1 {
		t.Fatalf("got %d snapshots after one success and one error, want 1 (error %v)", len(list), err)
	}

	_, rc, err := store.Open(list[0].ID)
	if err != nil {
		t.Fatal(err)
	}

	f := New(Config{})
	if err := f.Restore(rc); err != nil || f.State().Hash() != saved.Hash() || f.State().Revision() != saved.Revision() ||
		f.Index() != index {
		t.Errorf("Restore() = %v with hash %016x at index %d, want hash %016x at index %d", err, f.State().Hash(), f.Index(),
			saved.Hash(), index)
	}
}

// failingSink fails after the header has been written.
type failingSink struct {
	raft.SnapshotSink
	writes int
}

func (b *failingSink) Write(p []byte) (int, error) {
	b.writes++
	if b.writes > 1 {
		return 0, errDisk
	}
	return b.SnapshotSink.Write(p)
}

// A failed restore changes nothing. A successful restore replaces the state and adopts the
// snapshot's index and revision.
func TestRestore(t *testing.T) {
	src := newShop(t, Config{}, 3)
	src.do(state.Checksum{})
	src.f.Apply(&raft.Log{Index: src.f.Index() + 5, Type: raft.LogConfiguration})
	file := persisted(t, src.f)
	tests := []struct {
		name string
		data []byte
		want error
	}{
		{"whole", file, nil},
		{"corrupt", append(bytes.Clone(file[:len(file)-1]), file[len(file)-1]^1), snapshots.ErrCorrupt},
		{"cut", file[:len(file)/2], snapshots.ErrTruncated},
	}

	for _, tt := range tests {
		t.Run(tt.name, func(t *testing.T) {
			var rec recorder
			f := New(Config{Publisher: &rec})
			f.ApplyBatch(workload(t, 1, 1))
			before := f.State()
			index := f.Index()
			err := f.Restore(readCloser(tt.data))
			if !errors.Is(err, tt.want) {
				t.Fatalf("Restore = %v, want %v", err, tt.want)
			}
			if err != nil {
				if f.State() != before || f.Index() != index || rec.resets != nil {
					t.Error("a failed restore changed the state")
				}
				return
			}

			want := src.f.State()
			if f.Index() != src.f.Index() || f.State().Revision() != want.Revision() || f.State().Hash() != want.Hash() {
				t.Errorf("index = %d, revision = %d, want %d and %d; hash = %016x, want %016x",
					f.Index(), f.State().Revision(), src.f.Index(), want.Revision(), f.State().Hash(), want.Hash())
			}
			if len(rec.resets) != 1 || rec.resets[0] != want.Revision() {
				t.Errorf("Reset was called with revisions %v, want one call with the snapshot's revision", rec.resets)
			}

			if s, err := f.Wait(t.Context(), src.f.Index()); err != nil || s != f.State() {
				t.Errorf("Wait after Restore did not return the restored state: error %v", err)
			}
			if s, err := f.WaitRevision(t.Context(), want.Revision()); err != nil || s != f.State() {
				t.Errorf("WaitRevision after Restore did not return the restored state: error %v", err)
			}
		})
	}
}

// The log entry of a rescale is a few dozen bytes long, regardless of the number of partitions.
func TestRescale_EntrySize(t *testing.T) {
	data := mustEntry(t, *testfill.New[state.Envelope](1, false), catalog.RescaleTable{
		Table: "a_database_with_a_long_name.a_table_with_a_long_name", TableID: catalog.Some[catalog.TableID](1 << 40),
		Buckets: 4096, ExpectedEpoch: catalog.Some[catalog.Epoch](1 << 40),
	})
	if len(data) >= 200 {
		t.Errorf("the log entry has %d bytes, want fewer than 200", len(data))
	}
}

// An event that changes a large part of the state must not multiply the size of the snapshot.
func TestSnapshot_OmitsHugeEvent(t *testing.T) {
	testkit.Slow(t)
	fd := newShop(t, Config{Publisher: watch.New(watch.Config{})}, 3)
	const commands = 5
	perCommand := historyChanges.Get() / 4
	for i := range commands {
		cmd := catalog.CreatePartitions{Table: "shop.orders"}
		for k := range perCommand {
			cmd.Specs = append(cmd.Specs, spec(fmt.Sprintf("p%d-%d", i, k))...)
		}
		fd.do(catalog.SetLimits{Limits: catalog.Limits{Replicas: catalog.MaxLimits().Replicas}})
		fd.do(cmd)
	}

	before := len(persisted(t, fd.f))
	fd.do(syscmd.RegisterServer{ID: 0, DirectoryID: "0", Listeners: []string{"h0:1"}, TTL: 10_000})
	if after := len(persisted(t, fd.f)); after > before*3/2 {
		t.Errorf("a failover grew the snapshot from %d to %d bytes", before, after)
	}
}

// A watcher can resume on a node that has started from a snapshot.
func TestSnapshot_CarriesWatchHistory(t *testing.T) {
	large := func(changes int) *catalog.Event { return &catalog.Event{Changes: make([]catalog.Change, changes)} }
	limit := historyChanges.Get()
	for _, tt := range []struct {
		tail []*catalog.Event
		want int
	}{
		{[]*catalog.Event{large(limit)}, 1},
		{[]*catalog.Event{large(limit + 1)}, 0},
		{[]*catalog.Event{large(limit + 1), large(1)}, 2},
	} {
		snap := testkit.Must(New(Config{Publisher: &recorder{events: tt.tail}}).Snapshot())(t)
		if got := len(snap.(*capture).History); got != tt.want {
			t.Errorf("the snapshot has %d of %d events, want %d", got, len(tt.tail), tt.want)
		}
	}

	var original, restored recorder
	file := persisted(t, newShop(t, Config{Publisher: &original}, 1).f)
	f := New(Config{Publisher: &restored})
	testkit.NoError(t, f.Restore(readCloser(file)))
	if len(restored.events) != len(original.events) {
		t.Errorf("restored %d events, want %d", len(restored.events), len(original.events))
	}
	if err := f.Restore(readCloser(file)); !errors.Is(err, ErrRepeated) {
		t.Errorf("restoring the same snapshot again = %v, want ErrRepeated", err)
	}
}
