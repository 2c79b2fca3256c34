// Package api contains what callers of Stave's gRPC API need in addition to the generated
// code in stave/v1: the table of error codes with their gRPC statuses and retry classes, the
// typed errors and their conversion to and from a gRPC status, request size limits, and the
// format of bearer tokens.
package api
