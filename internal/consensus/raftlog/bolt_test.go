package raftlog

import (
	"errors"
	"fmt"
	"os"
	"testing"
)

func mustWriteFile(t *testing.T, path string, data []byte) {
	t.Helper()
	if err := os.WriteFile(path, data, 0o600); err != nil {
		t.Fatal(err)
	}
}

func mustReadFile(t *testing.T, path string) []byte {
	t.Helper()
	data, err := os.ReadFile(path)
	if err != nil {
		t.Fatal(err)
	}
	return data
}

// A crash leaves one copy of the stable store out of date. Once the newer term has been read, both
// copies must contain that term.
func TestStable_CrashBetweenCopies(t *testing.T) {
	key := []byte("CurrentTerm")
	for behind := range StableFiles {
		t.Run(fmt.Sprint("copy ", behind), func(t *testing.T) {
			c := Config{Dir: t.TempDir()}
			s := mustOpen(t, c)
			files := stableFiles(c.Dir)
			older := mustReadFile(t, files[behind])
			if err := s.Stable().SetUint64(key, 2); err != nil {
				t.Fatal(err)
			}

			mustClose(t, s)
			mustWriteFile(t, files[behind], older)
			for range 2 {
				s = mustOpen(t, c)
				if term, err := s.Stable().GetUint64(key); term != 2 {
					t.Errorf("unexpected stored term: GetUint64() = %d, %v", term, err)
				}
				mustClose(t, s)
				mustWriteFile(t, files[1-behind], nil)
			}
		})
	}
}

func TestStable_VoteIsOneWrite(t *testing.T) {
	f := &faults{}
	c := Config{Dir: t.TempDir(), Faults: f}
	s := mustOpen(t, c)
	if err := errors.Join(s.Stable().SetUint64([]byte(voteTerm), 7),
		s.Stable().Set([]byte(voteCandidate), []byte("n2"))); err != nil {
		t.Fatal(err)
	}

	s = mustOpen(t, Config{Dir: copyDir(t, c.Dir)})
	term, _ := s.Stable().GetUint64([]byte(voteTerm))
	candidate, _ := s.Stable().Get([]byte(voteCandidate))
	if f.count(OpSet) != 1 || term != 7 || string(candidate) != "n2" {
		t.Errorf("unexpected result: %d writes stored a vote for %q in term %d", f.count(OpSet), candidate, term)
	}
}
