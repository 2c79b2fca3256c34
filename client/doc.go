// Package client talks to a Stave cluster.
//
// A Client keeps one connection to each node it uses, identifies every node by (cluster id, node
// id) and not by address, and follows the leader. It repeats reads on other nodes. It also repeats
// writes: each of them carries the client's id and a sequence, so that the cluster executes it once
// however often it arrives. A Client is a grpc.ClientConnInterface: every generated stub works on
// it with the same rules.
//
//	c, err := client.New([]string{"127.0.0.1:7401", "dns:///stave.internal:7401"})
//	tables := stavev1.NewCatalogClient(c)
//	res, err := c.Do(ctx, catalog.RescaleTable{Table: "shop.orders", Buckets: 8})
//
// A Client opens a Router (OpenRouter), which maps rows to buckets; a Session (OpenSession), for
// locks; an Election; and a Watcher (Watch), which delivers every change. Tablet servers use package
// tablet.
//
// # Cluster selection
//
// Before its first call, a client queries all endpoints in parallel for their cluster IDs. If they
// differ, it prefers a cluster with several members to a one-node cluster, then the cluster with a
// majority of the endpoints, and logs a warning. If neither rule selects a cluster, calls fail with
// ErrNoNode.
//
// An endpoint that refuses connections causes no delay. One that does not respond delays the first
// call by 100 ms. If only a one-node cluster responds, reads wait 350 ms, and writes wait until the
// connection attempt times out after about two seconds. The client then continues to query the other
// endpoints, and closes with an *api.RestoredError if it finds a larger cluster with a leader.
//
// # Errors
//
// An error is a refusal of the cluster, as *catalog.Error or one of the types of package api, or a
// *CallError that lists the attempts and unwraps to the last answer. errors.Is(err, catalog.ErrX)
// works on all of them. A write ends with catalog.ErrOutcomeUnknown if it was sent and the client
// cannot know whether it was executed: its deadline ended, the client's record expired, or the
// cluster was restored. Any other error of a write says that nothing was changed.
//
// # Batching
//
// Commands of Do that are issued while others are in flight to the same node are sent together, in
// one message. So are linearizable reads of one object (a key, database, table, partition or
// layout); the reads of one message are answered from one state. No timer delays a call. State and
// the metrics count the batched calls.
//
// # Exactly once
//
// The client registers with the first write. With its writes it sends a watermark, which passes a
// sequence only when the outcome of that write is known. A write whose caller gave up is cancelled
// in the background: Outcome returns whether it was executed. If it was not, it never will be.
package client
