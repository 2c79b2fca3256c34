package raftlog

import (
	"bytes"
	"errors"
	"flag"
	"fmt"
	"hash/crc32"
	"io/fs"
	"os"
	"os/exec"
	"path/filepath"
	"reflect"
	"syscall"
	"testing"
	"testing/fstest"

	"github.com/google/go-cmp/cmp"
	"github.com/google/go-cmp/cmp/cmpopts"
	"github.com/hashicorp/raft"
	"pgregory.net/rapid"

	"github.com/stavedb/stave/internal/testing/testkit"
)

// TestMain lowers rapid's default of 100 cases, because each case waits for dozens of fsyncs. The
// -rapid.checks flag still takes precedence.
func TestMain(m *testing.M) {
	testkit.TempDirInMemory() // it parses the flags
	set := false
	flag.Visit(func(f *flag.Flag) { set = set || f.Name == "rapid.checks" })
	if !set {
		if err := flag.Set("rapid.checks", "15"); err != nil {
			panic(err)
		}
	}
	os.Exit(m.Run())
}

// mustOpen opens stores that are closed when the test ends.
func mustOpen(t testing.TB, c Config) *Stores {
	t.Helper()
	s, err := Open(c)
	if err != nil {
		t.Fatalf("open: %v", err)
	}
	t.Cleanup(func() { mustClose(t, s) })
	return s
}

func mustClose(t testing.TB, s *Stores) {
	t.Helper()
	err := s.Close()
	_, hasFaults := s.cfg.Faults.(*faults)
	injected := hasFaults && errors.Is(err, ErrEndNotRecorded)
	if err != nil && !injected {
		t.Fatalf("close: %v", err)
	}
}

// entries returns commands lo through hi in one term. They pass verifyData.
func entries(lo, hi, term uint64) []*raft.Log {
	var out []*raft.Log
	for i := lo; i <= hi; i++ {
		body := fmt.Sprintf("command %d of term %d", i, term)
		data := fmt.Appendf(nil, "%08x%s", crc32.ChecksumIEEE([]byte(body)), body)
		out = append(out, &raft.Log{Index: i, Term: term, Data: data})
	}
	return out
}

func verifyData(b []byte) error {
	if len(b) < 8 || fmt.Sprintf("%08x", crc32.ChecksumIEEE(b[8:])) != string(b[:8]) {
		return fmt.Errorf("checksum mismatch in command %q", b)
	}
	return nil
}

func mustStore(t testing.TB, s *Stores, logs []*raft.Log) {
	t.Helper()
	if err := s.StoreLogs(logs); err != nil {
		t.Fatalf("store %d to %d: %v", logs[0].Index, logs[len(logs)-1].Index, err)
	}
}

// mustContain fails the test unless the log contains exactly the wanted entries.
func mustContain(t testing.TB, s *Stores, want []*raft.Log) {
	t.Helper()
	var got []*raft.Log
	if err := s.Scan(0, func(l *raft.Log) error { got = append(got, l); return nil }); err != nil {
		t.Fatalf("scan: %v", err)
	}
	if d := cmp.Diff(want, got, cmp.Comparer(bytes.Equal)); d != "" {
		t.Fatalf("log differs (-want +got):\n%s", d)
	}

	first := uint64(0)
	last := uint64(0)
	if len(want) > 0 {
		first = want[0].Index
		last = want[len(want)-1].Index
	}

	f, err1 := s.FirstIndex()
	l, err2 := s.LastIndex()
	if err1 != nil || err2 != nil || f != first || l != last {
		t.Fatalf("index range = %d..%d (errors: %v, %v), want %d..%d", f, l, err1, err2, first, last)
	}
}

// copyDir copies a directory to simulate the state that a kill -9 at this moment would leave.
// raft-wal rotates and deletes segments in the background, so the files are read until two passes
// agree. Otherwise, the copy could combine files that never existed at the same time.
func copyDir(t testing.TB, from string) string {
	t.Helper()
	var previous fstest.MapFS
	for range 100 {
		files, err := readTree(os.DirFS(from))
		if err != nil && !errors.Is(err, fs.ErrNotExist) {
			t.Fatalf("copy: %v", err)
		}
		if err == nil && reflect.DeepEqual(files, previous) {
			to := t.TempDir()
			if err := os.CopyFS(to, files); err != nil {
				t.Fatalf("copy: %v", err)
			}
			return to
		}
		previous = files
	}

	t.Fatalf("copy: %s is missing or keeps changing", from)
	return ""
}

func readTree(tree fs.FS) (fstest.MapFS, error) {
	files := fstest.MapFS{}
	return files, fs.WalkDir(tree, ".", func(name string, d fs.DirEntry, err error) error {
		if err != nil {
			return err
		}
		files[name] = &fstest.MapFile{Mode: d.Type()}
		if !d.IsDir() {
			files[name].Data, err = fs.ReadFile(tree, name)
		}
		return err
	})
}

