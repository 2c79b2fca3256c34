// Package server implements the handlers of the API on top of a raftnode.Node, and decides which
// caller may send which request. It has no listeners: package rpc serves it over gRPC, and package
// gateway over HTTP. Handlers report the memory and CPU time that they use to the Meter of their
// Call.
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
