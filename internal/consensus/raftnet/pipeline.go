package raftnet

import (
	"context"
	"time"

	"github.com/hashicorp/raft"
)

// pipeline sends appends to one node without waiting for the answers. It ends at the first
// answer that is not a success, as raft's reader of answers does: later appends need no
// answer. It also notifies the follower of commits, see notifyCommit.
type pipeline struct {
	t    *Transport
	id   raft.ServerID
	c    *conn            // closed with the pipeline
	sent chan *appendCall // one append waits for its answer in receive, and the next one here
	out  chan raft.AppendFuture
}

// appendCall is an append that was sent. It implements raft.AppendFuture.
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

// AppendEntriesPipeline returns a pipeline that sends consecutive appends without waiting
// for answers.
func (t *Transport) AppendEntriesPipeline(id raft.ServerID, _ raft.ServerAddress) (raft.AppendPipeline, error) {
	c, err := t.connect(t.ctx, id, laneAppends)
	if err != nil {
		return nil, err
	}
	p := &pipeline{t: t, id: id, c: c, sent: make(chan *appendCall), out: make(chan raft.AppendFuture, 1)}
	go p.receive()
	return p, nil
}

// AppendEntries sends one append, see Transport.prepare. It waits while two appends are
// under way.
func (p *pipeline) AppendEntries(args *raft.AppendEntriesRequest, resp *raft.AppendEntriesResponse) (raft.AppendFuture, error) {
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

// Consumer returns the answers in the order of the appends.
func (p *pipeline) Consumer() <-chan raft.AppendFuture { return p.out }

// Close closes the connection and ends all waiting calls.
func (p *pipeline) Close() error {
	p.c.close(errClosed)
	return nil
}

// receive passes the answers to raft in order. The last one is never a success, which ends
// raft's reader. Raft's sender does not end the reader if the closed log has ended the
// sender itself, and then raft could not be shut down.
func (p *pipeline) receive() {
	last := &appendCall{args: new(raft.AppendEntriesRequest), resp: new(raft.AppendEntriesResponse)}
	defer func() {
		p.c.close(errClosed)
		select {
		case <-p.out: // makes room for last; only this goroutine sends
		default:
		}
		p.out <- last
	}()
	var behind raft.AppendEntriesRequest // an empty append that follows the latest answer
	wait := notifyAfter
	timer := time.NewTimer(time.Hour)
	defer timer.Stop()
	for {
		select {
		case a := <-p.sent:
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
			behind, wait = follow(a.args), notifyAfter
			timer.Reset(wait)
		case <-timer.C:
			if p.notifyCommit(&behind) {
				wait *= 2
				timer.Reset(wait)
			}
		case <-p.c.ctx.Done():
			return
		}
	}
}

// notifyAfter is how long after an answer a follower is notified that entries are committed,
// if no append has done so by then. While no new entry is committed, the time to the next
// check doubles.
const notifyAfter = time.Millisecond

// follow returns an empty append that follows append a, with the same LeaderCommitIndex.
func follow(a *raft.AppendEntriesRequest) raft.AppendEntriesRequest {
	e := *a
	if n := len(a.Entries); n > 0 {
		e.PrevLogEntry, e.PrevLogTerm = a.Entries[n-1].Index, a.Entries[n-1].Term
	}
	e.Entries = nil
	return e
}

// notifyCommit sends the append that follows the latest answer, as raft itself does each
// CommitTimeout, if the commit index has grown since then. It reports whether to check
// again.
//
// Watches and reads after a write at a follower wait for this message.
func (p *pipeline) notifyCommit(behind *raft.AppendEntriesRequest) (again bool) {
	if commit := min(p.t.committed(behind.Term), behind.PrevLogEntry); commit > behind.LeaderCommitIndex {
		behind.LeaderCommitIndex = commit
		if p.t.ask(p.t.ctx, p.id, laneAppends, methodAppend, behind, new(raft.AppendEntriesResponse)) != nil {
			return false // the next append fails, too
		}
	}
	return behind.LeaderCommitIndex < behind.PrevLogEntry
}
