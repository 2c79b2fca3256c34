// Package jute implements ZooKeeper's serialization format. Integers are big-endian. Buffers, strings and
// vectors start with a 32-bit length, which is -1 for null. A frame is a 32-bit length followed by records.
//
// A Decoder reads a frame that is in memory, without copying its buffers. A Reader reads a stream of any
// size, and reports where it is damaged. A Record builds output. None of them is safe for concurrent use.
package jute
