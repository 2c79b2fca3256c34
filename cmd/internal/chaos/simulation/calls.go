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

	"google.golang.org/protobuf/reflect/protoreflect"

	"github.com/stavedb/stave/api"
	pb "github.com/stavedb/stave/api/stave/v1"
	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/catalog/state"
	"github.com/stavedb/stave/client"
	"github.com/stavedb/stave/cmd/internal/chaos/cluster"
	"github.com/stavedb/stave/cmd/internal/chaos/history"
	"github.com/stavedb/stave/internal/protocol/wire"
)

const (
	callTimeout = 2 * time.Second
	tryTimeout  = 700 * time.Millisecond
	// keyLife is how long callers use a key before they move on to a new one. Porcupine is fast
	// only when each key has few calls.
	keyLife = 3 * time.Second
)

// calls records the operations of the callers that run all the time.
type calls struct {
	*history.History
	sim   *Simulation
	quiet atomic.Bool // if true, callers pause, so that new writes do not mask lost writes
}

// caller reads and writes shared keys, one call at a time. If it has no Go client, it acts like a
// program in another language: it numbers its writes, and sends them to any node over gRPC or HTTP.
type caller struct {
	calls  *calls
	id     int
	rand   *rand.Rand
	remote *client.Client

	client catalog.ClientID
	seq    uint64
	acked  uint64
}

func (c *calls) caller(id int) *caller {
	return &caller{calls: c, id: id, rand: rand.New(rand.NewPCG(c.sim.seed, uint64(100+id)))}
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
		key := fmt.Sprintf("k%d.%d", k.calls.sim.now()/keyLife, k.rand.IntN(2))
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
		case k.remote != nil:
			version = k.read(grpcTransport{k.remote}, key)
		default:
			version = k.read(k.pickTransport(), key)
		}
		cluster.Sleep(ctx, time.Duration(k.rand.Int64N(int64(2*rest))))
	}
}

// fill writes batches of keys to grow the logs and trigger snapshots. Half of the writes use an embedded
// client, and the others have no sequence number.
func (k *caller) fill(ctx context.Context) {
	for n := 0; k.next(ctx); n++ {
		if p := k.pickNode(); p != nil {
			var group sync.WaitGroup
			for i := range 8 {
				key := fmt.Sprintf("f%d.%d", n/8, i) // every key makes each check of the invariants slower
				group.Go(func() { k.putAt(p, key, i%2 == 0) })
			}
			group.Wait()
		}
		cluster.Sleep(ctx, 150*time.Millisecond)
	}
}

func (k *caller) putAt(p *process, key string, embedded bool) {
	ctx, cancel := context.WithTimeout(context.Background(), callTimeout)
	defer cancel()

	s := k.calls.sim
	op := history.Op{Caller: k.id, Object: "kv " + key, Command: catalog.PutKV{Key: key}, Call: s.now()}
	if embedded {
		op.Result, op.Err = p.Server().Client().Do(ctx, op.Command)
	} else {
		op.Result, op.Err = submit(ctx, s.clients.grpcTo(p.machine), nil, op.Command)
	}

	op.Outcome = outcomeOf(op.Err)
	if embedded && p.HasCrashed() { // the caller died with its host
		op.Outcome = history.Unknown
	}
	op.Return = s.now()
	k.calls.Add(op)
}

// outcomeOf returns the outcome of a write that a caller can infer from err.
func outcomeOf(err error) history.Outcome {
	switch {
	case isAmbiguous(err):
		return history.Unknown
	case err == nil, errors.Is(err, catalog.ErrVersionConflict), errors.Is(err, catalog.ErrKeyNotExist):
		return history.Acked
	default:
		return history.Failed
	}
}

// wasExecuted reports whether err is the result of executing a command.
func wasExecuted(err error) bool { return outcomeOf(err) == history.Acked }

// pickNode picks a running node, usually the leader, to send a call to. It returns nil if no node is
// running.
func (k *caller) pickNode() *process {
	all := k.calls.sim.running()
	if len(all) == 0 {
		return nil
	}

	p := pick(k.rand, all)
	if k.rand.IntN(3) == 0 {
		return p
	}

	for _, l := range all {
		if l.machine.id == p.openNode().Leader() {
			return l
		}
	}
	return p
}

// pickTransport returns a connection to one node.
func (k *caller) pickTransport() transport {
	s := k.calls.sim
	m := s.all()[0]
	if p := k.pickNode(); p != nil {
		m = p.machine
	}
	if k.rand.IntN(5) == 0 {
		return s.clients.httpTo(m)
	}
	return s.clients.grpcTo(m)
}

// write executes a command at most once, and adds it to the history.
func (k *caller) write(key string, cmd catalog.Command) {
	op := history.Op{Caller: k.id, Command: cmd, Call: k.calls.sim.now()}
	if key != "" {
		op.Object = "kv " + key
	}

	if k.remote != nil {
		op.Result, op.Err = k.remote.Do(context.Background(), cmd)
		op.Outcome = outcomeOf(op.Err)
	} else {
		op.Result, op.Outcome = k.writeSequenced(cmd)
	}

	op.Return = k.calls.sim.now()
	k.calls.Add(op)
}

