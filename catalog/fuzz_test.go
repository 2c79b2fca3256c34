package catalog

import (
	"strings"
	"testing"
	"unicode/utf8"

	"github.com/stavedb/stave/catalog/internal/ident"
)

// FuzzParseDataType checks that no input causes a panic and that the canonical form parses to
// itself.
func FuzzParseDataType(f *testing.F) {
	for _, s := range []string{
		"int", "DECIMAL ( 5 , 2 ) not null", "ARRAY<MAP<STRING, ROW<a INT, `b` BYTES NOT NULL>>>", "CHAR(2147483647)",
		"TIMESTAMP_LTZ(9) NULL", "INT\x00", "ROW<", "MAP<INT>", "ROW(`a b` VARCHAR(9) NOT NULL ARRAY)",
		"TIMESTAMP(3) WITH LOCAL TIME ZONE",
	} {
		f.Add(s)
	}
	f.Fuzz(func(t *testing.T, in string) {
		typ, err := ParseDataType(in)
		if err != nil {
			return
		}
		for _, canonical := range []DataType{typ, typ.notNull()} {
			if again, err := ParseDataType(string(canonical)); err != nil || again != canonical {
				t.Errorf("%q has canonical form %q, which parses as %q, %v", in, canonical, again, err)
			}
		}
		if typ.Root() == InvalidType || typ.notNull().Nullable() {
			t.Errorf("type %q has root %v and its NOT NULL variant has Nullable() = %v, want a valid root and false", typ,
				typ.Root(), typ.notNull().Nullable())
		}
		if a, b := typ.Params(); a < 0 || b < 0 {
			t.Errorf("type %q has parameters %d and %d, want non-negative values", typ, a, b)
		}
	})
}

// FuzzSplitPath checks that an accepted path splits into two valid names that join back to the
// input.
func FuzzSplitPath(f *testing.F) {
	for _, s := range []string{"a.b", "a", "a.b.c", "__a.b", ".", "a.", "\xff.b"} {
		f.Add(s)
	}
	f.Fuzz(func(t *testing.T, in string) {
		d, n, err := SplitPath(in)
		if err != nil {
			if asError(err).Code != ErrInvalidDatabase && asError(err).Code != ErrInvalidTable {
				t.Errorf("path %q was rejected with unexpected code %v", in, asError(err).Code)
			}
			return
		}
		table := &Table{Path: in}
		if d+"."+n != in || table.Database() != d || table.Name() != n || CheckDatabaseName(d) != nil ||
			!utf8.ValidString(in) {
			t.Errorf("path %q was split incorrectly into %q and %q", in, d, n)
		}
	})
}

// FuzzTimeFormat checks that no format causes a panic and that a valid format produces valid
// partition values.
func FuzzTimeFormat(f *testing.F) {
	for _, s := range []string{
		"yyyyMMdd", "yyyy-'Q'Q", "'", "''", "yyyy''MM", "'it''s'yyyy", "uuuuLLddHH", "é", "[yyyy]",
	} {
		f.Add(uint8(3), s)
	}
	f.Fuzz(func(t *testing.T, unit uint8, format string) {
		tokens, err := scanTimeFormat(format)
		if u := TimeUnit(unit % uint8(len(unitNames))); validateTimeFormat(u, format) == nil {
			if err != nil {
				t.Fatalf("format %q passed validation but cannot be scanned: %v", format, err)
			}
			a, b := formatTokens(tokens, [5]int{2023, 1, 2, 3, 4}), formatTokens(tokens, [5]int{2024, 1, 2, 3, 4})
			if ident.Invalid(a) != "" || len(a) != len(b) || a >= b {
				t.Errorf("format %q produced %q and %q, want valid values of equal length in ascending order", format, a, b)
			}
		}
	})
}

// FuzzPartitionName checks that an accepted name splits back into its original spec.
func FuzzPartitionName(f *testing.F) {
	f.Add("2025", "11", false, true)
	f.Add("__historical__", "a$b", true, false)
	f.Add("", "\xff", true, true)
	f.Fuzz(func(t *testing.T, a, b string, swap, create bool) {
		table := &Table{Path: "d.t", PartitionKeys: []string{"k1", "k2"}}
		spec := PartitionSpec{{"k1", a}, {"k2", b}}
		if swap {
			spec[0], spec[1] = spec[1], spec[0]
		}
		name, err := partitionName(table, spec, create)
		if err != nil {
			if asError(err).Code != ErrPartitionSpecInvalid {
				t.Errorf("values %q and %q were rejected with code %v, want ErrPartitionSpecInvalid", a, b, asError(err).Code)
			}
			return
		}
		back := table.Spec(&Partition{Name: name})
		again, err := partitionName(table, back, create)
		if err != nil || again != name || back[0].Value != a || back[1].Value != b || strings.Count(name, "$") != 1 {
			t.Errorf("values %q and %q produced name %q, which does not round-trip: spec %v, error %v", a, b, name, back, err)
		}
	})
}
