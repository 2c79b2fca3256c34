package tablet

import (
	"context"
	"errors"
	"slices"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/google/go-cmp/cmp"
	"github.com/google/go-cmp/cmp/cmpopts"
	"google.golang.org/grpc"
	"google.golang.org/protobuf/proto"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/client"
	"github.com/stavedb/stave/internal/protocol/feed"
	"github.com/stavedb/stave/internal/protocol/guard"
	"github.com/stavedb/stave/internal/syscmd"
	"github.com/stavedb/stave/internal/testing/testkit"
	"github.com/stavedb/stave/routing"
)

// A cluster recovers from most mistakes of one server, after a retry or a timeout. The tests in this package
// therefore also examine a single server, one step at a time. They play the cluster and the other replicas.

const (
	defaultMaxLag = defaultTTL / 2
	roundInterval = defaultMaxLag / 10 // core.maintenanceInterval
)

var (
	testRef     = catalog.BucketRef{Table: 7}
	testBucket  = feed.TableBucket(testRef)
	testRequest = routing.Request{Bucket: testBucket, Count: 1}
	errInjected = errors.New("injected failure")
)

type (
	serverIDs = []catalog.ServerID
	epochs    = []catalog.LeaderEpoch
)

// isolated is server 1, with a valid lease and without its background loops.
type isolated struct {
	*Server
	t      *testing.T
	reg    *registration
	stored *epochLog
	script *scriptedCluster
	// activation is the state of testBucket that deliver sends. At first, servers 1 to 3 are in sync.
	activation feed.Activation
}

// isolate runs a test in virtual time. The server has logs, unless cfg has a store.
func isolate(t *testing.T, cfg Config, test func(*testing.T, *isolated)) {
	synctest.Test(t, func(t *testing.T) {
		s := &isolated{t: t, stored: &epochLog{t: t}, script: &scriptedCluster{}}
		for id := range catalog.ServerID(4) {
			record := &catalog.Server{ID: id + 1, Incarnation: 1, Live: true, Listeners: []string{"peer:1"}}
			s.script.servers = append(s.script.servers, record)
		}
		s.activation = feed.Activation{
			Bucket: testRef, Table: "db.t", Count: 1, Replicas: serverIDs{1, 2, 3},
			State: catalog.BucketState{Ready: true, ISR: serverIDs{1, 2, 3}, MinISR: 2},
		}

		cfg.ID = 1
		if cfg.Store == nil {
			cfg.Logs = s.stored
		}
		if !cfg.isShared() {
			cfg.Dir = t.TempDir()
		}
		s.open(cfg)
		t.Cleanup(func() { _ = s.stopWork() })
		test(t, s)
	})
}

// isolateEach runs a subtest for each case.
func isolateEach[C any](t *testing.T, cfg Config, cases map[string]C, test func(*testing.T, *isolated, C)) {
	for name, c := range cases {
		t.Run(name, func(t *testing.T) {
			isolate(t, cfg, func(t *testing.T, s *isolated) { test(t, s, c) })
		})
	}
}

func (s *isolated) open(cfg Config) {
	s.Server = newServer(s.t.Context(), s.script, cfg)
	testkit.NoError(s.t, s.openStorage(s.t.Context()))

	s.reg = &registration{
		lease: catalog.Lease{ID: 1, Incarnation: 1}, guard: guard.New(), deadline: time.Now().Add(1000 * time.Hour),
		wakeExpiry: make(chan struct{}, 1), acks: newAckQueue(), end: func(error) {},
		sizes: newSizeReports(),
	}
	s.table.mu.Lock()
	defer s.table.mu.Unlock()
	s.table.reg = s.reg
	s.table.updateActive()
}

// stopWork stops the server without a drain.
func (s *isolated) stopWork() error {
	s.cancel()
	s.wg.Wait()
	s.replicas.host.closePools()
	s.deleter.pool.Close()
	return s.checkpoints.closeDirectory()
}

// send applies a feed update, and waits for its effects.
func (s *isolated) send(step feed.Step) {
	s.t.Helper()
	step.Revision = s.reg.revision + 1
	step.Epochs = []feed.TableEpoch{{Table: testRef.Table}}
	testkit.NoError(s.t, s.table.apply(s.reg, &step))
	synctest.Wait()
}

