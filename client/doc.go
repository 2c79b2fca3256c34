// Package client is the Go client for a Stave cluster.
//
// A [Client] keeps one connection to each node that it uses, and follows the Raft leader. It
// identifies nodes by cluster ID and node ID instead of by address. Failed reads are retried on
// other nodes. Writes are retried too: each carries a client ID and a sequence number, which the
// cluster uses to execute it at most once.
//
// Client implements grpc.ClientConnInterface, so generated gRPC stubs get the same behavior.
//
//	c, err := client.New([]string{"127.0.0.1:7401", "dns:///stave.internal:7401"})
//	tables := stavev1.NewCatalogClient(c)
//	res, err := c.Do(ctx, catalog.RescaleTable{Table: "shop.orders", Buckets: 8})
//
// Use [Client.OpenRouter] to map rows to buckets, [Client.OpenSession] for locks, [Client.Election]
// for leader election, [Client.OpenCache] and [Client.WatchKeys] to follow keys, and [Client.Watch]
// to stream all kinds of changes. Tablet servers use package tablet.
//
// # Cluster selection
//
// Before its first call, a client queries all endpoints in parallel for their cluster IDs. If the
// IDs differ, it logs a warning and prefers a multi-node cluster to a one-node cluster, and then
// the cluster with a majority of the endpoints. If neither rule selects a cluster, calls fail with
// [ErrNoNode].
//
// An endpoint that refuses connections causes no delay. An unresponsive endpoint delays the first
// call by 100 ms. If only a one-node cluster responds, reads wait 350 ms, and writes wait until the
// connection attempt times out after about two seconds. The client then keeps querying the other
// endpoints, and closes with a *catalog.RestoredError if it finds a larger cluster that has a leader.
//
// # Slow nodes and overload
//
// If a node is silent for 750 ms, or a call waits in it for twice as long, the client avoids that node for 30 seconds,
// even if it is the leader. Watches, and calls that can be repeated, are retried on another node as soon as one is
// connected. Each call is retried in this way at most twice, and the limits double each time, up to four times their
// initial values. A call whose bytes are moving is not interrupted.
//
// A connection is replaced after three seconds of silence. If its address may be that of a load balancer, because no
// single node advertises it, the connection is replaced whenever its node is slow or does not serve.
//
// Nodes drop calls whose deadline has passed or whose context was canceled. If such calls pile up in the
// network, the client sends fewer at a time, starting with those that have the most time left. Renewals
// of sessions and leases are never held back.
//
// # Errors
//
// If the cluster rejects a request, the error is a *catalog.Error or one of the error types in
// package api. If a call gets no final response, the error is a [*CallError], which lists the
// attempts and wraps the last failure. In both cases, use errors.Is with a catalog code, such as
// catalog.ErrTableNotExist.
//
// A write fails with catalog.ErrOutcomeUnknown if it was sent but the client cannot determine
// whether it was executed. This happens if the deadline passes, the client's registration expires
// or the cluster is restored. Any other error from a write guarantees that nothing changed.
//
// # Batching
//
// Commands that are passed to [Client.Do] at the same time share a message, and may be executed in
// any order. Linearizable or stale reads of a single object (a key, database, table, partition or
// layout) also share messages, and all reads in a message are served from the same state.
// Batching uses no timer, so it never delays a call on an idle connection. The metrics report
// the number of batched calls.
//
// # Exactly-once writes
//
// The client registers with the cluster on its first write. Each write carries a watermark, which
// only advances past a sequence number once the outcome of that write is known. If a caller
// abandons a write, the client cancels it in the background, and [Client.Outcome] reports whether
// it was executed. A canceled write that was not executed never will be.
//
// The design follows the client sessions in section 6.3 of Diego Ongaro's Raft dissertation.
//
// This package is stable.
package client
