package raftlog

import (
	"bytes"
	"errors"
	"os"
	"path/filepath"
	"syscall"
	"testing"

	"github.com/hashicorp/raft"
)

// A write that was interrupted at any byte is discarded on open. All acknowledged entries are kept,
// and appends succeed.
func TestCrash_TornWrite(t *testing.T) {
	c := Config{Dir: t.TempDir(), segmentBytes: 64 << 10}
	s := mustOpen(t, c)
	mustStore(t, s, entries(1, 8, 1))
	file := walFiles(t, c.Dir)[0]
	before, err := os.ReadFile(file)
	if err != nil {
		t.Fatal(err)
	}

	mustStore(t, s, entries(9, 100, 1))
	killed := copyDir(t, c.Dir)
	mustClose(t, s)
	whole, err := os.ReadFile(file)
	if err != nil {
		t.Fatal(err)
	}

	start := scanTail(before).end
	end := scanTail(whole).end
	if start == 0 || end <= start {
		t.Fatalf("batch spans offsets %d to %d, want a non-empty range", start, end)
	}

	for cut := start + 1; cut < end-walFrame; cut += 3 {
		b := append(bytes.Clone(whole[:cut]), make([]byte, end-cut)...)
		if got := scanTail(b); got.corrupt || got.end != start || got.entries != 8 {
			t.Fatalf("truncated at byte %d: scanTail() = %+v, want an interrupted write after 8 entries", cut, got)
		}
	}

	for lo := start &^ (sectorSize - 1); lo < end; lo += sectorSize { // simulate a sector lost to power failure
		b := bytes.Clone(whole[:end])
		clear(b[max(lo, start):min(lo+sectorSize, end)])
		if got := scanTail(b); got.corrupt || got.end != start {
			t.Fatalf("sector at offset %d missing: scanTail() = %+v, want an interrupted write", lo, got)
		}
	}

	for _, cut := range []int{start + 1, start + walFrame, (start + end) / 2, end - walFrame} {
		dir := copyDir(t, killed)
		b := append(bytes.Clone(whole[:cut]), make([]byte, len(whole)-cut)...)
		if err := os.WriteFile(walFiles(t, dir)[0], b, 0o600); err != nil {
			t.Fatal(err)
		}
		s := mustOpen(t, Config{Dir: dir})
		mustContain(t, s, entries(1, 8, 1))
		mustStore(t, s, entries(9, 30, 2))
		mustClose(t, s)
		mustContain(t, mustOpen(t, Config{Dir: dir}), append(entries(1, 8, 1), entries(9, 30, 2)...))
	}
}

// An interrupted write with an intact index frame must not seal the tail permanently.
func TestCrash_StaleIndexFrame(t *testing.T) {
	c := Config{Dir: t.TempDir(), segmentBytes: 8 << 10}
	s := mustOpen(t, c)
	mustStore(t, s, entries(1, 8, 1))
	file := walFiles(t, c.Dir)[0]
	before, _ := os.ReadFile(file)
	f := &faults{before: func(op Op) error {
		if op == OpMeta {
			return syscall.ENOSPC
		}
		return nil
	}}

	mustClose(t, s)
	c.Faults = f
	s = mustOpen(t, c)
	mustStore(t, s, entries(9, 200, 1)) // this append seals the segment, and the following rotation fails
	dir := copyDir(t, c.Dir)
	mustClose(t, s)
	sealed, _ := os.ReadFile(filepath.Join(dir, walName, filepath.Base(file)))
	t1 := scanTail(before)
	t2 := scanTail(sealed)
	if t2.indexStart == 0 {
		t.Fatalf("scanTail() = %+v, want a sealed segment", t2)
	}

	// Lose one sector of entries and the commit frame, but keep the index.
	lo := (t1.end/sectorSize + 1) * sectorSize
	clear(sealed[t2.end-walFrame : t2.end])
	torn := bytes.Clone(sealed)
	clear(torn[lo : lo+sectorSize])
	for name, b := range map[string][]byte{"commit frame lost": sealed, "sector lost": torn} {
		t.Run(name, func(t *testing.T) {
			dir := copyDir(t, dir)
			if err := os.WriteFile(walFiles(t, dir)[0], b, 0o600); err != nil {
				t.Fatal(err)
			}
			s := mustOpen(t, Config{Dir: dir})
			mustContain(t, s, entries(1, 8, 1))
			mustStore(t, s, entries(9, 12, 2))
			mustContain(t, s, append(entries(1, 8, 1), entries(9, 12, 2)...))
		})
	}
}

