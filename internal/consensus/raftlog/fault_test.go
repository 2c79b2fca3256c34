package raftlog

import (
	"errors"
	"sync"
	"syscall"
	"testing"
	"testing/synctest"
	"time"
)

// callbacks records the calls to OnFault and OnFatal.
type callbacks struct {
	mu        sync.Mutex
	faults    []Fault
	recovered int
	fatal     []error
}

func (r *callbacks) hook(c Config) Config {
	lock := func(f func()) { r.mu.Lock(); defer r.mu.Unlock(); f() }
	c.OnFault = func(t *Fault) {
		lock(func() {
			if t == nil {
				r.recovered++
			} else {
				r.faults = append(r.faults, *t)
			}
		})
	}
	c.OnFatal = func(err error) { lock(func() { r.fatal = append(r.fatal, err) }) }
	return c
}

// goWrite runs f in its own goroutine, as hashicorp/raft would, and reports whether f returned.
func goWrite(f func() error) (returned chan error, ended chan struct{}) {
	returned = make(chan error, 1)
	ended = make(chan struct{})
	go func() {
		defer close(ended)
		returned <- f()
	}()
	return returned, ended
}

// A failing write blocks, is reported once, and succeeds when the disk recovers. No entry is lost
// or stored twice.
func TestFault_BlockedThenRecovered(t *testing.T) {
	tests := []struct {
		name  string
		errno syscall.Errno
		times int
		after bool // whether the fault occurs after the bytes have reached the file
	}{
		{"full", syscall.ENOSPC, 20, false},
		{"quota", syscall.EDQUOT, 3, false},
		{"read-only", syscall.EROFS, 20, false},
		{"too many open files", syscall.EMFILE, 20, false},
		{"one I/O error", syscall.EIO, 1, false},
		{"one failed fsync", syscall.EIO, 1, true},
		{"full after the write", syscall.ENOSPC, 4, true},
	}

	for _, tt := range tests {
		for _, op := range []Op{OpAppend, OpDelete, OpSet} {
			t.Run(tt.name+" "+string(op), func(t *testing.T) {
				synctest.Test(t, func(t *testing.T) {
					blockedThenRecovered(t, op, times(tt.times, op, tt.errno), tt.after)
				})
			})
		}
	}
}

func blockedThenRecovered(t *testing.T, op Op, fault func(Op) error, after bool) {
	var r callbacks
	f := &faults{}
	c := r.hook(Config{Dir: t.TempDir(), Faults: f, segmentBytes: 4 << 10})
	s := mustOpen(t, c)
	mustStore(t, s, entries(1, 50, 1))
	if after {
		f.set(nil, fault)
	} else {
		f.set(fault, nil)
	}

	model := entries(1, 50, 1)
	var err error
	switch op {
	case OpAppend:
		model = entries(1, 60, 1)
		err = s.StoreLogs(model[50:])
	case OpDelete:
		model = model[:40]
		err = s.DeleteRange(41, 50)
	default:
		err = s.Stable().SetUint64([]byte("CurrentTerm"), 7)
	}

	if err != nil {
		t.Fatalf("the write returned %v, want nil after the disk recovers", err)
	}

	synctest.Wait()
	if len(r.faults) != 1 || r.faults[0].Err == nil || r.faults[0].Op != op || r.recovered != 1 {
		t.Errorf("faults = %v, recoveries = %d; want one %s fault and one recovery", r.faults, r.recovered, op)
	}
	if s.Fault() != nil || r.fatal != nil {
		t.Errorf("Fault() = %v, fatal errors = %v; want neither", s.Fault(), r.fatal)
	}

	mustContain(t, s, model)
	mustClose(t, s)
	s = mustOpen(t, Config{Dir: c.Dir})
	mustContain(t, s, model)
	if n, err := s.Stable().GetUint64([]byte("CurrentTerm")); op == OpSet && (n != 7 || err != nil) {
		t.Errorf("stored term = %d (error: %v), want 7", n, err)
	}
	mustClose(t, s)
}

// A hung write is reported after writeLimit. When the write completes, the call returns and the
// fault is cleared.
func TestFault_Stall(t *testing.T) {
	for _, op := range []Op{OpAppend, OpDelete, OpSet} {
		t.Run(string(op), func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				var r callbacks
				thaw := make(chan struct{})
				f := &faults{}
				s := mustOpen(t, r.hook(Config{Dir: t.TempDir(), Faults: f}))
				mustStore(t, s, entries(1, 10, 1))
				f.set(func(o Op) error {
					if o == op {
						<-thaw
					}
					return nil
				}, nil)

				returned, _ := goWrite(func() error {
					switch op {
					case OpAppend:
						return s.StoreLogs(entries(11, 12, 1))
					case OpDelete:
						return s.DeleteRange(10, 10)
					default:
						return s.Stable().SetUint64([]byte(currentTerm), 2)
					}
				})

				time.Sleep(writeLimit - time.Millisecond)
				synctest.Wait()
				if len(r.faults) != 0 || s.Fault() != nil {
					t.Fatalf("a fault was reported before writeLimit: %v", r.faults)
				}

				time.Sleep(2 * time.Millisecond)
				synctest.Wait()
				h := s.Fault()
				if len(r.faults) != 1 || h == nil || *h != (Fault{Op: op}) {
					t.Fatalf("reported faults = %v, Fault() = %v; want one stall", r.faults, h)
				}
				if l, err := s.Get(5); err != nil || l.Index != 5 {
					t.Errorf("read failed during a hung write: %v", err)
				}

				close(thaw)
				if err := <-returned; err != nil {
					t.Error(err)
				}

				synctest.Wait()
				if r.recovered != 1 || s.Fault() != nil || len(r.faults) != 1 {
					t.Errorf("recoveries = %d, Fault() = %v; want 1 and nil", r.recovered, s.Fault())
				}
				mustClose(t, s)
			})
		})
	}
}

