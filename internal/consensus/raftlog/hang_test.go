package raftlog

import (
	"syscall"
	"testing"
	"testing/synctest"
	"time"
)

// Stable values, the log range and recent entries can be read without blocking while any disk
// operation is hung, including a reopen.
func TestStores_ReadsDoNotWaitForTheDisk(t *testing.T) {
	for _, op := range []Op{OpOpen, OpAppend, OpDelete, OpSet, OpMeta} {
		t.Run(string(op), func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				f := &faults{}
				s := mustOpen(t, Config{Dir: t.TempDir(), Faults: f, segmentBytes: 4 << 10})
				mustStore(t, s, entries(1, 10, 1))
				thaw := make(chan struct{})
				full := times(1, OpAppend, syscall.ENOSPC) // forces a reopen
				f.set(func(o Op) error {
					if o == op {
						<-thaw
					}
					if op == OpOpen {
						return full(o)
					}
					return nil
				}, nil)

				written, _ := goWrite(func() error {
					switch op {
					case OpDelete:
						return s.DeleteRange(1, 3)
					case OpSet:
						return s.Stable().SetUint64([]byte("CurrentTerm"), 3)
					case OpMeta: // deleting a suffix changes the segment list
						return s.DeleteRange(9, 10)
					default:
						return s.StoreLogs(entries(11, 12, 1))
					}
				})

				time.Sleep(writeLimit + time.Second)
				start := time.Now()
				if s.Fault() == nil {
					t.Error("no fault was reported")
				}

				first, err1 := s.FirstIndex()
				last, err2 := s.LastIndex()
				if first == 0 || last < 8 || err1 != nil || err2 != nil {
					t.Errorf("index range = %d to %d (errors: %v, %v), want a log that ends at 8 or later", first, last, err1, err2)
				}
				if l, err := s.Get(last); err != nil || l.Index != last {
					t.Errorf("reading entry %d failed: %v", last, err)
				}
				if s.Synced(last) != last {
					t.Error("the stored entries are not reported as synced")
				}

				if took := time.Since(start); took > 0 {
					t.Errorf("reading took %v, want it not to block", took)
				}

				close(thaw)
				if err := <-written; err != nil {
					t.Error(err)
				}
				mustClose(t, s)
			})
		})
	}
}
