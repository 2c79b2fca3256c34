// Package balance decides on which tablet servers replicas belong. Its functions are pure: they read a [Cluster], and
// return lists of servers that the caller then stores.
//
//	goal.go         the goals, in order, and the moves that improve each one
//	topology.go     servers, racks and their loads
//	assignment.go   the replicas of new buckets, as Fluss chooses them
//	repair.go       improves such an assignment toward the goals
//	violations.go   which goals do not hold
//	plan.go         the moves that achieve them; plan_leader.go evens out the preferred leaders
package balance
