package raftnode

import (
	"context"
	"sync"
	"time"

	"github.com/stavedb/stave/internal/base/latency"
	"github.com/stavedb/stave/internal/consensus"
)

// maxMergedBytes limits a message that carries the commands of several callers, so that none of them waits
// for a long transfer.
const maxMergedBytes = 256 << 10

// merger lets callers that forward commands at the same time share a message to the leader. It never waits
// for a caller that is not runnable. Queues do not share a message, because the leader may delay one
// queue's commands for seconds.
type merger struct {
	mu   sync.Mutex // also guards the messages, until they are done
	open map[mergeKey]*mergedMessage
}

type mergeKey struct {
	queueKey
	term uint64
}

type mergedMessage struct {
	commands [][]byte
	bytes    int
	waiting  int       // callers; the last one that gives up cancels the message
	deadline time.Time // the latest of the callers' deadlines, or zero if a caller has none
	cancel   context.CancelFunc
	done     chan struct{} // closed once the outcomes are set
	outcomes []Outcome
}

// forwardMerged sends encoded commands of one queue to the leader.
func (n *Node) forwardMerged(ctx context.Context, leader consensus.RemoteLeader, q queueKey, list [][]byte) []Outcome {
	g := &n.merger
	key := mergeKey{q, leader.Term}
	size := 0
	for _, c := range list {
		size += len(c)
	}

	g.mu.Lock()
	m := g.open[key]
	if m == nil || m.waiting == 0 || m.bytes+size > maxMergedBytes || len(m.commands)+len(list) > maxForwarded {
		shared, cancel := context.WithCancel(context.Background()) // the call ends if the leader is lost
		fresh := &mergedMessage{cancel: cancel, done: make(chan struct{})}
		if !n.replica.Go(func() { n.sendMerged(shared, leader, key, fresh) }) {
			g.mu.Unlock()
			cancel()
			return failAll(len(list), ErrClosed)
		}
		m = fresh
		if g.open == nil {
			g.open = map[mergeKey]*mergedMessage{}
		}
		g.open[key] = m
	}

	first := len(m.commands)
	if d, ok := ctx.Deadline(); first == 0 || !ok || !m.deadline.IsZero() && d.After(m.deadline) {
		m.deadline = d
	}

	m.commands = append(m.commands, list...)
	m.bytes = m.bytes + size
	m.waiting = m.waiting + 1
	g.mu.Unlock()

	select {
	case <-m.done:
		return m.outcomes[first:][:len(list)]
	case <-ctx.Done():
	}

	g.mu.Lock()
	defer g.mu.Unlock()

	m.waiting--
	if m.waiting == 0 {
		m.cancel()
	}
	return failAll(len(list), outcomeUnknown("forward to "+leader.ID, context.Cause(ctx)))
}

func (n *Node) sendMerged(ctx context.Context, leader consensus.RemoteLeader, key mergeKey, m *mergedMessage) {
	defer m.cancel()
	g := &n.merger
	latency.Gather(func() int {
		g.mu.Lock()
		defer g.mu.Unlock()
		return len(m.commands)
	})

	g.mu.Lock()
	if g.open[key] == m {
		delete(g.open, key)
	}
	g.mu.Unlock()
	if !m.deadline.IsZero() { // the leader drops the commands that it has not proposed by then
		var cancel context.CancelFunc
		ctx, cancel = context.WithDeadline(ctx, m.deadline)
		defer cancel()
	}

	m.outcomes = n.sendForward(ctx, leader, forwardMessage{Term: leader.Term, Commands: m.commands})
	close(m.done)
}
