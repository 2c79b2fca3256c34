package simulation

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"net/netip"
	"os"
	"path/filepath"
	"runtime"
	"sync"
	"sync/atomic"
	"time"

	"github.com/stavedb/stave/cmd/internal/chaos/cluster"
	"github.com/stavedb/stave/cmd/internal/chaos/history"
	"github.com/stavedb/stave/internal/base/knob"
)

// Simulation deploys nodes in a cluster, and runs their users and their operator. Its exported methods must be
// called from one goroutine in a synctest bubble. That goroutine alone uses the random source and changes machines.
type Simulation struct {
	cluster *cluster.Cluster
	seed    uint64
	rand    *rand.Rand
	knobs   *knob.Setting

	nodes   int  // the number of voters that the operator maintains
	sameIDs bool // whether nodes keep their IDs when their machines are replaced

	history   *history.History
	load      *history.Load
	clients   *clients
	tablets   *tabletServers
	inspector *inspector
	operator  *operator

	saved saved    // see Backup
	guest *machine // see startGuest

	stopLoad  context.CancelFunc
	stopTasks context.CancelFunc // also stops the operator and the inspector
	tasks     sync.WaitGroup

	users         atomic.Uint64 // the number of scenarios started
	isBurstCostly atomic.Bool   // see burstCost
	stacksOnce    sync.Once

	mu         sync.Mutex
	founders   map[string]string
	operations map[string]int // how often each operation of the scenarios had its expected outcome
	lastIP     netip.Addr
}

// Configure derives the settings of a simulation's cluster from a seed. It keeps the snapshot settings that are set.
func Configure(cfg *cluster.Config, seed uint64) {
	r := rand.New(rand.NewPCG(seed, 4))
	cfg.Simulation = true
	cfg.TLS = true
	cfg.NoArchive = true
	cfg.Latency = time.Duration(200+r.IntN(2000)) * time.Microsecond
	cfg.SyncTime = time.Duration(100+r.IntN(8000)) * time.Microsecond

	threshold := uint64(8 + r.IntN(40))
	if r.IntN(4) == 0 {
		threshold = 1 << 16 // no log is ever compacted
	}
	interval := time.Duration(50+r.IntN(600)) * time.Millisecond
	cfg.SnapshotThreshold = cmp.Or(cfg.SnapshotThreshold, threshold)
	cfg.SnapshotInterval = cmp.Or(cfg.SnapshotInterval, interval)
}

// New prepares a simulation in a new cluster whose settings come from Configure. The caller must call Finish.
//
// Until then, the seed shrinks all knobs whose names have none of the prefixes in standardKnobs. No other node or
// client may therefore be running in the process.
func New(c *cluster.Cluster, load *history.Load, standardKnobs []string) (*Simulation, error) {
	seed := load.Seed
	s := &Simulation{
		cluster:    c,
		history:    load.History,
		load:       load,
		seed:       seed,
		rand:       rand.New(rand.NewPCG(seed, 5)),
		knobs:      knob.Shrink(seed, standardKnobs...),
		nodes:      c.Config().Nodes,
		founders:   map[string]string{},
		operations: map[string]int{},
		lastIP:     firstIP,
	}
	s.sameIDs = s.rand.IntN(2) == 0
	s.tablets = &tabletServers{sim: s}
	if !c.ReplicatesRows() {
		s.tablets.incarnations = make([]atomic.Uint64, 3)
	}
	s.inspector = newInspector(s)

	var err error
	s.clients, err = newClients(s)
	if err != nil {
		s.knobs.Restore()
		return nil, err
	}
	s.operator = newOperator(s)
	s.connectLoad()
	return s, nil
}

