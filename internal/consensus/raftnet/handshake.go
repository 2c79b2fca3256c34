package raftnet

import (
	"fmt"
	"io"
	"strings"

	"github.com/stavedb/stave/internal/msgpack"
)

// Bounds of the sizes in a handshake.
const (
	maxHello   = 4 << 10 // payload of a hello
	maxWelcome = 2 << 20 // payload of a welcome, which may describe a large cluster
	maxString  = 255     // bytes of an id or address
	maxReason  = 1024    // bytes of the sentence of a refusal
)

// Code names the rule by which a handshake was refused.
type Code string

// Frozen: protocol version 1.
const (
	Accepted           Code = ""
	RefusedMalformed   Code = "malformed" // not a handshake
	RefusedVersion     Code = "protocol version"
	RefusedCluster     Code = "cluster id"
	RefusedNode        Code = "node id"      // the caller claims this node's id
	RefusedDirectory   Code = "directory id" // the caller wanted another directory, or Admit refused its own
	RefusedBuild       Code = "build level"  // below the level that the cluster uses
	RefusedNotReady    Code = "not ready"    // this node belongs to no cluster yet
	RefusedOldCopy     Code = "older copy"   // this node's directory was rolled back
	RefusedCertificate Code = "certificate"  // not the certificate of the node that the caller claims to be
)

// Peer is the introduction of a node. Strings are at most 255 bytes.
type Peer struct {
	Node      string // node id
	Directory string // id of its data directory, which votes for the node
	Addr      string // address at which other nodes reach its raft port
	Run       Run    // if a directory has two addresses, the one from the later run is newer
}

// Run identifies one start of a node on a directory. The zero Run stands for none.
type Run struct {
	Number uint32 // counts from 1
	Token  uint32 // random; 0 if the run has not been checked
}

// KnownRuns are the runs of a directory that another node remembers: the last one that it
// was connected to, and the last one that any member has reported.
type KnownRuns [2]Run

// RunChecker lets both sides of a handshake verify that their own directory has all runs that
// the other side remembers. Its methods are called concurrently.
type RunChecker interface {
	// Known returns the runs of another directory.
	Known(directory string) KnownRuns
	// Check returns an error, which fails the handshake, if this directory lacks a run.
	Check(by Peer, known KnownRuns) error
	// Record is called when a peer has passed its check, before any of its messages is handled.
	Record(Peer)
}

type noRuns struct{}

func (noRuns) Known(string) KnownRuns      { return KnownRuns{} }
func (noRuns) Check(Peer, KnownRuns) error { return nil }
func (noRuns) Record(Peer)                 {}

// Hello is the first message of the dialling side.
type Hello struct {
	Cluster string // empty only in an identity question
	From    Peer
	To      string    // ID of the target directory; empty for an identity query
	Build   uint32    // build level of the dialing side
	Known   KnownRuns // of the target directory
}

// Welcome is the answer to a Hello.
type Welcome struct {
	Code    Code
	Reason  string // at most 1,024 bytes; empty if accepted
	Cluster string
	Peer    Peer
	Build   uint32
	Known   KnownRuns // of the dialing side
	// Identity answers an identity question; otherwise it is empty.
	Identity []byte
}

// The fields of each record, for both directions. Frozen: protocol version 1.

func (p *Peer) fields(c *msgpack.Codec) {
	c.Record(4)
	text(c, &p.Node, maxString)
	text(c, &p.Directory, maxString)
	text(c, &p.Addr, maxString)
	p.Run.fields(c)
}

func (r *Run) fields(c *msgpack.Codec) {
	c.Record(2)
	c.Uint32(&r.Number)
	c.Uint32(&r.Token)
}

func (k *KnownRuns) fields(c *msgpack.Codec) {
	c.Record(2)
	k[0].fields(c)
	k[1].fields(c)
}

func (h *Hello) fields(c *msgpack.Codec) {
	c.Record(5)
	text(c, &h.Cluster, maxString)
	h.From.fields(c)
	text(c, &h.To, maxString)
	c.Uint32(&h.Build)
	h.Known.fields(c)
}

func (w *Welcome) fields(c *msgpack.Codec) {
	c.Record(7)
	text(c, &w.Code, maxString)
	text(c, &w.Reason, maxReason)
	text(c, &w.Cluster, maxString)
	w.Peer.fields(c)
	c.Uint32(&w.Build)
	w.Known.fields(c)
	c.Blob(&w.Identity)
}

// text is a string of at most limit bytes.
func text[T ~string](c *msgpack.Codec, s *T, limit int) {
	if msgpack.Str(c, s); len(*s) > limit {
		c.Fail(fmt.Errorf("string of %d bytes, limit %d: %w", len(*s), limit, errTooLarge))
	}
}

// encodeHandshake returns a frame with one record.
func encodeHandshake(typ frameType, fields func(*msgpack.Codec)) ([]byte, error) {
	c := msgpack.NewEncoder(nil)
	fields(c)
	if err := c.Finish(); err != nil {
		return nil, fmt.Errorf("encode handshake: %w", err)
	}
	f := frame{typ: typ, payload: c.Bytes()}
	return append(appendFrameHead(nil, &f), f.payload...), nil
}

// readHandshake reads a frame with one record. It returns a *RefusedError for any
// other frame.
func readHandshake(r io.Reader, typ frameType, limit int, fields func(*msgpack.Codec)) error {
	f, err := readFrame(r, limit)
	if err != nil {
		return fmt.Errorf("read handshake: %w", err)
	}
	if f.typ != typ {
		return refused("", RefusedMalformed, "frame of type %d, want %d", f.typ, typ)
	}
	c := msgpack.NewDecoder(f.payload)
	fields(c)
	if err := c.Finish(); err != nil {
		return refused("", RefusedMalformed, "%v", err)
	}
	return nil
}

// reasonOf returns an error's text as valid UTF-8 within maxReason.
func reasonOf(text string) string {
	return strings.ToValidUTF8(text[:min(len(text), maxReason-2)], "?")
}
