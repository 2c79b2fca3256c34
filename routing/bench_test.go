package routing

import (
	"testing"

	"github.com/stavedb/stave/catalog"
)

// benchmarkRow routes the same row repeatedly: it encodes the key into a reused buffer and
// computes the bucket.
func benchmarkRow(b *testing.B, f Format, types []string, row []Value) {
	b.Helper()
	cols := make([]catalog.Column, len(types))
	for i, s := range types {
		cols[i] = catalog.Column{Name: string(rune('a' + i)), Type: mustType(b, s)}
	}

	e, err := NewKeyEncoder(f, cols)
	if err != nil {
		b.Fatal(err)
	}

	buf := make([]byte, 0, 256)
	b.ReportAllocs()
	for b.Loop() {
		_, buf, err = e.Bucket(buf[:0], row, 16)
		if err != nil {
			b.Fatal(err)
		}
	}
}

var benchmarkFormats = []Format{FormatFluss, FormatPaimon, FormatHudi}

func BenchmarkKeyEncoder_Int(b *testing.B) {
	for _, f := range append(benchmarkFormats, FormatIceberg) {
		b.Run(f.String(), func(b *testing.B) {
			benchmarkRow(b, f, []string{"INT"}, []Value{Int(123_456)})
		})
	}
}

func BenchmarkKeyEncoder_ThreeColumns(b *testing.B) {
	for _, f := range benchmarkFormats {
		b.Run(f.String(), func(b *testing.B) {
			benchmarkRow(b, f, []string{"INT", "STRING", "BIGINT"},
				[]Value{Int(123_456), String("customer-0042"), BigInt(1_698_235_273_182)})
		})
	}
}

func BenchmarkKeyEncoder_DecimalAndTimestamp(b *testing.B) {
	for _, f := range benchmarkFormats {
		b.Run(f.String(), func(b *testing.B) {
			benchmarkRow(b, f, []string{"DECIMAL(38, 10)", "TIMESTAMP(9)", "DATE"},
				[]Value{mustDecimal(b, "-123456789012345678901234567890"), Timestamp(1_698_235_273_182, 999_999), Date(19_000)})
		})
	}
}

func BenchmarkPartitionNamer(b *testing.B) {
	n, err := namerOf([]catalog.Column{
		{Name: "dt", Type: mustType(b, "DATE")}, {Name: "hour", Type: mustType(b, "INT")},
	})
	if err != nil {
		b.Fatal(err)
	}

	row := []Value{Date(20_000), Int(7)}
	buf := make([]byte, 0, 64)
	b.ReportAllocs()
	for b.Loop() {
		buf, err = n.Append(buf[:0], row)
		if err != nil {
			b.Fatal(err)
		}
	}
}
