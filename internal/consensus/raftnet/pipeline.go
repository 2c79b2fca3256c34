package raftnet

import (
	"context"
	"time"

	"github.com/hashicorp/raft"
)

// pipeline sends appends to one node without waiting for the responses. It stops at the first
// unsuccessful response, as the response reader in hashicorp/raft does, so it does not need to
// deliver responses for later appends. It also notifies the follower of commits; see notifier.
type pipeline struct {
	t    *Transport
	id   raft.ServerID
	c    *conn            // closed when the pipeline is closed
	sent chan *appendCall // unbuffered, so that at most two appends are in flight
	out  chan raft.AppendFuture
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
	p := &pipeline{t: t, id: id, c: c, sent: make(chan *appendCall), out: make(chan raft.AppendFuture, 1)}
	go p.receive()
	return p, nil
}

// AppendEntries sends one append; see Transport.prepare. It blocks while two appends are in flight.
func (p *pipeline) AppendEntries(
	args *raft.AppendEntriesRequest, resp *raft.AppendEntriesResponse,
) (raft.AppendFuture, error) {
	if err := p.t.prepare(p.id, args); err != nil {
		return nil, err
	}
	k, err := p.c.post(p.t.ctx, methodAppend, args)
	if err != nil {
		return nil, err
	}
	a := &appendCall{call: k, start: time.Now(), args: args, resp: resp}
	select {
	case p.sent <- a:
		return a, nil
	case <-p.c.ctx.Done():
		return nil, context.Cause(p.c.ctx)
	}
}

// Consumer returns a channel that delivers the responses in the order of the appends.
func (p *pipeline) Consumer() <-chan raft.AppendFuture { return p.out }

// Close closes the connection and fails all pending calls.
func (p *pipeline) Close() error {
	p.c.close(errClosed)
	return nil
}

// receive passes the responses to Raft in order. The last response is always a failure, which stops
// the library's response reader. Normally the library's sending goroutine stops the reader, but
// that goroutine may have been terminated when the log store was closed. Without the final failure,
// Raft would then never shut down.
func (p *pipeline) receive() {
	last := &appendCall{args: new(raft.AppendEntriesRequest), resp: new(raft.AppendEntriesResponse)}
	defer func() {
		p.c.close(errClosed)
		select {
		case <-p.out: // make room for the final response (only this goroutine sends on the channel)
		default:
		}
		p.out <- last
	}()
	n := notifier{p: p, timer: time.NewTimer(time.Hour), request: p.t.followers.request(p.id)}
	defer n.timer.Stop()
	for a := n.nextAppend(); a != nil; a = n.nextAppend() {
		a.err = a.read(p.t.ctx, a.resp)
		p.t.replicated(p.id, a.args.Term, lastIndex(a.args), a.start, a.err == nil && a.resp.Success)
		if a.err != nil || !a.resp.Success {
			last = a
			return
		}
		select {
		case p.out <- a:
		case <-p.c.ctx.Done():
			return
		}
		n.acknowledged(a)
	}
}
