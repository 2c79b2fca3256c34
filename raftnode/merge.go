package raftnode

import (
	"context"
	"sync"
	"time"

	"github.com/stavedb/stave/internal/base/knob"
	"github.com/stavedb/stave/internal/base/latency"
	"github.com/stavedb/stave/internal/consensus"
	"github.com/stavedb/stave/raftnode/internal/writequeue"
)

// maxMergedBytes limits a message that carries the commands of several callers, so that none of them waits
// for a long transfer.
var maxMergedBytes = knob.New("raftnode.maxMergedBytes", 256<<10, 1)

// merger lets callers that forward commands at the same time share a message to the leader. It never waits
// for a caller that is not runnable. Queues do not share a message, because the leader may delay one
// queue's commands for seconds.
type merger struct {
	*core

	mu   sync.Mutex // also protects the messages, until they are done
	open map[mergeKey]*mergedMessage
}

type mergeKey struct {
	queue writequeue.Key
	term  uint64
	// owner is set if the message is not shared. A command without a client ID cannot be canceled by a
	// CancelWrite, so its caller can only recall it by canceling the message.
	owner *Submission
}

func newMergeKey(q writequeue.Key, term uint64, list []Submission) mergeKey {
	key := mergeKey{queue: q, term: term}
	if list[0].Envelope.Client == 0 {
		key.owner = &list[0]
	}
	return key
}

type mergedMessage struct {
	commands [][]byte
	timeouts []uint32 // see forwardMessage.TimeoutsMs
	bytes    int
	waiting  int       // callers; the last one that gives up cancels the message
	deadline time.Time // the latest of the callers' deadlines, or zero if a caller has none
	cancel   context.CancelFunc
	done     chan struct{} // closed once the outcomes are set
	outcomes []Outcome
}

// forwardMerged sends commands of one queue to the leader. encoded[i] is the encoded entry for list[i].
func (g *merger) forwardMerged(
	ctx context.Context,
	leader consensus.RemoteLeader,
	q writequeue.Key,
	list []Submission,
	encoded [][]byte,
) []Outcome {
	m, first, err := g.join(ctx, leader, newMergeKey(q, leader.Term, list), list, encoded)
	if err != nil {
		return failAll(len(list), err)
	}

	select {
	case <-m.done:
		return m.outcomes[first:][:len(list)]
	case <-ctx.Done():
	}

	g.leave(m)
	return failAll(len(list), outcomeUnknown("forward to "+leader.ID, context.Cause(ctx)))
}

// join adds commands to the open message for key, or to a new one. It returns the message and the
// position of the first of the commands.
func (g *merger) join(
	ctx context.Context, leader consensus.RemoteLeader, key mergeKey, list []Submission, encoded [][]byte,
) (m *mergedMessage, first int, err error) {
	size := 0
	for _, c := range encoded {
		size += len(c)
	}

	g.mu.Lock()
	defer g.mu.Unlock()

	m = g.open[key]
	if m == nil || !m.canAdd(len(list), size) {
		shared, cancel := context.WithCancel(context.Background()) // the call ends if the leader is lost
		fresh := &mergedMessage{cancel: cancel, done: make(chan struct{})}
		if !g.replica.Go(func() { g.sendMerged(shared, leader, key, fresh) }) {
			cancel()
			return nil, 0, ErrClosed
		}
		m = fresh
		g.open[key] = m
	}

	first = len(m.commands)
	deadline, hasDeadline := ctx.Deadline()
	extends := !m.deadline.IsZero() && deadline.After(m.deadline)
	if first == 0 || !hasDeadline || extends {
		m.deadline = deadline
	}

	m.commands = append(m.commands, encoded...)
	m.timeouts = appendTimeouts(m.timeouts, list, deadline)
	m.bytes += size
	m.waiting++
	return m, first, nil
}

// canAdd reports whether the message can take more commands with the given total size.
func (m *mergedMessage) canAdd(commands, size int) bool {
	canceled := m.waiting == 0
	return !canceled && m.bytes+size <= maxMergedBytes.Get() && len(m.commands)+commands <= maxForwarded
}

// leave records that a caller no longer waits for a message.
func (g *merger) leave(m *mergedMessage) {
	g.mu.Lock()
	defer g.mu.Unlock()

	m.waiting--
	if m.waiting == 0 {
		m.cancel()
	}
}

func (g *merger) sendMerged(ctx context.Context, leader consensus.RemoteLeader, key mergeKey, m *mergedMessage) {
	defer m.cancel()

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

	message := forwardMessage{Term: leader.Term, Commands: m.commands, TimeoutsMs: m.timeouts}
	m.outcomes = g.sendForward(ctx, leader, message)
	close(m.done)
}
