// Package consensus replicates a log to a majority of data directories and applies it to a state
// machine. It hides the raft library: users of the package see entries, terms and members.
//
//	r := consensus.New(consensus.Config{ID: "n1", Dir: dir, Machine: machine, Lead: lead, ...})
//	err := r.Open(ctx)
//	err = r.Propose(entry, outcome)     // at the leader
//	index, err := r.ReadIndex(ctx, term) // at the leader: what a linearizable read must have applied
//	answers := r.Ask(ctx, r.Members(), method, request)
//	err = r.AddMember(ctx, "n4", "10.0.0.4:7601")
//	<-r.Done()
//
// # Voters
//
// A voter is a data directory. Only raft's configuration, which is part of the log and of every
// snapshot, decides which directory votes for a node id. Raft counts votes and acknowledgements
// by directory. A connection to a member names the member's directory, and a node with another
// directory refuses it. A node id changes its directory only by being removed and added again,
// because two configurations that follow each other must share a majority.
//
// Addresses have no effect on votes. They are kept in an address book alongside the log, which is
// filled from the configuration given at start and from the introductions of nodes that connect;
// see addressBook.
//
// # Leadership
//
// Config.Lead is called for each term in which this replica leads and may lead, with a context
// that ends with the term. The calls never overlap. A replica may not lead while its disk does
// not write, and never again after ForbidLeading.
//
// # Goroutines and locks
//
//	goroutine      started by          ends                       waited for by
//	runRaft        Open                with the replica           Close
//	watchTerms     openRaft            with the replica           Close
//	timers.run     openRaft            with the replica           Close
//	saveBook       openRaft            with the replica           Close
//	takeSnapshots  openRaft            with the replica           Close
//	maintain       Open                with the replica           Close
//	watchLeader    Open                with the replica           Close
//	watchDirectory Open                with the replica           nobody: a disk may hold it
//	Lead           watchTerms          soon after its term        the next Lead, Close
//	Ask, campaign  their callers       with their context         Close
//
// Replica.current is nil until raft is open, and when the replica has ended.
//
// Locks, outermost first. No lock is held during a call to another node. The first three
// serialize the writing of files; all others are held only briefly:
//
//	directory.saving, addressBook.writing, snapshotStore.mu   files
//	terms.mu                                                  whether this replica leads
//	addressBook.mu, instance.mu, followed.mu, tasks.mu        values
package consensus
