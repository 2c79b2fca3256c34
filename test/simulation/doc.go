// Package simulation makes random histories of whole clusters in virtual time: a
// minute of a cluster's life takes less than a second. A seed determines the size of the
// cluster, its settings, the workload, the faults and their times. It does not determine
// the order in which goroutines run, so a seed that failed once may need several runs to
// fail again.
//
// # A cluster
//
// A machine is a directory at an address. Nodes run on machines, as they would in a
// process, over an in-memory network. Callers use them through package raftnode, without
// servers and clients in between. Meanwhile an operator replaces machines in the
// documented way: he removes a node, starts a node with an empty directory at another
// address, adds and promotes it, and repeats each step until the cluster confirms it. The
// old machine keeps its directory and may come back with it.
//
// # A kill
//
// A machine is killed at a moment when all its goroutines wait. The next process begins
// with a copy of the directory as it was then. Every write takes time both before and
// after its bytes are in the file, so that a kill loses unsynced writes, as a power loss
// does. Files that are written without raftnode's Faults are always complete at a kill:
// identity, addresses and snapshots.
//
// # The judges
//
//   - porcupine, for every key, with restores as writes of all keys;
//   - state hashes: one state at each revision of an incarnation, on all nodes;
//   - exactly once: a command that is sent to two nodes at once has one answer, a
//     key's version counts its writes, no id is given twice;
//   - locks: one holder at a time and increasing tokens, even across restores;
//   - terms, which never fall at a node, and the invariants of the last states;
//   - recovery of a healed cluster: a write within 10 s, reads at every member and
//     equal members within 30 s, a change of members completed within a minute;
//   - progress of a bare majority while disks are slow and links are narrow and lossy;
//   - no goroutine outlives its node, and none waits for a lock that is held during a
//     write or a message, which would stop the clock.
package simulation
