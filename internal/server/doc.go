// Package server answers gRPC and HTTP calls from a raftnode.Node.
//
//	s, err := server.New(server.Config{Node: node, Logger: log})
//	go s.Serve(apiListener, httpListener)
//	s.Close(ctx)
//
// # Guarantees
//
// A write is submitted once. Its answer has the object at or after the revision of the result,
// never before. A list, a layout, an export and a snapshot come from one state; every chunk has its
// incarnation and revision. A request that cannot be executed gets a code and a sentence and
// changes nothing. No request can stop the node.
//
// # HTTP
//
// HTTP requests go through the same gRPC server over an in-memory connection, so that every limit,
// metric and log line applies to both. On HTTP, streams are lines of JSON. Before a node is open, a
// Front answers the probes.
//
// # Admission
//
// Every connection and call is authenticated, and then charged to its principal in one memory budget;
// admission.go lists what is charged when. conn.go follows the HTTP/2 frames, codec.go charges a message
// before it is decoded, and pinned.go limits the old states that slow streams keep in memory.
//
// # Watches
//
// An event is encoded once, split into messages of bounded size, and the encoded form is kept with
// it in the history. Every watch that shows the whole event sends those bytes. Each watch has a
// goroutine that sends, and one that can end the call while the first waits for a peer that does
// not read.
package server
