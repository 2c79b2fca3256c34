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

	minFitPercent      = 90
	maxBucketsFactor   = 3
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

	fit := fitPercent(series, counts, target)
	factor := bucketsFactor(series, counts, target)
	t.Logf("%d partitions with %d to %d buckets, which is %.2f times the ideal; %.1f%% of the bytes fit",
		len(counts), slices.Min(counts), slices.Max(counts), factor, fit)
	if fit < minFitPercent {
		t.Errorf("%.1f%% of the bytes are in buckets of at most twice the target, want at least %d%%", fit, minFitPercent)
	}
	if factor > maxBucketsFactor {
		t.Errorf("there are %.2f times the ideal number of buckets, want at most %d times", factor, maxBucketsFactor)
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

func median(values []int64) int64 {
	sorted := slices.Sorted(slices.Values(values))
	return (sorted[(len(sorted)-1)/2] + sorted[len(sorted)/2]) / 2
}

// fitPercent returns the share of the bytes that are in buckets of at most twice the target.
func fitPercent(series []int64, counts []int32, target int64) float64 {
	var fitting, total int64
	for i, size := range series {
		total += size
		if size <= 2*target*int64(counts[i]) {
			fitting += size
		}
	}
	return 100 * float64(fitting) / float64(total)
}

// bucketsFactor returns the number of buckets, relative to the fewest that are within the target.
func bucketsFactor(series []int64, counts []int32, target int64) float64 {
	var buckets, ideal int64
	for i, size := range series {
		buckets += int64(counts[i])
		ideal += max((size+target-1)/target, 1)
	}
	return float64(buckets) / float64(ideal)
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
