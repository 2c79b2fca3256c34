// Package platform contains the system calls that a node needs and that Go does not provide
// portably. On systems other than Linux and macOS, a node cannot lock its directory and therefore
// does not start, but every package compiles and clients work.
package platform

// defaultFileLimit is the result of FileLimit if the limit is unknown.
const defaultFileLimit = 1024
