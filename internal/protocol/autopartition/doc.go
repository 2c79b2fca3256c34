// Package autopartition decides which partitions of a table must be created in advance, which have
// expired, and whether a user-created partition fits the table's schedule.
//
// All functions depend only on a catalog state and a wall-clock time that the caller supplies, and
// none of them blocks. The leader calls them and proposes the resulting commands, which keeps time
// zones out of the replicated state machine.
//
// The rules are:
//
//   - The value of the auto partition key is the local time in the table's time zone, truncated to
//     the table's time unit and written in its format. Years, quarters, months and days follow the
//     calendar. Hours follow the local clock: an hour that daylight saving time skips has no
//     partition, and a repeated hour has only one.
//   - Partitions are created for num-precreate periods, starting with the current one. Tables with
//     multiple partition keys do not precreate partitions.
//   - Partitions that are more than num-retention periods old expire; see catalog.Expiry. A negative
//     retention keeps all partitions. A partition whose value does not parse never expires.
//   - DAY tables with num-precreate above 1 delay each new partition by up to 1,379 minutes, to
//     avoid a load spike at midnight. The delay is derived from the table ID. It does not apply to
//     partitions that are due when the table is created or altered.
//   - A partition that has already expired is never created.
package autopartition

import _ "time/tzdata" // support machines without a time zone database
