// Package sizing keeps the sizes of buckets, and decides which bucket count a table with a catalog.SizeTarget should have.
//
//	sizes.go    the reported sizes, and when they count as known
//	decide.go   the rule, as a pure function
//	facts.go    which periods are evidence for it
//	periods.go  the sizes of finished periods, and when they enter the log
//	advice.go   what Stave leaves to an operator
//
// The sizes of buckets are not replicated. The leader of a bucket sends them with its keepalives, and the Raft leader keeps
// them in memory for its term. A new Raft leader starts without any, and the tablet servers send them again. Each finished
// period adds at most one state.RecordPeriodSizes to the log, and a decision is an ordinary catalog.RescaleTable.
package sizing
