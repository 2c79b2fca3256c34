// Package consensus replicates a log to a quorum of data directories and applies it to a state
// machine. It wraps hashicorp/raft, so that callers deal only with entries, terms and members.
//
//	r := consensus.New(consensus.Config{ID: "n1", Dir: dir, Machine: machine, Lead: lead, ...})
//	err := r.Open(ctx)
//	err = r.Propose(entry, outcome)      // on the leader
//	index, err := r.ReadIndex(ctx, term) // on the leader: the index that a linearizable read waits for
//	responses := r.Broadcast(ctx, r.Members(), method, request)
//	err = r.AddMember(ctx, "n4", "10.0.0.4:7601")
//	<-r.Done()
//
// "Raft dissertation" in this package and its subpackages refers to Diego Ongaro, "Consensus:
// Bridging Theory and Practice", Stanford University, 2014.
//
// # Voters
//
// A voter is a data directory. The Raft configuration, which is stored in the log and in every
// snapshot, is the only source of truth for which directory votes for a node ID. Votes and
// acknowledgments are counted by directory. A connection to a member specifies the member's
// directory, and a node with a different directory rejects it. A node ID can move to another
// directory only by being removed and added again, because consecutive configurations must have
// overlapping quorums (Raft dissertation, section 4.1).
//
// Addresses have no effect on voting. They are stored in an address book alongside the log, which
// is populated from the startup configuration and from the handshakes of connecting nodes; see
// addressBook.
//
// # Leadership
//
// Config.Lead is called for each term in which this replica is the leader and is allowed to serve,
// with a context that is canceled when the term ends. The calls never overlap. A replica cannot
// serve as leader while its disk is not accepting writes, after ForbidLeading, or for a while after it
// was much slower than its followers.
//
// # Health
//
// Every replica polls the PeerStatus of the other members, and keeps the responses in a PeerTable. Whether a leader
// is too slow (slow_leader.go), whether it has failed, and who succeeds it (succession.go) are pure functions of that
// table. The owner adds its own report to the status, and judges from the same table.
//
// # Goroutines and locks
//
//	goroutine            started by     exits                     waited for by
//	runRaft              Open           with the replica          Close
//	watchTerms           openRaft       with the replica          Close
//	exchangeStatus, poll openRaft       with the replica          Close
//	shareStored          openRaft       with the replica          Close
//	measureLeaderSilence openRaft       with the replica          Close
//	replaceFailedLeaders openRaft       with the replica          Close
//	timers.run           openRaft       with the replica          Close
//	saveAddressBook      openRaft       with the replica          Close (up to 2 s)
//	takeSnapshots        openRaft       with the replica          Close
//	maintain             Open           with the replica          Close
//	watchLeader          Open           with the replica          Close
//	watchDirectory       Open           with the replica          nobody (may block on the disk)
//	Lead                 watchTerms     soon after its term ends  the next Lead, Close
//	Broadcast            its caller     with its context          Close
//
// Replica.current is nil before Raft has started and after the replica has stopped.
//
// The locks are listed below, outermost first. No lock is held during a call to another node. The
// first three serialize file writes; the others are held only briefly.
//
//	directory.saving, addressBook.writing, raftsnap.Store.mu  files
//	terms.mu                                                  whether this replica is the leader
//	addressBook.mu, instance.mu, leaderTracker.mu, tasks.mu   in-memory values
//	peerRecords.mu                                            the PeerTable
package consensus