// deliver sends s.activation in a new bucket epoch.
func (s *isolated) deliver() {
	s.t.Helper()
	s.activation.State.BucketEpoch++
	s.send(feed.Step{Activations: []feed.Activation{s.activation}})
}

func (s *isolated) elect(leader catalog.ServerID, epoch catalog.LeaderEpoch) {
	s.t.Helper()
	s.activation.State.Leader = leader
	s.activation.State.LeaderEpoch = epoch
	s.deliver()
}

// leadInSync makes the server the leader in epoch 5, and lets the rest of the ISR confirm its log.
func (s *isolated) leadInSync() {
	s.t.Helper()
	s.elect(1, 5)
	for _, id := range s.activation.State.ISR[1:] {
		s.acknowledgeUpTo(id, s.stored.End())
	}
}

func (s *isolated) replica() *replica {
	s.t.Helper()
	return testkit.Must(s.replicas.find(testBucket))(s.t)
}

func (s *isolated) wantPhase(want phase) {
	s.t.Helper()
	l := s.replica()
	l.mu.Lock()
	defer l.mu.Unlock()
	wantEqual(s.t, "phase", l.state.phase, want)
}

// wantCommitted checks the end of the range that readers get.
func (s *isolated) wantCommitted(want catalog.LogOffset) {
	s.t.Helper()
	got := s.stored.Start()
	from := catalog.AtOffset(FirstOffset)
	err := s.ReadReplica(s.t.Context(), testBucket, from, func(_ Log, _, end catalog.LogOffset) error {
		got = end
		return nil
	})
	testkit.NoError(s.t, err)
	wantEqual(s.t, "high watermark", got, want)
}

func (s *isolated) wantWarnings(want int) {
	s.t.Helper()
	if got := s.warnings.list(); len(got) != want {
		s.t.Fatalf("warnings = %q, want %d", got, want)
	}
}

// positionAt returns the position of a follower whose log is a prefix of this server's.
func (s *isolated) positionAt(id catalog.ServerID, end catalog.LogOffset) Position {
	state := &s.activation.State
	return Position{
		Bucket: testBucket, Epoch: state.LeaderEpoch, Assignment: state.AssignmentEpoch,
		Follower: catalog.Lease{ID: id, Incarnation: 1}, End: end, LastEpoch: s.stored.epochBefore(end),
	}
}

func (s *isolated) acknowledge(pos Position) {
	s.t.Helper()
	testkit.NoError(s.t, s.Acknowledge(s.t.Context(), pos))
	synctest.Wait()
}

func (s *isolated) acknowledgeUpTo(id catalog.ServerID, end catalog.LogOffset) {
	s.t.Helper()
	s.acknowledge(s.positionAt(id, end))
}

// instruction returns an instruction of the current leader that starts at the end of this server's log.
func (s *isolated) instruction(action Action) Instruction {
	end := s.stored.End()
	return Instruction{
		Bucket: testBucket, Epoch: s.activation.State.LeaderEpoch, Action: action,
		From: end, LastEpoch: s.stored.epochBefore(end),
	}
}

// follow makes the server a follower of server 2 in epoch 5, with the given high watermark.
func (s *isolated) follow(committed catalog.LogOffset) {
	s.t.Helper()
	s.elect(2, 5)
	in := s.instruction(ActionCommit)
	in.Committed = committed
	testkit.Must(s.Apply(s.t.Context(), in, nil))(s.t)
}

// takeChanges returns the pending result of Changes, without waiting.
func (s *isolated) takeChanges() []Change {
	ctx, cancel := context.WithCancel(s.t.Context())
	cancel()
	changes, _ := s.Changes(ctx) // the error is that of ctx
	return changes
}

// runRound runs one round of maintenance for the buckets that are queued in a set.
func (s *isolated) runRound(set *bucketSet, isPeriodic bool, run func(context.Context, *registration, round) error) {
	s.t.Helper()
	list := testkit.Must(s.maintainer.collectAssigned(s.reg, set.take(isPeriodic)))(s.t)
	testkit.NoError(s.t, run(s.t.Context(), s.reg, round{buckets: list, isPeriodic: isPeriodic}))
	synctest.Wait()
}

// runISRRounds runs a periodic round and an urgent one, and returns their commands.
func (s *isolated) runISRRounds() []catalog.Command {
	s.t.Helper()
	s.runRound(s.maintainer.queues.pending, true, s.maintainer.maintainISRs)
	s.runRound(s.maintainer.queues.pending, false, s.maintainer.maintainISRs)
	return s.script.takeCommands()
}

