// Package tablet runs the control plane of a tablet server: a process that stores and serves the
// buckets that a Stave cluster assigns to it.
//
// A [Server] registers with the cluster, renews its lease, registers again when the lease is lost,
// acknowledges deletions, and transfers leadership on Close. There are two ways to keep data.
//
// # Replicated logs on local disks
//
// Use package [github.com/stavedb/stave/tablet/replog], which starts a Server and replicates its logs. The application
// only stores records, and carries messages.
//
// The Server syncs the logs, truncates records that were not committed, maintains the in-sync replica set (ISR), and
// tracks which rows are committed. A bucket is only led by a replica that has every committed row, unless an operator
// accepts a loss. By default, that holds through any number of crashes and power failures, and a row survives as
// long as one of the disks that stored it does. docs/reference/failover.md has the exact conditions.
//
// A server whose disk hangs or whose peers cannot reach it loses its buckets after about Config.MaxLag, although it
// keeps its lease. A log that returns an error goes offline alone, and is opened again or rebuilt. [Server.Metrics]
// and "stave health" report both.
//
// Rows stop before a disk is full, at Config.ReserveBytes, and resume when there is space again. Reads, elections and
// deletions continue. A bucket moves on without one full disk if enough of its other replicas have space.
//
// # Your own replication
//
// A server that ships records in its own formats implements [LogStore] and [Log] instead, which expose only offsets and
// leader epochs. It writes and reads in callbacks:
//
//	ts, err := tablet.Start(ctx, c, tablet.Config{ID: 1, Addr: addr, Dir: dir, Logs: myLogs})
//	defer ts.Close()
//
//	offset, err := ts.Append(ctx, req, func(log tablet.Log, epoch catalog.LeaderEpoch) error {
//		return log.(*myLog).add(epoch, row)
//	}) // returns when the row is committed
//
// Replication is one exchange, for each bucket and follower that [Server.Changes] reports as due:
//
//  1. The leader calls [Server.Prepare], and sends the [Instruction] with any records that it has read.
//  2. The follower calls [Server.Apply], and returns the [Position].
//  3. The leader calls [Server.Acknowledge].
//
// The leader may push or the follower may pull, and one message may carry many buckets. A slow follower or bucket
// must not delay the others, and each message needs a time limit below Config.MaxLag. Start replicating when Start has
// returned, and continue until Close has. The methods and types of this exchange are unstable.
//
// # Resharding
//
// To let an operator change the bucket count of existing rows, make the LogStore a [Copier], or the store of package
// replog a [Resharder]. The Server then copies its buckets, pauses them for the switch, and reports its progress.
// Such a server can also reject a row that a client has sent to the wrong bucket; see [Server.CheckRows].
//
// # Shared storage
//
// If all servers access the same data, embed [SharedStore] in a [Store], and call [Server.CheckEpoch]
// before each write, and [Server.CheckRead] before each read:
//
//	ts, err := tablet.Start(ctx, c, tablet.Config{ID: 1, Addr: addr, Store: myStore})
//	defer ts.Close()
//
//	epoch, err := ts.CheckEpoch(req) // store the epoch with the write; see Fencing below
//
// In both cases, req is the [routing.Route.Request] of a route from [client.Router.Do]. Send it with
// each call, and return errors to the router with [routing.FormatError] and [routing.ParseError].
//
// # Guarantees
//
// At most one server ever passes Check for a given bucket and leader epoch.
//
// When leadership moves, Check fails on the old leader before it passes on the new one. The cluster only replaces a
// leader that has confirmed that it stopped, or whose lease has expired. A balancer, a move or a drain therefore
// requests that the leader resign, and waits. A process with the same ID waits too, unless the earlier one was closed
// or has provably exited. After a restore, that holds within the limits in docs/reference/restore.md.
//
// A server never serves a state of the cluster that is older than one it has acted on, unless an operator has restored
// that state. If the cluster has gone back in another way, the server stops it, and "stave health" reports ROLLED_BACK.
// A Store must be a [Claimer] for this to outlast a restart.
//
// # Fencing with the leader epoch
//
// An operator can force a change without that wait, by electing a named replica, or by registering the server's ID
// with another tool. Both servers then pass Check, with different leader epochs, until the old leader is notified. The
// overlap normally lasts milliseconds, and never longer than the old leader's TTL. This holds even if the old leader
// can renew its lease but does not receive the replica feed, because a renewal only counts once the server has
// received all changes that precede it.
//
// A successful Check is only valid at the moment of the call. A process may be paused between Check
// and its write, and a request that passed may still be running when [Store.Follow] is called.
// Leases are measured with the monotonic clock, which must not run more than 1% slower than the
// cluster's clocks, and with the wall clock, which also runs while the machine is suspended.
//
// [Server.Append] is safe in all of these cases, although after a forced change, [Server.Read] on the old leader
// can miss the new leader's rows. With a Store, call [Server.CheckEpoch] and store the epoch with each write.
// The storage must reject a write whose epoch is lower than the highest one seen for the bucket.
// [Store.Lead] should record each new epoch in the storage.
//
// # Map
//
// A Server consists of components, which createComponents in server.go connects. The struct of each lists what it uses,
// and only its own methods lock its mutex. Start with the files that decide who may serve, and what becomes of a row:
//
//	table.go            bucketTable has the lease and the roles, which table_check.go tests.
//	lease.go            run keeps the server registered, and serve runs the tasks of one registration.
//	replica.go          A replica has a log and one role, which changeRole replaces when the leader changes.
//	append.go           appendCall takes a row to its outcome, also across such a change.
//	commit_decision.go  decideCommit says when a row is committed, and isr_decision.go who must have it.
//
// The other files have one feature each. A name also stands for the files that start with it.
//
//	Interfaces    config.go, store.go, log.go, check.go
//	Lifetime      server.go, core.go, drain.go (drainer), status.go
//	Roles         feed.go (feedReader), bucket.go, yield.go, store_driver.go (storeDriver)
//	One log       local_log.go (localLog), access.go, write.go, position.go, callback.go
//	Rows          rows.go, serve_read.go, keys.go (keyLoader)
//	Replication   exchange.go, leader.go (leader), follower.go (follower), peers.go, verdict.go
//	Commands      queues.go, maintenance.go and seal.go (maintainer)
//	Disk faults   disk.go, damage.go, space.go (spaceMonitor)
//	Storage       directory.go, checkpoint.go (checkpointer), claims.go, history.go and origin.go (clusterHistory)
//	Deletion      deletion.go and orphan.go (deleter), removals.go
//	Sizes         size.go (sizeReporter)
//	Resharding    reshard.go (resharder), reshard_copy.go (bucketCopy)
//
// The tests of package tablet examine one server step by step, with harness_isolated_test.go. Those of package
// tablet_test run whole clusters, with harness_test.go. If a source file has both kinds, the latter have a name
// such as seal_cluster_test.go.
//
// This package is stable, except where it says otherwise.
package tablet
