// Package cluster runs multi-process clusters of the benchmarked systems on loopback, with their
// default timeouts and with every write synced to disk.
//
// It stops only processes that it started, and every wait has a timeout.
package cluster
