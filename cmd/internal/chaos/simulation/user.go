package simulation

import (
	"context"
	"fmt"
	"math/rand/v2"
	"slices"
	"sync"
	"time"

	"google.golang.org/protobuf/proto"

	pb "github.com/stavedb/stave/api/stave/v1"
	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/client"
	"github.com/stavedb/stave/cmd/internal/chaos/cluster"
)

// progressLimit is the time in which every operation must complete while a majority is healthy.
const progressLimit = 5 * time.Second

// access is a way to reach the cluster.
type access string

const (
	viaBatched   access = "the Go client"
	viaUnbatched access = "the Go client without batching"
	viaBalancer  access = "the Go client behind a load balancer"
	viaEmbedded  access = "an embedded client"
	viaGRPC      access = "plain gRPC"
	viaHTTP      access = "HTTP"
	viaZooKeeper access = "the ZooKeeper port"
)

var (
	goAccess    = []access{viaBatched, viaUnbatched, viaBalancer, viaEmbedded}
	plainAccess = []access{viaGRPC, viaHTTP}
	anyAccess   = slices.Concat(goAccess, plainAccess)
)

// scenario is a sequence of operations with known outcomes. It uses only objects that are named after its
// user, and calls user.linger once, at the point where a fault would hurt it most.
type scenario struct {
	run    func(*user)
	access []access
	// placesBuckets is set if it needs the tablet servers that store nothing.
	placesBuckets bool
}

var scenarios = []scenario{
	{run: useKeyRPCs, access: anyAccess},
	{run: useTableRPCs, access: anyAccess, placesBuckets: true},
	{run: usePlacementRPCs, access: anyAccess, placesBuckets: true},
	{run: useZnodeRPCs, access: anyAccess},
	{run: useClusterRPCs, access: anyAccess},
	{run: useAccessRPCs, access: anyAccess},
	{run: useRegistration, access: plainAccess},
	{run: failTransactions, access: goAccess, placesBuckets: true},
	{run: useKeyMethods, access: goAccess},
	{run: useTableMethods, access: goAccess, placesBuckets: true},
	{run: useAdminMethods, access: goAccess},
	{run: awaitLock, access: goAccess},
	{run: awaitElection, access: goAccess},
	{run: awaitKeyChange, access: goAccess},
	{run: awaitWatchStream, access: plainAccess},
	{run: awaitFeed, access: plainAccess, placesBuckets: true},
	{run: awaitZnodeChange, access: []access{viaZooKeeper}},
	{run: probeReadiness, access: []access{viaHTTP}},
}

// scenarios returns those that the cluster supports.
func (s *Simulation) scenarios() []scenario {
	return slices.DeleteFunc(slices.Clone(scenarios), func(sc scenario) bool {
		return sc.placesBuckets && s.cluster.ReplicatesRows()
	})
}

// userPhase says how much a user knows about its objects.
type userPhase uint8

const (
	// userCertain means that every operation so far was executed exactly once.
	userCertain userPhase = iota
	// userInDoubt means that a write may have been executed twice, or may still be. The remaining
	// operations must complete, but may have any outcome.
	userInDoubt
	// userStopped means that an operation has failed. The remaining ones are skipped.
	userStopped
)

// user runs one scenario. Its methods record failures instead of returning them, so a scenario is a
// plain list of steps.
type user struct {
	sim   *Simulation
	ctx   context.Context // canceled when the scenario returns
	rand  *rand.Rand
	name  string // unique; a valid name for every kind of object
	trial *trial // nil if arbitrary faults may be in effect

	access access
	client *client.Client // nil unless access is one of goAccess
	// nodes are the machines that a user without the Go client can call. It uses the first one until
	// that returns a transient error. For an embedded client, the first one is the host.
	nodes []*machine

	// transferTime is the time that the bytes of each operation need, which the guarantee excludes.
	transferTime time.Duration
	// catchUp, if not nil, measures more such time.
	catchUp *catchUp

	phase       userPhase
	incarnation uint64 // when the scenario started
	tasks       sync.WaitGroup
}

