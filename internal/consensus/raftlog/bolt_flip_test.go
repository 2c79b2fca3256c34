// The race detector's pointer checks abort the process when bbolt reads a corrupt page.

//go:build !race

package raftlog

import (
	"bytes"
	"errors"
	"os"
	"path/filepath"
	"testing"

	"github.com/stavedb/stave/internal/testing/testkit"
)

// Plain raft-boltdb returns the previous value if a bit is flipped in the newest meta page, and an
// incorrect value if a bit is flipped in the value.
func TestBoltFile_FlippedBitNeverYieldsAnotherValue(t *testing.T) {
	testkit.Slow(t)
	b := boltFile{path: filepath.Join(t.TempDir(), "stable.db"), monitor: new(fileMonitor)}
	if err := errors.Join(b.write([]byte("term 1006")), b.write([]byte("term 1007")), b.close()); err != nil {
		t.Fatal(err)
	}

	intact := mustReadFile(t, b.path)
	detected := 0
	file, err := os.OpenFile(b.path, os.O_WRONLY, 0)
	if err != nil {
		t.Fatal(err)
	}
	defer file.Close()

	for page := 0; page < len(intact); page += os.Getpagesize() {
		used := len(bytes.TrimRight(intact[page:page+os.Getpagesize()], "\x00"))
		for at := page; at < page+used; at++ {
			for bit := range 9 { // the last round restores the byte
				if _, err := file.WriteAt([]byte{intact[at] ^ 1<<bit}, int64(at)); err != nil {
					t.Fatal(err)
				}
				if got, err := b.read(); errors.Is(err, ErrLost) && bit < 8 {
					detected++
				} else if string(got) != "term 1007" {
					t.Fatalf("byte %d, bit %d flipped: read() = %q, %v; want an error or the original value", at, bit, got, err)
				}
			}
		}
	}

	if detected == 0 {
		t.Error("no flipped bit was detected")
	}
}
