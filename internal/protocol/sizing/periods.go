package sizing

import (
	"maps"
	"math"
	"slices"
	"strings"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/catalog/state"
	"github.com/stavedb/stave/internal/protocol/autopartition"
)

// lateRowsDivisor keeps the last few rows of a period out of the log. A recorded size is corrected only if the period has
// grown by more than a tenth.
const lateRowsDivisor = 10

// schedule has the finished periods of a table's window at one time.
type schedule struct {
	strategy autopartition.Strategy
	window   Window
	now      catalog.Millis
	// The window is from first to last, and current follows it.
	first, last, current string
}

// scheduleOf returns false unless the table is automatically partitioned.
func scheduleOf(t *catalog.Table, now catalog.Millis) (schedule, bool) {
	strategy, err := autopartition.NewStrategy(t)
	if err != nil || !strategy.Enabled {
		return schedule{}, false
	}

	s := schedule{strategy: strategy, window: windowOf(strategy.Pattern.Unit()), now: now}
	s.first, _ = strategy.Value(now, -s.window.Periods)
	s.last, _ = strategy.Value(now, -1)
	s.current, _ = strategy.Value(now, 0)
	return s, true
}

// recorded returns the table's recorded sizes that are in the window.
func (s schedule) recorded(t *catalog.Table) []catalog.PeriodSize {
	first, _ := findPeriod(t.PeriodSizes, s.first)
	end, _ := findPeriod(t.PeriodSizes, s.current)
	return t.PeriodSizes[first:max(first, end)]
}

func findPeriod(sizes []catalog.PeriodSize, period string) (int, bool) {
	return slices.BinarySearchFunc(sizes, period, func(p catalog.PeriodSize, period string) int {
		return strings.Compare(p.Period, period)
	})
}

// withRecorded returns all that is known about the periods of the window, in no order.
func (s schedule) withRecorded(t *catalog.Table, current []measurement) []measurement {
	byPeriod := map[string]measurement{}
	for _, p := range s.recorded(t) {
		byPeriod[p.Period] = measurement{PeriodSize: p}
	}
	for _, m := range current {
		if earlier, ok := byPeriod[m.Period]; ok {
			m.PeriodSize = earlier.Merge(m.PeriodSize)
		}
		byPeriod[m.Period] = m
	}
	return slices.Collect(maps.Values(byPeriod))
}

// RecordPeriods returns the command that is due for a table at the given Unix time, if there is one. It is due once for
// each finished period, as soon as its size is known. It also has the earlier periods that are missing or have grown.
func (v *View) RecordPeriods(t *catalog.Table, now catalog.Millis) (state.RecordPeriodSizes, bool) {
	if _, ok := targetOf(t); !ok {
		return state.RecordPeriodSizes{}, false
	}
	s, ok := scheduleOf(t, now)
	if !ok {
		return state.RecordPeriodSizes{}, false
	}

	recorded := s.recorded(t)
	newest := ""
	if len(recorded) > 0 {
		newest = recorded[len(recorded)-1].Period
	}
	if newest == s.last {
		return state.RecordPeriodSizes{}, false
	}

	c := state.RecordPeriodSizes{Table: t.ID, First: s.first, End: s.current}
	for _, m := range v.measureFinished(t, s) {
		i, isRecorded := findPeriod(recorded, m.Period)
		isNews := !isRecorded || m.Bytes-recorded[i].Bytes > recorded[i].Bytes/lateRowsDivisor
		if isNews && !m.isUnreported {
			c.Sizes = append(c.Sizes, m.PeriodSize)
		}
	}

	hasNewPeriod := len(c.Sizes) > 0 && c.Sizes[len(c.Sizes)-1].Period > newest
	return c, hasNewPeriod && v.state.HasRoomForPeriodSizes(t, c)
}

// measurement is the size of a period.
type measurement struct {
	catalog.PeriodSize

	isUnreported bool
}

// measureFinished returns the current sizes of the periods of the window that have partitions, oldest first.
func (v *View) measureFinished(t *catalog.Table, s schedule) (periods []measurement) {
	byPeriod := map[string][]*catalog.Partition{}
	for period, p := range s.strategy.Finished(v.state, t, s.now, s.window.Periods) {
		byPeriod[period] = append(byPeriod[period], p)
	}

	meter := v.meterOf(t)
	for _, period := range slices.Sorted(maps.Keys(byPeriod)) {
		m := meter.measure(byPeriod[period])
		m.Period = period
		m.IsLate = period != s.last
		periods = append(periods, m)
	}
	return periods
}

// meter measures the periods of one table.
type meter struct {
	view        *View
	table       *catalog.Table
	targetBytes int64
	lastRescale countChange
}

func (v *View) meterOf(t *catalog.Table) meter {
	target, _ := t.SizeTarget()
	last, _ := lastRescale(t)
	return meter{view: v, table: t, targetBytes: target.Bytes, lastRescale: last}
}

// measure returns the size of a period, which has several partitions if the table has several partition keys. Each of them
// is weighted by its size, so that many small ones do not hide the few that have most of the rows.
func (m meter) measure(partitions []*catalog.Partition) (result measurement) {
	var total, mean float64
	for _, p := range partitions {
		s, ok := m.view.spreadOf(object{table: m.table, partition: p})
		if !ok {
			return measurement{isUnreported: true}
		}
		if s.totalBytes == 0 {
			continue
		}

		bytes := float64(m.sizeOf(s))
		total += bytes
		mean += (bytes - mean) * (bytes / total)
	}

	result.Bytes = int64(min(math.Round(mean), maxBytes))
	if slices.ContainsFunc(partitions, m.lastRescale.appliedTo) {
		result.Epoch = m.lastRescale.Epoch
	}
	return result
}

// sizeOf returns the size with which a partition counts. A hot key counts only as far as the current count has room for it.
// It must not raise the count. Ignoring it could lower the count to 1, where it would no longer be recognized.
func (m meter) sizeOf(s spread) int64 {
	buckets := int64(m.table.Buckets)
	if s.totalBytes/buckets <= m.targetBytes {
		return s.totalBytes
	}
	return max(s.divisibleBytes(), m.targetBytes*buckets)
}
