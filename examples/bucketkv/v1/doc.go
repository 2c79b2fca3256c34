// Package bucketkvv1 contains the generated protocol of the bucketkv example.
//
// This package is unstable, because it is an example.
package bucketkvv1