// writeSequenced retries a command with the same sequence number, sometimes on two nodes concurrently,
// until it gets a response or times out.
func (k *caller) writeSequenced(cmd catalog.Command) (catalog.Result, history.Outcome) {
	ctx, cancel := context.WithTimeout(context.Background(), callTimeout)
	defer cancel()

	if err := k.register(ctx); err != nil {
		cluster.Sleep(ctx, 100*time.Millisecond)
		return catalog.Result{}, history.Failed
	}

	k.seq++
	ref := &pb.ClientRef{ClientId: uint64(k.client), Sequence: k.seq, Ack: k.acked}
	twice := k.rand.IntN(5) == 0
	outcome := history.Failed
	for ctx.Err() == nil {
		res, err := k.send(ctx, ref, cmd, twice)
		if wasExecuted(err) {
			k.acked = k.seq
			return res, history.Acked
		}
		if isAmbiguous(err) {
			outcome = history.Unknown
		}
		if errors.Is(err, catalog.ErrClientExpired) {
			break
		}
		cluster.Sleep(ctx, 50*time.Millisecond)
	}

	k.client = 0 // without this write's result, the caller could never acknowledge later ones
	return catalog.Result{}, outcome
}

// register obtains a client ID unless the caller already has one.
func (k *caller) register(ctx context.Context) error {
	if k.client != 0 {
		return nil
	}

	ctx, cancel := context.WithTimeout(ctx, tryTimeout)
	defer cancel()
	req := &pb.RegisterClientRequest{Name: fmt.Sprintf("caller %d", k.id), TtlMs: sessionTTL.Milliseconds()}
	response, err := invoke(ctx, k.pickTransport(), req)
	if err != nil {
		return err
	}

	k.client = catalog.ClientID(response.(*pb.RegisterClientResponse).GetClientId())
	k.seq = 0
	k.acked = 0
	return nil
}

// send makes one attempt to execute a command. If twice is true, it sends the command to two nodes
// concurrently and checks that their responses are equal.
func (k *caller) send(ctx context.Context, ref *pb.ClientRef, cmd catalog.Command, twice bool) (catalog.Result, error) {
	ctx, cancel := context.WithTimeout(ctx, tryTimeout)
	defer cancel()

	firstNode := k.pickTransport()
	if !twice {
		return submit(ctx, firstNode, ref, cmd)
	}
	secondNode := k.pickTransport()

	var first, second catalog.Result
	var firstErr, secondErr error
	var both sync.WaitGroup
	both.Go(func() { first, firstErr = submit(ctx, firstNode, ref, cmd) })
	both.Go(func() { second, secondErr = submit(ctx, secondNode, ref, cmd) })
	both.Wait()

	agree := first.Revision == second.Revision && first.Rejection.Code == second.Rejection.Code
	if wasExecuted(firstErr) && wasExecuted(secondErr) && !agree {
		k.calls.Violation("client %d, sequence %d got two different responses: %+v and %+v",
			ref.GetClientId(), ref.GetSequence(), first, second)
	}

	// A result takes precedence over an unknown outcome, and that over a failure.
	if wasExecuted(firstErr) {
		return first, firstErr
	}
	if wasExecuted(secondErr) || isAmbiguous(secondErr) {
		return second, secondErr
	}
	return first, firstErr
}

// submit sends a command of the key-value service once. The client reference may be nil.
func submit(ctx context.Context, via transport, ref *pb.ClientRef, cmd catalog.Command) (catalog.Result, error) {
	req, err := wire.RequestFromCommand(cmd)
	if err != nil {
		return catalog.Result{}, err
	}
	if ref != nil {
		message := req.ProtoReflect()
		message.Set(message.Descriptor().Fields().ByName("client"), protoreflect.ValueOfMessage(ref.ProtoReflect()))
	}

	response, err := invoke(ctx, via, req)
	if err != nil {
		return catalog.Result{Rejection: catalog.Error{Code: api.CodeOf(err)}}, err
	}
	return wire.ResultFromProto(response.(*pb.WriteResponse).GetResult()), nil
}

// read reads a key, adds the read to the history, and returns the key's version.
func (k *caller) read(via transport, key string) uint64 {
	ctx, cancel := context.WithTimeout(context.Background(), callTimeout)
	defer cancel()

	op := history.Op{Caller: k.id, Object: "kv " + key, Call: k.calls.sim.now(), Outcome: history.Failed}
	response, err := invoke(ctx, via, &pb.GetRequest{Key: key})
	row := response.(*pb.GetResponse).GetKeyValue()
	if wasExecuted(err) {
		op.Outcome = history.Acked
		op.Read = &history.Seen{Version: row.GetVersion(), Value: string(row.GetValue())}
	}

	op.Return = k.calls.sim.now()
	k.calls.Add(op)
	return row.GetVersion()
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
	v, ok := st.KeyValue(key)
	if !ok {
		return history.Seen{}
	}
	return history.Seen{Version: v.Version, Value: string(v.Value)}
}

// recordReads records a linearizable read that returned st. It adds one read to the history for
// each object that recent calls accessed. The parameter named last is the number of recent calls to
// consider.
func (c *calls) recordReads(by string, call time.Duration, st *state.State, last int) {
	c.sim.inspector.checkState(by, st)
	now := c.sim.now()
	for _, o := range c.Objects(last) {
		seen := lookupObject(st, o)
		c.Add(history.Op{Caller: 10, Object: o, Call: call, Return: now, Read: &seen, Revision: st.Revision()})
	}
}

// checkIDs reports a violation if any ID was allocated twice. IDs must be unique even across a restore.
func (c *calls) checkIDs() []string {
	given := map[uint64]int{}
	for i := range c.Ops {
		op := &c.Ops[i]
		if op.Outcome != history.Acked {
			continue
		}
		if a, ok := op.Command.(catalog.AllocateIDs); ok && op.Result.Changed {
			for id := op.Result.FirstID; id < op.Result.FirstID+a.Count; id++ {
				if by, twice := given[id]; twice {
					return []string{fmt.Sprintf("ID %d was allocated to both caller %d and caller %d", id, by, op.Caller)}
				}
				given[id] = op.Caller
			}
		}
	}
	return nil
}