// A log store returns the stored entries in order, even after it is reopened.
func TestStores_Contract(t *testing.T) {
	c := Config{Dir: t.TempDir(), Verify: verifyData, segmentBytes: 16 << 10}
	s := mustOpen(t, c)
	mustContain(t, s, nil)
	if !s.IsMonotonic() {
		t.Error("IsMonotonic returned false")
	}

	all := entries(1, 600, 1)
	all[3] = &raft.Log{Index: 4, Term: 1, Type: raft.LogNoop}
	all[4] = &raft.Log{Index: 5, Term: 1, Type: raft.LogConfiguration, Data: []byte("conf"), Extensions: []byte("ext")}
	if err := s.StoreLog(all[0]); err != nil {
		t.Fatal(err)
	}

	for i := 1; i < len(all); i += 7 {
		mustStore(t, s, all[i:min(i+7, len(all))])
	}

	mustContain(t, s, all)
	var l raft.Log
	for _, i := range []uint64{0, 601, 1 << 40} {
		if err := s.GetLog(i, &l); err != raft.ErrLogNotFound { // raft compares with ==
			t.Errorf("GetLog(%d) = %v, want an unwrapped ErrLogNotFound", i, err)
		}
	}

	mustClose(t, s)
	s = mustOpen(t, c)
	mustContain(t, s, all)
}

// Non-contiguous appends and deletions from the middle are rejected and change nothing.
func TestStores_RejectsInvalidWrites(t *testing.T) {
	s := mustOpen(t, Config{Dir: t.TempDir()})
	mustStore(t, s, entries(7, 20, 1)) // an empty log can start at any index
	bad := append(entries(21, 22, 1), entries(24, 24, 1)...)
	for name, logs := range map[string][]*raft.Log{
		"gap": entries(22, 23, 1), "overlap": entries(20, 21, 1), "gap inside": bad, "zero": {{Term: 1}},
	} {
		if err := s.StoreLogs(logs); !errors.Is(err, errGap) {
			t.Errorf("%s: StoreLogs() = %v, want errGap", name, err)
		}
	}

	if err := s.DeleteRange(9, 12); !errors.Is(err, errMiddle) {
		t.Errorf("DeleteRange from the middle = %v, want errMiddle", err)
	}

	mustContain(t, s, entries(7, 20, 1))
	big := &raft.Log{Index: 21, Term: 1, Data: make([]byte, maxEntryBytes+1)}
	if err := s.StoreLogs([]*raft.Log{big}); !errors.Is(err, errTooLarge) {
		t.Errorf("StoreLogs of an oversized entry = %v, want errTooLarge", err)
	}
	if s.Fault() != nil {
		t.Errorf("rejections were reported as a fault: %v", s.Fault())
	}
	mustStore(t, s, entries(21, 21, 1))
}

// A StoreLogs call that exceeds the size limit is stored completely, in several writes.
func TestStores_BigBatch(t *testing.T) {
	f := &faults{}
	s := mustOpen(t, Config{Dir: t.TempDir(), Faults: f})
	var logs []*raft.Log
	for i := uint64(1); i <= 20; i++ {
		logs = append(logs, &raft.Log{Index: i, Term: 1, Data: bytes.Repeat([]byte{byte(i)}, 1<<20)})
	}
	mustStore(t, s, logs)
	if n := f.count(OpAppend); n != 5 {
		t.Errorf("storing 20 MiB took %d writes, want 5", n)
	}
	mustContain(t, s, logs)
}

// After random appends and deletions, the log matches a simple model, even after it is reopened.
func TestStores_Model(t *testing.T) {
	rapid.Check(t, func(rt *rapid.T) {
		dir, err := os.MkdirTemp(t.TempDir(), "") //nolint:usetesting // one directory for each check of this test
		if err != nil {
			rt.Fatal(err)
		}

		c := Config{Dir: dir, Verify: verifyData, cacheEntries: 4, segmentBytes: 4 << 10}
		s, err := Open(c)
		if err != nil {
			rt.Fatal(err)
		}
		defer func() { _ = s.Close() }()

		var model []*raft.Log
		term := uint64(1)
		for range rapid.IntRange(1, 12).Draw(rt, "steps") {
			next := uint64(1)
			if len(model) > 0 {
				next = model[len(model)-1].Index + 1
			}

			switch op := rapid.SampledFrom([]string{"append", "append", "prefix", "suffix", "all", "open"}).Draw(rt, "op"); op {
			case "append":
				if len(model) == 0 {
					next = rapid.Uint64Range(1, 100).Draw(rt, "start")
				}
				logs := entries(next, next+rapid.Uint64Range(0, 40).Draw(rt, "n"), term)
				if err := s.StoreLogs(logs); err != nil {
					rt.Fatal(err)
				}
				model = append(model, logs...)
			case "prefix", "suffix", "all":
				if len(model) == 0 {
					continue
				}

				n := rapid.IntRange(1, len(model)).Draw(rt, "n")
				cut := model[:n]
				switch op {
				case "prefix":
					model = model[n:]
				case "suffix":
					cut = model[len(model)-n:]
					model = model[:len(model)-n]
					term++
				default:
					cut = model
					model = nil
				}

				if err := s.DeleteRange(cut[0].Index, cut[len(cut)-1].Index); err != nil {
					rt.Fatal(err)
				}
			case "open":
				if err := s.Close(); err != nil {
					rt.Fatal(err)
				}
				s, err = Open(c)
				if err != nil {
					rt.Fatal(err)
				}
			}

			var got []*raft.Log
			if err := s.Scan(0, func(l *raft.Log) error { got = append(got, l); return nil }); err != nil {
				rt.Fatal(err)
			}
			if d := cmp.Diff(model, got, cmpopts.EquateEmpty()); d != "" {
				rt.Fatalf("differs:\n%s", d)
			}
		}
	})
}

