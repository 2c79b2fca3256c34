package routing

import (
	"math"
	"strconv"
	"testing"

	"pgregory.net/rapid"
)

// FLOAT and DOUBLE values are formatted as JDK 17 formats them, including the corner cases where
// that is not the shortest form.
func TestJavaFloat_Vectors(t *testing.T) {
	type row struct {
		F32  string `json:"f32"`
		F64  string `json:"f64"`
		Java string `json:"java"`
	}

	for _, r := range readVectors[row](t, "java_floats.json", 934).Rows {
		var got []byte
		if r.F32 != "" {
			got = appendJavaFloat(nil, math.Float32frombits(uint32(mustBits(t, r.F32))))
		} else {
			got = appendJavaDouble(nil, math.Float64frombits(mustBits(t, r.F64)))
		}
		if string(got) != r.Java {
			t.Errorf("value %s%s was formatted as %s, want %s", r.F32, r.F64, got, r.Java)
		}
	}
}

// Parsing a formatted number yields the original value. For very large and very small FLOAT values,
// the JDK's last digit is sometimes off by one, so the test only checks FLOAT values of ordinary
// magnitude.
func TestJavaFloat_ReadsBack(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		d := rapid.Float64().Draw(t, "double")
		if got, err := strconv.ParseFloat(string(appendJavaDouble(nil, d)), 64); err != nil || got != d {
			t.Errorf("double %x did not round-trip: got %x, error %v", d, got, err)
		}
		f := rapid.Float32Range(-1e15, 1e15).Draw(t, "float")
		if got, err := strconv.ParseFloat(string(appendJavaFloat(nil, f)), 32); err != nil || float32(got) != f {
			t.Errorf("float %x did not round-trip: got %x, error %v", f, got, err)
		}
	})
}
