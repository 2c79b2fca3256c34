// Package cluster runs clusters and injects faults into them. A Cluster has one of three
// backends:
//
//   - sim runs real nodes, servers and clients in one process, on the machines of package world. It
//     needs a testing/synctest bubble, where minutes of virtual time take milliseconds.
//   - proxy runs one process per node over loopback TCP, with a proxy between each pair of nodes.
//   - netns runs each node as an unmodified binary in its own network namespace. The packets between
//     the namespaces pass through a router with nftables rules.
//
// An action that a backend cannot perform returns an error that wraps ErrUnsupported.
// docs/reference/chaos-scripts.md shows how each backend implements each fault.
//
// A cluster can also have replicating tablet servers from package tabletserver. Each of them is a
// separate host on every backend.
//
// # The archive
//
// By default, a cluster has one extra non-voting member, the archive. It is exempt from faults and
// never compacts its log. At the end of a run, its log is the reference history against which all
// other results are checked.
package cluster
