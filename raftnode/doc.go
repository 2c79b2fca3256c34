// Package raftnode is the low-level embedding API. It runs one node of a catalog replicated with
// hashicorp/raft, without a client or server. Most applications should use stave.Start instead.
//
//	node, err := raftnode.Open(ctx, raftnode.Config{ID: "n1", Dir: dir, RaftAddr: addr, InitialCluster: peers})
//	res, err := node.Propose(ctx, catalog.RescaleTable{Table: "shop.orders", Buckets: 8})
//	st, err := node.Read(ctx, raftnode.Linearizable)
//	sub, err := node.Watch(watch.Options{From: st.Revision()})
//	<-node.Done()
//
// # Guarantees
//
// A command acknowledged by Propose is durable on a quorum and has taken effect exactly once, even
// if it was retried. A Linearizable read on any node observes every command that was acknowledged
// before the read started.
//
// A node never exits its host process. If it cannot continue, for example because its log is
// corrupt or contains a command from a newer build, it stops, reports the reason through Done and
// Err, and leaves its files unchanged.
//
// # Clients in other processes
//
// A Node serves only calls from its own process. To serve package client, tablet servers, the stave
// command or HTTP, start the node with stave.Start and obtain it from Server.Node.
//
// # Layering
//
// Package internal/consensus stores the log, elects the leader, and confirms leadership for reads;
// see docs/internals/consensus.md. This package adds the catalog state machine, exactly-once commands, three
// read consistency modes, the leader's background tasks, and state comparison between replicas.
// It rejects untested versions of the Raft libraries; see build.go.
//
// # Components
//
// Node starts and stops the node, and delegates its work to components. All of them
// embed core: the configuration, logger, state machine and replica. A component's struct lists the
// components that it uses, and then its own state. There are no cycles; see Node.createComponents.
//
//	role              whether this node leads, and whether it is quarantined
//	reader            read consistency, ReadIndex rounds and the age of the state
//	serving           decides whether the node may serve, and interrupts waits and watches
//	loadMeter         measures where the time of writes goes
//	proposer          admits and encodes commands on the leader, and waits for their results
//	dispatcher        passes commands to the proposer, or forwards them to the leader
//	clientSession     exactly-once retries for Propose
//	keepalives        batches lease renewals
//	urgentElections   lets a tablet server failover start with the buckets that are in use
//	reporter          adds progress, clocks and levels to the replica's status
//	announcer         keeps this node's member record current
//	comparer          compares state hashes, and quarantines a diverged node
//	membership        changes the members, the leader and the feature level
//	restorer          replicates a snapshot through the log
//	admin             passes the operations of the previous two to the leader
//	leaderDuties      opens a term, and runs the leader's periodic tasks
//	healthMonitor     collects health issues
//	activity          samples the counters of the last hour
//	connectionFinder  locates the connections of ZooKeeper sessions
//	Monitor           exchanges what status reports contain with the other members
//	SizeService       passes reports and queries of bucket sizes to the leader
//	collector         exports metrics
//
// What lasts for one term belongs to a leadership: the fence, the termClock, the bucket sizes, and the
// packer, which builds log entries; see package writequeue.
//
// # Goroutines and locks
//
// Only Raft's state machine goroutine modifies the state and the watch history. Readers load both from atomic
// pointers, and a write runs on its caller's goroutine. [Node.Close] waits for all background goroutines.
//
// The packer takes the locks of the in-flight budget and the load meter while it holds its own. Components that start a
// goroutine under their lock take the one in consensus.Replica.Go. No other locks nest.
//
// This package is unstable: its API may change in any release.
package raftnode
