// Package datatype defines column types.
//
// This package is stable.
package datatype
