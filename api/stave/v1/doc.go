// Package stavev1 contains the messages and services that are generated from Stave's .proto files.
//
// This package is stable.
package stavev1
