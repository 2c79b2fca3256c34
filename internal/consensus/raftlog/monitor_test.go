package raftlog

import (
	"errors"
	"os"
	"path/filepath"
	"runtime"
	"sync"
	"syscall"
	"testing"
)

// A false alarm would stop a healthy node.
func TestStores_OwnChangesAreNotReported(t *testing.T) {
	f := &faults{}
	s := mustOpen(t, Config{Dir: t.TempDir(), Faults: f, segmentBytes: 4096})
	done := make(chan struct{})
	var checker sync.WaitGroup
	defer checker.Wait()
	defer close(done)

	checker.Go(func() {
		for {
			if path := s.ChangedFile(); path != "" {
				t.Errorf("ChangedFile() = %s, but no other process has changed it", path)
				return
			}
			select {
			case <-done:
				return
			default:
				runtime.Gosched()
			}
		}
	})

	for round := range uint64(8) {
		first := round*200 + 1
		f.set(nil, times(1, []Op{OpAppend, OpMeta, OpDelete, OpSet}[round%4], syscall.ENOSPC))
		for i := first; i < first+250; i += 50 {
			mustStore(t, s, entries(i, i+49, round+1))
		}
		if err := errors.Join(s.DeleteRange(first+200, first+249), s.DeleteRange(1, first+150),
			s.Stable().SetUint64([]byte("CurrentTerm"), round)); err != nil {
			t.Fatal(err)
		}
	}
	mustClose(t, s)
}

func TestStores_IgnoresStrayFile(t *testing.T) {
	dir := t.TempDir()
	s := mustOpen(t, Config{Dir: dir})
	if err := os.WriteFile(filepath.Join(dir, walName, "copy.wal"), nil, 0o600); err != nil {
		t.Fatal(err)
	}
	mustStore(t, s, entries(1, 3, 1))
	mustClose(t, s)
	mustClose(t, mustOpen(t, Config{Dir: dir}))
}
