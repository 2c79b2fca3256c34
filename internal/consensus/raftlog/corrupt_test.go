package raftlog

import (
	"bytes"
	"errors"
	"fmt"
	"math/rand/v2"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"testing"

	"github.com/hashicorp/raft"
)

// flipBit flips one bit in a file.
func flipBit(t testing.TB, file string, bit int) {
	t.Helper()
	b, err := os.ReadFile(file)
	if err != nil {
		t.Fatal(err)
	}
	b[bit/8] ^= 1 << (bit % 8)
	if err := os.WriteFile(file, b, 0o600); err != nil {
		t.Fatal(err)
	}
}

// A flipped bit anywhere in the data of the raft-wal tail segment is detected. No entry is silently
// dropped or changed.
func TestCorrupt_WALTailBits(t *testing.T) {
	c := Config{Dir: t.TempDir(), segmentBytes: 64 << 10}
	s := mustOpen(t, c)
	all := entries(1, 40, 3)
	for i := 0; i < len(all); i += 4 {
		mustStore(t, s, all[i:i+4])
	}

	mustClose(t, s)
	file := walFiles(t, c.Dir)[0]
	b, err := os.ReadFile(file)
	if err != nil {
		t.Fatal(err)
	}

	used := scanTail(b)
	if used.entries != 40 || used.dirtyEnd != used.end {
		t.Fatalf("scanTail of an intact segment = %+v, want 40 entries and no dirty bytes", used)
	}

	// scanTail is cheap, so it is tested with every bit. Open is tested with a sample of bits. The
	// only bits that no checksum covers are the reserved bytes of a commit frame.
	reserved := 0
	b = b[:used.end+sectorSize]
	for bit := range used.end * 8 {
		b[bit/8] ^= 1 << (bit % 8)
		if got := scanTail(b); got == used && b[bit/8&^7] == frameCommit && bit/8%8 >= 1 && bit/8%8 <= 3 {
			reserved++
		} else if !got.corrupt {
			t.Errorf("flipping bit %d of byte %d was not detected: scanTail() = %+v", bit%8, bit/8, got)
		}
		b[bit/8] ^= 1 << (bit % 8)
	}

	if reserved > 10*24 {
		t.Errorf("%d bits are not checked, want at most the reserved bits of 10 commit frames", reserved)
	}

	const seed = 17
	rnd := rand.New(rand.NewPCG(seed, seed))
	for range 10 {
		bit := rnd.IntN(walFrame*8) + rnd.IntN(10)*walFrame*8 // within the first batch
		dir := copyDir(t, c.Dir)
		corrupt := walFiles(t, dir)[0]
		flipBit(t, corrupt, bit)
		before, _ := os.ReadFile(corrupt)
		_, err := Open(Config{Dir: dir})
		if !errors.Is(err, ErrCorrupt) || !strings.Contains(err.Error(), corrupt) {
			t.Errorf("bit %d flipped (seed %d): err = %v, want ErrCorrupt that mentions %s", bit, seed, err, corrupt)
		}
		if after, _ := os.ReadFile(corrupt); !bytes.Equal(before, after) {
			t.Errorf("bit %d: Open modified a corrupt file", bit)
		}
	}
}

// A flipped bit in an entry's payload or term, or in a configuration entry, is detected when the
// entry is read.
func TestCorrupt_FlippedEntry(t *testing.T) {
	c := Config{Dir: t.TempDir(), Verify: verifyData, segmentBytes: 4 << 10}
	s := mustOpen(t, c)
	all := entries(1, 200, 3)
	all[9].Type = raft.LogConfiguration
	all[9].Data = []byte("a configuration of three voters")
	for i := 0; i < len(all); i += 10 {
		mustStore(t, s, all[i:i+10])
	}

	mustClose(t, s)
	for _, victim := range []uint64{7, 10} {
		t.Run(fmt.Sprint(victim), func(t *testing.T) {
			dir := copyDir(t, c.Dir)
			flipNeedle(t, dir, all[victim-1].Data)
			var called []error
			var wg sync.WaitGroup
			wg.Add(1)
			re := c
			re.Dir = dir
			re.OnFatal = func(err error) { called = append(called, err); wg.Done() }
			s := mustOpen(t, re)
			_, err := s.Get(victim)
			if !errors.Is(err, ErrCorrupt) || !strings.Contains(err.Error(), fmt.Sprintf("entry %d:", victim)) {
				t.Fatalf("Get() = %v, want ErrCorrupt that mentions entry %d", err, victim)
			}

			if err := s.Scan(1, func(*raft.Log) error { return nil }); !errors.Is(err, ErrCorrupt) {
				t.Errorf("Scan() = %v, want ErrCorrupt", err)
			}

			ended := make(chan bool, 2)
			for range 2 { // calls from Raft block instead of returning the error
				go func() {
					returned := false
					defer func() { ended <- returned }()
					var l raft.Log
					_ = s.GetLog(victim, &l)
					returned = true
				}()
			}

			wg.Wait()
			select {
			case <-ended:
				t.Error("GetLog exited before Close")
			default:
			}

			mustClose(t, s)
			for range 2 {
				if <-ended {
					t.Error("GetLog returned to its caller, want it to block")
				}
			}

			if len(called) != 1 {
				t.Errorf("OnFatal was called %d times, want 1", len(called))
			}
		})
	}
}

