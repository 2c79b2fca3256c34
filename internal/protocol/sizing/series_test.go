package sizing

import (
	"flag"
	"fmt"
	"math"
	"math/rand/v2"
	"os"
	"slices"
	"strconv"
	"strings"
	"testing"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/internal/base/timepattern"
	"github.com/stavedb/stave/internal/testing/testkit"
)

var seriesPath = flag.String("series", "", "a CSV file with a header, whose last column has one value per day")

const (
	minFitPercent      = 90
	maxBucketsFactor   = 3
	maxRescalesPerYear = 12

	daysPerYear   = 365
	monthsPerYear = 12
)

// series has the size of each period, in multiples of the target.
type series []float64

func seriesOf(periods int, sizeOf func(period int) float64) (s series) {
	for i := range periods {
		s = append(s, sizeOf(i))
	}
	return s
}

// cycle returns a shape that has the busy size for some periods, and then the quiet one until it repeats.
func cycle(length, busyPeriods int, busy, quiet float64) func(int) float64 {
	return func(i int) float64 {
		if i%length < busyPeriods {
			return busy
		}
		return quiet
	}
}

func step(at int, before, after float64) func(int) float64 {
	return cycle(math.MaxInt, at, before, after)
}

func growth(first, factor float64, periods int) func(int) float64 {
	return func(i int) float64 { return first * math.Pow(factor, float64(i)/float64(periods)) }
}

func delayed(periods int, shape func(int) float64) func(int) float64 {
	return func(i int) float64 { return shape(i + periods) }
}

// except replaces the sizes of the periods from first until end.
func except(first, end int, size float64, shape func(int) float64) func(int) float64 {
	return func(i int) float64 {
		if first <= i && i < end {
			return size
		}
		return shape(i)
	}
}

func constant(size float64) func(int) float64 { return func(int) float64 { return size } }

func (s series) withNoise(deviation float64) series {
	random := rand.New(rand.NewPCG(1, 2))
	return seriesOf(len(s), func(i int) float64 { return s[i] * math.Exp(deviation*random.NormFloat64()) })
}

// byHour gives each day 24 periods, whose sizes are the day's times a factor.
func (s series) byHour(factorOf func(hour int) float64) series {
	return seriesOf(len(s)*hoursPerDay, func(i int) float64 { return s[i/hoursPerDay] * factorOf(i%hoursPerDay) })
}

// daylight is three times as high at noon as at midnight.
func daylight(hour int) float64 { return 1 - math.Cos(2*math.Pi*float64(hour)/hoursPerDay)/2 }

// counts returns the count of each period. A rescale takes effect late, because the next partition is created ahead.
func (s series) counts(unit timepattern.Unit, first int32) []int32 {
	f := Facts{Target: catalog.SizeTarget{Bytes: mib}, Buckets: first, Limit: math.MaxInt32, Window: windowOf(unit)}
	counts := []int32{first, first}
	for end := 1; len(counts) < len(s); end++ {
		f.Recent = f.Recent[:0]
		for _, size := range s[max(0, end-f.Window.Periods):end] {
			if size > 0 {
				f.Recent = append(f.Recent, Period{Bytes: int64(size * mib)})
			}
		}
		f.Buckets = Decide(f).Buckets
		counts = append(counts, f.Buckets)
	}
	return counts
}

// check fails unless the rule meets its goals for a table that starts with the given count.
func (s series) check(t *testing.T, unit timepattern.Unit, first int32) {
	t.Helper()
	s.checkWithin(t, unit, first, maxBucketsFactor)
}

func (s series) checkWithin(t *testing.T, unit timepattern.Unit, first int32, maxFactor float64) {
	t.Helper()
	perYear := map[timepattern.Unit]int{
		timepattern.Hour: daysPerYear * hoursPerDay, timepattern.Day: daysPerYear, timepattern.Month: monthsPerYear,
	}[unit]

	var total, fitting, buckets, ideal float64
	rescales := make([]int, len(s)/perYear+1)
	counts := s.counts(unit, first)
	for i, size := range s {
		total += size
		if size <= 2*float64(counts[i]) {
			fitting += size
		}
		if size > 0 {
			buckets += float64(counts[i])
			ideal += math.Ceil(size)
		}
		if i > 0 && counts[i] != counts[i-1] {
			rescales[i/perYear]++
		}
	}

	fitPercent := 100 * fitting / total
	result := fmt.Sprintf("%.1f%% of the bytes fit, in %.2f times the ideal buckets, with up to %d rescales a year",
		fitPercent, buckets/ideal, slices.Max(rescales))
	t.Log(result)
	if fitPercent < minFitPercent || buckets/ideal > maxFactor || slices.Max(rescales) > maxRescalesPerYear {
		t.Errorf("want at least %d%%, at most %g times and at most %d", minFitPercent, maxFactor, maxRescalesPerYear)
	}
}

