// Package autopartition decides which partitions of a table have to be created
// ahead of time, which ones are old enough to be dropped, and whether a
// partition that a user creates fits the table's schedule.
//
// All functions depend only on a state of the catalog and a wall time; none
// reads a clock or waits. The leader calls them and proposes the resulting
// commands, so that the replicated state machine does not depend on time zones.
//
// The rules:
//
//   - The value of the auto key is the local time of the table's zone in the
//     table's format, cut to its unit. Years, quarters, months and days are
//     counted on the calendar, hours on the clock: an hour that daylight saving
//     skips has no partition, one that it repeats has one.
//   - Partitions at offsets 0 to num-precreate - 1 are created if absent. Tables
//     with several partition keys create none.
//   - A partition below offset -num-retention is dropped. A negative number
//     keeps all; a value that does not parse is never dropped.
//   - DAY tables with num-precreate above 1 create a new partition up to
//     1,379 minutes late, by a delay derived from the table id, so that midnight
//     is not the busiest minute of the cluster. After the table was created or
//     altered, they create the partitions due at that time without the delay.
//   - A partition that the retention would drop is never created.
package autopartition

import _ "time/tzdata" // zones must work on a machine without a zone database
