package raftnet

import (
	"context"
	"errors"
	"fmt"
	"io"
	"sync"
	"time"

	"github.com/hashicorp/go-msgpack/v2/codec"
	"github.com/hashicorp/raft"

	"github.com/stavedb/stave/internal/base/knob"
)

// Raft methods. The numbers are part of protocol version 1 and must not change. Requests and
// responses are the hashicorp/raft structs encoded with msgpack, except that methodSnapshotPart has
// a raw request and an empty response.
const (
	methodAppend          uint8 = 0xF8 + iota // must be the lowest Raft method number
	methodVote                                // vote request
	methodPreVote                             // pre-vote request
	methodTimeoutNow                          // request to start an election
	methodInstallSnapshot                     // snapshot header, which is followed by the parts on the same connection
	methodSnapshotPart                        // snapshot data
)

var handle codec.MsgpackHandle // never modified

// Encoders and decoders are pooled, because creating one costs more than a small message does.
var (
	encoders = sync.Pool{New: func() any { return codec.NewEncoderBytes(new([]byte), &handle) }}
	decoders = sync.Pool{New: func() any { return codec.NewDecoderBytes(nil, &handle) }}
)

func encode(message any) ([]byte, error) {
	const overhead = 256 // of a message and of each entry
	size := overhead
	if a, ok := message.(*raft.AppendEntriesRequest); ok {
		for _, e := range a.Entries {
			if e != nil {
				size += overhead + len(e.Data) + len(e.Extensions)
			}
		}
	}

	b := make([]byte, 0, size)
	enc := encoders.Get().(*codec.Encoder) // the only type in the pool
	defer encoders.Put(enc)

	enc.ResetBytes(&b)
	err := enc.Encode(message)
	return b, err
}

func decode(b []byte, message any) error {
	if len(b) == 0 { // the decoder would keep its previous input
		return io.ErrUnexpectedEOF
	}
	dec := decoders.Get().(*codec.Decoder) // the only type in the pool
	dec.ResetBytes(b)
	if err := dec.Decode(message); err != nil {
		return err
	}

	decoders.Put(dec)
	return nil
}

// decodeRequest decodes a Raft request into command, and validates it.
func decodeRequest(b []byte, command any) error {
	if err := decode(b, command); err != nil {
		return err
	}
	return validate(command)
}

// post sends a Raft message without waiting for the response.
func (c *conn) post(ctx context.Context, method uint8, args any) (call, error) {
	b, err := encode(args)
	if err != nil {
		return call{}, err
	}
	return c.send(ctx, method, b), nil
}

// read waits for the response to a Raft message and decodes it into resp.
func (k call) read(ctx context.Context, resp any) error {
	b, err := k.wait(ctx)
	if err != nil {
		return err
	}
	return decode(b, resp)
}

// roundTrip sends a message and waits for the response. It has no timeout as long as the connection
// makes progress. It keeps waiting even if the peer's disk is slow, because resending the message
// would not help.
func (t *Transport) roundTrip(
	ctx context.Context, id raft.ServerID, kind connKind, method uint8, args, resp any,
) error {
	c, err := t.connect(ctx, id, kind)
	if err != nil {
		return err
	}
	k, err := c.post(ctx, method, args)
	if err != nil {
		return err
	}
	return k.read(ctx, resp)
}

// connect returns a connection for Raft messages, or errBlocked if outbound messages are blocked.
func (t *Transport) connect(ctx context.Context, id raft.ServerID, kind connKind) (c *conn, err error) {
	if !t.blocked.Load() {
		c, err = t.cfg.Mux.connect(ctx, string(id), kind)
	}
	if t.blocked.Load() { // BlockOutbound may have run before this connection existed
		return nil, errBlocked
	}
	return c, err
}

// receive passes a message from a connection to the dispatcher, preserving the order in which
// messages were sent. The returned function waits for Raft's response.
func (t *Transport) receive(ctx context.Context, c *conn, method uint8, req []byte) func() ([]byte, error) {
	if t.cfg.Trusts != nil && !t.cfg.Trusts(c.peer) {
		return func() ([]byte, error) { return nil, fmt.Errorf("node %s is not a member of this cluster", c.peer.Node) }
	}

	response := make(chan raft.RPCResponse, 1)
	m := &message{rpc: raft.RPC{RespChan: response}, from: c.peer.Directory, gone: ctx.Done()}
	switch method {
	case methodAppend:
		m.rpc.Command = new(raft.AppendEntriesRequest)
	case methodVote:
		m.rpc.Command = new(raft.RequestVoteRequest)
	case methodPreVote:
		m.rpc.Command = new(raft.RequestPreVoteRequest)
	case methodTimeoutNow:
		m.rpc.Command = new(raft.TimeoutNowRequest)
	case methodInstallSnapshot:
		m.rpc.Command = new(raft.InstallSnapshotRequest)
	case methodSnapshotPart:
		return c.snapshot.take(ctx, req)
	}

	if err := decodeRequest(req, m.rpc.Command); err != nil {
		return func() ([]byte, error) { return nil, fmt.Errorf("invalid Raft message: %w", err) }
	}
	if h := m.heartbeat(); h != nil {
		t.lastHeartbeat.Store(&receivedHeartbeat{from: m.from, at: time.Now(), req: *h})
	}

	if is, ok := m.rpc.Command.(*raft.InstallSnapshotRequest); ok {
		c.snapshot = &snapshotBody{conn: c, parts: make(chan []byte), gone: ctx.Done()}
		m.rpc.Reader = io.LimitReader(c.snapshot, is.Size)
		m.transfer = c
	}

	acknowledges := acknowledgedBy(m.rpc.Command) // the dispatcher may rewrite the message
	select {
	case t.received <- m:
	case <-t.ctx.Done():
	}

	return func() ([]byte, error) {
		select {
		case a := <-response:
			if a.Error != nil {
				return nil, a.Error
			}
			if err := t.awaitSynced(ctx, acknowledges); err != nil {
				return nil, err
			}
			if r, ok := a.Response.(*raft.RequestPreVoteResponse); ok && r.Granted {
				t.beforeGrantingPreVote(r.Term)
			}
			return encode(a.Response)
		case <-ctx.Done():
			return nil, context.Cause(ctx)
		case <-t.ctx.Done():
			return nil, errClosed
		}
	}
}

