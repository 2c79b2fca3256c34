// Package testcluster runs clusters and injects faults into them. A Cluster takes the
// same actions with both backends:
//
//   - sim: real nodes, servers and clients in one process over an in-memory
//     network, for a testing/synctest bubble, where minutes take milliseconds;
//   - proc: one process per node over loopback TCP, with a proxy between each pair
//     of nodes; signals stop and kill the processes.
//
// # Faults in each backend
//
//	action      sim                                    proc
//	kill        links cut, then a quick close          SIGKILL
//	pause       every byte to and from it waits        SIGSTOP
//	cut, slow   internal/memnet                        the proxies
//	drop        links hang for 50 ms, at random        the same
//	disk        writes fail or hang, in a seam         the same; the file system can be frozen
//	clock-jump  the wall clock is offset, in a seam    the same
//	power-loss  not possible without a file system     ext4 on a loop device that is
//	                                                   stopped without a flush; root
//
// # The archive
//
// Alongside the nodes there is a member that does not vote, is never harmed and never
// compacts its log. At the end its log is the history with which all other results are
// compared.
package testcluster
