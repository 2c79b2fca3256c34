package datatype

import (
	"strings"
	"testing"
)

// Every spelling that Flink SQL has for a type yields the same canonical form.
func TestParseDataType_Spellings(t *testing.T) {
	for want, spellings := range map[Type][]string{
		"STRING":           {"VARCHAR", "varchar(20)", "VARCHAR(2147483647)", "CHARACTER VARYING(5)", "char varying"},
		"BYTES NOT NULL":   {"VARBINARY NOT NULL", "VARBINARY(16) not null", "BINARY VARYING(3)\nNOT\r\nNULL"},
		"CHAR(3)":          {"CHARACTER(3)"},
		"DECIMAL(5,2)":     {"DEC(5, 2)", "numeric(5,2)"},
		"DOUBLE":           {"DOUBLE PRECISION"},
		"TIME(3)":          {"TIME(3) WITHOUT TIME ZONE"},
		"TIMESTAMP(6)":     {"timestamp without time zone", "TIMESTAMP_NTZ"},
		"TIMESTAMP_LTZ(3)": {"TIMESTAMP(3) WITH LOCAL TIME ZONE", "timestamp(3) with local time zone null"},

		"ARRAY<ARRAY<INT NOT NULL>> NOT NULL": {"INTEGER NOT NULL ARRAY ARRAY NOT NULL"},
		"ROW<a INT, `b ``c` STRING>":          {"ROW(`a` INT, `b ``c` VARCHAR)"},
	} {
		for _, text := range append(spellings, string(want)) {
			if got, err := Parse(text); got != want {
				t.Errorf("ParseDataType(%q) = %q, %v; want %q", text, got, err, want)
			}
		}
	}

	for _, text := range []string{
		"TIMESTAMP WITH TIME ZONE", "TIME WITH LOCAL TIME ZONE", "TIMESTAMP_LTZ WITHOUT TIME ZONE", "VARCHAR(0)",
		"STRING(3)", "INT VARYING", "INT NOT", "ROW(a INT>", "ROW<`a INT>", "ROW<`` INT>",
		"INT" + strings.Repeat(" ARRAY", maxTypeDepth+1),
	} {
		if got, err := Parse(text); err == nil {
			t.Errorf("ParseDataType(%q) = %q, want an error", text, got)
		}
	}
}
