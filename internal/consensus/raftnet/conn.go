package raftnet

import (
	"bufio"
	"context"
	"fmt"
	"net"
	"runtime"
	"slices"
	"sync"
	"sync/atomic"
	"time"
)

// lane separates the connections with one directory: a message on one of them does not wait
// for large or slow messages on another.
type lane uint8

const (
	laneIdentity lane = iota // an identity question
	laneCalls                // requests of Mux.Call
	laneRaft                 // votes and heartbeats; this lane and all after it are for raft
	laneAppends              // entries
	laneSnapshot             // one snapshot
)

// conn is a connection with another node, from before its handshake to its end. The side
// that dialled sends requests, the other side responds to them in any order. Both sides send
// a ping each second, so that a silent network can be distinguished from a slow handler.
type conn struct {
	m        *Mux
	lane     lane // of the side that dialled
	accepted bool // the other side dialled
	// peer is the other node. On the side that dialled it has only the directory; on an
	// accepted connection it is set after the handshake. Written under Mux.mu.
	peer Peer

	ctx    context.Context // ends with the connection; its cause says why
	cancel context.CancelCauseFunc
	ready  chan struct{} // closed after the handshake
	raw    atomic.Pointer[net.Conn]
	wire   wire
	stream net.Conn      // TLS over the wire, or the wire itself
	r      *bufio.Reader // of the stream
	nodes  []string      // the ids in the other side's certificate; nil without TLS

	started  time.Time
	link     atomic.Pointer[link] // empty until the directory is known
	progress timestamp            // see watch
	transfer timestamp            // see transferring

	held     atomic.Int64  // bytes held by requests and responses, see maxHeld
	snapshot *snapshotBody // the snapshot that arrives here; only the reader uses it

	wake chan struct{} // wakes the writer when the queue has frames
	mu   struct {
		sync.Mutex
		queue   []frame               // frames in it have not been sent; frames that the writer has taken may have been
		waiting map[uint64]chan frame // by the id of the request
		last    uint64                // the last id given to a request
	}
}

// close ends the connection; only the first reason counts. After it has returned, nothing
// more is sent.
func (c *conn) close(why error) {
	c.cancel(why)
	if raw := c.raw.Load(); raw != nil {
		_ = (*raw).Close() // not the TLS connection, which would first send a closing message
	}
}

// secure sets the network connection and does the TLS handshake on it, if this node has
// certificates. No frame is sent before.
func (c *conn) secure(raw net.Conn) (err error) {
	c.raw.Store(&raw)
	if c.ctx.Err() != nil { // close was called before it could close raw
		_ = raw.Close()
	}
	c.wire.Conn, c.stream = raw, &c.wire
	if creds := c.m.cfg.TLS; creds != nil {
		shake := creds.DialPeer
		if c.accepted {
			shake = creds.AcceptPeer
		}
		if c.stream, c.nodes, err = shake(c.ctx, c.stream); err != nil {
			return fmt.Errorf("TLS: %w", err)
		}
	}
	c.r = bufio.NewReaderSize(c.stream, 64<<10)
	return nil
}

// validateNode refuses a node id that is not in the other side's certificate.
func (c *conn) validateNode(p Peer) *RefusedError {
	if c.nodes == nil || slices.Contains(c.nodes, p.Node) {
		return nil
	}
	return refused(p.Node, RefusedCertificate, "node %q shows a certificate of %q", p.Node, c.nodes)
}

