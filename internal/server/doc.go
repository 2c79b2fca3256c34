// Package server serves the gRPC and HTTP APIs of a raftnode.Node.
//
//	s, err := server.New(server.Config{Node: node, Logger: log})
//	go s.Serve(apiListener, httpListener)
//	s.Close(ctx)
//
// # Guarantees
//
// Each write is submitted once. Its response contains the object as of the write's revision or
// later, never earlier. Lists, layouts, exports and snapshots are each read from a single state,
// and every chunk carries that state's incarnation and revision. A request that cannot be executed
// fails with a code and a message, and changes nothing. No request can crash the node.
//
// # HTTP
//
// HTTP requests are forwarded to the gRPC server over an in-memory connection, so limits, metrics
// and logging apply equally to both protocols. Over HTTP, streams are newline-delimited JSON. A
// Front serves health probes until the node is open.
//
// # Admission
//
// Every connection and call is authenticated and then charged to its principal in a single memory
// budget. admission.go lists what is charged and when. conn.go tracks HTTP/2 frames, codec.go
// charges a message before it is decoded, and pinned.go limits the old states that slow streams
// keep in memory.
//
// # Watches
//
// Each event is encoded once, split into messages of limited size, and cached with the event in the
// history. Every watch that matches the whole event sends the same bytes. A watch has two
// goroutines: one sends, and the other can abort the call while the first is blocked on a peer that
// is not reading.
package server
