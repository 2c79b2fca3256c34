// Package rpc serves the handlers of package server over gRPC. It owns connections, identifies
// callers, and shares memory and CPU time among them. Package gateway adds HTTP on top of it.
//
//	s, err := rpc.New(rpc.Config{Config: server.Config{Node: node}})
//	go s.Serve(listener)
//	s.Close(ctx)
//
// # Admission
//
// Every connection and call is authenticated and then charged to its principal in a single memory
// budget. admission.go lists what is charged and when. conn.go tracks HTTP/2 frames, codec.go
// charges a message before it is decoded, pinned.go limits the old states that slow streams keep in
// memory, turnstile.go decides when a request starts, and scan.go limits how many long calls use the
// CPU at once. Handlers see all of this only as a server.Meter, which Call implements.
package rpc
