package raftnet

import (
	"context"
	"errors"
	"fmt"
	"io"
	"time"

	"github.com/hashicorp/go-msgpack/v2/codec"
	"github.com/hashicorp/raft"
)

// Methods of raft. Frozen: protocol version 1. Requests and responses are raft's own
// records in msgpack; the response to a snapshotPart is empty.
const (
	methodAppend          uint8 = 0xF8 + iota // must be the first
	methodVote                                // request for a vote
	methodPreVote                             // request for a pre-vote
	methodTimeoutNow                          // call to start an election
	methodInstallSnapshot                     // head of a snapshot; its parts follow on the same connection
	methodSnapshotPart                        // bytes of a snapshot
)

var handle codec.MsgpackHandle // never changed

// post sends a message of raft.
func (c *conn) post(ctx context.Context, method uint8, args any) (call, error) {
	var b []byte
	if err := codec.NewEncoderBytes(&b, &handle).Encode(args); err != nil {
		return call{}, err
	}
	return c.send(ctx, method, b), nil
}

// read waits for the answer to a message of raft.
func (k call) read(ctx context.Context, resp any) error {
	b, err := k.wait(ctx)
	if err != nil {
		return err
	}
	return codec.NewDecoderBytes(b, &handle).Decode(resp)
}

// ask sends a message and waits for the response as long as the connection makes progress. It also
// waits for a slow disk at the other node: sending the message again would not help.
func (t *Transport) ask(ctx context.Context, id raft.ServerID, l lane, method uint8, args, resp any) error {
	c, err := t.connect(ctx, id, l)
	if err != nil {
		return err
	}
	k, err := c.post(ctx, method, args)
	if err != nil {
		return err
	}
	return k.read(ctx, resp)
}

// connect returns a connection for raft's messages, unless they are blocked.
func (t *Transport) connect(ctx context.Context, id raft.ServerID, l lane) (c *conn, err error) {
	if !t.blocked.Load() {
		c, err = t.cfg.Mux.connect(ctx, string(id), l)
	}
	if t.blocked.Load() { // BlockOutbound may have run before it could close this connection
		return nil, errBlocked
	}
	return c, err
}

// receive passes a message from a connection to the dispatcher. Messages keep the order in which
// they were sent. The returned function waits for raft's answer.
func (t *Transport) receive(ctx context.Context, c *conn, method uint8, req []byte) func() ([]byte, error) {
	if t.cfg.Trusts != nil && !t.cfg.Trusts(c.peer) {
		return func() ([]byte, error) { return nil, fmt.Errorf("node %s is not a member here", c.peer.Node) }
	}
	answer := make(chan raft.RPCResponse, 1)
	m := &message{rpc: raft.RPC{RespChan: answer}, from: c.peer.Directory, gone: ctx.Done()}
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
	err := codec.NewDecoderBytes(req, &handle).Decode(m.rpc.Command)
	if err == nil {
		err = validate(m.rpc.Command)
	}
	if err != nil {
		return func() ([]byte, error) { return nil, fmt.Errorf("message of raft: %w", err) }
	}
	if h := m.heartbeat(); h != nil {
		t.lastHeartbeat.Store(&receivedHeartbeat{from: m.from, at: time.Now(), req: *h})
	}
	if is, ok := m.rpc.Command.(*raft.InstallSnapshotRequest); ok {
		c.snapshot = &snapshotBody{c: c, parts: make(chan []byte), gone: ctx.Done()}
		m.rpc.Reader = io.LimitReader(c.snapshot, is.Size)
	}
	select {
	case t.received <- m:
	case <-t.ctx.Done():
	}
	return func() ([]byte, error) {
		select {
		case a := <-answer:
			if a.Error != nil {
				return nil, a.Error
			}
			if r, ok := a.Response.(*raft.RequestPreVoteResponse); ok && r.Granted {
				t.grantingPreVote(r.Term)
			}
			var b []byte
			err := codec.NewEncoderBytes(&b, &handle).Encode(a.Response)
			return b, err
		case <-ctx.Done():
			return nil, context.Cause(ctx)
		case <-t.ctx.Done():
			return nil, errClosed
		}
	}
}

// snapshotPart is how many bytes of a snapshot are sent at a time.
const snapshotPart = 512 << 10

// snapshotBody is a snapshot that arrives part by part. Raft reads it on its main goroutine,
// which a silent sender must not block.
type snapshotBody struct {
	c     *conn
	parts chan []byte
	rest  []byte          // of the part that is being read
	gone  <-chan struct{} // closed when the sender has given up
}

// take returns a function that passes a part to raft.
func (s *snapshotBody) take(ctx context.Context, part []byte) func() ([]byte, error) {
	return func() ([]byte, error) {
		if s == nil {
			return nil, fmt.Errorf("part without a snapshot: %w", errMalformed)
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
		limit := s.c.link.Load().stallLimit()
		select {
		case s.rest = <-s.parts:
		case <-s.gone:
			return 0, io.ErrUnexpectedEOF
		case <-time.After(limit):
			if !s.c.transfer.within(limit) { // the sender responds to pings, but its disk may hang
				return 0, errStalled
			}
		}
	}
	k := copy(p, s.rest)
	s.rest = s.rest[k:]
	return k, nil
}

// sendSnapshot sends a snapshot over its own connection. It stops when the answer arrives,
// which may be before the end of the snapshot.
func (t *Transport) sendSnapshot(id raft.ServerID, args *raft.InstallSnapshotRequest, resp *raft.InstallSnapshotResponse, data io.Reader) error {
	c, err := t.connect(t.ctx, id, laneSnapshot)
	if err != nil {
		return err
	}
	defer c.close(errClosed)
	install, err := c.post(t.ctx, methodInstallSnapshot, args)
	if err != nil {
		return err
	}
	ctx, answered := context.WithCancel(t.ctx)
	done := make(chan error, 1)
	go func() {
		done <- install.read(t.ctx, resp)
		answered()
	}()
	for part := make([]byte, snapshotPart); ; {
		k, end := io.ReadFull(data, part)
		if end != nil && !errors.Is(end, io.EOF) && !errors.Is(end, io.ErrUnexpectedEOF) {
			c.close(fmt.Errorf("read snapshot: %w", end))
		}
		if _, err := c.send(ctx, methodSnapshotPart, part[:k]).wait(ctx); err != nil || end != nil {
			return <-done
		}
	}
}
