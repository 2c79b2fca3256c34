// Package server implements the handlers of the API on top of a raftnode.Node, and decides which
// caller may send which request. It has no listeners: package rpc serves it over gRPC, and package
// gateway over HTTP. Handlers report the memory and CPU time that they use to the Meter of their
// Call.
//
// # Map
//
// Start with the paths that every request takes:
//
//	server.go        Register adds the services to a transport, and Unary serves each unary call.
//	requirements.go  The permission that each request needs, which authorize.go checks.
//	execute.go       All writes are authorized, submitted, audited and measured here. A write has no handler of its own.
//	read.go          A read gets the one state that it is served from.
//
// The other files cover one feature each. A name also stands for the files that start with it.
//
//	Writes          write.go (unary), commands.go (batched), direct.go (in process), outcome.go
//	Reads           query.go (one object), reads.go (batched), chunk.go (lists)
//	Tables          database.go, table.go, partition.go, storage.go, sizes.go, usage.go
//	Routing         layout.go, route.go, create_missing.go
//	Tablet servers  placement.go, buckets.go, feed.go
//	Watches         watch.go, follow.go (shared with feeds), message.go
//	Keys            kv.go, sessions.go, znodes.go
//	Cluster         cluster.go, health.go, diagnostics.go, snapshot.go, backups.go, export.go
//	Callers         caller.go, authorize.go, audit.go, rate.go, meter.go
//	Monitoring      observe.go (what is counted and traced), metrics.go, load.go
//	Support         config.go, errors.go
//
// # Guarantees
//
// Each write is submitted once. Its response contains the object as of the write's revision or
// later, never earlier. Lists, layouts, exports and snapshots are each read from a single state,
// and every chunk carries that state's incarnation and revision. A request that cannot be executed
// fails with a code and a message, and changes nothing. No request can crash the node.
//
// # Watches
//
// Each event is encoded once, split into messages of limited size, and cached with the event in the
// history. Every watch that matches the whole event sends the same bytes. A watch has two
// goroutines: one sends, and the other can abort the call while the first is blocked on a peer that
// is not reading.
package server
