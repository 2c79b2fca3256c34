package raftnet

import (
	"context"
	"errors"
	"fmt"
	"io"
	"time"

	"github.com/hashicorp/go-msgpack/v2/codec"
	"github.com/hashicorp/raft"

	"github.com/stavedb/stave/internal/base/knob"
)

// Raft methods. The numbers are part of protocol version 2 and must not change. Requests and
// responses are the hashicorp/raft structs encoded with msgpack, except that methodAppend has the encoding of
// encodeAppend, and methodSnapshotPart has a raw request and an empty response.
const (
	methodAppend          uint8 = 0xF8 + iota // must be the lowest Raft method number
	methodVote                                // vote request
	methodPreVote                             // pre-vote request
	methodTimeoutNow                          // request to start an election
	methodInstallSnapshot                     // snapshot header, which is followed by the parts on the same connection
	methodSnapshotPart                        // snapshot data
)

var handle codec.MsgpackHandle // never modified

func encode(message any) (b []byte, err error) {
	switch m := message.(type) {
	case *raft.AppendEntriesRequest:
		return encodeAppend(m), nil
	case *raft.AppendEntriesResponse:
		return encodeAppendResponse(m), nil
	default:
		err = codec.NewEncoderBytes(&b, &handle).Encode(message)
		return b, err
	}
}

func decode(b []byte, message any) error {
	switch m := message.(type) {
	case *raft.AppendEntriesRequest:
		return decodeAppend(b, m)
	case *raft.AppendEntriesResponse:
		return decodeAppendResponse(b, m)
	default:
		return codec.NewDecoderBytes(b, &handle).Decode(message)
	}
}

// decodeRequest decodes and validates a Raft request.
func decodeRequest(method uint8, b []byte) (command any, err error) {
	switch method {
	case methodAppend:
		command = new(raft.AppendEntriesRequest)
	case methodVote:
		command = new(raft.RequestVoteRequest)
	case methodPreVote:
		command = new(raft.RequestPreVoteRequest)
	case methodTimeoutNow:
		command = new(raft.TimeoutNowRequest)
	case methodInstallSnapshot:
		command = new(raft.InstallSnapshotRequest)
	default:
		return nil, errNoMethod
	}

	if err := decode(b, command); err != nil {
		return nil, err
	}
	return command, validate(command)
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

// snapshotPart is the number of snapshot bytes sent at a time.
var snapshotPart = knob.New("raftnet.snapshotPart", 512<<10, 4<<10)

// snapshotBody is an incoming snapshot that arrives in parts. hashicorp/raft reads it on its main
// goroutine, so a stalled sender must not block the read indefinitely.
type snapshotBody struct {
	conn  *conn
	parts chan []byte
	rest  []byte // unread bytes of the current part
}

// take is the Handler that passes one part of the snapshot to Raft.
func (s *snapshotBody) take(ctx context.Context, _ Peer, part []byte) ([]byte, error) {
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

// Read implements io.Reader.
func (s *snapshotBody) Read(p []byte) (int, error) {
	for len(s.rest) == 0 {
		limit := s.conn.link.Load().stallLimit()
		select {
		case s.rest = <-s.parts:
		case <-s.conn.ctx.Done():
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