// A crash is simulated before and after every disk operation of a busy store. All acknowledged
// entries survive, and the log is contiguous and accepts appends.
func TestCrash_EveryOperation(t *testing.T) {
	f := &faults{}
	c := Config{Dir: t.TempDir(), segmentBytes: 4 << 10, Faults: f}
	s := mustOpen(t, c)
	type moment struct {
		op       Op
		dir      string
		from, to uint64 // range of the entries that were acknowledged and are not being deleted
	}

	var moments []moment
	var from, to uint64
	// The steps of the background rotation need no copies of their own, because the directory
	// copies made at the surrounding appends cover them.
	snap := func(op Op) error {
		if op != OpMeta {
			moments = append(moments, moment{op, copyDir(t, c.Dir), from, to})
		}
		return nil
	}

	f.set(snap, snap)
	from = 1
	for i := uint64(1); i <= 60; i += 6 {
		mustStore(t, s, entries(i, i+5, 1))
		to = i + 5
	}

	from = 21 // simulate a compaction
	if err := s.DeleteRange(1, 20); err != nil {
		t.Fatal(err)
	}

	to = 40 // simulate a conflict with the leader's log
	if err := s.DeleteRange(41, 60); err != nil {
		t.Fatal(err)
	}

	mustStore(t, s, entries(41, 45, 2))
	to = 45
	from, to = 0, 0 // simulate a snapshot installation
	if err := s.DeleteRange(21, 45); err != nil {
		t.Fatal(err)
	}

	mustStore(t, s, entries(101, 105, 3))
	mustClose(t, s)
	for i, m := range moments {
		re := mustOpen(t, Config{Dir: m.dir})
		var seen, prev uint64
		err := re.Scan(0, func(l *raft.Log) error {
			if prev != 0 && l.Index != prev+1 {
				t.Errorf("crash point %d (%s): log has a gap: entry %d follows entry %d", i, m.op, l.Index, prev)
			}
			prev = l.Index
			if m.to != 0 && l.Index >= m.from && l.Index <= m.to {
				seen++
			}
			return nil
		})
		if err != nil {
			t.Errorf("crash point %d (%s): %v", i, m.op, err)
		}
		if m.to != 0 && seen != m.to-m.from+1 {
			t.Errorf("crash point %d (%s): only %d of %d acknowledged entries survived", i, m.op, seen, m.to-m.from+1)
		}

		mustStore(t, re, entries(prev+1, prev+3, 9))
		mustClose(t, re)
	}
	t.Logf("%d crash points", len(moments))
}

// A crash between sealing a segment and adding its successor leaves a sealed segment at the end of
// the segment list. Open completes the rotation.
func TestCrash_SealedTail(t *testing.T) {
	f := &faults{}
	c := Config{Dir: t.TempDir(), segmentBytes: 4 << 10, Faults: f}
	s := mustOpen(t, c)
	mustStore(t, s, entries(1, 10, 1))
	f.set(times(1, OpMeta, syscall.ENOSPC), nil)
	mustStore(t, s, entries(11, 200, 1))
	mustClose(t, s)
	b, err := os.ReadFile(walFiles(t, c.Dir)[0])
	if err != nil {
		t.Fatal(err)
	}
	if scanTail(b).indexStart == 0 || len(walFiles(t, c.Dir)) != 1 {
		t.Fatal("test setup failed: want a sealed tail segment without a successor")
	}

	f.set(nil, nil)
	s = mustOpen(t, c)
	mustContain(t, s, entries(1, 200, 1))
	mustStore(t, s, entries(201, 400, 1))
	mustClose(t, s)
	mustContain(t, mustOpen(t, c), entries(1, 400, 1))
}

// A rotation that fails at run time is repaired by reopening the log, and the caller sees no error.
func TestCrash_SealedAtRunTime(t *testing.T) {
	f := &faults{}
	c := Config{Dir: t.TempDir(), segmentBytes: 4 << 10, Faults: f, OnFault: func(tr *Fault) {
		t.Errorf("unexpected fault reported: %v", tr)
	}}
	s := mustOpen(t, c)
	mustStore(t, s, entries(1, 5, 1))
	f.set(times(1, OpMeta, syscall.ENOSPC), nil)
	mustStore(t, s, entries(6, 200, 1))
	mustStore(t, s, entries(201, 210, 1))
	mustContain(t, s, entries(1, 210, 1))
	if n := f.count(OpOpen); n != 2 {
		t.Errorf("the log was opened %d times, want 2", n)
	}
}

// The scan never panics, never reads outside its input, and gives consistent results.
func FuzzScanTail(f *testing.F) {
	f.Add([]byte{}, 0)
	dir := f.TempDir()
	s := mustOpen(f, Config{Dir: dir, segmentBytes: 1 << 10})
	mustStore(f, s, entries(1, 3, 1))
	mustStore(f, s, entries(4, 5, 1))
	mustClose(f, s)
	b, err := os.ReadFile(walFiles(f, dir)[0])
	if err != nil {
		f.Fatal(err)
	}

	f.Add(b[:scanTail(b).end], 100)
	f.Fuzz(func(t *testing.T, b []byte, cut int) {
		got := scanTail(b)
		corruptWithoutData := got.corrupt && got.dirtyEnd == got.end
		if got.end < 0 || got.end > got.dirtyEnd || got.dirtyEnd > len(b) || corruptWithoutData {
			t.Fatalf("scanTail of %d bytes returned inconsistent offsets: %+v", len(b), got)
		}
		again := scanTail(b[:got.end])
		if again.end != got.end || again.entries != got.entries || again.corrupt {
			t.Fatalf("scanTail() = %+v, but scanning only the valid prefix gives %+v", got, again)
		}
	})
}

func TestClose_ReportsUnrecordedLength(t *testing.T) {
	f := &faults{}
	s := mustOpen(t, Config{Dir: t.TempDir(), Faults: f})
	mustStore(t, s, entries(1, 10, 1))
	f.set(times(1, OpMeta, syscall.ENOSPC), nil)
	if err := s.Close(); !errors.Is(err, ErrEndNotRecorded) {
		t.Errorf("Close() = %v, want %v", err, ErrEndNotRecorded)
	}
}