// flipNeedle finds the only occurrence of the given bytes in dir and flips one bit in it.
func flipNeedle(t testing.TB, dir string, needle []byte) {
	t.Helper()
	files := append(walFiles(t, dir), stableFiles(dir)...)
	for _, f := range files {
		b, err := os.ReadFile(f)
		if err != nil {
			continue
		}

		for at := 0; ; {
			i := bytes.Index(b[at:], needle)
			if i < 0 {
				break
			}
			at += i
			b[at+len(needle)/2] ^= 4
			at += len(needle)
		}

		if err := os.WriteFile(f, b, 0o600); err != nil {
			t.Fatal(err)
		}
	}
}

// The store's checksum covers the fields that are not passed to Config.Verify.
func TestCorrupt_SumCoversEntry(t *testing.T) {
	base := raft.Log{Index: 5, Term: 2, Type: raft.LogConfiguration, Data: []byte("data"), Extensions: []byte("ext")}
	for name, corruption := range map[string]func(*raft.Log){
		"index":      func(l *raft.Log) { l.Index = 6 },
		"term":       func(l *raft.Log) { l.Term ^= 1 },
		"type":       func(l *raft.Log) { l.Type = raft.LogCommand },
		"data":       func(l *raft.Log) { l.Data[1] ^= 1 },
		"sum":        func(l *raft.Log) { l.Data[len(l.Data)-1] ^= 1 },
		"cut":        func(l *raft.Log) { l.Data = l.Data[:2] },
		"extensions": func(l *raft.Log) { l.Extensions = []byte("exT") },
	} {
		checksummed := withChecksum(&base)
		corruption(checksummed)
		if err := readEntry(oneEntry{l: checksummed}, 5, new(raft.Log)); !errors.Is(err, ErrCorrupt) {
			t.Errorf("%s: corruption not detected", name)
		}
	}

	var got raft.Log
	if err := readEntry(oneEntry{l: withChecksum(&base)}, 5, &got); err != nil || string(got.Data) != "data" ||
		string(base.Data) != "data" {
		t.Errorf("reading a valid entry returned unexpected values: %v, %q, %q", err, got.Data, base.Data)
	}
}

// oneEntry is a log that returns the same entry for every index.
type oneEntry struct {
	logFile
	l *raft.Log
}

func (o oneEntry) GetLog(_ uint64, l *raft.Log) error { *l = *o.l; return nil }

// An entry that is missing from the middle of the log is reported as corruption rather than
// raft.ErrLogNotFound, which would make a leader send a snapshot.
func TestCorrupt_MissingInside(t *testing.T) {
	s := mustOpen(t, Config{Dir: t.TempDir(), cacheEntries: 4, segmentBytes: 4 << 10})
	mustStore(t, s, entries(1, 200, 1)) // fills a segment
	mustStore(t, s, entries(201, 210, 1))
	err := s.disk.run(newJob(OpDelete, func(f logFile) error { return f.DeleteRange(1, 200) }))
	if err != nil {
		t.Fatal(err)
	}
	if _, err := s.Get(7); !errors.Is(err, ErrCorrupt) {
		t.Errorf("reading a missing entry: err = %v, want ErrCorrupt", err)
	}
}

// A segment list is rejected if it is corrupt or older than the segment files. The check runs
// before raft-wal can delete the files that are missing from the list.
func TestCorrupt_SegmentList(t *testing.T) {
	c := Config{Dir: t.TempDir(), segmentBytes: 4 << 10}
	s := mustOpen(t, c)
	mustStore(t, s, entries(1, 10, 1))
	mustClose(t, s)
	old := copyDir(t, c.Dir)
	s = mustOpen(t, c)
	mustStore(t, s, entries(11, 100, 1))
	mustStore(t, s, entries(101, 110, 1))
	mustClose(t, s)
	for name, corruption := range map[string]func(stable string) error{
		"flipped": func(stable string) error {
			data, err := os.ReadFile(stable)
			data[bytes.Index(data, []byte("segments"))] ^= 1
			return errors.Join(err, os.WriteFile(stable, data, 0o600))
		},
		"older": func(stable string) error { return os.Rename(filepath.Join(old, filepath.Base(stable)), stable) },
	} {
		t.Run(name, func(t *testing.T) {
			dir := copyDir(t, c.Dir)
			for _, copied := range stableFiles(dir) {
				if err := corruption(copied); err != nil {
					t.Fatal(err)
				}
			}
			if _, err := Open(Config{Dir: dir}); !errors.Is(err, ErrCorrupt) && !errors.Is(err, ErrLost) {
				t.Errorf("open: %v", err)
			}
			if n := len(walFiles(t, dir)); n != 2 {
				t.Errorf("only %d of 2 segments remain", n)
			}
		})
	}
}
