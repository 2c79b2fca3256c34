// Package client is the Go client for a Stave cluster.
//
// A [Client] keeps one connection to one node, which forwards to the Raft leader if necessary. It
// identifies nodes by cluster ID and node ID instead of by address. Failed reads are retried. Writes
// are retried too: each carries a client ID and a sequence number, which the cluster uses to execute
// it at most once.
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
// Before its first call, a client dials one endpoint after another until a majority of them is known
// to be in one multi-node cluster, which usually takes one dial. If the endpoints are in different
// clusters, it prefers a multi-node cluster to a one-node cluster, and then the cluster with a majority
// of the endpoints. If neither rule selects a cluster, calls fail with [ErrNoNode].
//
// An endpoint that refuses connections causes no delay, and an unresponsive one a delay of 3 s. If only
// a one-node cluster responds, the client uses it. It then keeps querying the other endpoints, and closes
// with a *catalog.RestoredError if it finds a larger cluster that has a leader.
//
// # Slow nodes and overload
//
// A slow response or a leader change causes no dial and no second copy of a call. The client leaves its
// node if the connection breaks, if the node is silent for 3 s while a response is due or for 15 s
// otherwise, or if the node keeps reporting that it does not serve. Watches, and calls that can be
// repeated, then continue on another node. A busy client gradually moves to the leader.
//
// All calls share one budget. While the cluster rejects calls, they take turns to retry, up to 3 s apart.
// While calls time out, the client sends fewer at a time, starting with those that have the most time
// left, and finally pauses for up to 8 s. Calls that time out meanwhile are never sent. Renewals of
// sessions and leases are never held back.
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
// abandons a write, the client cancels it once later writes complete again, and [Client.Outcome]
// does so at once and reports whether it was executed. A canceled write that was not executed never
// will be.
//
// The design follows the client sessions in section 6.3 of Diego Ongaro's Raft dissertation.
//
// # Map of the source
//
// This package has the API, and the features that only make calls: reads and writes, readers, watches, caches,
// sessions and locks. The comment of each internal package states its rules:
//
//	internal/connection  keeps one healthy connection to the right cluster.
//	internal/call        takes one request to its outcome, over that connection.
//	internal/router      takes a row to its leader, through the interface that router_cluster.go implements.
//
// Most tests in this directory use a fake node. Most tests with real nodes are in test/client.
//
// This package is stable.
package client
