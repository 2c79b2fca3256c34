// Package testhistory puts load on a cluster under test, records what callers,
// watchers and observers saw, and checks this history.
//
// # The judges
//
// The archive is never harmed and never compacts its log. That log is the order in
// which all commands took effect, and the judges compare the history with it:
//
//   - replay: the log goes through package catalog; every answer to a caller must
//     be the result of its entry, every read must match the state at its revision,
//     and every state hash of a node must match the hash at that revision;
//   - real time: a call that ended before another one began has the lower
//     revision, also if their callers differ; with the replay this is
//     linearizability of the whole history, not only per object;
//   - porcupine: checks the calls on each object without the log, except that a
//     call of unknown outcome took effect if and only if the log has its entry;
//   - logs: every node's log has the archive's entries, byte for byte, and terms
//     never fall;
//   - watches: each watcher received exactly the events after its start, once and
//     in order;
//   - exactly once: a (client, sequence) has one effect and one answer, however
//     often it is in the log; no id is given twice;
//   - leases: no server that was renewed in time has expired;
//   - invariants: Check during and after the replay.
//
// The planned faults must also have had an effect, see Bites.
package testhistory
