// Package raftnet connects hashicorp/raft to the network. It provides the port on which nodes
// verify each other, RPCs between nodes, and a Raft transport with workarounds for bugs in the
// library.
//
//	Raft and its owner   the owner
//	  |                    |
//	Transport              |        pipeline, dispatcher and responder; Raft messages are ordinary requests
//	  |                    |
//	Mux.connect         Mux.Call, Mux.QueryIdentity
//	  +---------+----------+
//	          conn                  handshake, frames, requests and responses
//	            |
//	          wire                  reports the progress of incomplete frames
//	            |
//	         Network                TCP or in-memory
//
// All traffic shares one port, so a network fault affects all of it equally: a leader that can
// still send term probes can also still replicate. There are several connections to each node, so
// that heartbeats do not wait behind log entries; see connKind.
//
// A connection is addressed to a data directory rather than to a node ID or a network address,
// because it is the directory that votes and acknowledges entries. The dialing side specifies the
// directory that it wants, and notifies the Resolver if an address reaches a different one.
//
// # Frames
//
//	magic:3 version:1 length:4 sum:4 type:1 method:1 id:8 budget:8 | payload of length bytes
//
// Integers are big-endian. The sum is a CRC-32C of the rest of the frame.
//
// The dialing side starts by sending a Hello. The accepting side responds to every readable Hello
// with a Welcome, and closes the connection if the Welcome is a rejection. Each side validates the
// other within five seconds. A Hello without a target directory is an identity query: the Welcome
// contains the accepting node's identity, and the connection is then closed. Neither side of an
// identity query needs to belong to a cluster.
//
// After the handshake, the dialing side sends requests. A request has a method, an ID, and a
// budget, which is the caller's remaining time in microseconds. The response or error carries the
// request's ID, and responses can arrive in any order, except that Raft responds to appends in order.
// Each side sends a ping every second, and sends progress frames while it is receiving a large frame. A
// connection that makes no progress is closed; see stallAfter. A caller that gives up before its deadline
// sends a cancel frame.
//
// Hello and Welcome payloads are the structs, encoded by internal/base/codec. For the
// payloads of Raft messages, see methodAppend.
//
// # Workarounds in Transport
//
// docs/internals/consensus.md lists the library's bugs and the test for each. The workarounds are documented
// where they are implemented:
//
//   - before Raft receives a message: validateAppend, skipSnapshot, dispatcher
//   - before a Raft message is sent: Transport.prepare, Transport.heartbeat, reachability, pipeline
//   - at the owner's request: BlockOutbound, SetCandidacy, Campaign, StartElection
//
// Every message goes through Raft's main goroutine, including heartbeats, which the library would
// otherwise handle unsafely on another goroutine (https://github.com/hashicorp/raft/issues/695). A
// heartbeat may therefore be stuck behind a slow disk or a snapshot, so the dispatcher responds to
// heartbeats while Raft is busy.
package raftnet
