package fluss

import (
	"context"
	"flag"
	"fmt"
	"path/filepath"
	"testing"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/stavedb/stave/internal/testing/testkit"
	"github.com/stavedb/stave/test/interop/internal/ensemble"
	"github.com/stavedb/stave/test/interop/internal/flusscluster"
	"github.com/stavedb/stave/test/interop/internal/summary"
)

var (
	mainDuration       = flag.Duration("duration", 10*time.Minute, "duration of the stave-default scenario")
	comparisonDuration = flag.Duration("comparison-duration", 3*time.Minute,
		"duration of each scenario other than stave-default")
	killInterval = flag.Duration("interval", 20*time.Second, "time between leader kills")
)

// scenario is one run of the test.
type scenario struct {
	name               string
	system             ensemble.System
	flussSettings      []string
	duration, interval time.Duration
}

// No acknowledged row or DDL request is lost when the store's leader is killed and the Fluss
// servers are restarted. On Stave, a Fluss server that is connected to a surviving node sees only a
// delay. Use -v to see the measurements, and -artifacts to keep the logs.
func TestFailover(t *testing.T) {
	summary.Verdict(t, "Fluss loses no row or DDL during failovers")
	tuned := []string{"zookeeper.client.retry-wait: 100ms"}
	scenarios := []scenario{
		{"stave-default", ensemble.Stave, nil, *mainDuration, *killInterval},
		{"stave-tuned", ensemble.Stave, tuned, *comparisonDuration, *killInterval},
		{"zookeeper-default", ensemble.ZooKeeper, nil, *comparisonDuration, *killInterval},
		{"zookeeper-tuned", ensemble.ZooKeeper, tuned, *comparisonDuration, *killInterval},
	}
	if testing.Short() {
		scenarios = []scenario{{"stave-default", ensemble.Stave, nil, 12 * time.Second, 6 * time.Second}}
	}

	var results []result
	for _, s := range scenarios {
		t.Run(s.name, func(t *testing.T) { results = append(results, s.run(t)) })
	}

	fmt.Print(tables(results))
	summarize(t, results)
}

// deployment consists of a metadata store, a Fluss cluster that uses the store, and the workloads.
type deployment struct {
	store *ensemble.Ensemble
	fluss *flusscluster.Cluster
	ddl   *ddlWorkload
	rows  *rowWorkload
	// restarts records when a Fluss server was restarting.
	restarts []call
}

func (s scenario) deploy(t *testing.T) *deployment {
	t.Helper()
	ctx := t.Context()
	dir := t.ArtifactDir()
	store, err := ensemble.Start(ctx, ensemble.Config{
		System: s.system, Version: ensemble.ZooKeeper38, Dir: filepath.Join(dir, "store"), Nodes: 3,
	})
	testkit.NoError(t, err)
	t.Cleanup(store.Close)
	return deployFluss(t, store, s.interval, flusscluster.Config{
		Dir: filepath.Join(dir, "fluss"), ZooKeeperAddress: store.ConnectString(), Settings: s.flussSettings,
	})
}

// deployFluss starts Fluss and prepares the workloads for the given time between kills.
func deployFluss(t *testing.T, store *ensemble.Ensemble, interval time.Duration, cfg flusscluster.Config) *deployment {
	t.Helper()
	ctx := t.Context()
	fluss, err := flusscluster.Start(ctx, cfg)
	testkit.NoError(t, err)
	t.Cleanup(fluss.Close)

	admin, err := fluss.StartAdmin(ctx, "ddl")
	testkit.NoError(t, err)
	t.Cleanup(admin.Close)

	sql, err := fluss.StartSQL(ctx)
	testkit.NoError(t, err)
	t.Cleanup(sql.Close)

	// Jobs are shorter than the kill interval, so that kills hit the jobs at different stages.
	rows := &rowWorkload{sql: sql, rowsPerJob: int(interval.Seconds() * 0.6 * rowsPerSecond)}
	testkit.NoError(t, rows.createTable(ctx))

	// Run one job before measuring, because the first job loads most of Flink's classes.
	testkit.NoError(t, rows.write(ctx, partitions))
	return &deployment{store: store, fluss: fluss, ddl: newDDLWorkload(admin), rows: rows}
}

