package lifecycle

import (
	"bytes"
	"encoding/csv"
	"flag"
	"os"
	"slices"
	"strconv"
	"testing"
	"testing/synctest"

	"github.com/stavedb/stave/internal/testing/testkit"
)

var seriesPath = flag.String("series", "", "a CSV file whose last column has one value per day, for TestReplay")

const (
	// bytesPerUnit converts a value of the series to a size.
	bytesPerUnit = 1 << 20
	// The target is the size with which the median of the first days needs firstCount buckets.
	firstDays  = 30
	firstCount = 8

	minNearPercent     = 90
	maxRescalesPerYear = 12
)

// TestReplay gives each day's partition the size of one row of a file, and checks the counts that the leader chooses.
func TestReplay(t *testing.T) {
	if *seriesPath == "" {
		t.Skip("needs -series")
	}
	series := readSeries(t, *seriesPath)
	target := median(series[:firstDays]) / firstCount

	var counts []int32
	synctest.Test(t, func(t *testing.T) { counts = newYear(t, *firstSeed).replay(series, target) })

	near := nearPercent(series, counts, target)
	nearIfFixed := nearPercent(series, slices.Repeat([]int32{firstCount}, len(series)), target)
	t.Logf(
		"%d partitions with %d to %d buckets: %.1f%% are within a factor of two of the target, and %.1f%% with %d buckets",
		len(counts),
		slices.Min(counts),
		slices.Max(counts),
		near,
		nearIfFixed,
		firstCount,
	)
	if near < minNearPercent {
		t.Errorf("%.1f%% of the partitions are near the target, want at least %d%%", near, minNearPercent)
	}

	rescales := rescalesPerYear(counts)
	t.Logf("rescales in each year: %v", rescales)
	if most := slices.Max(rescales); most > maxRescalesPerYear {
		t.Errorf("a year has %d rescales, want at most %d", most, maxRescalesPerYear)
	}
}

// readSeries returns the size of each day. The first row may be a header.
func readSeries(t *testing.T, path string) (series []int64) {
	data := testkit.Must(os.ReadFile(path))(t)
	for i, fields := range testkit.Must(csv.NewReader(bytes.NewReader(data)).ReadAll())(t) {
		value, err := strconv.ParseFloat(fields[len(fields)-1], 64)
		if err != nil && i == 0 {
			continue
		}
		if err != nil || value < 0 {
			t.Fatalf("row %d of %s is %q, want a number of 0 or more in its last column", i+1, path, fields)
		}
		series = append(series, int64(value*bytesPerUnit))
	}

	if len(series) < firstDays {
		t.Fatalf("%s has %d days, want at least %d", path, len(series), firstDays)
	}
	return series
}

// replay returns the bucket count of each day's partition.
func (y *year) replay(series []int64, target int64) (counts []int32) {
	y.createSizedTable(firstCount, target)
	for i, size := range series {
		y.awaitPartition(y.today + 1)
		counts = append(counts, y.awaitPartition(y.today).Buckets)

		y.finishDay(size, series[min(i+1, len(series)-1)])
		y.skipTo(y.today + 1)
	}
	return counts
}

// nearPercent returns the share of the partitions whose buckets are within a factor of two of the target.
func nearPercent(series []int64, counts []int32, target int64) float64 {
	near := 0
	for i, size := range series {
		ideal := target * int64(counts[i])
		if ideal <= 2*size && size <= 2*ideal {
			near++
		}
	}
	return 100 * float64(near) / float64(len(series))
}

// rescalesPerYear counts the partitions whose count differs from the previous day's. The leader only decides once a day
// here, so each rescale shows in one partition.
func rescalesPerYear(counts []int32) []int {
	rescales := make([]int, (len(counts)-1)/int(daysPerYear)+1)
	for i := 1; i < len(counts); i++ {
		if counts[i] != counts[i-1] {
			rescales[i/int(daysPerYear)]++
		}
	}
	return rescales
}
