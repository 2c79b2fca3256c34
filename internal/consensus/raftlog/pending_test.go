package raftlog

import (
	"context"
	"errors"
	"math"
	"slices"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/raft"
)

// awaitSynced calls WaitSynced in its own goroutine, as hashicorp/raft does.
func awaitSynced(ctx context.Context, s *Stores, index uint64) error {
	done := make(chan struct{})
	go func() {
		s.WaitSynced(index)
		close(done)
	}()
	select {
	case <-done:
		return nil
	case <-ctx.Done():
		return ctx.Err()
	}
}

// groupEntries is the maximum size of a pending group after openPending.
const groupEntries = 8

// openPending opens stores that contain ten entries and allow pending appends.
func openPending(t *testing.T) (*Stores, *faults, Config) {
	f := &faults{}
	c := Config{Dir: t.TempDir(), Faults: f, Verify: verifyData, AllowPending: true, cacheEntries: 2 * groupEntries}
	s := mustOpen(t, c)
	mustStore(t, s, entries(1, 10, 1))
	if err := awaitSynced(t.Context(), s, math.MaxUint64); err != nil {
		t.Fatal(err)
	}
	return s, f, c
}

// hang makes appends hang until the returned function is called.
func hang(f *faults) (thaw func()) {
	ch := make(chan struct{})
	f.set(func(op Op) error {
		if op == OpAppend {
			<-ch
		}
		return nil
	}, nil)
	return func() { f.set(nil, nil); close(ch) }
}

// An append of commands returns before it is on disk. Its entries are readable, but Synced and
// WaitSynced report that they are not durable.
func TestPending_ReturnsBeforeSync(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s, f, c := openPending(t)
		thaw := hang(f)
		mustStore(t, s, entries(11, 12, 2))
		mustContain(t, s, slices.Concat(entries(1, 10, 1), entries(11, 12, 2)))
		for index, want := range map[uint64]uint64{9: 9, 10: 10, 11: 10, 12: 10, 500: 10} {
			if got := s.Synced(index); got != want {
				t.Errorf("Synced(%d) while the append hangs = %d, want %d", index, got, want)
			}
		}

		if err := awaitSynced(t.Context(), s, 10); err != nil {
			t.Errorf("WaitSynced failed for an index that is already synced: %v", err)
		}

		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()

		if err := awaitSynced(ctx, s, 11); !errors.Is(err, context.DeadlineExceeded) {
			t.Errorf("waiting for entry 11 during the hung append returned %v, want a timeout", err)
		}

		mustStore(t, s, entries(13, 13, 2))
		thaw()
		s.WaitSynced(13)
		if got := s.Synced(math.MaxUint64); got != math.MaxUint64 {
			t.Errorf("Synced(MaxUint64) = %d, want MaxUint64 once nothing is pending", got)
		}

		mustClose(t, s)
		s = mustOpen(t, c)
		mustContain(t, s, slices.Concat(entries(1, 10, 1), entries(11, 13, 2)))
		mustClose(t, s)
	})
}

// An append is not pending if the owner does not allow it, or if its entries are not commands or do
// not fit in a group.
func TestPending_IneligibleAppends(t *testing.T) {
	many := entries(11, 11+groupEntries, 1)
	large := []*raft.Log{{Index: 11, Term: 1, Data: make([]byte, maxPendingEntryBytes+1)}}
	noop := []*raft.Log{{Index: 11, Term: 1, Type: raft.LogNoop}}
	for _, tt := range []struct {
		name  string
		allow bool
		logs  []*raft.Log
	}{
		{"not allowed", false, entries(11, 11, 1)},
		{"not a command", true, noop},
		{"many", true, many},
		{"large", true, large},
	} {
		t.Run(tt.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				s, f, _ := openPending(t)
				s.cfg.AllowPending = tt.allow
				thaw := hang(f)
				returned, _ := goWrite(func() error { return s.StoreLogs(tt.logs) })
				synctest.Wait()
				if len(returned) != 0 || s.Synced(math.MaxUint64) != math.MaxUint64 {
					t.Error("the append returned before it was on disk")
				}

				thaw()
				if err := <-returned; err != nil {
					t.Error(err)
				}
				mustClose(t, s)
			})
		})
	}
}

