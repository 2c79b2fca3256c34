package raftnet

import (
	"context"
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
	sent      chan *appendCall // the appends in flight, except for the one at either end of the channel
	out       chan raft.AppendFuture

	notifier notifier
}

// appendCall is an append that has been sent. It implements raft.AppendFuture.
type appendCall struct {
	call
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
		sent: make(chan *appendCall, maxAppendsInFlight-2), out: make(chan raft.AppendFuture, 1),
		notifier: notifier{transport: t, conn: c},
	}
	p.notifier.timer = time.AfterFunc(notifyAfter, p.notifier.notify)
	t.pipelines.Store(id, p)
	go p.receive()
	return p, nil
}

// AppendEntries sends one append; see Transport.prepare. It blocks while maxAppendsInFlight are in flight.
func (p *pipeline) AppendEntries(
	args *raft.AppendEntriesRequest, resp *raft.AppendEntriesResponse,
) (raft.AppendFuture, error) {
	k, err := p.post(args)
	if err != nil {
		return nil, err
	}
	a := &appendCall{call: k, start: time.Now(), args: args, resp: resp}
	select {
	case p.sent <- a:
		return a, nil
	case <-p.conn.ctx.Done():
		return nil, context.Cause(p.conn.ctx)
	}
}

func (p *pipeline) post(args *raft.AppendEntriesRequest) (call, error) {
	if p.conn.ctx.Err() != nil { // p.sent may still have room
		return call{}, context.Cause(p.conn.ctx)
	}
	p.notifier.mu.Lock()
	defer p.notifier.mu.Unlock()
	// A commit since the library built the append was announced only up to the previous append.
	args.LeaderCommitIndex = max(args.LeaderCommitIndex, p.transport.commitIndex(args.Term))
	if err := p.transport.prepare(p.id, args); err != nil {
		return call{}, err
	}
	p.notifier.recordAppend(args)
	return p.conn.post(p.transport.ctx, methodAppend, args)
}

// Consumer returns a channel that delivers the responses in the order of the appends.
func (p *pipeline) Consumer() <-chan raft.AppendFuture { return p.out }

// Close closes the connection and fails all pending calls.
func (p *pipeline) Close() error {
	p.conn.close(errClosed)
	return nil
}

// receive passes the responses to Raft in order. The last response is always a failure, which stops
// the library's response reader. Normally the library's sending goroutine stops the reader, but
// that goroutine may have been terminated when the log store was closed. Without the final failure,
// Raft would then never shut down.
func (p *pipeline) receive() {
	last := &appendCall{args: new(raft.AppendEntriesRequest), resp: new(raft.AppendEntriesResponse)}
	defer func() {
		p.conn.close(errClosed)
		p.transport.pipelines.CompareAndDelete(p.id, p)
		p.notifier.timer.Stop()
		select {
		case <-p.out: // make room for the final response (only this goroutine sends on the channel)
		default:
		}
		p.out <- last
	}()

	for {
		var a *appendCall
		select {
		case a = <-p.sent:
		case <-p.conn.ctx.Done():
			return
		}

		a.err = a.read(p.transport.ctx, a.resp)
		p.transport.recordReplication(p.id, a.args.Term, lastIndex(a.args), a.start, a.err == nil && a.resp.Success)
		if a.err != nil || !a.resp.Success {
			last = a
			return
		}

		select {
		case p.out <- a:
		case <-p.conn.ctx.Done():
			return
		}
	}
}
