package simulation

import (
	"context"
	"fmt"
	"math/rand/v2"
	"slices"
	"sync"
	"time"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/client"
	"github.com/stavedb/stave/cmd/internal/chaos/cluster"
	"github.com/stavedb/stave/cmd/internal/chaos/history"
)

const callTimeout = 2 * time.Second

// ownCaller is the caller ID of the calls that the simulation makes itself.
const ownCaller = -1

// loadClient is the prefix of the names of the workloads' clients.
const loadClient = "load "

// loadTarget gives the workloads clients that find the members through DNS.
type loadTarget struct {
	*cluster.Cluster
	clients *clients
}

// Client implements history.Target.
func (t loadTarget) Client(_ []string, options ...client.Option) (*client.Client, error) {
	return t.clients.newClient(fmt.Sprint(loadClient, t.clients.loads.Add(1)), t.clients.cert, options...)
}

// connectLoad lets the workloads reach the machines, including the replaced ones, through every interface.
func (s *Simulation) connectLoad() {
	s.load.Target = loadTarget{Cluster: s.cluster, clients: s.clients}
	s.load.Direct = s.directConns
	s.load.Znodes.Dial = s.dialAnyZooKeeper

	// This is a writer whose registration expires after a second of silence.
	s.load.Options = map[string][]client.Option{
		"kv": {client.WithCertFiles(s.clients.writerCert.Files()), client.WithRecordTTL(time.Second)},
	}
}

// runLoad runs the workloads that every simulation has, until ctx is done.
func (s *Simulation) runLoad(ctx context.Context) {
	var callers sync.WaitGroup
	start := func(n int, kinds ...string) {
		for _, kind := range kinds {
			callers.Go(func() { s.must(s.load.Run(ctx, kind, n)) })
		}
	}

	start(1, "kv")
	start(2, "echo", "key-locks")
	callers.Go(func() { s.fill(ctx) })
	callers.Go(func() { s.tablets.run(ctx) })

	// Sessions add log entries even while the callers are quiet, which can hide bugs that need an idle log.
	if s.seed%2 == 1 {
		start(2, history.ZnodeRegisters, history.ZnodeOrder, history.ZnodeWatches, history.ZnodeLocks)
		callers.Go(func() { s.runRandomScenarios(ctx) })
	}
	callers.Wait()
}

// fill writes batches of keys to grow the logs and trigger snapshots. Half of the writes use an embedded
// client, and the others have no sequence number.
func (s *Simulation) fill(ctx context.Context) {
	random := rand.New(rand.NewPCG(s.seed, 109))
	for n := 0; s.load.AwaitTurn(ctx); n++ {
		if nodes := s.shuffleRunning(random); len(nodes) > 0 {
			var group sync.WaitGroup
			for i := range 8 {
				key := fmt.Sprintf("f%d.%d", n/8, i) // every key makes each check of the invariants slower
				group.Go(func() { s.putAt(nodes[0], key, i%2 == 0, callTimeout) })
			}
			group.Wait()
		}
		cluster.Sleep(ctx, 150*time.Millisecond)
	}
}

// putAt records one attempt to write a key through a node.
func (s *Simulation) putAt(p *process, key string, embedded bool, timeout time.Duration) {
	ctx, cancel := context.WithTimeout(context.Background(), timeout)
	defer cancel()

	op := history.Op{Caller: ownCaller, Object: "kv " + key, Command: catalog.PutKV{Key: key}, Call: s.now()}
	if embedded {
		op.Result, op.Err = p.Server().Client().Do(ctx, op.Command)
	} else {
		op.Result, op.Err = history.Submit(ctx, s.clients.grpcTo(p.machine).conn, nil, op.Command)
	}

	op.Outcome = history.OutcomeOf(op.Err)
	if embedded && p.HasCrashed() { // the caller died with its host
		op.Outcome = history.Unknown
	}
	op.Return = s.now()
	s.history.Add(op)
}

// shuffleRunning returns the running nodes in random order. The first one is usually a leader.
func (s *Simulation) shuffleRunning(r *rand.Rand) []*process {
	all := s.running()
	r.Shuffle(len(all), func(i, k int) { all[i], all[k] = all[k], all[i] })
	if len(all) == 0 || r.IntN(3) == 0 {
		return all
	}

	leader := all[0].openNode().Leader()
	if i := slices.IndexFunc(all, func(p *process) bool { return p.machine.id == leader }); i >= 0 {
		all[0], all[i] = all[i], all[0]
	}
	return all
}

// directConns implements history.Load.Direct, over gRPC and sometimes HTTP.
func (s *Simulation) directConns(r *rand.Rand) (conns []history.Conn) {
	for _, p := range s.shuffleRunning(r) {
		if r.IntN(5) == 0 {
			conns = append(conns, s.clients.httpTo(p.machine))
		} else {
			conns = append(conns, s.clients.grpcTo(p.machine).conn)
		}
	}
	return append(conns, s.clients.grpcTo(s.all()[0]).conn) // no node may be running
}
