// Package datatype defines column types, and the time formats of automatic partitions.
//
// This package is stable.
package datatype
