package client

import (
	"context"
	"fmt"
	"sync"
	"time"

	pb "github.com/stavedb/stave/api/stave/v1"
	"github.com/stavedb/stave/internal/base/platform"
)

// successorPoll is how often the client asks another node who the leader is, while the known leader
// is not responding to a probe.
const successorPoll = 100 * time.Millisecond

// probe checks the health of a link. It does nothing unless the link has pending or abandoned calls
// and has received no data for the probeEvery interval. If the link's node is an unresponsive
// leader, probe fails as soon as another node reports a new leader. This usually happens well
// before probeTimeout.
func (p *pool) probe(l *link) (*pb.StatusResponse, error) {
	if l.raw.silence() < probeEvery {
		return nil, nil
	}
	abandoned := l.abandoned.Swap(false)
	if !abandoned && l.calls.Load() == 0 {
		return nil, nil
	}

	p.mu.Lock()
	leads := p.mu.leader.node == l.id.node
	p.mu.Unlock()
	if !leads {
		return l.probe(p.ctx)
	}

	ctx, cancel := context.WithCancel(p.ctx)
	var successor *pb.LeaderHint
	var polling sync.WaitGroup
	polling.Go(func() {
		defer cancel()
		successor = p.awaitSuccessor(ctx, l)
	})

	st, err := l.probe(ctx)
	cancel()
	polling.Wait()
	if successor != nil && l.raw.silence() >= probeEvery {
		p.learnLeader(successor)
		return nil, fmt.Errorf("%s is not responding, and %s has replaced it as leader", l.addr, successor.GetNodeId())
	}
	return st, err
}

// awaitSuccessor polls other nodes until one of them reports a leader other than l's node, and
// returns that leader. It returns nil when ctx is done.
func (p *pool) awaitSuccessor(ctx context.Context, l *link) *pb.LeaderHint {
	// Wait first, so that a healthy former leader has time to respond to the probe.
	wait := 2 * successorPoll
	for {
		if err := platform.Sleep(ctx, wait); err != nil {
			return nil
		}
		wait = successorPoll

		other, err := p.acquire(ctx, linkChoice{readOnly: true, avoid: map[string]bool{l.addr: true}})
		if err != nil || other == l {
			continue
		}
		st, err := other.status(ctx)
		if err != nil {
			continue
		}

		leader := st.GetHeader().GetLeader()
		if leader.GetNodeId() != "" && leader.GetNodeId() != l.id.node {
			return leader
		}
	}
}
