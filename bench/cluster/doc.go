// Package cluster runs multi-process clusters of the benchmarked systems on the loopback interface.
// Each system uses its default timeouts and syncs every write to disk. The package requires Linux.
//
// The package stops only processes that it started, and every wait has a timeout.
package cluster
