// Package wire converts between the types of package catalog and their protobuf messages. It also
// defines the JSON encoding that the HTTP API, the CLI and export files share.
//
// Conversions are lossless in both directions and never panic, whatever a message contains. If a
// message has a value that the catalog cannot represent, the conversion fails with
// catalog.ErrInvalidArgument, and the error names the field, the value and the limit. Rules that
// have their own error code are checked only by the catalog, so that every node makes the same
// decision. A result may share memory with its input, so neither may be modified afterward.
package wire