// background is a call that runs on its own goroutine.
type background struct {
	t      *testing.T
	result chan error
}

// inBackground starts a call, and waits until it has returned or is blocked.
func inBackground(t *testing.T, call func() error) background {
	b := background{t: t, result: make(chan error, 1)}
	go func() { b.result <- call() }()
	synctest.Wait()
	return b
}

func (b background) wantBlocked() {
	b.t.Helper()
	synctest.Wait()
	if len(b.result) > 0 {
		b.t.Fatalf("the call returned %v, want it to wait", <-b.result)
	}
}

func (b background) wantResult(want error) {
	b.t.Helper()
	synctest.Wait()
	if len(b.result) == 0 {
		b.t.Fatalf("the call is waiting, want the result %v", want)
	}
	wantError(b.t, <-b.result, want)
}

// startAppend appends a number of records in one call.
func (s *isolated) startAppend(records int) background {
	return inBackground(s.t, func() error {
		_, err := s.Append(s.t.Context(), testRequest, func(_ Log, epoch catalog.LeaderEpoch) error {
			return s.stored.add("append", slices.Repeat(epochs{epoch}, records)...)
		})
		return err
	})
}

func wantEqual[T any](t *testing.T, what string, got, want T) {
	t.Helper()
	if diff := cmp.Diff(want, got, cmpopts.EquateEmpty()); diff != "" {
		t.Fatalf("%s (-want +got):\n%s", what, diff)
	}
}

func wantError(t *testing.T, got, want error) {
	t.Helper()
	if !errors.Is(got, want) {
		t.Fatalf("error = %v, want %v", got, want)
	}
}

// pass advances virtual time, and waits for what happens at the new time.
func pass(d time.Duration) {
	time.Sleep(d)
	synctest.Wait()
}

// epochLog is a Trimmer whose records have only an epoch. It is also the LogStore that contains it.
type epochLog struct {
	t *testing.T

	mu      sync.Mutex
	start   catalog.LogOffset
	records epochs
	// calls lists the operations that may change the disk.
	calls []string
	// hooks delay or fail operations.
	hooks map[string]func() error
	// ioErr is the result of TakeIOError.
	ioErr error
}

func (l *epochLog) intercept(operation string, hook func() error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.hooks == nil {
		l.hooks = map[string]func() error{}
	}
	l.hooks[operation] = hook
}

// fail sets the result of an operation. If that is nil, the operation works again.
func (l *epochLog) fail(operation string, err error) {
	l.intercept(operation, func() error { return err })
}

// hang blocks an operation until resume is called or the test ends.
func (l *epochLog) hang(operation string) (resume func()) {
	ctx, cancel := context.WithCancel(l.t.Context())
	l.intercept(operation, func() error {
		<-ctx.Done()
		return nil
	})
	return func() {
		cancel()
		synctest.Wait()
	}
}

func (l *epochLog) runHook(operation string) error {
	l.mu.Lock()
	hook := l.hooks[operation]
	l.mu.Unlock()
	if hook == nil {
		return nil
	}
	return hook()
}

func (l *epochLog) do(operation string, effect func()) error {
	err := l.runHook(operation)

	l.mu.Lock()
	defer l.mu.Unlock()
	l.calls = append(l.calls, operation)
	if err == nil {
		effect()
	}
	return err
}

func (l *epochLog) takeCalls() []string {
	l.mu.Lock()
	defer l.mu.Unlock()
	calls := l.calls
	l.calls = nil
	return calls
}

// wantCalls checks the operations since the last check.
func (l *epochLog) wantCalls(want ...string) {
	l.t.Helper()
	wantEqual(l.t, "log operations", l.takeCalls(), want)
}

// add is for use in a callback.
func (l *epochLog) add(operation string, records ...catalog.LeaderEpoch) error {
	return l.recordIOError(l.do(operation, func() { l.records = append(l.records, records...) }))
}

func (l *epochLog) recordIOError(err error) error {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.ioErr = err
	return err
}

func (l *epochLog) TakeIOError() error {
	l.mu.Lock()
	defer l.mu.Unlock()
	err := l.ioErr
	l.ioErr = nil
	return err
}

