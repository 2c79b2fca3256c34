package raftlog

import (
	"os"
	"path/filepath"
	"testing"

	"github.com/hashicorp/raft"
	wal "github.com/hashicorp/raft-wal"
)

// scanTail reads raft-wal's segment files, whose format is not part of that library's API. The tests of
// hashicorp/raft's contract are in package consensus.
func TestContract_SegmentFormat(t *testing.T) {
	const segmentBytes = 4 << 10
	dir := t.TempDir()
	log, err := wal.Open(dir, wal.WithSegmentSize(segmentBytes))
	if err != nil {
		t.Fatal(err)
	}
	defer log.Close()

	files, err := filepath.Glob(filepath.Join(dir, "*.wal"))
	if err != nil || len(files) != 1 {
		t.Fatalf("segment files = %q (error: %v), want one with the suffix .wal", files, err)
	}

	appendAndScan := func(index uint64, size int) tail {
		if err := log.StoreLog(&raft.Log{Index: index, Term: 1, Data: make([]byte, size)}); err != nil {
			t.Fatal(err)
		}
		segment, err := os.ReadFile(files[0])
		if err != nil {
			t.Fatal(err)
		}

		got := scanTail(segment)
		if got.entries != index || got.dirtyEnd != got.end {
			t.Fatalf("scanTail() = %+v, want %d entries in intact batches, followed by zeros", got, index)
		}
		return got
	}

	first := appendAndScan(1, 3)
	second := appendAndScan(2, 100)
	if second.lastStart != first.end || second.indexStart != 0 {
		t.Errorf("scanTail() = %+v, want a batch without an index at offset %d", second, first.end)
	}

	sealed := appendAndScan(3, segmentBytes)
	if sealed.indexStart == 0 {
		t.Errorf("scanTail() = %+v, want an index in the batch that fills the segment", sealed)
	}
}
