package autopartition

import (
	"slices"
	"time"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/internal/base/timepattern"
)

// Strategy describes how a table is partitioned by time. It is immutable and safe for concurrent
// use.
type Strategy struct {
	// Enabled reports whether the table is auto partitioned. A disabled strategy can still parse
	// and format values.
	Enabled bool
	// Key is the partition key that contains the time.
	Key string
	// KeyIndex is the index of Key among the partition keys.
	KeyIndex int
	Pattern  timepattern.Pattern
	Zone     *time.Location
	// Precreate is the number of partitions to create in advance, including the current one.
	Precreate int
	// Retention is the number of past partitions to keep; a negative value keeps all of them.
	Retention int
	// Delay is how long partition creation is postponed. It is zero for most tables.
	Delay time.Duration
}

// NewStrategy builds a Strategy from a table's properties. It returns an error if the table is not
// partitioned or has an invalid time format. The catalog does not allow invalid time formats.
//
// The time zone is UTC if the table specifies no zone or an unknown zone. CheckZone rejects unknown
// zones for new tables, but an imported table may have one. In that case, the source cluster also
// named the partitions in UTC.
func NewStrategy(t *catalog.Table) (Strategy, error) {
	if !t.Partitioned() {
		return Strategy{}, &catalog.Error{
			Code: catalog.ErrTableNotPartitioned, Message: "table " + t.Path + " is not partitioned",
		}
	}

	format, _ := catalog.PropertyValue(t.Properties, catalog.PropAutoFormat)
	pattern, err := timepattern.New(timepattern.UnitOf(t.Property(catalog.PropAutoUnit)), format)
	if err != nil {
		return Strategy{}, err
	}

	s := Strategy{
		Enabled: t.AutoPartitioned(), Key: t.AutoKey(), Pattern: pattern, Zone: time.UTC,
		Precreate: t.AutoPrecreate(), Retention: t.AutoRetention(),
	}
	s.KeyIndex = max(0, slices.Index(t.PartitionKeys, s.Key))
	if name, ok := catalog.PropertyValue(t.Properties, catalog.PropAutoZone); ok {
		if zone, known := loadZone(name); known {
			s.Zone = zone
		}
	}
	if pattern.Unit() == timepattern.Day && s.Precreate > 1 {
		s.Delay = delayOf(t.ID)
	}
	return s, nil
}

// delayMinutes is the upper limit of Strategy.Delay. It is an hour short of a day, so that a
// partition is still created on time if the scheduler runs late.
const delayMinutes = 23 * 60

// delayOf spreads consecutive table IDs evenly over the day using Fibonacci hashing. It depends
// only on the ID, so every leader computes the same delay.
func delayOf(id catalog.TableID) time.Duration {
	mixed := (uint64(id) + 1) * 0x9E3779B97F4A7C15 // 2^64 divided by the golden ratio
	fraction := mixed >> 32                        // in units of 2^-32
	minutes := (fraction * delayMinutes) >> 32
	return time.Duration(minutes) * time.Minute
}

// maxOffset is the largest period offset that Value uses for each time unit. Each entry is large
// enough to go beyond the supported range of years.
var maxOffset = map[timepattern.Unit]int{
	timepattern.Year: 20_000, timepattern.Quarter: 80_000, timepattern.Month: 240_000, timepattern.Day: 7_400_000,
	timepattern.Hour: 178_000_000,
}

// Value returns the partition value for the period that contains the given wall-clock time, shifted
// by offset periods. For example, offset 1 in a DAY table yields the next day. Value returns false
// if the resulting year is not between 1 and 9999.
func (s *Strategy) Value(wall catalog.Millis, offset int) (string, bool) {
	unit := s.Pattern.Unit()
	bound := maxOffset[unit]
	offset = min(max(offset, -bound), bound)
	at := time.UnixMilli(int64(wall)).In(s.Zone)
	switch unit {
	case timepattern.Year:
		return s.Pattern.Format(timepattern.Value{Year: at.Year() + offset})
	case timepattern.Quarter:
		year, month := addMonths(at, 3*offset)
		return s.Pattern.Format(timepattern.Value{Year: year, Quarter: (month + 2) / 3})
	case timepattern.Month:
		year, month := addMonths(at, offset)
		return s.Pattern.Format(timepattern.Value{Year: year, Month: month})
	case timepattern.Day:
		// Use calendar arithmetic in UTC, so that days without a local midnight are counted too.
		day := time.Date(at.Year(), at.Month(), at.Day()+offset, 0, 0, 0, 0, time.UTC)
		return s.Pattern.Format(timepattern.Value{Year: day.Year(), Month: int(day.Month()), Day: day.Day()})
	case timepattern.Hour:
		// Computed in seconds, because a Duration holds at most 292 years.
		hour := time.Unix(at.Unix()+int64(offset)*3600, 0).In(s.Zone)
		return s.Pattern.Format(timepattern.Value{
			Year: hour.Year(), Month: int(hour.Month()), Day: hour.Day(), Hour: hour.Hour(),
		})
	}
	return "", false
}

// addMonths adds n months and ignores the day, so that January 31 plus one month does not overflow
// into March.
func addMonths(at time.Time, n int) (year, month int) {
	total := at.Year()*12 + int(at.Month()) - 1 + n
	year = total / 12
	month = total % 12
	if month < 0 {
		year--
		month += 12
	}
	return year, month + 1
}

// Earliest returns the oldest value that is retained at the given time. It returns false if all
// values are retained.
func (s *Strategy) Earliest(wall catalog.Millis) (string, bool) {
	if s.Retention < 0 {
		return "", false
	}
	earliest, ok := s.Value(wall, -s.Retention)
	// If the clocks were set back by two hours right after the earliest retained hour, the
	// following hour has a lower value and must be retained too.
	if next, known := s.Value(wall, 1-s.Retention); known && ok {
		earliest = min(earliest, next)
	}
	return earliest, ok
}

// IsPast reports whether value denotes a past period, as of the given wall-clock time. It returns
// false if value does not parse.
func (s *Strategy) IsPast(value string, wall catalog.Millis) bool {
	current, ok := s.Value(wall, 0)
	return ok && s.isBefore(value, current)
}

// isBefore reports whether value matches the time format and sorts before the given bound.
func (s *Strategy) isBefore(value, bound string) bool {
	if value >= bound {
		return false
	}
	_, err := s.Pattern.Parse(value)
	return err == nil
}
