package kv

import (
	"fmt"
	"path/filepath"
	"testing"

	"github.com/stavedb/stave/catalog"
)

// The log contains every put, including overwritten ones. Offsets are stable across a reopen, and
// large logs are read in chunks.
func TestStore_Log(t *testing.T) {
	path := filepath.Join(t.TempDir(), "0.log")
	large := make([]byte, maxLogRead/3)
	for opened := range 2 {
		b, err := openBucket(path)
		if err != nil {
			t.Fatal(err)
		}

		for i := range 5 {
			value := fmt.Appendf(large[:0:0], "%d %d ", opened, i)
			if err := b.put([][]byte{{1}, {2}}, [][]byte{value, append(value, large...)}, 1, 2); err != nil {
				t.Fatal(err)
			}
		}

		end := int64(opened+1) * 10
		reads := 0
		for at := int64(0); at < end; reads++ {
			rows, got, err := b.readLog(at)
			if err != nil || got != end || len(rows) == 0 {
				t.Fatalf("log(%d) returned %d rows, end offset %d and error %v", at, len(rows), got, err)
			}
			for _, r := range rows {
				if want := fmt.Sprintf("%d %d ", at/10, at%10/2); string(r.GetValue()[:len(want)]) != want ||
					int64(r.GetKey()[0]) != at%2+1 {
					t.Errorf("offset %d: got key %v with value %q, want value %q", at, r.GetKey(), r.GetValue()[:len(want)], want)
				}
				at++
			}
		}

		if reads < 2 {
			t.Errorf("the whole log was returned in %d reads, want it split into more", reads)
		}
		if rows, got, err := b.readLog(end); rows != nil || got != end || err != nil {
			t.Errorf("log() at the end returned %d rows, end offset %d and error %v; want no rows", len(rows), got, err)
		}

		for _, at := range []int64{-1, end + 1} {
			if _, _, err := b.readLog(at); catalog.ErrLogOffsetOutOfRange != err.(*catalog.Error).Code {
				t.Errorf("log(%d) error = %v, want an out-of-range error", at, err)
			}
		}

		if err := b.close(); err != nil {
			t.Fatal(err)
		}
	}
}

func TestStore_ResumesAtSharedPosition(t *testing.T) {
	b := &bucketFile{epochs: []catalog.LeaderEpoch{2, 2, 2, 7, 7}}
	for _, tt := range []struct {
		name       string
		from, want catalog.LogPosition
	}{
		{name: "start"},
		{"in the log", catalog.LogPosition{Offset: 2, Epoch: 2}, catalog.LogPosition{Offset: 2, Epoch: 2}},
		{"end", catalog.LogPosition{Offset: 5, Epoch: 7}, catalog.LogPosition{Offset: 5, Epoch: 7}},
		{"lost tail", catalog.LogPosition{Offset: 4, Epoch: 2}, catalog.LogPosition{Offset: 3, Epoch: 2}},
		{name: "lost epoch", from: catalog.LogPosition{Offset: 4, Epoch: 3}},
		{name: "unknown epoch", from: catalog.LogPosition{Offset: 4, Epoch: catalog.UnknownEpoch}},
		{name: "before its epoch", from: catalog.LogPosition{Offset: 3, Epoch: 7}},
	} {
		if got := b.resumeAt(tt.from); got != tt.want {
			t.Errorf("%s: resumeAt(%s) = %s, want %s", tt.name, tt.from, got, tt.want)
		}
	}
}
