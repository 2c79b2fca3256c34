// Package routes contains the generated handlers that translate HTTP requests into gRPC calls. They
// are separate from the messages, so that clients neither link nor depend on grpc-gateway.
package routes