// A replica that is storing a term cannot append meanwhile, so it must not look idle.
func TestWriteUsage_CountsEntriesTermsAndVotes(t *testing.T) {
	for name, write := range map[string]func(*Stores) error{
		"entries": func(s *Stores) error { return s.StoreLogs(entries(1, 2, 1)) },
		"term":    func(s *Stores) error { return s.Stable().SetUint64([]byte(currentTerm), 2) },
		"vote":    func(s *Stores) error { return storeVote(s, 2, "n2") },
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				f := &faults{}
				s := mustOpen(t, Config{Dir: t.TempDir(), Faults: f})
				thaw := make(chan struct{})
				f.set(func(Op) error {
					<-thaw
					return nil
				}, nil)

				returned, _ := goWrite(func() error { return write(s) })
				time.Sleep(time.Second)
				if busy := s.WriteUsage().Busy; busy != time.Second {
					t.Errorf("after 1s of a write, WriteUsage().Busy = %s", busy)
				}

				close(thaw)
				if err := <-returned; err != nil {
					t.Error(err)
				}
				mustClose(t, s)
			})
		})
	}
}

// Close returns within 5 seconds during a hung write. The blocked call's goroutine exits without
// returning, and the files are released when the write completes.
func TestFault_CloseUnderHang(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		thaw := make(chan struct{})
		f := &faults{}
		c := Config{Dir: t.TempDir(), Faults: f}
		s, err := Open(c)
		if err != nil {
			t.Fatal(err)
		}

		mustStore(t, s, entries(1, 10, 1))
		f.set(func(Op) error { <-thaw; return nil }, nil)
		var held []chan error
		var ends []chan struct{}
		for _, w := range []func() error{
			func() error { return s.StoreLogs(entries(11, 12, 1)) },
			func() error { return s.StoreLogs(entries(11, 12, 1)) }, // queued after the hanging write
			func() error { return s.Stable().SetUint64([]byte("CurrentTerm"), 3) },
		} {
			r, e := goWrite(w)
			held = append(held, r)
			ends = append(ends, e)
		}

		synctest.Wait()
		start := time.Now()
		if err := s.Close(); !errors.Is(err, errStillWriting) || time.Since(start) > 5*time.Second {
			t.Errorf("Close() = %v after %v, want errStillWriting within 5s", err, time.Since(start))
		}

		for i, e := range ends {
			<-e
			if len(held[i]) != 0 {
				t.Errorf("call %d returned %v, want it to never return", i, <-held[i])
			}
		}

		f.set(nil, nil)
		close(thaw)
		<-s.exited
		s = mustOpen(t, c)
		for i, want := range entries(1, 10, 1) {
			if l, err := s.Get(uint64(i + 1)); err != nil || l.Term != want.Term {
				t.Errorf("reading entry %d failed: %v", i+1, err)
			}
		}
		mustClose(t, s)
	})
}

// The second I/O error is fatal. It is reported once, and all calls block until Close.
func TestFault_SecondIOErrorIsFatal(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var r callbacks
		f := &faults{}
		s := mustOpen(t, r.hook(Config{Dir: t.TempDir(), Faults: f}))
		mustStore(t, s, entries(1, 10, 1))
		f.set(times(2, OpAppend, syscall.EIO), nil)
		returned, ended := goWrite(func() error { return s.StoreLogs(entries(11, 12, 1)) })
		time.Sleep(time.Hour)
		synctest.Wait()
		if len(r.fatal) != 1 || !errors.Is(r.fatal[0], syscall.EIO) || len(r.faults) != 1 || r.recovered != 0 {
			t.Errorf("fatal errors = %v, faults = %v, recoveries = %d; want one EIO, one fault and no recovery", r.fatal,
				r.faults, r.recovered)
		}
		if len(returned) != 0 {
			t.Error("the call returned, want it to stay blocked")
		}

		mustClose(t, s)
		<-ended
		if len(returned) != 0 {
			t.Error("the call returned, want it to stay blocked")
		}
	})
}

// Acknowledged entries that are missing after the log is reopened are reported as corruption.
func TestFault_LostTail(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var r callbacks
		f := &faults{}
		s := mustOpen(t, r.hook(Config{Dir: t.TempDir(), Faults: f}))
		mustStore(t, s, entries(1, 10, 1))

		// Simulate entries that the disk loses silently.
		if err := s.disk.run(newJob(OpDelete, func(f logFile) error { return f.DeleteRange(10, 10) })); err != nil {
			t.Fatal(err)
		}

		f.set(times(1, OpAppend, syscall.ENOSPC), nil)
		returned, ended := goWrite(func() error { return s.StoreLogs(entries(11, 12, 1)) })
		time.Sleep(time.Minute)
		synctest.Wait()
		if len(r.fatal) != 1 || !errors.Is(r.fatal[0], ErrCorrupt) || len(returned) != 0 {
			t.Errorf("fatal errors = %v, want one ErrCorrupt while the call stays blocked", r.fatal)
		}

		mustClose(t, s)
		<-ended
	})
}
