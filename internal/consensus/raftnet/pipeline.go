package raftnet

import (
	"context"
	"fmt"
	"sync"
	"time"

	"github.com/hashicorp/raft"
)

// maxAppendsInFlight limits the appends of one pipeline. It leaves room for the entries that a leader has
// in flight and for the library's empty appends. Appends of the maximum size must stay below maxHeld.
const maxAppendsInFlight = 4

// pipeline sends appends to one node without waiting for the responses. It stops at the first
// unsuccessful response, as the response reader in hashicorp/raft does, so it does not need to
// deliver responses for later appends. It also notifies the follower of commits; see notifier.
type pipeline struct {
	transport *Transport
	id        raft.ServerID
	conn      *conn            // closed when the pipeline is closed
	sent      chan *appendCall // the appends in flight, except for one that is waiting for room

	mu      sync.Mutex // held to send on out, and to use failure
	out     chan raft.AppendFuture
	failure *appendCall // the append that has stopped the pipeline, or nil

	notifier notifier
}

// appendCall is an append that has been sent. It implements raft.AppendFuture.
type appendCall struct {
	id    uint64 // of the request
	start time.Time
	args  *raft.AppendEntriesRequest
	resp  *raft.AppendEntriesResponse
	err   error
}

func (a *appendCall) Error() error                          { return a.err }
func (a *appendCall) Start() time.Time                      { return a.start }
func (a *appendCall) Request() *raft.AppendEntriesRequest   { return a.args }
func (a *appendCall) Response() *raft.AppendEntriesResponse { return a.resp }

// AppendEntriesPipeline returns a pipeline that sends consecutive appends without waiting for
// responses.
func (t *Transport) AppendEntriesPipeline(id raft.ServerID, _ raft.ServerAddress) (raft.AppendPipeline, error) {
	c, err := t.connect(t.ctx, id, connAppends)
	if err != nil {
		return nil, err
	}
	p := &pipeline{
		transport: t, id: id, conn: c,
		sent: make(chan *appendCall, maxAppendsInFlight-1), out: make(chan raft.AppendFuture, 1),
		notifier: notifier{transport: t, conn: c},
	}
	p.notifier.timer = time.AfterFunc(notifyAfter, p.notifier.notify)
	t.pipelines.Store(id, p)
	context.AfterFunc(c.ctx, p.stop)
	return p, nil
}

// AppendEntries sends one append; see Transport.prepare. It blocks while maxAppendsInFlight are in flight.
func (p *pipeline) AppendEntries(
	args *raft.AppendEntriesRequest, resp *raft.AppendEntriesResponse,
) (raft.AppendFuture, error) {
	a := &appendCall{start: time.Now(), args: args, resp: resp}
	if err := p.queue(a); err != nil {
		return nil, err
	}
	p.conn.flush()

	select {
	case p.sent <- a:
		return a, nil
	case <-p.conn.ctx.Done():
		return nil, context.Cause(p.conn.ctx)
	}
}

// queue adds an append to the connection's queue. It does not block.
func (p *pipeline) queue(a *appendCall) error {
	if p.conn.ctx.Err() != nil { // p.sent may still have room
		return context.Cause(p.conn.ctx)
	}

	p.notifier.mu.Lock()
	defer p.notifier.mu.Unlock()

	// A commit since the library built the append was announced only up to the previous append.
	a.args.LeaderCommitIndex = max(a.args.LeaderCommitIndex, p.transport.commitIndex(a.args.Term))
	if err := p.transport.prepare(p.id, a.args); err != nil {
		return err
	}

	p.notifier.recordAppend(a.args)
	a.id = p.conn.queue(frame{typ: frameRequest, method: methodAppend, payload: encodeAppend(a.args)}, p.receive)
	return nil
}

// Consumer returns a channel that delivers the responses in the order of the appends.
func (p *pipeline) Consumer() <-chan raft.AppendFuture { return p.out }

// Close closes the connection and fails all pending calls.
func (p *pipeline) Close() error {
	p.conn.close(errClosed)
	return nil
}

// receive passes the response to the oldest append to Raft. It runs on the connection's reader.
func (p *pipeline) receive(f frame) {
	var a *appendCall
	select {
	case a = <-p.sent:
	case <-p.conn.ctx.Done():
		return
	}

	a.err = p.decodeResponse(f, a)
	acknowledged := a.err == nil && a.resp.Success
	p.recordOutcome(a, acknowledged)

	p.mu.Lock()
	defer p.mu.Unlock()

	if p.conn.ctx.Err() != nil { // nothing may follow the final failure
		return
	}
	if !acknowledged {
		p.failure = a
		p.conn.close(errClosed)
		return
	}

	select {
	case p.out <- a:
	case <-p.conn.ctx.Done():
	}
}

func (p *pipeline) decodeResponse(f frame, a *appendCall) error {
	payload, err := p.conn.resultOf(f)
	if err != nil {
		return err
	}
	if f.id != a.id {
		return fmt.Errorf("response to append %d, expected append %d: %w", f.id, a.id, errMalformed)
	}
	return decodeAppendResponse(payload, a.resp)
}

func (p *pipeline) recordOutcome(a *appendCall, acknowledged bool) {
	p.transport.recordReplication(p.id, a.args.Term, lastIndex(a.args), a.start, acknowledged)
}

// stop is called once the connection is closed. It delivers a final failure, which stops
// the library's response reader. Normally the library's sending goroutine stops the reader, but
// that goroutine may have been terminated when the log store was closed. Without the final failure,
// Raft would then never shut down.
func (p *pipeline) stop() {
	p.transport.pipelines.CompareAndDelete(p.id, p)
	p.notifier.timer.Stop()

	p.mu.Lock()
	defer p.mu.Unlock()

	if p.failure == nil {
		p.failure = p.interrupted()
	}
	select {
	case <-p.out: // make room
	default:
	}
	p.out <- p.failure
}

// interrupted fails the oldest append in flight. If there is none, it returns an empty append that has failed.
func (p *pipeline) interrupted() *appendCall {
	select {
	case a := <-p.sent:
		a.err = context.Cause(p.conn.ctx)
		p.recordOutcome(a, false)
		return a
	default:
		return &appendCall{args: new(raft.AppendEntriesRequest), resp: new(raft.AppendEntriesResponse)}
	}
}