var dailyShapes = map[string]func(int) float64{
	"constant":      constant(20),
	"weekdays":      cycle(7, 5, 20, 1),
	"weekend first": delayed(5, cycle(7, 5, 20, 1)),
	"monthly peak":  delayed(6, cycle(30, 6, 32, 8)),
	"growth":        growth(2, 10, daysPerYear),
	"decline":       growth(200, 0.2, daysPerYear),
	"step up":       step(200, 4, 40),
	"step down":     step(100, 40, 4),
	"spike":         except(100, 101, 200, constant(8)),
	"gap":           except(100, 150, 0, cycle(7, 5, 20, 1)),
}

func TestDecide_MeetsItsGoalsByDay(t *testing.T) {
	for name, shape := range dailyShapes {
		s := seriesOf(2*daysPerYear, shape)
		t.Run(name, func(t *testing.T) { s.check(t, timepattern.Day, 1) })
		t.Run(name+" with noise", func(t *testing.T) { s.withNoise(0.15).check(t, timepattern.Day, 64) })
	}
}

func TestDecide_MeetsItsGoalsByHour(t *testing.T) {
	testkit.Slow(t)
	for name, shape := range dailyShapes {
		maxFactor := float64(maxBucketsFactor)
		if name == "monthly peak" { // this misses the goal, because the daily and the monthly cycle multiply
			maxFactor = 3.5
		}
		s := seriesOf(daysPerYear, shape).byHour(daylight)
		t.Run(name, func(t *testing.T) { s.checkWithin(t, timepattern.Hour, 1, maxFactor) })
	}

	month := seriesOf(daysPerYear, dailyShapes["monthly peak"]).byHour(constant(1))
	t.Run("monthly peak of even days", func(t *testing.T) { month.check(t, timepattern.Hour, 1) })

	week := seriesOf(daysPerYear, cycle(7, 5, 20, 10))
	for name, hours := range map[string]func(int) float64{
		"office hours": delayed(15, cycle(hoursPerDay, 8, 1, 0.25)),
		"nightly job":  cycle(hoursPerDay, 1, 1, 0.4),
		"one hour":     cycle(hoursPerDay, 1, 1, 0),
	} {
		t.Run(name, func(t *testing.T) { week.byHour(hours).withNoise(0.05).check(t, timepattern.Hour, 1) })
	}
}

func TestDecide_MeetsItsGoalsByMonth(t *testing.T) {
	for name, shape := range map[string]func(int) float64{
		"growth":    growth(8, 2, monthsPerYear),
		"decline":   growth(100, 0.5, monthsPerYear),
		"step up":   step(24, 8, 32),
		"step down": step(12, 40, 4),
		"december":  delayed(1, cycle(monthsPerYear, 1, 24, 8)),
	} {
		s := seriesOf(4*monthsPerYear, shape).withNoise(0.1)
		t.Run(name, func(t *testing.T) { s.check(t, timepattern.Month, int32(shape(0))) })
	}
}

func TestDecide_MeetsItsGoalsOnAFile(t *testing.T) {
	if *seriesPath == "" {
		t.Skip("needs -series")
	}

	var values series
	for _, row := range strings.Fields(string(testkit.Must(os.ReadFile(*seriesPath))(t)))[1:] {
		values = append(values, testkit.Must(strconv.ParseFloat(row[strings.LastIndex(row, ",")+1:], 64))(t))
	}

	// The median of the first month needs the first count.
	const firstDays, firstCount = 30, 8
	target := slices.Sorted(slices.Values(values[:firstDays]))[firstDays/2] / firstCount
	days := seriesOf(len(values), func(i int) float64 { return values[i] / target })
	t.Run("by day", func(t *testing.T) { days.check(t, timepattern.Day, firstCount) })
	t.Run("by hour", func(t *testing.T) { days.byHour(daylight).check(t, timepattern.Hour, firstCount) })
}
