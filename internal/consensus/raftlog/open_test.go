package raftlog

import (
	"bytes"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"testing"
)

// Open rejects a log that is older than the stable store, because the log may be missing
// acknowledged entries. The stable file records the number of entries when the stores are closed
// and whenever a term is stored.
func TestOpen_OlderLog(t *testing.T) {
	for _, killed := range []bool{false, true} {
		t.Run(fmt.Sprint("killed ", killed), func(t *testing.T) {
			c := Config{Dir: t.TempDir()}
			s := mustOpen(t, c)
			mustStore(t, s, entries(1, 11, 1))
			older := copyDir(t, c.Dir)
			mustStore(t, s, entries(12, 36, 1))
			if killed {
				if err := s.Stable().SetUint64([]byte("CurrentTerm"), 2); err != nil {
					t.Fatal(err)
				}
			} else {
				mustClose(t, s)
			}

			newer := copyDir(t, c.Dir)
			if killed {
				mustClose(t, s)
			}

			mustClose(t, mustOpen(t, Config{Dir: copyDir(t, newer)})) // the unmodified copy opens
			for _, file := range stableFiles(older) {
				now, err := os.ReadFile(filepath.Join(newer, filepath.Base(file)))
				if err != nil {
					t.Fatal(err)
				}
				if err := os.WriteFile(file, now, 0o600); err != nil {
					t.Fatal(err)
				}
			}

			s, err := Open(Config{Dir: older})
			if !errors.Is(err, ErrLost) {
				last, _ := s.LastIndex()
				t.Fatalf("unexpected result: Open returned %v, and the log ends at %d", err, last)
			}
		})
	}
}

// newestSegment returns the newest raft-wal file. File names sort by index and ID.
func newestSegment(t testing.TB, dir string) string {
	t.Helper()
	files := walFiles(t, dir)
	if len(files) == 0 {
		t.Fatal("no segment file was found")
	}
	return files[len(files)-1]
}

func stableFiles(dir string) []string {
	return []string{filepath.Join(dir, StableFiles[0]), filepath.Join(dir, StableFiles[1])}
}

// Open fails if a segment with synced entries is unusable, or if both copies of the stable store
// are unusable. A file is unusable if it is missing, blank, truncated, zeroed, or corrupt at the
// start. The failed Open does not modify any file. Losing one copy of the stable store is
// tolerated.
func TestOpen_FileLostItsContent(t *testing.T) {
	c := Config{Dir: t.TempDir(), segmentBytes: 4 << 10}
	s := mustOpen(t, c)
	mustStore(t, s, entries(1, 200, 1)) // fills a segment
	mustStore(t, s, entries(201, 201, 1))
	if err := s.Stable().SetUint64([]byte("CurrentTerm"), 7); err != nil {
		t.Fatal(err)
	}

	mustClose(t, s)
	for _, files := range [][]string{
		stableFiles(c.Dir), stableFiles(c.Dir)[:1], stableFiles(c.Dir)[1:], {newestSegment(t, c.Dir)},
	} {
		whole, err := os.ReadFile(files[0])
		if err != nil {
			t.Fatal(err)
		}

		used := len(bytes.TrimRight(whole, "\x00 "))
		if filepath.Ext(files[0]) == ".db" {
			used = 2 * os.Getpagesize() // later pages may be free
		}

		corruptions := map[string][]byte{
			"gone": nil, "zeros": make([]byte, len(whole)), "header": append(make([]byte, 64), whole[64:]...),
		}
		for _, n := range []int{0, 1, 31, 32, 100, used / 2, used - 1} {
			corruptions[fmt.Sprint("truncated to ", n)] = whole[:n]
		}

		for name, corruption := range corruptions {
			t.Run(fmt.Sprintf("%d %s %s", len(files), filepath.Base(files[0]), name), func(t *testing.T) {
				dir := copyDir(t, c.Dir)
				var corrupt []string
				for _, file := range files {
					rel, err := filepath.Rel(c.Dir, file)
					if err != nil {
						t.Fatal(err)
					}

					corrupt = append(corrupt, filepath.Join(dir, rel))
					if name == "gone" {
						err = os.Remove(corrupt[len(corrupt)-1])
					} else {
						err = os.WriteFile(corrupt[len(corrupt)-1], corruption, 0o600)
					}
					if err != nil {
						t.Fatal(err)
					}
				}

				segments := len(walFiles(t, dir))
				s, err := Open(Config{Dir: dir})
				if len(files) == 1 && files[0] != newestSegment(t, c.Dir) {
					if err != nil {
						t.Fatalf("Open failed although one copy is intact: %v", err)
					}
					term, err := s.Stable().GetUint64([]byte("CurrentTerm"))
					if err != nil || term != 7 {
						t.Errorf("unexpected stored term: GetUint64() = %d, %v", term, err)
					}
					mustContain(t, s, entries(1, 201, 1))
					mustClose(t, s)
					return
				}
				if err == nil {
					last, _ := s.LastIndex()
					mustClose(t, s)
					t.Fatalf("Open succeeded with a log that ends at %d, want an error", last)
				}
				if !errors.Is(err, ErrCorrupt) && !errors.Is(err, ErrLost) {
					t.Errorf("Open() = %v, want ErrCorrupt or ErrLost", err)
				}

				for _, file := range corrupt {
					if after, _ := os.ReadFile(file); name != "gone" && !bytes.Equal(after, corruption) {
						t.Error("the corrupt file was modified")
					}
				}

				if n := len(walFiles(t, dir)); n != segments {
					t.Errorf("segment count changed from %d to %d", segments, n)
				}
			})
		}
	}
}

