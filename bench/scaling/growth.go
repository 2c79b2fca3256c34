package scaling

import (
	"errors"
	"fmt"
	"math"
	"strconv"
	"strings"

	"github.com/stavedb/stave/bench/report"
)

// Column is one measurement of a series.
type Column struct {
	Name string
	Kind Kind
	// Constant reports whether the cost must be nearly independent of the size. Other costs may grow
	// as n log n.
	Constant bool
}

// Kind relates a measurement to the cost of the operation.
type Kind float64

// The value of a Kind is the power to which the measurement is raised to obtain the cost.
const (
	Cost Kind = 1
	Rate Kind = -1
)

// Point contains the measurements at one size. If Err is not nil, some of them may be missing.
type Point struct {
	Size   int
	Values map[Column]float64
	Err    error
}

// Series is a table with one row per size, in ascending order.
type Series struct {
	Title string
	// Unit names the size, such as "partitions".
	Unit    string
	Columns []Column
	Points  []Point
}

const (
	// fitPoints is the number of sizes to which the growth is fitted. Only the largest sizes are
	// used, because at small sizes the fixed cost of a call would hide a quadratic term.
	fitPoints = 3
	// tolerance is added to the exponent of n log n, to allow for noise and for CPU caches.
	tolerance = 0.1
	// constantLimit is the highest exponent of a nearly constant cost. It allows a factor of 6 over
	// sizes that differ by a factor of 100, because calls of less than a millisecond are noisy.
	constantLimit = 0.4
)

// fit describes a cost that grows as n^exponent. The limit is constantLimit, or the exponent of
// n log n over the same sizes plus the tolerance.
type fit struct{ exponent, limit float64 }

// growth fits a column by least squares on a log-log scale. It returns false if the column lacks a
// value at one of the largest sizes.
func (s *Series) growth(c Column) (fit, bool) {
	if len(s.Points) < fitPoints {
		return fit{}, false
	}

	var sizes, costs, reference []float64
	for _, p := range s.Points[len(s.Points)-fitPoints:] {
		if p.Values[c] <= 0 {
			return fit{}, false
		}
		size := math.Log(float64(p.Size))
		sizes = append(sizes, size)
		reference = append(reference, size+math.Log(size))
		costs = append(costs, float64(c.Kind)*math.Log(p.Values[c]))
	}

	limit := slope(sizes, reference) + tolerance
	if c.Constant {
		limit = constantLimit
	}
	return fit{exponent: slope(sizes, costs), limit: limit}, true
}

// slope returns the slope of the least-squares line through the points (x[i], y[i]).
func slope(x, y []float64) float64 {
	var sumX, sumY, sumXX, sumXY float64
	for i := range x {
		sumX += x[i]
		sumY += y[i]
		sumXX += x[i] * x[i]
		sumXY += x[i] * y[i]
	}
	n := float64(len(x))
	return (n*sumXY - sumX*sumY) / (n*sumXX - sumX*sumX)
}

// Err reports the points that failed, and the operations that grow faster than their limit.
func (s *Series) Err() error {
	var errs []error
	for _, p := range s.Points {
		if p.Err != nil {
			errs = append(errs, fmt.Errorf("the measurement with %s %s is incomplete: %s",
				report.Number(p.Size), s.Unit, strings.Join(strings.Fields(p.Err.Error()), " ")))
		}
	}

	for _, c := range s.Columns {
		if f, ok := s.growth(c); ok && f.exponent > f.limit {
			errs = append(errs, fmt.Errorf("%q grows too fast: its exponent is %.2f, limit %.2f",
				c.Name, f.exponent, f.limit))
		}
	}
	return errors.Join(errs...)
}

// Markdown returns a section with one row per column of the series, and the verdict on its growth.
func (s *Series) Markdown() string {
	head := []string{s.Unit}
	for _, p := range s.Points {
		head = append(head, report.Number(p.Size))
	}

	fitted := len(s.Points) >= fitPoints
	if fitted {
		head = append(head, "growth exponent", "limit")
	}

	lines := [][]string{head}
	for _, c := range s.Columns {
		line := []string{c.Name}
		for _, p := range s.Points {
			v, ok := p.Values[c]
			line = append(line, format(v, ok))
		}
		if f, ok := s.growth(c); ok {
			line = append(line, strconv.FormatFloat(f.exponent, 'f', 2, 64), strconv.FormatFloat(f.limit, 'f', 2, 64))
		} else if fitted {
			line = append(line, "-", "-")
		}
		lines = append(lines, line)
	}

	var b strings.Builder
	fmt.Fprintf(&b, "### %s\n\n", s.Title)
	report.MarkdownTable(&b, lines)
	if err := s.Err(); err != nil {
		fmt.Fprintf(&b, "\nProblems:\n\n- %s\n", strings.ReplaceAll(err.Error(), "\n", "\n- "))
	} else if fitted {
		b.WriteString("\nNothing grows faster than its limit.\n")
	}
	return b.String()
}

func format(v float64, measured bool) string {
	switch {
	case !measured:
		return "-"
	case v < 10:
		return strconv.FormatFloat(v, 'f', 1, 64)
	}
	return report.Number(int(math.Round(v)))
}
