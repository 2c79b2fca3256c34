package cutover

import (
	"context"
	"errors"
	"fmt"
	"path/filepath"
	"slices"
	"strconv"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/stavedb/stave/test/interop/internal/flusscluster"
)

// One Flink job writes all rows. It must outlast both commands, or Run fails while it waits for more rows.
const (
	rowsPerSecond = 100
	rows          = 45 * rowsPerSecond
)

// operations is how many each client must complete before and after the migration. It includes a CREATE TABLE.
const operations = 10

// Run migrates an ensemble that Fluss and the Curator clients use, and logs each client's pause. It fails if a
// process exits, a session is replaced, a lock has two holders, or an acknowledged write or a watch event is lost.
func Run(ctx context.Context, cfg Config) (err error) {
	step := func(format string, args ...any) { cfg.Logf("==> "+format, args...) }
	step("Starting ZooKeeper %s and Stave, with three nodes each", cfg.Version)
	m, err := Start(ctx, cfg)
	if err != nil {
		return err
	}
	defer m.Close()

	step("Starting Fluss, Flink SQL and Curator clients with the addresses %s", m.ConnectString())
	f, err := startFluss(ctx, m)
	if err != nil {
		return err
	}
	defer f.close()

	clients, ctx := NewClients(ctx)
	defer clients.Close()
	defer func() {
		if cause := context.Cause(ctx); cause != nil { // a client's failure explains any other error
			err = cause
		}
	}()

	clients.Repeat(ctx, "Fluss DDL", 100*time.Millisecond, func() (bool, error) { return f.create(ctx) })
	if err := clients.StartCurator(ctx, m); err != nil {
		return err
	}
	if err := clients.AwaitProgress(ctx, operations); err != nil {
		return err
	}

	const job = "Flink SQL rows"
	clients.start([]string{job}, func() error { return f.writeRows(ctx, func() { clients.record(job) }) })
	if err := clients.AwaitProgress(ctx, operations); err != nil {
		return err
	}

	before, err := f.cluster.Sessions()
	if err != nil {
		return err
	}

	step("Mirroring ZooKeeper while the clients write")
	if _, err := m.Mirror(ctx); err != nil {
		return err
	}

	step("Cutting over")
	started := time.Now()
	if _, err := m.CutOver(ctx); err != nil {
		return err
	}

	step("Killing ZooKeeper, and waiting for every client to continue")
	m.ZooKeeper.Close()
	if err := clients.AwaitProgress(ctx, operations); err != nil {
		return err
	}

	for _, p := range clients.Pauses(started) {
		cfg.Logf("    %-20s longest pause: %.1f s", p.Client, p.Length.Seconds())
	}

	step("Checking sessions, locks, watch events, tables and rows")
	if err := clients.Finish(ctx); err != nil {
		return err
	}

	cfg.Logf("    The Curator clients kept their sessions, missed no event, and handed over the lock that was held.")
	if err := f.checkData(ctx); err != nil {
		return err
	}
	return f.checkSessions(ctx, before)
}

// fluss is a Fluss cluster with clients that write rows, read them, and create databases and tables.
type fluss struct {
	logf    func(format string, args ...any)
	cluster *flusscluster.Cluster
	sql     *flusscluster.Client
	reader  *flusscluster.Client
	admin   *flusscluster.Client

	// The DDL client owns these fields.
	requests  int
	databases []string
	tables    []string
}

func startFluss(ctx context.Context, m *Migration) (_ *fluss, err error) {
	f := &fluss{logf: m.cfg.Logf}
	f.cluster, err = flusscluster.Start(ctx, flusscluster.Config{
		Dir: filepath.Join(m.cfg.Dir, "fluss"), ZooKeeperAddress: m.ConnectString(),
	})
	if err != nil {
		return nil, err
	}

	if err := f.startClients(ctx); err != nil {
		f.close()
		return nil, err
	}
	return f, nil
}

// startClients starts the three clients, and creates the table for the rows.
func (f *fluss) startClients(ctx context.Context) (err error) {
	f.admin, err = f.cluster.StartAdmin(ctx, "ddl")
	if err != nil {
		return err
	}
	f.reader, err = f.cluster.StartAdmin(ctx, "reader")
	if err != nil {
		return err
	}
	f.sql, err = f.cluster.StartSQL(ctx)
	if err != nil {
		return err
	}
	return f.sql.Exec(ctx, createTable("events"))
}