// After a crash or power loss at any step of creating a segment, the log opens and accepts appends.
func TestOpen_SegmentHalfCreated(t *testing.T) {
	c := Config{Dir: t.TempDir(), segmentBytes: 4 << 10}
	s := mustOpen(t, c)
	mustStore(t, s, entries(1, 200, 1)) // fills a segment
	mustClose(t, s)
	mustClose(t, mustOpen(t, c)) // the next segment exists but was never written
	next := newestSegment(t, c.Dir)
	dir2 := copyDir(t, c.Dir)
	s = mustOpen(t, Config{Dir: dir2})
	mustStore(t, s, entries(201, 210, 1))
	mustClose(t, s)
	written, err := os.ReadFile(newestSegment(t, dir2))
	if err != nil {
		t.Fatal(err)
	}

	first := scanTail(written).end
	torn := func(n int) []byte { return append(bytes.Clone(written[:n]), make([]byte, len(written)-n)...) }
	for name, content := range map[string][]byte{
		"not created": nil, "not allocated": {}, "partially allocated": make([]byte, 100), "not written": make([]byte, 4<<10),
		"header written": torn(walHeader), "torn write": torn(first / 2), "torn write in a short file": written[:first/2],
		"not recorded": written,
	} {
		t.Run(name, func(t *testing.T) {
			dir := copyDir(t, c.Dir)
			file := filepath.Join(dir, walName, filepath.Base(next))
			if content == nil {
				err = os.Remove(file)
			} else {
				err = os.WriteFile(file, content, 0o600)
			}
			if err != nil {
				t.Fatal(err)
			}

			want := entries(1, 200, 1)
			if name == "not recorded" { // the entries are complete, so they are kept
				want = entries(1, 210, 1)
			}

			for range 3 {
				s := mustOpen(t, Config{Dir: dir})
				mustContain(t, s, want)
				more := entries(uint64(len(want))+1, uint64(len(want))+2, 1)
				mustStore(t, s, more)
				want = append(want, more...)
				mustClose(t, s)
			}
		})
	}
}

// The stores can be opened after a crash during their very first write.
func TestOpen_FirstWriteInterrupted(t *testing.T) {
	c := Config{Dir: t.TempDir()}
	if err := os.WriteFile(stableFiles(c.Dir)[0]+".tmp", []byte("partial"), 0o600); err != nil {
		t.Fatal(err)
	}
	s := mustOpen(t, c)
	mustStore(t, s, entries(1, 2, 1))
	mustClose(t, s)
}