// Start forms the cluster, and starts the workloads and the operator.
func (s *Simulation) Start(ctx context.Context) error {
	cfg := s.cluster.Config()
	s.record("begin", "%d nodes, snapshot threshold %d, link latency %s, sync time %s, same IDs %t",
		s.nodes, cfg.SnapshotThreshold, cfg.Latency, cfg.SyncTime, s.sameIDs)
	if err := s.form(ctx); err != nil {
		return err
	}

	var tasks, load context.Context
	tasks, s.stopTasks = context.WithCancel(ctx)
	load, s.stopLoad = context.WithCancel(tasks)
	s.tasks.Go(func() { s.runLoad(load) })
	s.tasks.Go(func() { s.operator.run(tasks) })
	s.tasks.Go(func() { s.inspector.run(tasks) })
	return s.cluster.Start(s.cluster.Tablets()...)
}

// form bootstraps the cluster. Either all nodes bootstrap together, or n1 bootstraps alone and the
// others join it.
func (s *Simulation) form(ctx context.Context) error {
	initial := s.nodes
	if s.rand.IntN(3) == 0 {
		initial = 1
		s.record("grown", "n1 starts alone")
	}

	for i := range initial {
		id := fmt.Sprintf("n%d", i+1)
		s.founders[id] = raftAddr(id)
	}

	ctx, cancel := context.WithTimeout(ctx, membershipTimeout)
	defer cancel()

	for i := range s.nodes {
		id := fmt.Sprintf("n%d", i+1)
		if i < initial {
			s.startMember(id, s.founders)
		} else {
			s.operator.join(ctx, id)
		}
	}

	if err := s.clients.enableAccessControl(ctx); err != nil {
		return fmt.Errorf("the cluster did not form within %s: %w; %s", membershipTimeout, err, s.describe())
	}
	return nil
}

// Finish heals the cluster for the last time, and shuts everything down. It returns an error if the cluster
// had started, and did not recover in time.
func (s *Simulation) Finish(ctx context.Context) error {
	defer s.knobs.Restore()

	var recoveryErr error
	if s.stopTasks != nil {
		recoveryErr = s.converge(ctx)
		if recoveryErr != nil {
			s.CaptureStacks()
		}
		s.stopTasks()
		s.tasks.Wait()
	}

	s.connect()
	s.clients.close()
	s.writeLog("knobs", []byte(s.knobs.String()))
	return errors.Join(recoveryErr, s.cluster.Finish())
}

// Check runs the checkers, after Finish. Its time limits need the real clock.
func (s *Simulation) Check() *history.Report {
	r := history.Check(s.cluster, s.history)
	s.inspector.conclude(r)
	return r
}

// Logs returns the paths of the simulation's own log files, by name. Some of the files may not exist.
func (s *Simulation) Logs() map[string]string {
	logs := map[string]string{}
	for _, name := range []string{"knobs", "goroutines", cluster.ClientHost} {
		logs[name] = s.logFile(name)
	}
	return logs
}

func (s *Simulation) logFile(name string) string { return filepath.Join(s.cluster.Dir(), name+".log") }

func (s *Simulation) writeLog(name string, text []byte) {
	_ = os.WriteFile(s.logFile(name), text, 0o644) // the verdict does not depend on it
}

// CaptureStacks logs the stacks of all goroutines, unless that has been done before. It is safe for concurrent use.
func (s *Simulation) CaptureStacks() {
	s.stacksOnce.Do(func() {
		all := make([]byte, 16<<20)
		s.writeLog("goroutines", all[:runtime.Stack(all, true)])
	})
}

func (s *Simulation) countOperation(name string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.operations[name]++
}

func (s *Simulation) now() time.Duration { return time.Since(s.cluster.StartTime()) }

func (s *Simulation) record(kind, format string, args ...any) {
	s.cluster.Record(kind, format, args...)
}

// must reports the failure of an action that the sim backend supports, which is a bug in the harness.
func (s *Simulation) must(err error) {
	if err != nil {
		s.history.Violation("harness: %v", err)
	}
}

func pick[T any](r *rand.Rand, all []T) T { return all[r.IntN(len(all))] }

// pollUntil waits up to d for a condition to become true, and reports whether it did.
func pollUntil(ctx context.Context, d time.Duration, holds func() bool) bool {
	for end := time.Now().Add(d); !holds(); cluster.Sleep(ctx, 5*time.Millisecond) {
		if time.Now().After(end) {
			return false
		}
	}
	return true
}
