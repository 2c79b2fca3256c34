// Package api contains the helpers that callers of Stave's gRPC API need in addition to the
// generated code in stave/v1. It defines the error codes with their gRPC statuses and retry
// classes, converts typed errors to and from a gRPC status, and creates bearer tokens.
//
// This package is stable.
package api
