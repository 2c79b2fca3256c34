package state

import (
	"strings"
	"testing"
	"unicode/utf8"

	"github.com/stavedb/stave/catalog"
)

// FuzzSplitPath checks that an accepted path splits into two valid names that join back to the
// input.
func FuzzSplitPath(f *testing.F) {
	for _, s := range []string{"a.b", "a", "a.b.c", "__a.b", ".", "a.", "\xff.b"} {
		f.Add(s)
	}

	f.Fuzz(func(t *testing.T, in string) {
		d, n, err := catalog.SplitPath(in)
		if err != nil {
			if asError(err).Code != catalog.ErrInvalidDatabase && asError(err).Code != catalog.ErrInvalidTable {
				t.Errorf("path %q was rejected with unexpected code %v", in, asError(err).Code)
			}
			return
		}
		table := &catalog.Table{Path: in}
		if d+"."+n != in || table.Database() != d || table.Name() != n || catalog.CheckDatabaseName(d) != nil ||
			!utf8.ValidString(in) {
			t.Errorf("path %q was split incorrectly into %q and %q", in, d, n)
		}
	})
}

// FuzzPartitionName checks that an accepted name splits back into its original spec.
func FuzzPartitionName(f *testing.F) {
	f.Add("2025", "11", false, true)
	f.Add("__historical__", "a$b", true, false)
	f.Add("", "\xff", true, true)
	f.Add("0", "0", false, true)
	table := &catalog.Table{
		Path: "d.t", PartitionKeys: []string{"k1", "k2"},
		Schemas: []catalog.Schema{{Columns: []catalog.Column{{Name: "k1", Type: "STRING"}, {Name: "k2", Type: "INT"}}}},
	}

	f.Fuzz(func(t *testing.T, a, b string, swap, create bool) {
		spec := catalog.PartitionSpec{{Key: "k1", Value: a}, {Key: "k2", Value: b}}
		if swap {
			spec[0], spec[1] = spec[1], spec[0]
		}

		name, err := partitionName(table, spec, create)
		if err != nil {
			if asError(err).Code != catalog.ErrPartitionSpecInvalid {
				t.Errorf("values %q and %q were rejected with code %v, want ErrPartitionSpecInvalid", a, b, asError(err).Code)
			}
			return
		}

		back := table.Spec(&catalog.Partition{Name: name})
		again, err := partitionName(table, back, create)
		if err != nil || again != name || back[0].Value != a || back[1].Value != b || strings.Count(name, "$") != 1 {
			t.Errorf("values %q and %q produced name %q, which does not round-trip: spec %v, error %v", a, b, name, back, err)
		}
	})
}
