// Package raftnet connects raft to the network. It has the port on which nodes verify each
// other, requests between nodes, and raft's transport with workarounds for faults of the raft
// library.
//
//	raft, its owner      the owner
//	  |                    |
//	Transport              |        dispatcher and pipeline: raft's messages are requests
//	  |                    |
//	Mux.connect         Mux.Call, Mux.AskIdentity
//	  +---------+----------+
//	          conn                  handshake, frames, requests and responses
//	            |
//	          wire                  reports the progress of incomplete frames
//	            |
//	         Network                TCP, or one in memory
//
// All traffic shares the port, so that a network fault affects all of it: a leader that can
// still send term probes can also still replicate. There are several connections with each
// node, see lane, because a heartbeat must not wait for entries.
//
// A connection leads to a data directory, not to a node id or an address, because a directory
// votes and acknowledges entries. The dialling side names the directory it wants, and reports
// an address that leads to another one to the Resolver.
//
// # Frames
//
//	magic:3 version:1 length:4 sum:4 type:1 method:1 id:8 budget:8 | payload of length bytes
//
// Integers are big endian. The sum is a CRC-32C over the frame without itself.
//
// The side that dialled begins with a hello; the other side answers every hello that it can
// read with a welcome, and closes the connection if the welcome is a refusal. Both sides
// validate the other, within five seconds. A hello that names no directory is an identity
// question: the welcome has the identity of the other node, and the connection ends. Neither
// side needs to belong to a cluster.
//
// Then the side that dialled sends requests. A request has a method, an id, and as budget the
// remaining time of the caller, in microseconds. The response or error has the request's id;
// responses come in any order. Each side sends a ping every second, and progress frames while a
// large frame arrives. A connection without progress is closed; see stallAfter.
//
// The payloads of hello and welcome are records of internal/msgpack, see the methods named
// fields; for those of raft see methodAppend.
//
// # Workarounds in Transport
//
// docs/CONSENSUS.md lists the faults of the library with the test for each; the comment at
// each place describes the workaround:
//
//   - before raft gets a message: validateAppend, skipSnapshot, dispatcher
//   - before a raft message is sent: Transport.prepare, Transport.heartbeat, reach, pipeline
//   - on command of the owner: BlockOutbound, SetCandidacy, Campaign, StartElection
//
// Every message goes through raft's main goroutine, heartbeats too, which the library would
// handle on another one. So a heartbeat may have to wait for a slow disk or a snapshot.
// Therefore the dispatcher answers heartbeats while raft is busy.
package raftnet
