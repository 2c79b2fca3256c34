// Package gateway serves the HTTP API, the health probes, the metrics and the web console.
//
//	front := gateway.NewFront(reason, credentials)
//	go front.Serve(listener) // only probes, until the node is open
//	err := front.Open(api, gateway.Config{})
//	front.Close(ctx)
//
// API requests are forwarded to an rpc.Server over an in-memory connection, so limits, metrics and
// logging apply equally to both protocols. The gateway charges the caller's principal for request
// bodies and for the JSON form of responses. Streams are newline-delimited JSON.
package gateway
