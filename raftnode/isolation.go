package raftnode

import (
	"context"
	"sync"
	"time"
)

// isolation tracks whether this node is isolated; see Isolated. When the node becomes isolated,
// subscriptions are closed and the contexts returned by UntilIsolated are canceled, so that callers
// switch to another node instead of waiting.
type isolation struct {
	mu   sync.Mutex
	life context.Context // canceled with the reason when the node is isolated
	end  context.CancelCauseFunc
}

func newIsolation() *isolation {
	st := &isolation{}
	st.life, st.end = context.WithCancelCause(context.Background())
	return st
}

// update records why the node is isolated. A nil error means that the node is not isolated.
func (st *isolation) update(why error) {
	st.mu.Lock()
	defer st.mu.Unlock()
	if st.life.Err() != nil { // a context keeps its first cause, but the reason changes over time
		st.life, st.end = context.WithCancelCause(context.Background())
	}
	if why != nil {
		st.end(why)
	}
}

// UntilIsolated returns a copy of ctx that is also canceled when Isolated returns an error. That
// error becomes the context's cause. Callers of Read use it to switch to another node instead of
// waiting for this one.
func (n *Node) UntilIsolated(ctx context.Context) (context.Context, context.CancelFunc) {
	n.isolation.mu.Lock()
	life := n.isolation.life
	n.isolation.mu.Unlock()
	ctx, cancel := context.WithCancelCause(ctx)
	stop := context.AfterFunc(life, func() { cancel(context.Cause(life)) })
	return ctx, func() {
		stop()
		cancel(nil)
	}
}

// isolationInterval is how often the node checks whether it is isolated.
const isolationInterval = 100 * time.Millisecond

// watchIsolation closes subscriptions and cancels the contexts returned by UntilIsolated when the
// node becomes isolated.
func (n *Node) watchIsolation() {
	for n.replica.Sleep(isolationInterval) {
		why := n.Isolated()
		n.isolation.update(why)
		n.history.Interrupt(why)
	}
}
