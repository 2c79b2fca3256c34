package datatype

import (
	"testing"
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