// carry reads and writes frames until the connection ends, and returns the reason.
func (c *conn) carry() error {
	c.m.wg.Go(func() { c.close(c.write()) })
	c.progress.touch()
	c.ping()
	c.wire.onProgress = func() {
		c.reply(frame{typ: frameProgress})
		c.transferring()
	}
	close(c.ready)
	for first, l := true, c.link.Load(); ; first = false {
		c.wire.partial = false
		f, err := readFrame(c.r, maxMessage)
		if err != nil {
			return err
		}
		if first && c.accepted { // the other side has checked the runs in the welcome
			c.m.cfg.Runs.Record(c.peer)
		}
		if f.typ != framePing { // pings also arrive over a link that is cut in the other direction
			c.progress.touch()
		}
		switch {
		case f.typ == framePing:
			c.reply(frame{typ: framePong, id: f.id})
		case f.typ == framePong:
			c.measure(c.started.Add(time.Duration(f.id)))
		case f.typ == frameProgress:
			c.transferring()
		case f.typ == frameRequest && c.accepted:
			c.serve(f)
		case (f.typ == frameResponse || f.typ == frameError) && !c.accepted:
			if f.typ == frameResponse && c.lane >= laneRaft {
				l.contact.touch()
			}
			c.mu.Lock()
			answer := c.mu.waiting[f.id]
			delete(c.mu.waiting, f.id)
			c.mu.Unlock()
			if answer != nil { // else the caller no longer waits
				answer <- f
			}
		default:
			return fmt.Errorf("frame of type %d from this side: %w", f.typ, errMalformed)
		}
	}
}

func (c *conn) ping() { c.queue(frame{typ: framePing, id: uint64(time.Since(c.started))}, nil) }

// reply queues a frame without a payload. It counts toward maxHeld, because the other side may
// not be reading.
func (c *conn) reply(f frame) {
	f.held = requestCost
	if c.held.Add(f.held) > 2*maxHeld {
		c.close(errTooLarge)
	}
	c.queue(f, nil)
}

// write sends the frames in the queue. It flushes when the queue is empty, so that a single
// frame is sent at once and frames of many callers are sent together.
func (c *conn) write() error {
	w := bufio.NewWriterSize(c.stream, 64<<10)
	pings := time.NewTicker(pingInterval)
	defer pings.Stop()
	var head [frameHead]byte
	var frames []frame
	for {
		select {
		case <-c.wake:
		case <-pings.C:
			c.ping()
		case <-c.ctx.Done():
			return nil
		}
		for {
			c.mu.Lock()
			frames, c.mu.queue = c.mu.queue, frames[:0]
			c.mu.Unlock()
			if len(frames) == 0 {
				break
			}
			for i := range frames {
				_, _ = w.Write(appendFrameHead(head[:0], &frames[i])) // Flush returns its error
				_, _ = w.Write(frames[i].payload)
				c.held.Add(-frames[i].held)
			}
			clear(frames)
			runtime.Gosched() // lets other callers add their frames first
		}
		if err := w.Flush(); err != nil {
			return err
		}
	}
}

// queue adds a frame to the queue of the writer. A request gets its id, and its response
// goes to answer.
func (c *conn) queue(f frame, answer chan frame) (id uint64) {
	c.mu.Lock()
	if answer != nil {
		c.mu.last++
		f.id = c.mu.last
		c.mu.waiting[f.id] = answer
	}
	c.mu.queue = append(c.mu.queue, f)
	c.mu.Unlock()
	select {
	case c.wake <- struct{}{}:
	default:
	}
	return f.id
}

// call is a request that is under way.
type call struct {
	c      *conn
	id     uint64
	answer chan frame // gets one response, if any
}

// send queues a request. The frame carries the deadline of ctx.
func (c *conn) send(ctx context.Context, method uint8, req []byte) call {
	f := frame{typ: frameRequest, method: method, payload: req}
	if d, ok := ctx.Deadline(); ok {
		f.budget = min(max(time.Until(d), time.Microsecond), maxBudget)
	}
	answer := make(chan frame, 1)
	return call{c: c, id: c.queue(f, answer), answer: answer}
}

// wait returns the response.
func (k call) wait(ctx context.Context) ([]byte, error) {
	select {
	case f := <-k.answer:
		if f.typ == frameError {
			return nil, &remoteError{k.c.peer.Directory, string(f.payload)}
		}
		return f.payload, nil
	case <-ctx.Done():
	case <-k.c.ctx.Done():
		ctx = k.c.ctx
	}
	k.c.mu.Lock()
	defer k.c.mu.Unlock()
	delete(k.c.mu.waiting, k.id)
	queued := len(k.c.mu.queue)
	k.c.mu.queue = slices.DeleteFunc(k.c.mu.queue, func(f frame) bool { return f.typ == frameRequest && f.id == k.id })
	return nil, &PeerError{Directory: k.c.peer.Directory, MaybeSent: len(k.c.mu.queue) == queued, Err: context.Cause(ctx)}
}
