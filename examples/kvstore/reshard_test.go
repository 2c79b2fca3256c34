package main

import (
	"bytes"
	"errors"
	"fmt"
	"maps"
	"net/http"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/routing"
	"github.com/stavedb/stave/tablet"
	"github.com/stavedb/stave/tablet/replog"
)

// The rows are partly in the saved state and partly in the log, and so are their deletions.
func TestReshard_KeepsRowsAndDeletions(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := startCluster(t)
		c.awaitHealthy()
		settings := c.credentials("admin").Client()
		const count = 90
		want := map[int]string{}
		change := func(method string, key int, value string) {
			if status, text := c.call(settings, method, "n1", fmt.Sprint("/rows/p/", key), value); status != http.StatusOK {
				t.Fatalf("%s of row %d returned %d %s", method, key, status, text)
			}
			want[key] = value
		}

		for key := range count {
			change(http.MethodPut, key, "first")
		}
		for round, buckets := range []int32{16, 3} {
			change(http.MethodDelete, round, "")
			time.Sleep(2 * trimInterval)
			change(http.MethodDelete, 10+round, "")
			change(http.MethodPut, 20+round, "second")

			spec := catalog.PartitionSpec{{Key: "part", Value: "p"}}
			cmd := catalog.ReshardTable{Table: table, Partition: spec, Buckets: buckets, KeysConfirmed: true}
			c.check(c.operator().Reshard(c.context(), cmd, nil))

			for key, value := range want {
				status, text := c.call(settings, http.MethodGet, "n2", fmt.Sprint("/rows/p/", key), "")
				isDeleted := value == "" && status == http.StatusNotFound
				if text != value && !isDeleted {
					t.Fatalf("with %d buckets, GET of row %d returned %d %s, want %q", buckets, key, status, text, value)
				}
			}
		}
	})
}

// commit appends, syncs and applies rows.
func (b *bucket) commit(t *testing.T, rows ...row) {
	t.Helper()
	for _, r := range rows {
		if err := b.Append([]replog.Record{{Data: r.encode()}}); err != nil {
			t.Fatal(err)
		}
	}
	if err := b.Sync(); err != nil {
		t.Fatal(err)
	}
	if err := b.applyAll(); err != nil {
		t.Fatal(err)
	}
}

// A source is not trimmed during its copy. Its rows are saved all the same, and ReadState tolerates that.
func TestReadState_WhileRowsAreSaved(t *testing.T) {
	s := newStore(t.TempDir(), nil)
	b := must(s.Open(routing.TableBucket{})).(*bucket)
	defer b.Close()

	const count = 3 * maxRecentBytes / maxValueBytes
	keyOf := func(i int) []byte { return fmt.Appendf(nil, "%03d", i) }
	writeAll := func(version byte) {
		for i := range count {
			b.commit(t, row{Key: keyOf(i), Value: bytes.Repeat([]byte{version}, maxValueBytes)})
		}
	}
	writeAll(1)

	copied := map[string]byte{}
	apply := func(data []byte) {
		r := must(decodeRow(data))
		if r.IsDeleted {
			delete(copied, string(r.Key))
		} else {
			copied[string(r.Key)] = r.Value[0]
		}
	}

	// Each page is read by a call of its own, as after a change of the leader.
	errInterrupted := errors.New("interrupted")
	var next catalog.LogOffset
	var cursor []byte
	for err := errInterrupted; err != nil; {
		err = b.emitRows(cursor, func(page tablet.StatePage) error {
			if cursor == nil {
				next = page.Offset
				writeAll(2)
				b.commit(t, row{Key: keyOf(0), IsDeleted: true}, row{Key: keyOf(count / 2), IsDeleted: true})
			}
			if len(page.Rows) == 0 {
				return nil
			}

			for _, data := range page.Rows {
				apply(data)
			}
			cursor = page.Cursor
			return errInterrupted
		})
		if err != nil && !errors.Is(err, errInterrupted) {
			t.Fatal(err)
		}
	}

	for offset := next; offset < b.End(); offset++ {
		apply(must(b.Read(offset, 1))[0].Data)
	}

	want := map[string]byte{}
	for i := 1; i < count; i++ {
		want[string(keyOf(i))] = 2
	}
	delete(want, string(keyOf(count/2)))
	if !maps.Equal(copied, want) {
		t.Errorf("the copy is %v, want %v", copied, want)
	}
	if limit := maxRecentBytes/maxValueBytes + 2; len(b.recent) > limit {
		t.Errorf("%d rows are in memory, want at most %d", len(b.recent), limit)
	}
}
