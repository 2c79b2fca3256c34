package simulation

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/catalog/state"
	"github.com/stavedb/stave/cmd/internal/chaos/cluster"
	"github.com/stavedb/stave/cmd/internal/chaos/history"
	"github.com/stavedb/stave/raftnode"
)

const (
	callTimeout = 2 * time.Second
	tryTimeout  = 700 * time.Millisecond
	// keyLife is how long callers use a key before they move on to a new one. Porcupine is fast
	// only when each key has few calls.
	keyLife = 3 * time.Second
)

// calls records the operations of callers and the node states that observers see.
type calls struct {
	*history.History
	world *world
	quiet atomic.Bool // if true, callers pause, so that new writes do not mask lost writes
	terms map[*process]uint64

	mu     sync.Mutex
	hashes map[point]seenHash
}

// point identifies a revision within an incarnation. All nodes must have the same state at a given
// point.
type point struct {
	incarnation catalog.Incarnation
	revision    catalog.Revision
}

type seenHash struct {
	hash uint64
	by   string
}

func newCalls(w *world) *calls {
	return &calls{History: history.New(w.started), world: w, hashes: map[point]seenHash{}, terms: map[*process]uint64{}}
}

// checkHash checks a node's state hash against the hash that other nodes had at the same incarnation
// and revision.
func (c *calls) checkHash(by string, st *state.State) {
	if st.Revision() == 0 {
		return
	}

	at := point{incarnation: st.Incarnation(), revision: st.Revision()}
	c.mu.Lock()
	was, known := c.hashes[at]
	if !known {
		c.hashes[at] = seenHash{hash: st.Hash(), by: by}
	}
	c.mu.Unlock()
	if known && was.hash != st.Hash() {
		c.Violation("at revision %d of incarnation %s, %s has state hash %016x but %s has %016x", at.revision,
			at.incarnation, was.by, was.hash, by, st.Hash())
	}
}

// observe checks every node's state and term until ctx is done.
func (c *calls) observe(ctx context.Context) {
	for ctx.Err() == nil {
		for _, p := range c.world.running() {
			if st, err := p.node.Read(ctx, raftnode.Stale); err == nil {
				c.checkHash(p.machine.name, st)
			}
			switch term := p.node.Status().Term; { // 0 while Raft is reopening or closing
			case term >= c.terms[p]:
				c.terms[p] = term
			case term > 0:
				c.Violation("%s went from term %d back to %d", p.machine.name, c.terms[p], term)
			}
		}
		cluster.Sleep(ctx, 100*time.Millisecond)
	}
}

// caller simulates one client. It runs commands one at a time, each with its own sequence number,
// on any node that it can reach.
type caller struct {
	calls  *calls
	id     int
	rand   *rand.Rand
	client catalog.ClientID
	seq    uint64
	acked  uint64
}

func (c *calls) caller(id int) *caller {
	return &caller{calls: c, id: id, rand: rand.New(rand.NewPCG(c.world.cfg.Seed, uint64(100+id)))}
}

// next blocks while the callers are paused, and then reports whether to make another call.
func (k *caller) next(ctx context.Context) bool {
	for k.calls.quiet.Load() && ctx.Err() == nil {
		cluster.Sleep(ctx, 50*time.Millisecond)
	}
	return ctx.Err() == nil
}

// run makes calls until ctx is done. The rest argument is the average pause between calls.
func (k *caller) run(ctx context.Context, rest time.Duration) {
	version := uint64(0)
	for n := 0; k.next(ctx); n++ {
		key := fmt.Sprintf("k%d.%d", k.calls.world.now()/keyLife, k.rand.IntN(2))
		value := []byte(fmt.Sprintf("%d.%d", k.id, n))
		switch x := k.rand.IntN(20); {
		case x < 8:
			k.write(key, catalog.PutKV{Key: key, Value: value})
		case x < 10:
			k.write(key, catalog.PutKV{Key: key, Value: value, ExpectedVersion: catalog.Some(version)})
		case x < 11:
			k.write(key, catalog.DeleteKV{Key: key, IfExists: true})
		case x < 14:
			k.write("", catalog.AllocateIDs{Counter: "c", Count: 1 + uint64(k.rand.IntN(3))})
		default:
			version = k.read(key)
		}
		cluster.Sleep(ctx, time.Duration(k.rand.Int64N(int64(2*rest))))
	}
}