func (l *epochLog) epochBefore(end catalog.LogOffset) catalog.LeaderEpoch {
	l.mu.Lock()
	defer l.mu.Unlock()
	if end <= l.start {
		return noEpoch
	}
	return l.records[end-l.start-1]
}

func (l *epochLog) Start() catalog.LogOffset {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.start
}

func (l *epochLog) End() catalog.LogOffset {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.start + catalog.LogOffset(len(l.records))
}

func (l *epochLog) EpochAt(offset catalog.LogOffset) (catalog.LeaderEpoch, error) {
	if offset < l.Start() || offset >= l.End() {
		l.t.Errorf("EpochAt(%d) is outside the log, which has offsets %d to %d", offset, l.Start(), l.End())
		return 0, errInjected
	}
	if err := l.runHook("epoch"); err != nil {
		return 0, err
	}
	return l.epochBefore(offset + 1), nil
}

func (l *epochLog) AppendMarker(epoch catalog.LeaderEpoch) error { return l.add("marker", epoch) }

func (l *epochLog) Sync() error { return l.do("sync", func() {}) }

func (l *epochLog) Close() error { return l.do("close", func() {}) }

func (l *epochLog) Truncate(end catalog.LogOffset) error {
	return l.do("truncate", func() { l.records = l.records[:min(int(end-l.start), len(l.records))] })
}

func (l *epochLog) Trim(start catalog.LogOffset) error {
	return l.do("trim", func() {
		l.records = l.records[start-l.start:]
		l.start = start
	})
}

func (l *epochLog) Reset(_ context.Context, _ string, start catalog.LogOffset) error {
	return l.do("reset", func() {
		l.records = nil
		l.start = start
	})
}

func (l *epochLog) Open(routing.TableBucket) (Log, error) { return l, l.do("open", func() {}) }

func (l *epochLog) Delete(context.Context, Deletion) error {
	return l.do("delete", func() {
		l.records = nil
		l.start = 0
	})
}

// scriptedCluster records commands. By default, it accepts them, and responds to queries with empty messages.
type scriptedCluster struct {
	cluster

	mu       sync.Mutex
	servers  []*catalog.Server
	listErr  error
	lists    int // the number of calls of Servers
	commands []catalog.Command
	// rejections are the outcomes of the next commands. A catalog.Code rejects each bucket, instead of the command.
	rejections []error
	respond    func(request any) (proto.Message, error)
}

func (c *scriptedCluster) reject(outcomes ...error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.rejections = outcomes
}

func (c *scriptedCluster) takeCommands() []catalog.Command {
	c.mu.Lock()
	defer c.mu.Unlock()
	commands := c.commands
	c.commands = nil
	return commands
}

func (c *scriptedCluster) Do(_ context.Context, cmd catalog.Command) (catalog.Result, error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if elect, ok := cmd.(catalog.ElectLeaders); ok && elect.Draining != 0 {
		return catalog.Result{}, catalog.ErrUnknownCommand // as at feature level 1, because no feed would report the drain
	}
	c.commands = append(c.commands, cmd)

	var outcome error
	if len(c.rejections) > 0 {
		outcome = c.rejections[0]
		c.rejections = c.rejections[1:]
	}
	code, isCode := outcome.(catalog.Code)
	if outcome != nil && !isCode {
		return catalog.Result{}, outcome
	}

	var buckets int
	switch cmd := cmd.(type) {
	case syscmd.AdjustISR:
		buckets = len(cmd.Changes)
	case syscmd.ReportLogs:
		buckets = len(cmd.Logs)
	case syscmd.ReportDamage:
		buckets = len(cmd.Replicas)
	case syscmd.ReportSealed:
		buckets = len(cmd.Buckets)
	}
	return catalog.Result{Buckets: slices.Repeat([]catalog.Code{code}, buckets)}, nil
}

func (c *scriptedCluster) Servers(context.Context, ...client.ReadOption) ([]*catalog.Server, client.Meta, error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.lists++

	var list []*catalog.Server
	for _, record := range c.servers {
		list = append(list, new(*record))
	}
	return list, client.Meta{}, c.listErr
}

func (c *scriptedCluster) Invoke(_ context.Context, _ string, request, response any, _ ...grpc.CallOption) error {
	if c.respond == nil {
		return nil
	}
	message, err := c.respond(request)
	if message != nil {
		proto.Merge(response.(proto.Message), message)
	}
	return err
}