// runScenario runs a scenario to its end. The trial may be nil.
func (s *Simulation) runScenario(ctx context.Context, run func(*user), via access, t *trial) {
	id := s.users.Add(1)
	u := &user{
		sim: s, rand: rand.New(rand.NewPCG(s.seed, 10_000+id)), name: fmt.Sprintf("u%05d", id), trial: t,
		access: via, nodes: s.members(), incarnation: s.inspector.latestIncarnation(),
	}
	u.rand.Shuffle(len(u.nodes), func(i, k int) { u.nodes[i], u.nodes[k] = u.nodes[k], u.nodes[i] })
	if t != nil {
		u.nodes = t.arrangeNodes(u)
	}

	switch via {
	case viaBatched:
		u.client = s.clients.batched
	case viaUnbatched:
		u.client = s.clients.unbatched
	case viaBalancer:
		u.client = s.clients.balanced
	case viaEmbedded:
		host := u.nodes[0].process()
		if host.openNode() == nil {
			return
		}
		u.client = host.Server().Client()
	default:
	}

	var cancel context.CancelFunc
	u.ctx, cancel = context.WithCancel(ctx)
	run(u)
	cancel()
	u.tasks.Wait()
}

// runRandomScenarios runs one scenario after another until ctx is done.
func (s *Simulation) runRandomScenarios(ctx context.Context) {
	random := rand.New(rand.NewPCG(s.seed, 112))
	for ; s.load.AwaitTurn(ctx); cluster.Sleep(ctx, time.Second) {
		sc := pick(random, s.scenarios())
		s.runScenario(ctx, sc.run, pick(random, sc.access), nil)
	}
}

// linger waits for faults to happen.
func (u *user) linger() {
	if u.phase == userStopped {
		return
	}
	if u.trial != nil {
		cluster.Sleep(u.ctx, u.trial.start-u.sim.now())
	}

	// Mostly continue before the cluster has noticed the fault.
	share := u.rand.Float64() * u.rand.Float64()
	cluster.Sleep(u.ctx, time.Duration(share*float64(progressLimit)))
}

// call performs an operation, which must succeed or fail with one of the acceptable errors.
func (u *user) call(operation string, attempt func(context.Context) error, acceptable ...error) {
	if u.phase == userStopped {
		return
	}

	started := u.sim.now()
	u.catchUp.take()    // an earlier copy delays nothing
	if u.trial != nil { // once the operation has returned, it is too late to see what it was waiting for
		late := time.AfterFunc(max(0, u.trial.start-started)+progressLimit+u.transferTime, u.sim.CaptureStacks)
		defer late.Stop()
	}
	err := u.retry(attempt)
	u.checkProgress(operation, started, err)

	if err == nil || isAnyOf(err, acceptable) {
		u.sim.countOperation(operation)
		return
	}
	if u.trial != nil && !isTransient(err) {
		u.expect(false, "%s failed: %v", operation, err)
	}
	u.phase = userStopped
}

// callRejected performs an operation that must fail with the given error.
func (u *user) callRejected(operation string, want error, attempt func(context.Context) error) {
	u.call(operation, func(ctx context.Context) error {
		err := attempt(ctx)
		u.expect(err != nil, "%s succeeded, want %v", operation, want)
		return err
	}, want)
}

// retry repeats an attempt while it fails with a transient error. It does not limit the time of one
// attempt: a dead node would refuse it at once, so a sick one must not hold it.
func (u *user) retry(attempt func(context.Context) error) error {
	timeout := progressLimit
	if u.trial != nil { // wait longer, to report how late the operation is
		timeout = 3*progressLimit + max(0, u.trial.start-u.sim.now())
	}
	ctx, cancel := context.WithTimeout(u.ctx, timeout)
	defer cancel()

	for {
		err := attempt(ctx)
		if !isTransient(err) {
			return err
		}

		u.sim.clients.logf("%s, through %s: %v", u.name, u.describeAccess(), err)
		if isAmbiguous(err) {
			u.phase = userInDoubt
		}
		cluster.Sleep(ctx, 50*time.Millisecond)
		if ctx.Err() != nil {
			return err
		}
		if u.client == nil {
			u.nodes = append(u.nodes[1:], u.nodes[0])
		}
	}
}

