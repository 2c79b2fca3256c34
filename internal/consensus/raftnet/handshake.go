package raftnet

import (
	"context"
	"fmt"
	"io"
	"slices"
	"strings"

	"github.com/stavedb/stave/internal/base/codec"
)

// Size limits for the handshake, in bytes.
const (
	maxHello   = 4 << 10 // Hello payload
	maxWelcome = 2 << 20 // Welcome payload, which may describe a large cluster
	maxReason  = 1024    // the reason for a rejection
)

// Code identifies the reason why a handshake was rejected.
type Code string

// These values are part of protocol version 2 and must not change.
const (
	Accepted            Code = ""
	RejectedMalformed   Code = "malformed" // not a handshake
	RejectedVersion     Code = "protocol version"
	RejectedCluster     Code = "cluster id"
	RejectedNode        Code = "node id"      // the caller claims this node's ID
	RejectedDirectory   Code = "directory id" // the caller expected a different directory, or Admit rejected it
	RejectedBuild       Code = "build level"  // the build does not support the cluster's feature level
	RejectedNotReady    Code = "not ready"    // this node does not belong to a cluster yet
	RejectedOldCopy     Code = "older copy"   // this node's directory was rolled back
	RejectedCopy        Code = "copy"         // another process runs the caller's directory
	RejectedUnverified  Code = "unverified"   // the caller does not respond at its address
	RejectedCertificate Code = "certificate"  // the certificate does not match the claimed node ID
)

// Peer is the identity that a node presents in a handshake. Each string is at most 255 bytes.
type Peer struct {
	Node      string `limit:"255"` // node ID
	Directory string `limit:"255"` // data directory ID, which the node uses when it votes
	Addr      string `limit:"255"` // advertised address of the node's Raft port
	Run       Run    // used to select the most recent address of a directory
}

// Run identifies one start of a node with a given directory. The zero value means no run.
type Run struct {
	Number uint32 // starts at 1
	Token  uint32 // a random value, or 0 if the run has not passed the rollback check
}

// PeerHistory is what a node remembers about a peer's directory. A directory that lacks any of it was rolled back.
type PeerHistory struct {
	// Runs contains the latest run that the node has seen over a direct connection, and the latest
	// run that any member has reported.
	Runs [2]Run
	// Stored is a committed log index that the directory had on disk.
	Stored uint64
}

// HasSeen reports whether a run is known to have passed the rollback check.
func (h PeerHistory) HasSeen(run Run) bool { return run.Token != 0 && slices.Contains(h.Runs[:], run) }

// RunChecker detects copied and rolled-back directories. During a handshake, each side uses it to verify
// that its own directory contains everything that the other side remembers. Its methods are called
// concurrently.
type RunChecker interface {
	// Known returns what this node remembers about another directory.
	Known(directory string) PeerHistory
	// Verify returns the reason to reject a caller that may be a copy, or nil. It may query other nodes.
	Verify(ctx context.Context, caller Peer) *RejectedError
	// Check returns an error, which fails the handshake, if this node's directory lacks what a peer
	// remembers. The credible argument reports whether that peer has passed its own check.
	Check(by Peer, known PeerHistory, credible bool) error
	// Record is called once a peer has passed its own rollback check, before any Raft message from that
	// peer is handled. Until then, RecordAddress is called before any other message.
	Record(Peer)
	RecordAddress(Peer)
}

type noRuns struct{}

func (noRuns) Known(string) PeerHistory                    { return PeerHistory{} }
func (noRuns) Verify(context.Context, Peer) *RejectedError { return nil }
func (noRuns) Check(Peer, PeerHistory, bool) error         { return nil }
func (noRuns) RecordAddress(Peer)                          {}
func (noRuns) Record(Peer)                                 {}

// Hello is the first message from the dialing side.
type Hello struct {
	Cluster string `limit:"255"` // empty only in an identity query
	From    Peer
	To      string      `limit:"255"` // ID of the target directory, or empty for an identity query
	Build   uint32      // feature level of the dialing side's build
	Known   PeerHistory // of the target directory
}

// Welcome is the response to a Hello.
type Welcome struct {
	Code    Code   `limit:"255"`
	Reason  string `limit:"1024"` // at most 1,024 bytes, and empty if the Hello was accepted
	Cluster string `limit:"255"`
	Peer    Peer
	Build   uint32
	Known   PeerHistory // of the dialing side
	// Identity is the response to an identity query. It is empty for any other Hello.
	Identity []byte
}

// encodeHandshake returns a frame whose payload is the given Hello or Welcome.
func encodeHandshake(typ frameType, record any) ([]byte, error) {
	payload, err := codec.Marshal(record)
	if err != nil {
		return nil, fmt.Errorf("encode handshake: %w", err)
	}
	f := frame{typ: typ, payload: payload}
	return append(appendFrameHead(nil, &f), f.payload...), nil
}

// readHandshake reads a frame of the given type and decodes its payload as a Hello or Welcome. It
// returns a *RejectedError for any other frame.
func readHandshake(r io.Reader, typ frameType, limit int, record any) error {
	f, err := readFrame(r, limit)
	if err != nil {
		return fmt.Errorf("read handshake: %w", err)
	}
	if f.typ != typ {
		return rejected("", RejectedMalformed, "unexpected frame type %d, want %d", f.typ, typ)
	}
	if err := codec.Unmarshal(f.payload, record); err != nil {
		return rejected("", RejectedMalformed, "%v", err)
	}
	return nil
}

// reasonOf truncates an error message to valid UTF-8 of at most maxReason bytes.
func reasonOf(text string) string {
	return strings.ToValidUTF8(text[:min(len(text), maxReason-2)], "?")
}
