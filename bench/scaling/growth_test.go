package scaling

import (
	"errors"
	"math"
	"strings"
	"testing"
)

func seriesOf(c Column, value func(n float64) float64) *Series {
	s := &Series{Unit: "rows", Columns: []Column{c}}
	for n := 1000; n <= 10_000_000; n *= 10 {
		s.Points = append(s.Points, Point{Size: n, Values: map[Column]float64{c: value(float64(n))}})
	}
	return s
}

func TestSeries_JudgesGrowth(t *testing.T) {
	for name, c := range map[string]struct {
		kind     Kind
		value    func(n float64) float64
		exponent string
		tooFast  bool
	}{
		"constant":          {Cost, func(float64) float64 { return 1 }, "0.00", false},
		"linear":            {Cost, func(n float64) float64 { return n / 1000 }, "1.00", false},
		"n log n":           {Cost, func(n float64) float64 { return n * math.Log(n) }, "1.07", false},
		"n^1.25":            {Cost, func(n float64) float64 { return math.Pow(n, 1.25) }, "1.25", true},
		"quadratic, hidden": {Cost, func(n float64) float64 { return 1e10 + n*n }, "1.85", true},
		"rate of linear":    {Rate, func(n float64) float64 { return 1e9 / n }, "1.00", false},
		"rate of quadratic": {Rate, func(n float64) float64 { return 1e18 / n / n }, "2.00", true},
	} {
		s := seriesOf(Column{Name: "op", Kind: c.kind}, c.value)
		text := s.Markdown()
		if (s.Err() != nil) != c.tooFast || strings.Contains(text, "Nothing grows") == c.tooFast ||
			!strings.Contains(text, "| "+c.exponent+" |") {
			t.Errorf("%s: want exponent %s, too fast: %v; got error %v and:\n%s", name, c.exponent, c.tooFast, s.Err(), text)
		}
	}
}

// Single calls may be noisy, but must not grow with the state.
func TestSeries_LimitsSingleCalls(t *testing.T) {
	for _, c := range []Column{getRate, createTime, rescaleTime} {
		for exponent, tooFast := range map[float64]bool{0: false, 0.25: false, 0.5: true, 1: true} {
			s := seriesOf(c, func(n float64) float64 { return math.Pow(n, exponent*float64(c.Kind)) })
			if err := s.Err(); (err != nil) != tooFast {
				t.Errorf("%s with exponent %g: Err() = %v, want too fast: %t", c.Name, exponent, err, tooFast)
			}
		}
	}
}

// A size that could not be measured must not pass as verified.
func TestSeries_ReportsFailedPoint(t *testing.T) {
	s := seriesOf(loadTime, func(n float64) float64 { return n })
	s.Points[4] = Point{Size: 10_000_000, Err: errors.New("out of\ntime")}
	text := s.Markdown()
	if s.Err() == nil || strings.Contains(text, "Nothing grows") || !strings.Contains(text, "| - | - |") ||
		!strings.Contains(text, "10,000,000 rows is incomplete: out of time") {
		t.Errorf("error is %v, and the section is:\n%s", s.Err(), text)
	}
}
