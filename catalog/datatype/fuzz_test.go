package datatype

import (
	"testing"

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
		typ, err := Parse(in)
		if err != nil {
			return
		}

		for _, canonical := range []Type{typ, typ.NotNull()} {
			if again, err := Parse(string(canonical)); err != nil || again != canonical {
				t.Errorf("%q has canonical form %q, which parses as %q, %v", in, canonical, again, err)
			}
		}

		if typ.Root() == Invalid || typ.NotNull().Nullable() {
			t.Errorf("type %q has root %v and its NOT NULL variant has Nullable() = %v, want a valid root and false", typ,
				typ.Root(), typ.NotNull().Nullable())
		}
		if a, b := typ.Params(); a < 0 || b < 0 {
			t.Errorf("type %q has parameters %d and %d, want non-negative values", typ, a, b)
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
			a := formatTokens(tokens, [5]int{2023, 1, 2, 3, 4})
			b := formatTokens(tokens, [5]int{2024, 1, 2, 3, 4})
			if ident.Invalid(a) != "" || len(a) != len(b) || a >= b {
				t.Errorf("format %q produced %q and %q, want valid values of equal length in ascending order", format, a, b)
			}
		}
	})
}
