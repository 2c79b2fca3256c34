package raftnode

import (
	"context"
	"sync"
	"time"

	"github.com/stavedb/stave/fsm/watch"
)

// isolation tracks whether this node is isolated; see Isolated. When the node becomes isolated,
// subscriptions are closed and the contexts returned by UntilIsolated are canceled, so that callers
// switch to another node instead of waiting.
type isolation struct {
	*core
	role    *role
	history *watch.History

	mu   sync.Mutex
	life context.Context // canceled with the reason when the node is isolated
	end  context.CancelCauseFunc
}

func newIsolation(c *core, role *role, history *watch.History) *isolation {
	iso := &isolation{core: c, role: role, history: history}
	iso.life, iso.end = context.WithCancelCause(context.Background())
	return iso
}

// update records why the node is isolated. A nil error means that the node is not isolated.
func (iso *isolation) update(why error) {
	iso.mu.Lock()
	defer iso.mu.Unlock()
	if iso.life.Err() != nil { // a context keeps its first cause, but the reason changes over time
		iso.life, iso.end = context.WithCancelCause(context.Background())
	}
	if why != nil {
		iso.end(why)
	}
}

// UntilIsolated returns a copy of ctx that is also canceled when Isolated returns an error. That
// error becomes the context's cause. Callers of Read use it to switch to another node instead of
// waiting for this one.
func (n *Node) UntilIsolated(ctx context.Context) (context.Context, context.CancelFunc) {
	return n.isolation.bindContext(ctx)
}

// bindContext implements Node.UntilIsolated.
func (iso *isolation) bindContext(ctx context.Context) (context.Context, context.CancelFunc) {
	iso.mu.Lock()
	life := iso.life
	iso.mu.Unlock()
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
func (iso *isolation) watchIsolation() {
	for iso.replica.Sleep(isolationInterval) {
		why := iso.role.checkIsolated()
		iso.update(why)
		iso.history.Interrupt(why)
	}
}
