package fsm

import (
	"io"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/raft"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/catalog/state"
)

// node is a Raft node that can be restarted with the same stores.
type node struct {
	logs  *raft.InmemStore
	snaps raft.SnapshotStore
	addr  raft.ServerAddress
}

func (n *node) start(t *testing.T, f *FSM) *raft.Raft {
	t.Helper()
	conf := raft.DefaultConfig()
	conf.LocalID = raft.ServerID(n.addr)
	conf.Logger = hclog.New(&hclog.LoggerOptions{Output: io.Discard})
	conf.BatchApplyCh = true
	conf.TrailingLogs = 1
	_, trans := raft.NewInmemTransport(n.addr)
	r, err := raft.NewRaft(conf, f, n.logs, n.logs, n.snaps, trans)
	if err != nil {
		t.Fatal(err)
	}
	return r
}

func shutdown(t *testing.T, r *raft.Raft) {
	t.Helper()
	if err := r.Shutdown().Error(); err != nil {
		t.Error(err)
	}
}

func awaitLeader(t *testing.T, r *raft.Raft) {
	t.Helper()
	select {
	case <-r.LeaderCh():
	case <-time.After(time.Minute):
		t.Fatal("no leader within a minute")
	}
}

// When the FSM runs under hashicorp/raft, a snapshot and a compacted log restore the state after a
// restart, and configuration entries advance the FSM's index.
func TestRaft_SnapshotRestart(t *testing.T) {
	dir := t.TempDir()
	synctest.Test(t, func(t *testing.T) {
		snaps, err := raft.NewFileSnapshotStore(dir, 2, io.Discard)
		if err != nil {
			t.Fatal(err)
		}

		n := &node{logs: raft.NewInmemStore(), snaps: snaps, addr: "n1"}
		f := New(Config{})
		r := n.start(t, f)
		if err := r.BootstrapCluster(raft.Configuration{
			Servers: []raft.Server{{ID: "n1", Address: "n1"}},
		}).Error(); err != nil {
			t.Fatal(err)
		}

		awaitLeader(t, r)
		var futures []raft.ApplyFuture
		for range 5000 {
			futures = append(futures, r.Apply(mustEntry(t, state.Envelope{}, catalog.AllocateIDs{Counter: "c", Count: 1}), 0))
		}

		for i, future := range futures {
			if err := future.Error(); err != nil {
				t.Fatal(err)
			}
			res := results(future.Response())
			if id := res[0].FirstID; res[0].Err() != nil || id != uint64(i) {
				t.Fatalf("command #%d returned ID %d, want sequential IDs", i, id)
			}
		}

		config := r.AddNonvoter("x", "x", 0, 0)
		if err := config.Error(); err != nil {
			t.Fatal(err)
		}
		if _, err := f.Wait(t.Context(), config.Index()); err != nil {
			t.Errorf("Wait for a configuration entry failed: %v", err)
		}
		if err := r.Snapshot().Error(); err != nil {
			t.Fatal(err)
		}

		last := r.Apply(mustEntry(t, state.Envelope{}, catalog.PutKV{Key: "after"}), 0)
		if err := last.Error(); err != nil {
			t.Fatal(err)
		}

		want := f.State()
		shutdown(t, r)

		list, err := snaps.List()
		if err != nil || len(list) != 1 {
			t.Fatalf("found %d snapshots with error %v, want 1 snapshot", len(list), err)
		}

		again := New(Config{})
		r = n.start(t, again)
		defer shutdown(t, r)

		if _, err := again.Wait(t.Context(), last.Index()); err != nil {
			t.Fatal(err)
		}
		if again.State().Hash() != want.Hash() {
			t.Errorf("hash after restart is %016x, want %016x", again.State().Hash(), want.Hash())
		}
		if first, err := n.logs.FirstIndex(); err != nil || first < 1000 {
			t.Errorf("the log was not compacted: first index %d, %v", first, err)
		}
	})
}

// An entry that cannot be applied blocks the FSM goroutine of hashicorp/raft, but Raft can still
// shut down once the FSM is closed. After a restart, the FSM stops at the same entry.
func TestRaft_StopsAgainAfterRestart(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := &node{logs: raft.NewInmemStore(), snaps: raft.NewInmemSnapshotStore(), addr: "n1"}
		var index uint64
		for run := range 2 {
			f := New(Config{})
			r := n.start(t, f)
			if run == 0 {
				if err := r.BootstrapCluster(raft.Configuration{
					Servers: []raft.Server{{ID: "n1", Address: "n1"}},
				}).Error(); err != nil {
					t.Fatal(err)
				}
				awaitLeader(t, r)
				r.Apply(mustEntry(t, state.Envelope{}, catalog.PutKV{Key: "before"}), 0)
				r.Apply(withChecksum([]byte{formatV1, 0, 1, 0x7e, 1, 0x90, 0x90}), 0)
				r.Apply(mustEntry(t, state.Envelope{}, catalog.PutKV{Key: "behind"}), 0)
			}

			_, err := f.Wait(t.Context(), 1_000_000)
			stop, ok := f.Err().(*StopError) // Err is documented to return this type
			if err == nil || !ok {
				t.Fatalf("run %d: error = %v, want the FSM to stop", run, err)
			}
			if run == 1 && stop.Index != index {
				t.Errorf("the FSM stopped at index %d in the first run, but at %d after the restart", index, stop.Index)
			}

			index = stop.Index
			if _, ok := f.State().KeyValue("before"); !ok {
				t.Error("the preceding entry was not applied")
			}
			if _, ok := f.State().KeyValue("behind"); ok {
				t.Error("the following entry was applied")
			}

			f.Close()
			shutdown(t, r)
		}
	})
}
