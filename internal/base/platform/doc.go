// Package platform contains the operating system services that Go does not provide, or not portably:
// file locks, atomic file replacement, resource limits and usage, and an interruptible sleep. On systems other
// than Linux and macOS, a node cannot lock its directory and therefore does not start, but every package
// compiles and clients work.
package platform

// defaultFileLimit is the result of FileLimit if the limit is unknown.
const defaultFileLimit = 1024