// A deletion waits for a pending append. This applies both to deleting a prefix and to deleting a
// suffix that includes the append.
func TestPending_ThenDelete(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s, f, _ := openPending(t)
		thaw := hang(f)
		mustStore(t, s, entries(11, 13, 1))
		suffix, _ := goWrite(func() error { return s.DeleteRange(12, 13) })
		synctest.Wait()
		if len(suffix) != 0 {
			t.Fatal("the deletion completed before the pending append")
		}

		thaw()
		if err := <-suffix; err != nil {
			t.Fatal(err)
		}

		mustContain(t, s, entries(1, 11, 1))
		if err := s.DeleteRange(1, 5); err != nil {
			t.Fatal(err)
		}

		mustStore(t, s, entries(12, 12, 3))
		mustContain(t, s, slices.Concat(entries(6, 11, 1), entries(12, 12, 3)))
		mustClose(t, s)
	})
}

// A pending append that fails after its call has returned is retried like any other write. It is
// considered synced only once it succeeds.
func TestPending_FailsAndRecovers(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var r callbacks
		f := &faults{}
		s := mustOpen(t, r.hook(Config{Dir: t.TempDir(), Faults: f, AllowPending: true}))
		mustStore(t, s, entries(1, 10, 1))
		s.WaitSynced(10)
		f.set(nil, times(3, OpAppend, syscall.ENOSPC))
		mustStore(t, s, entries(11, 11, 1))
		ctx, cancel := context.WithTimeout(t.Context(), 10*time.Millisecond)
		defer cancel()

		if err := awaitSynced(ctx, s, 11); err == nil {
			t.Error("the append was reported as synced although it is failing")
		}
		if err := awaitSynced(t.Context(), s, 11); err != nil {
			t.Fatal(err)
		}

		synctest.Wait()
		if len(r.faults) != 1 || r.recovered != 1 || f.count(OpAppend) < 4 {
			t.Errorf("faults = %v, recoveries = %d, appends = %d; want one fault, one recovery and at least 4 appends",
				r.faults, r.recovered, f.count(OpAppend))
		}

		mustContain(t, s, entries(1, 11, 1))
		mustClose(t, s)
	})
}

// If the stores are closed while an append is hung, the append is not stored, and a call that is
// waiting for the append never returns.
func TestPending_CloseUnderHang(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := &faults{}
		c := Config{Dir: t.TempDir(), Faults: f, AllowPending: true}
		s, err := Open(c)
		if err != nil {
			t.Fatal(err)
		}

		mustStore(t, s, entries(1, 10, 1))
		s.WaitSynced(10)
		thaw := hang(f)
		mustStore(t, s, entries(11, 11, 1))
		cut := copyDir(t, c.Dir)
		returned, ended := goWrite(func() error { s.WaitSynced(11); return nil })
		synctest.Wait()
		if err := s.Close(); !errors.Is(err, errStillWriting) {
			t.Errorf("close: %v", err)
		}

		<-ended
		if len(returned) != 0 {
			t.Error("a blocked call returned")
		}

		thaw()
		<-s.exited
		// A crash at this point leaves only the synced entries.
		c.Dir = cut
		s = mustOpen(t, c)
		mustContain(t, s, entries(1, 10, 1))
		mustClose(t, s)
	})
}

// storeTwoGroups makes entries 11 and 12 one pending group, and entries 13 and 14 another. Each call of the
// returned function lets one append proceed.
func storeTwoGroups(t *testing.T, s *Stores, f *faults) (step func()) {
	proceed := make(chan struct{}, 8)
	t.Cleanup(func() { close(proceed) })

	f.set(func(op Op) error {
		if op == OpAppend {
			<-proceed
		}
		return nil
	}, nil)

	mustStore(t, s, entries(11, 12, 1))
	synctest.Wait()
	s.mu.Lock()
	s.mu.pending[0].started = true // as if the write, and not the hook before it, were blocked
	s.mu.Unlock()

	mustStore(t, s, entries(13, 13, 1))
	mustStore(t, s, entries(14, 14, 1))
	return func() {
		proceed <- struct{}{}
		synctest.Wait()
	}
}

