// Package testcluster runs clusters and injects faults into them. A Cluster supports the same
// actions on two backends:
//
//   - sim runs real nodes, servers and clients in one process over an in-memory network. It is
//     meant for a testing/synctest bubble, where minutes of virtual time take milliseconds.
//   - proc runs one process per node over loopback TCP, with a proxy between each pair of nodes. It
//     pauses and kills nodes with signals.
//
// # Faults in each backend
//
//	action      sim                                   proc
//	kill        cut all links, then close             SIGKILL
//	pause       hold all traffic of the node          SIGSTOP
//	cut, slow   internal/memnet                       proxies
//	drop        stall random links for 50 ms          same as sim
//	disk        fail or block writes in a seam        same, or freeze the file system
//	clock-jump  offset the wall clock in a seam       same as sim
//	power-loss  not supported                         shut down ext4 on a loop device
//	                                                  without a flush (requires root)
//
// # The archive
//
// Each cluster has one extra non-voting member, the archive. It is exempt from faults and never
// compacts its log. At the end of a run, its log is the reference history against which all other
// results are checked.
package testcluster
