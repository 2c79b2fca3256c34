package fsm

import (
	"bytes"
	"errors"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/catalog/state"
	"github.com/stavedb/stave/internal/testing/testkit"
	"github.com/stavedb/stave/snapshots"
)

// withoutDatabases returns a copy of s without its databases.
func withoutDatabases(s *state.State) *state.State {
	loader := state.NewLoader()
	for row := range s.Rows() {
		if _, isDatabase := row.(*catalog.Database); !isDatabase {
			loader.Add(row)
		}
	}
	return loader.FinishUnverified(s.Revision())
}

// newCorruptShop returns an FSM whose state violates an invariant twice, and the valid state that it had before.
func newCorruptShop(t *testing.T) (fd *feed, valid *state.State) {
	fd = newShop(t, Config{}, 1)
	fd.do(catalog.CreateTable{Table: "shop.second", Columns: []catalog.NewColumn{{Name: "a", Type: "INT"}}})
	valid = fd.f.State()
	fd.f.state.Store(withoutDatabases(valid))
	return fd, valid
}

func TestAudit_ViolationLastsUntilValidStatePasses(t *testing.T) {
	fd, valid := newCorruptShop(t)
	fd.f.Audit()
	v := fd.f.Violation()
	if v == nil || v.Revision != valid.Revision() || strings.Count(v.Error(), "I7") != 1 || !errors.Is(v, v.Cause) {
		t.Fatalf("Violation() = %v, want the first of two violations of I7 at revision %d", v, valid.Revision())
	}

	fd.f.state.Store(valid)
	fd.f.Audit()
	if v := fd.f.Violation(); v != nil {
		t.Errorf("Violation() = %v after a valid state has passed", v)
	}
}

func TestFSM_ChecksChangedRows(t *testing.T) {
	fd, _ := newCorruptShop(t)
	fd.do(catalog.PutKV{Key: "k"})
	if v := fd.f.Violation(); v != nil {
		t.Fatalf("Violation() = %v before a command has changed an invalid row", v)
	}

	fd.do(catalog.AlterTable{Table: "shop.orders", Comment: catalog.Some("changed")})
	if fd.f.Violation() == nil || fd.f.Err() != nil {
		t.Errorf("Violation() = %v and Err() = %v, want only a violation", fd.f.Violation(), fd.f.Err())
	}
}

func TestVerify_PanicIsViolation(t *testing.T) {
	f := New(Config{})
	err := f.scan(f.State(), func() error { panic("corrupt") })
	if err == nil || f.Violation() == nil {
		t.Errorf("scan() = %v and Violation() = %v, want the panic in both", err, f.Violation())
	}
}

func TestAudit_PausesAfterEachSlice(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := New(Config{})
		pace := f.newPacer()
		wantPause := func(work, want time.Duration) {
			t.Helper()
			time.Sleep(work)
			start := time.Now()
			pace()
			if got := time.Since(start); got != want {
				t.Errorf("paused for %s after another %s of work, want %s", got, work, want)
			}
		}

		wantPause(scanSlice-1, 0)
		wantPause(1, scanPause)
		wantPause(scanSlice-1, 0)
		f.Close()
		wantPause(1, 0)
	})
}

// Raft would compact its log after such a snapshot, and no node could start from it.
func TestPersist_RejectsInvalidContent(t *testing.T) {
	corrupt, _ := newCorruptShop(t)
	var history recorder
	wrongHistory := newShop(t, Config{Publisher: &history}, 1)
	history.events = append(history.events, &catalog.Event{Revision: wrongHistory.f.State().Revision() + 1})

	for name, fd := range map[string]*feed{"state": corrupt, "history": wrongHistory} {
		var sink memSink
		err := testkit.Must(fd.f.Snapshot())(t).Persist(&sink)
		if err == nil || sink.canceled != 1 || sink.Len() > 0 {
			t.Errorf("invalid %s: Persist() = %v with %d cancels and %d bytes, want an error, 1 cancel and no bytes",
				name, err, sink.canceled, sink.Len())
		}
	}
}

func TestRestore_AcceptsInvalidStateOnlyIfUnverified(t *testing.T) {
	fd, _ := newCorruptShop(t)
	var file bytes.Buffer
	testkit.NoError(t, snapshots.Write(&file, snapshots.Content{Index: fd.index, State: fd.f.State()}))

	for _, unverified := range []bool{false, true} {
		err := New(Config{Unverified: unverified}).Restore(readCloser(file.Bytes()))
		if (err == nil) != unverified {
			t.Errorf("with Unverified = %t, Restore() = %v", unverified, err)
		}
	}
}
