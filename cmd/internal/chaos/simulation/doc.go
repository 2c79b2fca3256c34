// Package simulation runs randomized fault scenarios against whole clusters in virtual time. A
// simulated minute takes a few seconds. The seed determines the cluster size, its settings and knobs,
// the workload, and the faults and their timing. It does not determine goroutine scheduling, so a
// failing seed may need several runs to fail again.
//
// # Cluster
//
// A machine is a data directory and an address. Nodes run on machines and communicate over an
// in-memory network, in which they find each other through a simulated DNS. They are started by
// stave.Start, with TLS and access control. Callers use remote and embedded Go clients, plain gRPC, HTTP
// and the ZooKeeper port.
//
// Concurrently, a simulated operator replaces machines by the documented procedure: remove the
// node, start a node with an empty directory at a new address, then add and promote it. The
// operator retries each step until the cluster confirms it. The old machine keeps its directory and
// may come back with it.
//
// # Scenarios and trials
//
// A scenario is a short sequence of operations with known outcomes, which one user runs. Together, the
// scenarios call every RPC and every blocking method of the client; a test compares them with the API's
// own tables. A trial runs all scenarios while a minority of the nodes is half alive, and does not heal
// the fault until they have finished. Each operation must then have its usual outcome within 5 s.
//
// # Mistakes
//
// Each run also has one mistake of an operator, such as starting a copy of a directory; see mistakes.go.
//
// # Crashes
//
// A machine is killed when all of its goroutines are blocked. Its next process starts from a copy
// of the directory taken at that moment. Each write takes time both before and after its bytes
// reach the file, so a kill loses unsynced writes as a power loss would. Files that bypass
// raftnode.Faults (identity, addresses and snapshots) are always complete at a kill.
//
// # Checkers
//
//   - Linearizability: Porcupine checks every key, treating a restore as a write to all keys.
//   - State hashes: all nodes have the same state at each revision of an incarnation.
//   - Exactly once: a command sent to two nodes concurrently has one result, a key's version equals
//     its number of writes, and no ID is allocated twice.
//   - Locks: there is one holder at a time and tokens increase, even across restores.
//   - Znodes: with an odd seed, ZooKeeper clients also run. They check linearizability, session
//     order, monotonic reads, watch order and locks; see history.ZnodeLoad.
//   - Invariants: the state is valid after every entry, every snapshot loads, and terms never decrease.
//   - Authorization: no node accepts a change from a revoked operator.
//   - Recovery: a healed cluster accepts a write within 10 s, serves reads on every member and
//     converges within 30 s, and completes a membership change within a minute.
//   - Liveness: a bare majority makes progress with slow disks and slow, lossy links.
//   - Goroutines: none outlives its node, and none waits for a lock that is held during disk or
//     network I/O, which would stop the virtual clock.
//
// # Rows
//
// RunRows is a separate simulation with replicating tablet servers. It uses the
// cluster, the faults and the checkers of "stave-chaos random --tablets" instead of those above.
package simulation