func createTable(name string) string {
	return "CREATE TABLE " + name + " (id INT) WITH ('bucket.num' = '3', 'table.replication.factor' = '3')"
}

func (f *fluss) close() {
	for _, c := range []*flusscluster.Client{f.sql, f.reader, f.admin} {
		if c != nil {
			c.Close()
		}
	}
	f.cluster.Close()
}

// writeRows runs the INSERT job, whose rows are acknowledged when it has finished. Meanwhile, it calls committed for
// each row that a reader receives.
func (f *fluss) writeRows(ctx context.Context, committed func()) error {
	group, ctx := errgroup.WithContext(ctx)
	reading, stop := context.WithCancel(ctx)
	group.Go(func() error {
		err := f.reader.Scan(reading, "tailTable fluss events", func([]string) bool {
			committed()
			return true
		})
		if reading.Err() != nil {
			return nil
		}
		return err
	})

	group.Go(func() error {
		defer stop()
		return f.sql.Exec(ctx, fmt.Sprintf(`CREATE TEMPORARY TABLE ids (id INT) WITH ('connector' = 'datagen',
			'rows-per-second' = '%d', 'fields.id.kind' = 'sequence', 'fields.id.start' = '0', 'fields.id.end' = '%d')`,
			rowsPerSecond, rows-1), "INSERT INTO events SELECT id FROM ids")
	})
	return group.Wait()
}

// create creates a database, or sometimes a table. A request may fail, because Fluss repeats a ZooKeeper write
// whose response was lost, and then finds that the znode exists.
func (f *fluss) create(ctx context.Context) (bool, error) {
	name := fmt.Sprint("object", f.requests)
	request := "createDatabase "
	created := &f.databases
	if f.requests%10 == 0 {
		request = "createTable fluss "
		created = &f.tables
	}

	f.requests++
	switch err := f.admin.Exec(ctx, request+name); {
	case errors.Is(err, flusscluster.ErrClientExited):
		return false, err
	case err != nil:
		f.logf("    A DDL request failed: %v", err)
		return false, nil
	}

	*created = append(*created, name)
	return true, nil
}

// checkData checks that all acknowledged DDL and rows are there, and that a new table gets leaders and accepts rows.
func (f *fluss) checkData(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, progressTimeout)
	defer cancel()

	for request, want := range map[string][]string{"listDatabases": f.databases, "listTables fluss": f.tables} {
		got, err := f.admin.List(ctx, request)
		if err != nil {
			return err
		}
		for _, name := range want {
			if !slices.Contains(got, name) {
				return fmt.Errorf("%s does not return %s, whose creation was acknowledged", request, name)
			}
		}
	}

	missing := map[string]bool{}
	for id := range rows {
		missing[strconv.Itoa(id)] = true
	}

	err := f.sql.Scan(ctx, "SELECT id FROM events", func(row []string) bool {
		delete(missing, row[0])
		return len(missing) > 0
	})
	if err != nil || len(missing) > 0 {
		return errors.Join(fmt.Errorf("%d acknowledged rows were not read back", len(missing)), err)
	}

	f.logf("    Fluss has all %d rows, %d databases and %d tables that it acknowledged.",
		rows, len(f.databases), len(f.tables))
	return f.sql.Exec(ctx, createTable("afterward"), "INSERT INTO afterward VALUES (1), (2), (3)")
}

// checkSessions checks that each server is still running, and has reconnected with the session that it had before.
func (f *fluss) checkSessions(ctx context.Context, before [flusscluster.Servers]flusscluster.Session) error {
	return await(ctx, func() error {
		after, err := f.cluster.Sessions()
		if err != nil {
			return err
		}

		for i, s := range after {
			reconnected := s.Connected && s.Suspended != before[i].Suspended
			sameSession := s.Lost == 0 && s.ID == before[i].ID
			if !reconnected || !sameSession {
				return fmt.Errorf("%s had the session %+v, and has %+v", flusscluster.ServerName(i), before[i], s)
			}
		}
		for i, s := range after {
			f.logf("    %-15s kept session %s, and is connected to %s.", flusscluster.ServerName(i), s.ID, s.Addr)
		}
		return nil
	})
}
