// Package sink is a toolkit for stream processors that write to or read from a table in parallel.
// It performs no I/O, reads no clock and starts no goroutines.
//
//   - Channels and Shuffle give each bucket exactly one writer.
//   - MergeFragments, OwnedBuckets and PlanRecovery restore writers from a checkpoint.
//   - NextRound and SplitOwner plan incremental reads.
//   - CheckLakeWriter, CheckLakeCount and CheckLakeBucket compare a lake with the catalog.
//
// Channel assignments and the encoding of fragments are compatible with Apache Fluss, and must never
// change.
//
// This package is stable.
package sink
