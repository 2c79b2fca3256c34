// Package tablet runs the control plane of a tablet server: a process that stores and serves the
// buckets that a Stave cluster assigns to it.
//
// A [Server] registers with the cluster, renews its lease, registers again when the lease is lost,
// acknowledges deletions, and transfers leadership on Close. There are two ways to keep data.
//
// # Replicated logs on local disks
//
// Implement [LogStore] and [Log], which only store and carry bytes, and pass other servers' requests
// to [Server.ServeFetch]:
//
//	ts, err := tablet.Start(ctx, c, tablet.Config{ID: 1, Addr: addr, Dir: dir, Logs: myLogs})
//	defer ts.Close()
//
//	offset, err := ts.Append(ctx, req, row) // returns when the row is committed
//	next, err := ts.Read(ctx, req, 0, func(offset catalog.LogOffset, row []byte) bool { ... })
//
// The Server copies each bucket's log from its leader, truncates records that were not committed,
// maintains the in-sync replica set (ISR), and tracks which rows are committed. To build other
// state, such as a key-value map, apply the rows that Read returns.
//
// A bucket is only led by a replica that has every committed row, unless an operator accepts a loss.
// By default, that holds through any number of crashes and power failures, and a row survives as
// long as one of the disks that stored it does. docs/guides/placement.md has the exact conditions.
//
// # Shared storage
//
// If all servers access the same data, embed [SharedStore] in a [Store], and call [Server.Check]
// before each request:
//
//	ts, err := tablet.Start(ctx, c, tablet.Config{ID: 1, Addr: addr, Store: myStore})
//	defer ts.Close()
//
//	err = ts.Check(req)
//
// In both cases, req is the [routing.Route.Request] of a route from [client.Router.Do]. Send it with
// each call, and return errors to the router with [routing.FormatError] and [routing.ParseError].
//
// # Guarantees
//
// At most one server ever passes Check for a given bucket and leader epoch.
//
// When leadership moves for one of these reasons, Check fails on the old leader before it passes on
// the new one:
//
//   - The lease expired, after a crash, a network partition or a process pause.
//   - The old leader was closed.
//   - On shared storage, leadership returned automatically to the preferred replica.
//   - The old leader was replaced by a process with the same ID. Start waits until the earlier
//     lease has expired, unless the earlier process was closed or drained.
//   - The cluster was restored from a snapshot, within the limits in docs/guides/restore.md.
//
// # Fencing with the leader epoch
//
// In the following cases, the cluster moves leadership without waiting for the old leader to stop:
//
//   - An operator requests a preferred leader election, a reassignment, a rebalance or a drain.
//   - With replicated logs, leadership returns automatically to the preferred replica.
//   - The server ID is registered again before the earlier lease has expired. This can happen if
//     another tool registers the ID, or if two processes start at the same moment.
//
// Both servers then pass Check, with different leader epochs, until the old leader is notified. The
// overlap normally lasts milliseconds, and never longer than the old leader's TTL. This holds even
// if the old leader can renew its lease but does not receive the replica feed, because a renewal
// only counts once the server has received all changes that precede it.
//
// A successful Check is only valid at the moment of the call. A process may be paused between Check
// and its write, and a request that passed may still be running when [Store.Follow] is called.
// Leases are measured with the monotonic clock, which must not run more than 1% slower than the
// cluster's clocks. On some systems, that clock stops while the machine is suspended.
//
// [Server.Append] is safe in all of these cases, although [Server.Read] on the old leader can miss
// the new leader's rows. With a Store, call [Server.CheckEpoch] and store the epoch with each write.
// The storage must reject a write whose epoch is lower than the highest one seen for the bucket.
// [Store.Lead] should record each new epoch in the storage.
//
// This package is stable.
package tablet