// A crash after a deletion leaves a log without gaps.
func TestStores_DeleteRange(t *testing.T) {
	tests := []struct {
		name     string
		lo, hi   uint64
		writes   int
		from, to uint64 // the remaining entries
	}{
		{"prefix", 1, 70, 1, 71, 100},
		{"prefix from before the log", 0, 25, 1, 26, 100},
		{"suffix", 51, 100, 1, 1, 50},
		{"suffix beyond the log", 95, 500, 1, 1, 94},
		{"all", 1, 100, 1, 0, 0},
		{"nothing", 101, 200, 0, 1, 100},
	}

	for _, tt := range tests {
		t.Run(tt.name, func(t *testing.T) {
			f := &faults{}
			c := Config{Dir: t.TempDir(), Faults: f, segmentBytes: 4 << 10}
			s := mustOpen(t, c)
			mustStore(t, s, entries(1, 100, 1))
			f.set(nil, func(op Op) error { // a rotation may still be in progress
				if op == OpDelete {
					k := copyDir(t, c.Dir)
					re := mustOpen(t, Config{Dir: k})
					var want uint64
					if err := re.Scan(0, func(l *raft.Log) error {
						if want != 0 && l.Index != want {
							t.Errorf("log has a gap after a kill: entry %d follows entry %d", l.Index, want-1)
						}
						want = l.Index + 1
						return nil
					}); err != nil {
						t.Errorf("after a kill: %v", err)
					}
					mustClose(t, re)
				}
				return nil
			})

			if err := s.DeleteRange(tt.lo, tt.hi); err != nil {
				t.Fatal(err)
			}
			if n := f.count(OpDelete); n != tt.writes {
				t.Errorf("got %d writes, want %d", n, tt.writes)
			}

			var want []*raft.Log
			if tt.to > 0 {
				want = entries(tt.from, tt.to, 1)
			}
			mustContain(t, s, want)
		})
	}
}

// The stable store persists its keys, and returns the "not found" error that hashicorp/raft expects
// for a missing key.
func TestStores_Stable(t *testing.T) {
	c := Config{Dir: t.TempDir()}
	s := mustOpen(t, c)
	if _, err := s.Stable().GetUint64([]byte("CurrentTerm")); err == nil || err.Error() != "not found" {
		t.Errorf("reading a missing key: err = %v, want \"not found\"", err)
	}
	if err := s.Stable().SetUint64([]byte("CurrentTerm"), 9); err != nil {
		t.Fatal(err)
	}

	if err := storeVote(s, 9, "n1"); err != nil {
		t.Fatal(err)
	}

	mustClose(t, s)
	s = mustOpen(t, c)
	n, err1 := s.Stable().GetUint64([]byte("CurrentTerm"))
	b, err2 := s.Stable().Get([]byte("LastVoteCand"))
	if n != 9 || string(b) != "n1" || err1 != nil || err2 != nil {
		t.Errorf("stored values = %d, %q (errors: %v, %v), want 9 and \"n1\"", n, b, err1, err2)
	}
}

// Opening the same directory again returns ErrLocked within a second, both in this process and in
// another one.
func TestStores_Locked(t *testing.T) {
	if dir := os.Getenv("RAFTLOG_LOCKED_DIR"); dir != "" {
		_, err := Open(Config{Dir: dir})
		fmt.Println("locked:", errors.Is(err, ErrLocked))
		return
	}

	c := Config{Dir: t.TempDir()}
	s := mustOpen(t, c)
	if _, err := Open(c); !errors.Is(err, ErrLocked) {
		t.Errorf("second open: %v, want ErrLocked", err)
	}

	cmd := exec.Command(os.Args[0], "-test.run=^TestStores_Locked$", "-test.v")
	cmd.Env = append(os.Environ(), "RAFTLOG_LOCKED_DIR="+c.Dir)
	out, err := cmd.CombinedOutput()
	if err != nil || !bytes.Contains(out, []byte("locked: true")) {
		t.Errorf("other process: %v\n%s", err, out)
	}

	mustStore(t, s, entries(1, 3, 1))                    // the failed attempt had no effect
	inherited, err := syscall.Dup(int(s.disk.lock.Fd())) // duplicate the descriptor, as a child process does before exec
	if err != nil {
		t.Fatal(err)
	}
	defer syscall.Close(inherited)

	mustClose(t, s)
	mustContain(t, mustOpen(t, c), entries(1, 3, 1))
}

func walFiles(t testing.TB, dir string) []string {
	t.Helper()
	f, err := filepath.Glob(filepath.Join(dir, walName, "*.wal"))
	if err != nil {
		t.Fatal(err)
	}
	return f
}
