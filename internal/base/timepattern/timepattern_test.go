package timepattern

import (
	"encoding/json"
	"errors"
	"os"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"
	"pgregory.net/rapid"

	"github.com/stavedb/stave/internal/base/ident"
)

// Only values that the format can produce are accepted.
func TestParseTimeValue(t *testing.T) {
	for _, c := range []struct {
		unit          Unit
		format, value string
		want          Value
		text          string // substring of the error, or empty if accepted
	}{
		{Year, "", "2024", Value{Year: 2024}, ""},
		{Year, "", "0000", Value{}, "year 0 is out of range 1..9999"},
		{Year, "", "02024", Value{}, "does not match the time format 'yyyy' of time unit 'YEAR'"},
		{Quarter, "", "20243", Value{Year: 2024, Quarter: 3}, ""},
		{Quarter, "", "20245", Value{}, "quarter 5"},
		{Quarter, "yyyy-'Q'Q", "2024-Q1", Value{Year: 2024, Quarter: 1}, ""},
		{Quarter, "yyyy-'Q'Q", "2024-q1", Value{}, "does not match"},
		{Month, "", "202412", Value{Year: 2024, Month: 12}, ""},
		{Month, "", "202413", Value{}, "month 13 is out of range 1..12"},
		{Month, "", "202400", Value{}, "month 0"},
		{Day, "", "20240229", Value{Year: 2024, Month: 2, Day: 29}, ""},
		{Day, "", "20000229", Value{Year: 2000, Month: 2, Day: 29}, ""},
		{Day, "", "19000229", Value{}, "day 29 is out of range 1..28"},
		{Day, "", "20240230", Value{}, "day 30 is out of range 1..29"},
		{Day, "", "20240431", Value{}, "day 31 is out of range 1..30"},
		{Day, "yyyy-MM-dd", "2024-1-01", Value{}, "does not match"},
		{Hour, "", "2024010123", Value{Year: 2024, Month: 1, Day: 1, Hour: 23}, ""},
		{Hour, "", "2024010124", Value{}, "hour 24 is out of range 0..23"},
		{Hour, "yyyyMMdd'T'HH", "20240101T00", Value{Year: 2024, Month: 1, Day: 1}, ""},
		{Hour, "", "", Value{}, "does not match"},
		{Day, "yyyyMM", "202401", Value{}, "must contain fields"},
	} {
		got, err := parseTimeValue(c.unit, c.format, c.value)
		wrongMessage := err != nil && !strings.Contains(err.Error(), c.text)
		if (err == nil) != (c.text == "") || wrongMessage {
			t.Errorf("unit %s, format '%s', value %s: error = %v, want %q", c.unit, c.format, c.value, err, c.text)
		}
		if d := cmp.Diff(c.want, got); d != "" {
			t.Errorf("%s '%s' %s: -want +got\n%s", c.unit, c.format, c.value, d)
		}
	}
}

var timeFormatsOf = map[Unit][]string{
	Year: {"", "'y'uuuu"}, Quarter: {"", "yyyy-'Q'Q", "yyyy_q"}, Month: {"", "yyyy-MM", "yyyyLL"},
	Day: {"", "yyyy-MM-dd", "'d'yyyyMMdd"}, Hour: {"", "yyyyMMdd'T'HH"},
}

// A formatted value parses back to the same time, and values sort lexically in chronological order.
// Retention depends on that order.
func TestTimePattern_SortsChronologically(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		unit := Unit(rapid.IntRange(0, int(Hour)).Draw(t, "unit"))
		p, err := New(unit, rapid.SampledFrom(timeFormatsOf[unit]).Draw(t, "format"))
		if err != nil {
			t.Fatal(err)
		}

		draw := func(name string) (Value, int, string) {
			v := Value{Year: rapid.IntRange(minTimeYear, maxTimeYear).Draw(t, name)}
			switch unit {
			case Quarter:
				v.Quarter = rapid.IntRange(1, 4).Draw(t, "quarter")
			case Hour:
				v.Hour = rapid.IntRange(0, 23).Draw(t, "hour")
				fallthrough
			case Day:
				v.Month = rapid.IntRange(1, 12).Draw(t, "month")
				v.Day = rapid.IntRange(1, daysIn(v.Year, v.Month)).Draw(t, "day")
			case Month:
				v.Month = rapid.IntRange(1, 12).Draw(t, "month")
			case Year:
			}

			s, ok := p.Format(v)
			back, err := p.Parse(s)
			if !ok || err != nil || back != v {
				t.Fatalf("%+v was formatted as %q (ok = %v) and parsed back as %+v, error %v", v, s, ok, back, err)
			}
			return v, (((v.Year*5+v.Quarter)*13+v.Month)*32+v.Day)*24 + v.Hour, s
		}

		a, ta, sa := draw("a")
		b, tb, sb := draw("b")
		if (ta < tb) != (sa < sb) || len(sa) != len(sb) {
			t.Fatalf("times and their values sort differently: %+v as %q, %+v as %q", a, sa, b, sb)
		}
	})
}

// FuzzParseTimeValue checks that every accepted value formats back to the same string.
func FuzzParseTimeValue(f *testing.F) {
	f.Add(uint8(3), "", "20240229")
	f.Add(uint8(1), "yyyy-'Q'Q", "2024-Q4")
	f.Add(uint8(4), "yyyyMMdd'T'HH", "20240101T23")
	f.Fuzz(func(t *testing.T, unit uint8, format, value string) {
		p, err := New(Unit(unit%5), format)
		if err != nil {
			return
		}
		v, err := p.Parse(value)
		if err != nil {
			return
		}
		if s, ok := p.Format(v); !ok || s != value {
			t.Fatalf("value %q in format %q was parsed as %+v but formatted back as %q", value, p, v, s)
		}
	})
}

// parseTimeValue parses a partition value with the given unit and format. An empty format selects
// the unit's default. Parsing is strict; see Pattern.Parse.
func parseTimeValue(unit Unit, format, value string) (Value, error) {
	p, err := New(unit, format)
	if err != nil {
		return Value{}, err
	}
	return p.Parse(value)
}

// A time format is accepted if and only if Fluss accepts it, and is rejected for the same kind of
// reason.
func TestVectors_TimeFormats(t *testing.T) {
	var file struct {
		Count int
		Rows  []struct{ Unit, Fmt, Result string }
	}

	raw, err := os.ReadFile("../../../testdata/vectors/auto_partition_formats.json")
	if err := errors.Join(err, json.Unmarshal(raw, &file)); err != nil || file.Count == 0 || len(file.Rows) != file.Count {
		t.Fatalf("read %d of %d vectors: %v", len(file.Rows), file.Count, err)
	}

	for _, r := range file.Rows {
		unit, ok := ParseUnit(strings.ToLower(r.Unit))
		if !ok {
			t.Fatalf("unknown time unit %s", r.Unit)
		}

		err := validateTimeFormat(unit, r.Fmt)
		if (err == nil) != (r.Result == "ok") {
			t.Errorf("unit %s, format %q: error = %v, want result %s", r.Unit, r.Fmt, err, r.Result)
			continue
		}

		for _, reason := range []string{"must contain fields", "fixed width"} {
			if err != nil && strings.Contains(r.Result, reason) != strings.Contains(err.Error(), reason) {
				t.Errorf("unit %s, format %q: error = %v, want result %s", r.Unit, r.Fmt, err, r.Result)
			}
		}
	}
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
		if u := Unit(unit % uint8(len(unitNames))); validateTimeFormat(u, format) == nil {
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
