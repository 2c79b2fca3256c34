package zookeeper

import (
	"context"

	"github.com/stavedb/stave/raftnode"
)

// maxBatches is the maximum number of batches that an account has in flight on one node. At the
// limit, commands from the account's connections accumulate, and are then sent to the leader in one
// message.
const maxBatches = 3

// submitter merges the commands of one account's connections into batches. Accounts never share a
// batch, because the leader may delay one account's commands for seconds.
type submitter struct {
	node *raftnode.Node
	// slots holds one element for each batch in flight.
	slots chan struct{}
	// The waiting channel is unbuffered, so that no submission from a closed connection remains
	// queued.
	waiting chan submission
}

func newSubmitter(node *raftnode.Node) submitter {
	return submitter{node, make(chan struct{}, maxBatches), make(chan submission)}
}

// submission holds consecutive commands from one connection.
type submission struct {
	commands []raftnode.Submission
	size     int64
	// gone is closed when the connection no longer needs the outcomes.
	gone <-chan struct{}
	// outcomes receives one outcome per command. It is buffered.
	outcomes chan []raftnode.Outcome
}

// submit makes one attempt to execute commands, like raftnode.Node.SubmitAll. The caller either
// joins another caller's batch, or gets a slot and executes a batch itself.
func (s *submitter) submit(ctx context.Context, list []raftnode.Submission, size int64) ([]raftnode.Outcome, error) {
	sub := submission{list, size, ctx.Done(), make(chan []raftnode.Outcome, 1)}
	select {
	case s.waiting <- sub:
	case s.slots <- struct{}{}:
		s.execute(ctx, sub)
		<-s.slots
	case <-ctx.Done():
	}
	select {
	case outcomes := <-sub.outcomes:
		return outcomes, context.Cause(ctx)
	case <-ctx.Done():
		return nil, context.Cause(ctx)
	}
}

// execute submits first together with the waiting submissions. It stops waiting for the outcomes
// when all of their connections have gone.
func (s *submitter) execute(firstCtx context.Context, first submission) {
	batch, commands := []submission{first}, first.commands
	for size, more := first.size, true; more && size < maxBatchBytes; {
		select {
		case next := <-s.waiting:
			batch, commands, size = append(batch, next), append(commands, next.commands...), size+next.size
		default:
			more = false
		}
	}
	ctx, cancel := context.WithCancel(context.WithoutCancel(firstCtx))
	defer cancel()
	defer context.AfterFunc(firstCtx, func() {
		for _, sub := range batch {
			select {
			case <-sub.gone:
			case <-ctx.Done():
			}
		}
		cancel()
	})()
	outcomes := s.node.SubmitAll(ctx, commands)
	for _, sub := range batch {
		sub.outcomes <- outcomes[:len(sub.commands)]
		outcomes = outcomes[len(sub.commands):]
	}
}
