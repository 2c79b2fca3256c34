package snapshots

import (
	"bytes"
	"fmt"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"
	"pgregory.net/rapid"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/internal/testing/testfill"
)

// recode writes partitions as rows and decodes them again. It also returns the number of blocks.
func recode(t rapid.TB, partitions []any) (decoded []any, blocks int) {
	t.Helper()
	var file bytes.Buffer
	w := writer{w: &file, sum: newInput(nil).sum, block: make([]byte, frameBytes)}
	for _, p := range partitions {
		if err := w.row(uint8(catalog.ObjectPartition), p); err != nil {
			t.Fatal(err)
		}
	}

	if err := w.finish(0); err != nil {
		t.Fatal(err)
	}

	var b decodedBlock
	in := newInput(&file)
	known := placements{}
	for ; ; blocks++ {
		kind, body, err := in.block()
		if err != nil || b.err != nil {
			t.Fatalf("read block %d: %v, %v", blocks, err, b.err)
		}
		if kind == kindTrailer {
			return b.records, blocks
		}
		b.decode(body, known)
	}
}

// The test fails if a field is added to catalog.Partition but not to partitionColumns.
func TestPartitionColumns_EveryField(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		var want []any
		for _, seed := range rapid.SliceOfN(rapid.Uint64Range(0, 20), 1, 12).Draw(t, "seeds") {
			p := testfill.New[catalog.Partition](seed, seed%2 == 0)
			p.Table = catalog.TableID(seed / 16)
			want = append(want, p)
		}
		got, _ := recode(t, want)
		if diff := cmp.Diff(want, got, exact); diff != "" {
			t.Errorf("partitions changed (-want +got):\n%s", diff)
		}
	})
}

// A table is split into records of limited size. Equal placements are shared across the records.
func TestPartitionColumns_LargeTable(t *testing.T) {
	for name, tt := range map[string]struct{ partitions, buckets int }{
		"many partitions":  {3*runPartitions.Get() + 1, 2},
		"large placements": {6, runBuckets.Get()},
	} {
		t.Run(name, func(t *testing.T) {
			var want []any
			for i := range tt.partitions {
				want = append(want, &catalog.Partition{
					ID: catalog.PartitionID(i * i), Name: fmt.Sprintf("%070d", i), Placement: placed(tt.buckets + i%5),
				})
			}

			got, blocks := recode(t, want)
			if diff := cmp.Diff(want, got, exact); diff != "" {
				t.Fatalf("partitions changed (-want +got):\n%s", diff)
			}
			if blocks < 4 {
				t.Errorf("the table has %d blocks, want at least 4", blocks)
			}

			last := len(got) - 1
			if got[last%5].(*catalog.Partition).Placement != got[last].(*catalog.Partition).Placement {
				t.Error("equal placements are not shared")
			}
		})
	}
}

func TestPartitionColumns_Invalid(t *testing.T) {
	for want, corrupt := range map[string]func(*partitionColumns){
		"lengths [0 0 0 0 0 0 0]": func(c *partitionColumns) { *c = partitionColumns{} },
		"lengths [1 1 1 1 0 1 1]": func(c *partitionColumns) { c.Revisions = nil },
		"layout 1 of 1":           func(c *partitionColumns) { c.Layout[0] = 1 },
		"layout -1 of 1":          func(c *partitionColumns) { c.Layout[0] = -1 },
		"placement 1 of 1":        func(c *partitionColumns) { c.Placement[0] = 1 },
		"placement -2 of 1":       func(c *partitionColumns) { c.Placement[0] = -2 },
	} {
		var run partitionRun
		run.add(&catalog.Partition{Placement: placed(2)})
		corrupt(&run.columns)
		if _, err := run.columns.appendRows(nil, placements{}); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("appendRows() = %v, want an error that contains %q", err, want)
		}
	}
}