func wantSynced(t *testing.T, s *Stores, want uint64) {
	t.Helper()
	_, last := s.bounds()
	got := s.Synced(last)
	nextIsSynced := want < last && s.Unsynced(want+1) == nil
	if got != want || s.Unsynced(want) != nil || nextIsSynced {
		t.Fatalf("Synced(%d) = %d, want %d and the same from Unsynced", last, got, want)
	}
}

// Appends that arrive during a sync share the next one. A third group waits, so that pending entries stay
// in the cache.
func TestPending_TwoGroups(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s, f, _ := openPending(t)
		step := storeTwoGroups(t, s, f)
		second, _ := goWrite(func() error { s.WaitSynced(13); return nil })
		third, _ := goWrite(func() error { return s.StoreLogs(entries(15, 14+groupEntries, 1)) })
		synctest.Wait()
		mustContain(t, s, entries(1, 14, 1))
		wantSynced(t, s, 10)
		step()
		wantSynced(t, s, 12)
		if len(second) != 0 || len(third) != 1 {
			t.Error("the first sync must admit the third group, and must not complete the second")
		}

		step()
		wantSynced(t, s, 14)
		step()
		wantSynced(t, s, 14+groupEntries)
	})
}

// Every other write waits for both groups, whose entries stay readable meanwhile.
func TestPending_OtherWritesWait(t *testing.T) {
	for name, tt := range map[string]struct {
		write func(*Stores) error
		last  uint64
	}{
		"term":         {func(s *Stores) error { return s.Stable().SetUint64([]byte("CurrentTerm"), 2) }, 14},
		"vote":         {func(s *Stores) error { return storeVote(s, 2, "n2") }, 14},
		"truncate one": {func(s *Stores) error { return s.DeleteRange(14, 14) }, 13},
		"truncate two": {func(s *Stores) error { return s.DeleteRange(12, 14) }, 11},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				s, f, c := openPending(t)
				step := storeTwoGroups(t, s, f)
				returned, _ := goWrite(func() error { return tt.write(s) })
				for range 2 {
					synctest.Wait()
					if len(returned) != 0 {
						t.Fatal("the write overtook a pending group")
					}
					if _, err := s.Get(tt.last); err != nil {
						t.Fatal(err)
					}
					step()
				}

				if err := <-returned; err != nil {
					t.Fatal(err)
				}

				next := entries(tt.last+1, tt.last+1, 2)
				mustStore(t, s, next)
				wantSynced(t, s, tt.last)
				step()
				mustClose(t, s)
				mustContain(t, mustOpen(t, c), slices.Concat(entries(1, tt.last, 1), next))
			})
		})
	}
}

// An append does not join a group whose sync has started, even if that sync fails. Both groups are stored
// once the disk recovers, and neither counts as synced if it does not.
func TestPending_GroupBehindFailedSync(t *testing.T) {
	for errno, want := range map[syscall.Errno]uint64{syscall.ENOSPC: 15, syscall.EIO: 10} {
		synctest.Test(t, func(t *testing.T) {
			s, f, c := openPending(t)
			fail := times(2, OpAppend, errno)
			f.set(nil, func(op Op) error {
				if op == OpAppend {
					time.Sleep(time.Second)
				}
				return fail(op)
			})

			mustStore(t, s, entries(11, 12, 1))
			time.Sleep(time.Second / 2)
			for i := uint64(13); i <= 15; i++ { // one append during each attempt
				mustStore(t, s, entries(i, i, 1))
				wantSynced(t, s, 10)
				time.Sleep(time.Second)
			}

			time.Sleep(time.Minute)
			wantSynced(t, s, want)
			mustClose(t, s)
			if want == 15 {
				mustContain(t, mustOpen(t, c), entries(1, 15, 1))
			}
		})
	}
}
