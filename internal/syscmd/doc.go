// Package syscmd declares the commands that only Stave's own packages send: those of tablet servers, of a client's
// registration, and of imports and repairs. Applications get their effects from packages tablet and client, from the
// CLI, or through the gRPC API. The commands work like those of package catalog, whose types they use.
package syscmd