// fill writes batches of new keys to grow the logs and trigger snapshots.
func (k *caller) fill(ctx context.Context) {
	for n := 0; k.next(ctx); n++ {
		var group sync.WaitGroup
		p := k.pickNode()
		for i := range 8 {
			key := fmt.Sprintf("f%d.%d", n, i)
			group.Go(func() { k.propose(p, key, i%2 == 0) })
		}
		group.Wait()
		cluster.Sleep(ctx, 150*time.Millisecond)
	}
}

// propose writes a key. If the sequenced argument is true, it uses the node's built-in client
// session. Otherwise, it submits a command without a sequence number.
func (k *caller) propose(p *process, key string, sequenced bool) {
	if p == nil {
		return
	}

	ctx, cancel := context.WithTimeout(context.Background(), callTimeout)
	defer cancel()

	op := history.Op{Caller: k.id, Object: "kv " + key, Command: catalog.PutKV{Key: key}, Call: k.calls.world.now()}
	var res catalog.Result
	var err error
	if sequenced {
		res, err = p.node.Propose(ctx, op.Command)
	} else {
		res, err = p.node.Submit(ctx, state.Envelope{}, op.Command)
	}

	op.Result = res
	op.Outcome = k.calls.outcome(ctx, p, err)
	op.Return = k.calls.world.now()
	k.calls.Add(op)
}

// outcome returns the outcome that a caller can infer from err. If the process is dead or stays
// paused, the caller never receives the response, so the outcome is unknown.
func (c *calls) outcome(ctx context.Context, p *process, err error) history.Outcome {
	if !c.awaitDelivery(ctx, p) {
		return history.Unknown
	}

	switch {
	case errors.Is(err, raftnode.ErrOutcomeUnknown), errors.Is(err, raftnode.ErrClosed):
		return history.Unknown
	case wasExecuted(err):
		return history.Acked
	default:
		return history.Failed
	}
}

// awaitDelivery reports whether a response from a process reaches the caller. It waits while the process
// is paused, and returns false if the process is dead or ctx is done first.
func (c *calls) awaitDelivery(ctx context.Context, p *process) bool {
	for {
		c.world.mu.Lock()
		frozen := c.world.frozen[p.machine.name]
		c.world.mu.Unlock()
		if p.port.dead.Load() {
			return false
		}
		if !frozen {
			return true
		}
		if ctx.Err() != nil {
			return false
		}
		cluster.Sleep(ctx, 50*time.Millisecond)
	}
}

// wasExecuted reports whether err is the result of executing a command.
func wasExecuted(err error) bool { return err == nil || isRejection(err) }

// isRejection reports whether err means that the cluster executed the command and rejected it.
func isRejection(err error) bool {
	var e *catalog.Error
	if !errors.As(err, &e) || errors.Is(err, raftnode.ErrOutcomeUnknown) {
		return false
	}
	switch e.Code {
	case catalog.ErrVersionConflict, catalog.ErrKeyNotExist:
		return true
	}
	return false
}

// pickNode picks a running node, usually the leader, to send a call to. It returns nil if no node is
// running.
func (k *caller) pickNode() *process {
	all := k.calls.world.running()
	if len(all) == 0 {
		return nil
	}

	p := pick(k.rand, all)
	if k.rand.IntN(3) == 0 {
		return p
	}

	for _, l := range all {
		if l.machine.id == p.node.Leader() {
			return l
		}
	}
	return p
}

// write executes a command at most once. It retries with the same sequence number, sometimes on two
// nodes concurrently, until it gets a response or times out.
func (k *caller) write(key string, cmd catalog.Command) {
	ctx, cancel := context.WithTimeout(context.Background(), callTimeout)
	defer cancel()

	if !k.register(ctx) {
		cluster.Sleep(ctx, 100*time.Millisecond)
		return
	}

	k.seq++
	env := state.Envelope{Client: k.client, Sequence: k.seq, Ack: k.acked}
	op := history.Op{
		Caller: k.id, Command: cmd, Client: k.client, Sequence: k.seq, Call: k.calls.world.now(), Outcome: history.Failed,
	}
	if key != "" {
		op.Object = "kv " + key
	}

	twice := k.rand.IntN(5) == 0
	for ctx.Err() == nil {
		res, err := k.send(ctx, env, cmd, twice)
		if wasExecuted(err) {
			op.Outcome = history.Acked
			op.Result = res
			if k.acked == k.seq-1 {
				k.acked = k.seq
			}
			break
		}
		if errors.Is(err, raftnode.ErrOutcomeUnknown) {
			op.Outcome = history.Unknown
		}
		if errors.Is(err, catalog.ErrClientExpired) {
			k.client = 0
			break
		}
		cluster.Sleep(ctx, 50*time.Millisecond)
	}

	op.Return = k.calls.world.now()
	k.calls.Add(op)
}