// acknowledgedBy returns the last log index that a successful response to a request acknowledges.
func acknowledgedBy(request any) uint64 {
	switch r := request.(type) {
	case *raft.AppendEntriesRequest:
		return lastIndex(r)
	case *raft.InstallSnapshotRequest: // the log may stand in for the snapshot; see Owner.Covers
		return r.LastLogIndex
	}
	return 0
}

// awaitSynced delays a response until the log is on disk up to the given index. Raft responds as soon
// as the log store has accepted the entries. The store writes entries, terms and votes in order, so
// the delayed response is the same as one that was sent after the sync and delayed by the network.
func (t *Transport) awaitSynced(ctx context.Context, index uint64) error {
	synced := t.cfg.Owner.Unsynced(index)
	if synced == nil {
		return nil
	}
	select {
	case <-synced:
		return nil
	case <-ctx.Done():
		return context.Cause(ctx)
	case <-t.ctx.Done():
		return errClosed
	}
}

// snapshotPart is the number of snapshot bytes sent at a time.
var snapshotPart = knob.New("raftnet.snapshotPart", 512<<10, 4<<10)

// snapshotBody is an incoming snapshot that arrives in parts. hashicorp/raft reads it on its main
// goroutine, so a stalled sender must not block the read indefinitely.
type snapshotBody struct {
	conn  *conn
	parts chan []byte
	rest  []byte          // unread bytes of the current part
	gone  <-chan struct{} // closed when the sender stops waiting
}

// take returns a function that passes one part of the snapshot to Raft.
func (s *snapshotBody) take(ctx context.Context, part []byte) func() ([]byte, error) {
	return func() ([]byte, error) {
		if s == nil {
			return nil, fmt.Errorf("snapshot part without a snapshot header: %w", errMalformed)
		}
		select {
		case s.parts <- part:
			return nil, nil
		case <-ctx.Done():
			return nil, context.Cause(ctx)
		}
	}
}

// Read implements io.Reader.
func (s *snapshotBody) Read(p []byte) (int, error) {
	for len(s.rest) == 0 {
		limit := s.conn.link.Load().stallLimit()
		select {
		case s.rest = <-s.parts:
		case <-s.gone:
			return 0, io.ErrUnexpectedEOF
		case <-time.After(limit):
			if !s.conn.transfer.isWithin(limit) { // the sender responds to pings, but its disk may be hung
				return 0, errStalled
			}
		}
	}

	k := copy(p, s.rest)
	s.rest = s.rest[k:]
	return k, nil
}

// sendSnapshot sends a snapshot over a dedicated connection. It stops as soon as the response
// arrives, which may be before the whole snapshot has been sent.
func (t *Transport) sendSnapshot(
	id raft.ServerID, args *raft.InstallSnapshotRequest, resp *raft.InstallSnapshotResponse, data io.Reader,
) error {
	c, err := t.connect(t.ctx, id, connSnapshot)
	if err != nil {
		return err
	}
	defer c.close(errClosed)

	install, err := c.post(t.ctx, methodInstallSnapshot, args)
	if err != nil {
		return err
	}

	ctx, responded := context.WithCancel(t.ctx)
	done := make(chan error, 1)
	go func() {
		done <- install.read(t.ctx, resp)
		responded()
	}()

	part := make([]byte, snapshotPart.Get())
	for {
		n, readErr := io.ReadFull(data, part)
		atEnd := errors.Is(readErr, io.EOF) || errors.Is(readErr, io.ErrUnexpectedEOF)
		if readErr != nil && !atEnd {
			c.close(fmt.Errorf("read snapshot: %w", readErr))
		}

		pending := c.send(ctx, methodSnapshotPart, part[:n])
		_, sendErr := pending.wait(ctx)
		if sendErr != nil || readErr != nil {
			return <-done
		}
	}
}