func (s scenario) run(t *testing.T) result {
	d := s.deploy(t)
	r := result{name: s.name}

	stop := make(chan struct{})
	group, ctx := errgroup.WithContext(t.Context())
	group.Go(func() error { return d.ddl.run(ctx, stop) })
	group.Go(func() error { return d.rows.run(ctx, stop) })
	group.Go(func() error {
		defer close(stop)
		return s.injectFaults(ctx, t, d, &r)
	})

	testkit.NoError(t, group.Wait())
	testkit.NoError(t, checkJobs(d.rows.jobs, d.restarts))

	// Restart all processes, so that the verification cannot be served from any process's memory.
	t.Log("restarting all Fluss servers and all nodes of the store")
	testkit.NoError(t, d.fluss.Stop(t.Context()))
	for i := range d.store.Addrs() {
		d.store.Kill(i)
	}

	testkit.NoError(t, d.store.Restart(t.Context()))
	testkit.NoError(t, d.fluss.Resume(t.Context(), d.store.ConnectString()))
	testkit.NoError(t, d.rows.write(t.Context(), partitions))
	d.ddl.verify(t)
	r.rows = d.rows.verify(t)

	r.acknowledgedDDL = len(d.ddl.calls) - len(failures(d.ddl.calls))
	r.restarts = len(d.restarts)
	for _, err := range failures(d.rows.jobs) {
		r.failedJobs++
		t.Logf("failed INSERT job: %v", err)
	}
	return r
}

// injectFaults kills the store's leader once per interval. After every second kill, it also
// restarts one Fluss server, taking the servers in turn. The restart happens between measurements,
// so that its effects are not attributed to the store.
func (s scenario) injectFaults(ctx context.Context, t *testing.T, d *deployment, r *result) error {
	next := time.Now().Add(s.interval / 4)
	for n := range max(1, int(s.duration/s.interval)) {
		if err := d.ddl.awaitSuccess(ctx, next); err != nil {
			return err
		}

		next = time.Now().Add(s.interval)
		k, err := d.killLeader(ctx, s.interval*2/5)
		if err != nil {
			return fmt.Errorf("kill %d: %w", n+1, err)
		}

		t.Logf("kill %d: %v", n+1, k)
		if s.system == ensemble.Stave {
			checkSurvivorsUndisturbed(t, k)
		}

		r.kills = append(r.kills, k)
		if n%2 == 1 && !testing.Short() {
			server := len(d.restarts) % flusscluster.Servers
			t.Logf("restarting %s", flusscluster.ServerName(server))
			if err := d.restartServer(ctx, server); err != nil {
				return err
			}
			if settled := time.Now().Add(s.interval / 4); settled.After(next) {
				next = settled
			}
		}
	}
	return nil
}

func (d *deployment) restartServer(ctx context.Context, server int) error {
	// Pause DDL during the restart. A Fluss 0.9.1 coordinator accepts DDL while it is still loading
	// its metadata. It exits if a database is dropped just after being listed.
	if server == flusscluster.Coordinator {
		d.ddl.pause.Lock()
		defer d.ddl.pause.Unlock()
	}

	start := time.Now()
	err := d.fluss.RestartServer(ctx, server)
	d.restarts = append(d.restarts, call{start: start, end: time.Now(), err: err})
	return err
}

// killLeader kills the store's leader and measures the effect on Fluss. It observes Fluss until the
// given time has elapsed and DDL has succeeded again. It then restarts the node.
func (d *deployment) killLeader(ctx context.Context, observe time.Duration) (kill, error) {
	leader, err := d.store.Leader(ctx)
	if err != nil {
		return kill{}, err
	}

	before, err := d.fluss.Sessions()
	if err != nil {
		return kill{}, err
	}

	killed := time.Now()
	d.store.Kill(leader)
	if err := d.ddl.awaitSuccess(ctx, killed.Add(observe)); err != nil {
		return kill{}, err
	}

	calls := d.ddl.since(killed)
	after, err := d.fluss.Sessions()
	if err != nil {
		return kill{}, err
	}

	k := kill{stall: longestStall(calls), errors: failures(calls)}
	for i := range k.servers {
		k.servers[i] = effect{
			onKilledNode: before[i].Addr == d.store.Addrs()[leader],
			suspended:    after[i].Suspended > before[i].Suspended,
			expired:      after[i].Lost > before[i].Lost,
		}
	}
	return k, d.store.Restart(ctx)
}

func checkSurvivorsUndisturbed(t *testing.T, k kill) {
	for i, e := range k.servers {
		name := flusscluster.ServerName(i)
		// Every client of the killed node must have been suspended. If one was not, the test has
		// parsed the logs incorrectly.
		if e.suspended != e.onKilledNode {
			t.Errorf("%s: suspended = %t, but connected to the killed node = %t", name, e.suspended, e.onKilledNode)
		}
		if e.expired {
			t.Errorf("%s: the session expired", name)
		}
	}

	if !k.servers[flusscluster.Coordinator].onKilledNode && len(k.errors) > 0 {
		t.Errorf("DDL failed although the coordinator was connected to a surviving node: %v", k.errors)
	}
}