func (u *user) checkProgress(operation string, started time.Duration, err error) {
	if u.trial == nil {
		return
	}
	took := u.sim.now() - max(started, u.trial.start)
	if limit := progressLimit + u.transferTime + u.catchUp.take(); took > limit {
		u.reportf("no progress: %s took %s, limit %s (error: %v)", operation, took, limit, err)
	}
}

// expect reports a violation if a condition on the user's objects does not hold.
func (u *user) expect(holds bool, format string, args ...any) {
	wasRestored := u.sim.inspector.latestIncarnation() != u.incarnation
	if !holds && u.phase == userCertain && !wasRestored {
		u.reportf(format, args...)
	}
}

func (u *user) reportf(format string, args ...any) {
	circumstances := fmt.Sprintf("%s at %s through %s", u.name, u.sim.now(), u.describeAccess())
	if u.trial != nil {
		circumstances += ", with " + u.trial.description
	}
	u.sim.history.Violation("%s; %s", fmt.Sprintf(format, args...), circumstances)
}

func (u *user) describeAccess() string {
	if u.client != nil && u.access != viaEmbedded {
		return string(u.access)
	}
	return fmt.Sprintf("%s of %s", u.access, u.nodes[0].Name)
}

// start runs a blocking operation in the background. It returns an attempt that waits for its result.
func (u *user) start(operation func(context.Context) error) func(context.Context) error {
	var err error
	done := make(chan struct{})
	if u.phase != userStopped {
		u.tasks.Go(func() {
			defer close(done)
			err = operation(u.ctx)
		})
	}

	return func(ctx context.Context) error {
		if u.client != nil { // progress within the limit is promised only to a client that has a response due
			u.tasks.Go(func() { _, _ = invoke(ctx, grpcTransport{u.client}, &pb.StatusRequest{}) })
		}

		select {
		case <-done:
			return err
		case <-ctx.Done():
			return ctx.Err()
		}
	}
}

// doElsewhere executes a command through another client, to trigger what the user is waiting for.
func (u *user) doElsewhere(cmd catalog.Command) (result catalog.Result) {
	u.call("Client.Do", func(ctx context.Context) (err error) {
		result, err = u.sim.clients.batched.Do(ctx, cmd)
		return err
	})
	return result
}

// transport returns the user's way to send a request to a machine. The Go client ignores the machine.
func (u *user) transport(m *machine, req proto.Message) transport {
	if u.client != nil {
		return grpcTransport{u.client}
	}
	if verb, _ := httpRoute(req); u.access == viaHTTP && verb != "" {
		return u.sim.clients.httpTo(m)
	}
	return u.sim.clients.grpcTo(m)
}

// rpc is call for a method of the API. The response has the method's type, and is empty after a failure.
func (u *user) rpc(req proto.Message, acceptable ...error) proto.Message {
	response := newMessage(methodOf(req).Output())
	u.call(rpcName(methodOf(req)), func(ctx context.Context) (err error) {
		response, err = invoke(ctx, u.transport(u.nodes[0], req), req)
		return err
	}, acceptable...)
	return response
}

// rpcRejected is callRejected for a method of the API.
func (u *user) rpcRejected(req proto.Message, want error) {
	u.callRejected(rpcName(methodOf(req)), want, func(ctx context.Context) error {
		_, err := invoke(ctx, u.transport(u.nodes[0], req), req)
		return err
	})
}

// errorOf and readError discard the results of a client method.
func errorOf[T any](_ T, err error) error { return err }

func readError[T any](_ T, _ client.Meta, err error) error { return err }
