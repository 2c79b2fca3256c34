package routing

import (
	"math"
	"math/big"
	"testing"
	"time"

	"pgregory.net/rapid"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/catalog/datatype"
)

// A decimal's minimal encoding, plain string form and number of digits all match the results from
// math/big.
func TestDecimal_AgainstBig(t *testing.T) {
	limit := new(big.Int).Exp(big.NewInt(10), big.NewInt(38), nil)
	rapid.Check(t, func(t *rapid.T) {
		n := new(big.Int).SetBytes(rapid.SliceOfN(rapid.Byte(), 0, 16).Draw(t, "bytes"))
		n.Rem(n, limit)
		if rapid.Bool().Draw(t, "negative") {
			n.Neg(n)
		}

		v, err := BigDecimal(n)
		if err != nil {
			t.Fatal(err)
		}

		var buf [16]byte
		raw := v.int128().minimalBytes(&buf)
		back := new(big.Int).SetBytes(raw)
		if raw[0] >= 0x80 {
			back.Sub(back, new(big.Int).Lsh(big.NewInt(1), uint(8*len(raw))))
		}

		extraZeros := len(raw) > 1 && raw[0] == 0 && raw[1] < 0x80
		extraOnes := len(raw) > 1 && raw[0] == 0xff && raw[1] >= 0x80
		shortest := len(raw) > 0 && !extraZeros && !extraOnes
		if back.Cmp(n) != 0 || !shortest {
			t.Fatalf("decimal %s was encoded as %x, want its shortest two's complement form", n, raw)
		}
		if got := string(v.int128().appendPlain(nil, 0)); got != n.String() {
			t.Fatalf("decimal %s was incorrectly formatted as %s", n, got)
		}

		digits := len(new(big.Int).Abs(n).String())
		for precision := 1; precision <= maxDecimalPrecision; precision++ {
			if got := v.int128().fits(precision); got != (precision >= digits) {
				t.Fatalf("decimal %s: fits(%d) = %v, want the opposite", n, precision, got)
			}
		}

		scale := rapid.IntRange(0, 38).Draw(t, "scale")
		want := new(big.Rat).SetFrac(n, new(big.Int).Exp(big.NewInt(10), big.NewInt(int64(scale)), nil)).FloatString(scale)
		if got := string(v.int128().appendPlain(nil, scale)); got != want {
			t.Fatalf("%s with scale %d prints as %s, want %s", n, scale, got, want)
		}
	})
}

// BigDecimal rejects decimals that no column can hold.
func TestBigDecimal_Errors(t *testing.T) {
	limit := new(big.Int).Exp(big.NewInt(10), big.NewInt(38), nil)
	for _, n := range []*big.Int{
		limit, new(big.Int).Neg(limit), new(big.Int).Lsh(big.NewInt(1), 127), new(big.Int).Lsh(big.NewInt(-1), 4000),
	} {
		_, err := BigDecimal(n)
		wantError(t, err, errValueRange)
	}

	_, err := BigDecimal(nil)
	wantError(t, err, errNullKey)
	small, err := BigDecimal(big.NewInt(math.MinInt64))
	if err != nil || !small.Equal(Decimal(math.MinInt64)) {
		t.Errorf("%#v, %v", small, err)
	}
}

// Years after 9999 and before 1 are formatted as in Java.
func TestAppendISODateTime_Forms(t *testing.T) {
	tests := []struct {
		millis, nanos int64
		seconds       bool
		want          string
	}{
		{0, 0, false, "1970-01-01T00:00"},
		{0, 0, true, "1970-01-01T00:00:00"},
		{1000, 0, false, "1970-01-01T00:00:01"},
		{0, 1, false, "1970-01-01T00:00:00.000000001"},
		{1, 0, false, "1970-01-01T00:00:00.001"},
		{0, 1000, false, "1970-01-01T00:00:00.000001"},
		{253402300800000, 0, false, "+10000-01-01T00:00"},
		{-62167219200001, 0, false, "-0001-12-31T23:59:59.999"},
		{-62167219200000, 0, false, "0000-01-01T00:00"},
	}

	for _, tt := range tests {
		if got := string(appendISODateTime(nil, time.UnixMilli(tt.millis).Add(time.Duration(tt.nanos)).UTC(),
			tt.seconds)); got != tt.want {
			t.Errorf("timestamp with %d ms and %d ns was formatted as %s, want %s", tt.millis, tt.nanos, got, tt.want)
		}
	}
}

// NaN has the same key whether it comes from a Go program, a JSON row or a Java program. Java's
// Double.NaN has the bits 7ff8000000000000, which differ from those of math.NaN.
func TestValue_NaN(t *testing.T) {
	for typ, want := range map[datatype.Type]Value{
		"FLOAT": Float(math.Float32frombits(0x7fc00000)), "DOUBLE": Double(math.Float64frombits(0x7ff8000000000000)),
	} {
		columns := []catalog.Column{{Name: "k", Type: typ}}
		row, err := RowFromJSON(columns, []byte(`{"k":"NaN"}`))
		if err != nil || !row[0].Equal(want) {
			t.Errorf("%s NaN from JSON has bits %x (error %v), want %x", typ, row[0].num, err, want.num)
		}
	}
	if got := Double(math.NaN()); got.num != 0x7ff8000000000000 {
		t.Errorf("Double(math.NaN()) has bits %x, want the bits of Java's NaN", got.num)
	}
}

// The zero Value is null, and values of different kinds are never equal.
func TestValue_Equal(t *testing.T) {
	var zero Value
	if !zero.IsNull() || !zero.Equal(Null()) || zero.Equal(Int(0)) || zero.kind != datatype.Invalid {
		t.Error("the zero Value is not null")
	}
	nan := math.Float64frombits(0x7ff8000000000001)
	if !Double(nan).Equal(Double(nan)) || Double(0).Equal(Double(math.Copysign(0, -1))) {
		t.Error("Equal does not compare doubles by their bits")
	}
	if Int(1).Equal(BigInt(1)) || String("a").Equal(Bytes([]byte("a"))) || !Bytes([]byte("a")).Equal(Bytes([]byte("a"))) {
		t.Error("Equal() = true for values of different kinds, want false")
	}
}
