package autopartition

import (
	"slices"
	"time"

	"github.com/stavedb/stave/catalog"
)

// Strategy is how one table is partitioned by time. It is immutable and may be
// used concurrently.
type Strategy struct {
	// Enabled says that the table is partitioned automatically. A strategy that
	// is not enabled still parses and formats values.
	Enabled bool
	// Key is the partition key that holds the time, and its place among the keys.
	Key      string
	KeyIndex int
	Pattern  catalog.TimePattern
	Zone     *time.Location
	// Precreate is the number of partitions kept ready, the current one included;
	// Retention is the number of past partitions that are kept, all if negative.
	Precreate, Retention int
	// Delay is how late partitions are created. It is zero for most tables.
	Delay time.Duration
}

// NewStrategy reads a table's properties. It returns an error if the table is not
// partitioned or its format is not valid. The catalog refuses tables with an
// invalid format.
//
// Without a time zone the table uses UTC. It also uses UTC with an unknown zone.
// CheckZone refuses such a zone for new tables, but an imported table may have
// one, and its source used UTC for the partitions.
func NewStrategy(t *catalog.Table) (Strategy, error) {
	if !t.Partitioned() {
		return Strategy{}, &catalog.Error{Code: catalog.ErrTableNotPartitioned, Message: "table " + t.Path + " is not partitioned"}
	}
	format, _ := catalog.PropertyValue(t.Properties, catalog.PropAutoFormat)
	pattern, err := catalog.NewTimePattern(t.AutoUnit(), format)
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
	if pattern.Unit() == catalog.UnitDay && s.Precreate > 1 {
		s.Delay = delayOf(t.ID)
	}
	return s, nil
}

// delayMinutes bounds the delay. It is an hour less than a day, which leaves time
// for a late run.
const delayMinutes = 23 * 60

// delayOf spreads tables with neighbouring ids evenly over the day, so that every
// leader computes the same delay.
func delayOf(id catalog.TableID) time.Duration {
	mixed := (uint64(id) + 1) * 0x9E3779B97F4A7C15 // the golden ratio of 2^64
	return time.Duration(mixed>>32*delayMinutes>>32) * time.Minute
}

// maxOffset is, for each unit, an offset larger than the range of years that a
// value can hold.
var maxOffset = map[catalog.TimeUnit]int{
	catalog.UnitYear: 20_000, catalog.UnitQuarter: 80_000, catalog.UnitMonth: 240_000, catalog.UnitDay: 7_400_000, catalog.UnitHour: 178_000_000,
}

// Value returns the partition value of the period that is offset periods after
// that of a wall time; false if its year is not in 1..9999.
func (s *Strategy) Value(wall catalog.Millis, offset int) (string, bool) {
	unit := s.Pattern.Unit()
	bound := maxOffset[unit]
	offset = min(max(offset, -bound), bound)
	at := time.UnixMilli(int64(wall)).In(s.Zone)
	switch unit {
	case catalog.UnitYear:
		return s.Pattern.Format(catalog.TimeValue{Year: at.Year() + offset})
	case catalog.UnitQuarter:
		year, month := addMonths(at, 3*offset)
		return s.Pattern.Format(catalog.TimeValue{Year: year, Quarter: (month + 2) / 3})
	case catalog.UnitMonth:
		year, month := addMonths(at, offset)
		return s.Pattern.Format(catalog.TimeValue{Year: year, Month: month})
	case catalog.UnitDay:
		// Days are counted on the calendar, so that a day without midnight counts
		// too.
		day := time.Date(at.Year(), at.Month(), at.Day()+offset, 0, 0, 0, 0, time.UTC)
		return s.Pattern.Format(catalog.TimeValue{Year: day.Year(), Month: int(day.Month()), Day: day.Day()})
	case catalog.UnitHour:
		// Computed in seconds, because a Duration holds at most 292 years.
		hour := time.Unix(at.Unix()+int64(offset)*3600, 0).In(s.Zone)
		return s.Pattern.Format(catalog.TimeValue{Year: hour.Year(), Month: int(hour.Month()), Day: hour.Day(), Hour: hour.Hour()})
	}
	return "", false
}

// addMonths adds months without the day, so that the 31st plus one month is never
// two months later.
func addMonths(at time.Time, n int) (year, month int) {
	total := at.Year()*12 + int(at.Month()) - 1 + n
	year = total / 12
	month = total % 12
	if month < 0 {
		year, month = year-1, month+12
	}
	return year, month + 1
}

// Earliest returns the oldest value that is kept at a wall time; false if all
// values are kept.
func (s *Strategy) Earliest(wall catalog.Millis) (string, bool) {
	if s.Retention < 0 {
		return "", false
	}
	earliest, ok := s.Value(wall, -s.Retention)
	// If clocks were set back by two hours in between, the next hour has a lower value.
	if next, known := s.Value(wall, 1-s.Retention); known && ok {
		earliest = min(earliest, next)
	}
	return earliest, ok
}

// IsPast reports whether a value is of a period before that of a wall time. It
// returns false for a value that does not parse.
func (s *Strategy) IsPast(value string, wall catalog.Millis) bool {
	current, ok := s.Value(wall, 0)
	return ok && s.before(value, current)
}

// before reports whether a value is before bound; false if it is not a value of
// the pattern.
func (s *Strategy) before(value, bound string) bool {
	if value >= bound {
		return false
	}
	_, err := s.Pattern.Parse(value)
	return err == nil
}
