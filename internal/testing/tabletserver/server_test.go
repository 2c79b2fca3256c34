package tabletserver_test

import (
	"context"
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/client"
	"github.com/stavedb/stave/internal/testing/tabletserver"
	"github.com/stavedb/stave/internal/testing/testcluster"
	"github.com/stavedb/stave/internal/testing/testkit"
	"github.com/stavedb/stave/routing"
)

// servers is a cluster in which the hosts "t0" to "t2" run Serve, and replicate one bucket.
type servers struct {
	*testcluster.Cluster
	t           *testing.T
	dir         string // has the log, and the fault directory of each host
	replication tabletserver.Replication
	admin       *client.Client
	router      *client.Router
	rows        tabletserver.Client
	acked       []string
}

func startServers(t *testing.T, replication tabletserver.Replication) *servers {
	s := &servers{t: t, dir: t.TempDir(), replication: replication}
	s.Cluster = testcluster.Start(t, testcluster.Options{Size: 1})
	for _, host := range []string{"t0", "t1", "t2"} {
		s.AddHost(host, s.program)
	}
	time.Sleep(time.Second)

	s.admin = s.Client()
	testkit.NoError(t, s.admin.CreateDatabase(t.Context(), "db"))
	testkit.NoError(t, s.admin.CreateTable(t.Context(), "db.t", client.TableSpec{
		Columns: []catalog.NewColumn{{Name: "k", Type: "INT"}}, PrimaryKey: []string{"k"}, Buckets: 1, ReplicationFactor: 3,
	}))
	s.router = testkit.Must(s.admin.OpenRouter(t.Context(), "db.t"))(t)
	s.rows = tabletserver.NewClient(s.Dial)
	t.Cleanup(s.rows.Close)
	return s
}

func (s *servers) program(ctx context.Context, p *testcluster.Process) error {
	output, err := os.OpenFile(filepath.Join(s.dir, "log"), os.O_CREATE|os.O_WRONLY|os.O_APPEND, 0o600)
	if err != nil {
		return err
	}
	defer output.Close()

	return tabletserver.Serve(ctx, tabletserver.Config{
		ID: catalog.ServerID(p.Index), Addr: p.Name + ":80", Dir: p.Dir, Replication: s.replication,
		Endpoints: p.Endpoints, FaultDir: filepath.Join(s.dir, p.Name),
	}, p, slog.New(slog.NewTextHandler(output, nil)))
}

func (s *servers) inject(f tabletserver.Fault, hosts ...string) {
	for _, host := range hosts {
		testkit.NoError(s.t, f.Inject(filepath.Join(s.dir, host)))
	}
}

func (s *servers) call(limit time.Duration, f func(context.Context, routing.Route) error) error {
	ctx, cancel := context.WithTimeout(s.t.Context(), limit)
	defer cancel()
	return s.router.Do(ctx, []routing.Value{routing.Int(0)}, f)
}

// write tries to append rows for a while, and requires that the last one succeeds.
func (s *servers) write(duration time.Duration) {
	s.t.Helper()
	var err error
	for start := time.Now(); time.Since(start) < duration; time.Sleep(200 * time.Millisecond) {
		row := tabletserver.KeyedRow(0, time.Now().Format("15:04:05.000"))
		err = s.call(tabletserver.TTL, func(ctx context.Context, r routing.Route) error {
			_, err := s.rows.Append(ctx, tabletserver.DestinationOf(r), row)
			return err
		})
		if err == nil {
			s.acked = append(s.acked, row)
		}
	}
	testkit.NoError(s.t, err)
}

func (s *servers) read() (scan tabletserver.Scan, err error) {
	err = s.call(tabletserver.TTL, func(ctx context.Context, r routing.Route) (err error) {
		scan, err = s.rows.Read(ctx, tabletserver.DestinationOf(r), 0)
		return err
	})
	return scan, err
}

func (s *servers) awaitFullISR() {
	s.t.Helper()
	testkit.Poller{Timeout: time.Minute, Interval: time.Second}.Await(s.t, "a full ISR", func() bool {
		table, _, err := s.admin.Table(s.t.Context(), "db.t")
		return err == nil && len(table.Placement.Bucket(0).ISR) == 3
	})
}

func TestServe_KeepsRowsThroughEachFault(t *testing.T) {
	faults := testkit.QuickOrFull([]tabletserver.Fault{tabletserver.SlowCopy}, tabletserver.Faults)
	for _, replication := range tabletserver.Replications {
		for _, fault := range faults {
			t.Run(fmt.Sprint(replication, " ", fault), func(t *testing.T) {
				synctest.Test(t, func(t *testing.T) { checkFault(t, startServers(t, replication), fault) })
			})
		}
	}
}

func checkFault(t *testing.T, s *servers, fault tabletserver.Fault) {
	s.write(time.Second)
	s.inject(fault, "t0")
	switch fault {
	case tabletserver.InboundFirewall:
		if s.replication == tabletserver.Push {
			s.Restart("t0") // only followers receive pushes
		}
	case tabletserver.UnreadableRecord:
		_, _ = s.read() // it finds the corrupt record
	case tabletserver.SlowCopy:
		s.inject(tabletserver.Trimming, "t1", "t2")
		s.Wipe("t0")
		s.write(3 * tabletserver.TTL)
		s.Restart("t0")
	case tabletserver.StalledDeletion:
		table, _, err := s.admin.Table(t.Context(), "db.t")
		testkit.NoError(t, err)
		for _, to := range [][]catalog.ServerID{{1, 2}, {0, 1, 2}} {
			move := catalog.Move{Bucket: catalog.BucketRef{Table: table.ID}, To: to}
			testkit.Must(s.admin.Do(t.Context(), catalog.Reassign{Moves: []catalog.Move{move}}))(t)
			time.Sleep(time.Second)
		}
	case tabletserver.StalledReshard, tabletserver.RepeatedBatches:
		s.inject(fault, "t1", "t2")
		testkit.Must(s.admin.Do(t.Context(), catalog.ReshardTable{Table: "db.t", Buckets: 2, KeysConfirmed: true}))(t)
	default:
	}
	s.write(3 * tabletserver.TTL)

	testkit.NoError(t, os.RemoveAll(filepath.Join(s.dir, "t0")))
	if fault == tabletserver.StalledReshard {
		testkit.NoError(t, os.RemoveAll(filepath.Join(s.dir, "t1")))
		testkit.NoError(t, os.RemoveAll(filepath.Join(s.dir, "t2")))
	}
	s.awaitFullISR()
	for _, host := range s.RunningHosts() {
		s.Crash(host)
		s.Restart(host)
	}
	s.write(3 * tabletserver.TTL)

	scan := testkit.Must(s.read())(t)
	for _, row := range s.acked {
		if !slices.ContainsFunc(scan.Rows, func(r tabletserver.Row) bool { return r.Value == row }) {
			t.Errorf("the acknowledged row %q is lost", row)
		}
	}

	output := string(testkit.Must(os.ReadFile(filepath.Join(s.dir, "log")))(t))
	if !strings.Contains(output, fault.EffectMessage()) || strings.Contains(output, tabletserver.MisuseMessage) {
		t.Errorf("want the effect of the fault and no misuse, got:\n%s", output)
	}
}