// register obtains a client ID unless the caller already has one.
func (k *caller) register(ctx context.Context) bool {
	if k.client != 0 {
		return true
	}
	cmd := catalog.RegisterClient{Name: fmt.Sprintf("caller %d", k.id)}
	res, err := k.sendTo(ctx, k.pickNode(), state.Envelope{}, cmd)
	if err != nil {
		return false
	}
	k.client = res.Client
	k.seq = 0
	k.acked = 0
	return k.client != 0
}

// send makes one attempt to execute a command. If twice is true, it sends the command to two nodes
// concurrently and checks that their responses are equal.
func (k *caller) send(
	ctx context.Context, env state.Envelope, cmd catalog.Command, twice bool,
) (catalog.Result, error) {
	if !twice {
		return k.sendTo(ctx, k.pickNode(), env, cmd)
	}

	firstNode := k.pickNode()
	secondNode := k.pickNode()

	var first, second catalog.Result
	var firstErr, secondErr error
	var both sync.WaitGroup
	both.Go(func() { first, firstErr = k.sendTo(ctx, firstNode, env, cmd) })
	both.Go(func() { second, secondErr = k.sendTo(ctx, secondNode, env, cmd) })
	both.Wait()

	agree := first.Revision == second.Revision && first.Rejection.Code == second.Rejection.Code
	if wasExecuted(firstErr) && wasExecuted(secondErr) && !agree {
		k.calls.Violation("client %d, sequence %d got two different responses: %+v and %+v",
			env.Client, env.Sequence, first, second)
	}

	// A result takes precedence over an unknown outcome, and that over a failure.
	if wasExecuted(firstErr) {
		return first, firstErr
	}
	if wasExecuted(secondErr) || errors.Is(secondErr, raftnode.ErrOutcomeUnknown) {
		return second, secondErr
	}
	return first, firstErr
}

// sendTo makes one attempt to execute a command on the given node.
func (k *caller) sendTo(
	ctx context.Context, p *process, env state.Envelope, cmd catalog.Command,
) (catalog.Result, error) {
	if p == nil {
		return catalog.Result{}, raftnode.ErrUnavailable
	}
	ctx, cancel := context.WithTimeout(ctx, tryTimeout)
	defer cancel()
	res, err := p.node.Submit(ctx, env, cmd)
	if k.calls.outcome(ctx, p, err) == history.Unknown {
		return catalog.Result{}, raftnode.ErrOutcomeUnknown
	}
	return res, err
}

// read reads a key from a random node and returns its version.
func (k *caller) read(key string) uint64 {
	p := k.pickNode()
	if p == nil {
		return 0
	}

	ctx, cancel := context.WithTimeout(context.Background(), callTimeout)
	defer cancel()

	op := history.Op{Caller: k.id, Object: "kv " + key, Call: k.calls.world.now(), Outcome: history.Failed}
	st, err := p.node.Read(ctx, raftnode.Linearizable)
	if err == nil && k.calls.awaitDelivery(ctx, p) {
		seen := lookup(st, key)
		op.Outcome = history.Acked
		op.Read = &seen
		op.Revision = st.Revision()
		k.calls.checkHash(p.machine.name, st)
	}

	op.Return = k.calls.world.now()
	k.calls.Add(op)
	return lookup(st, key).Version
}

// lookupObject returns the value that a key or znode has in st. The object argument is the name
// that the history uses for that key or znode.
func lookupObject(st *state.State, object string) history.Seen {
	if path, ok := strings.CutPrefix(object, "znode "); ok {
		return history.SeeZnode(st, path)
	}
	return lookup(st, strings.TrimPrefix(object, "kv "))
}

// lookup returns the version and value of a key in st.
func lookup(st *state.State, key string) history.Seen {
	if st == nil {
		return history.Seen{}
	}
	v, ok := st.KeyValue(key)
	if !ok {
		return history.Seen{}
	}
	return history.Seen{Version: v.Version, Value: string(v.Value)}
}
