package patroni

import (
	"context"
	"encoding/json"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/stavedb/stave/internal/testing/testkit"
	"github.com/stavedb/stave/internal/testing/testproc"
	"github.com/stavedb/stave/test/interop/internal/failover"
	"github.com/stavedb/stave/test/interop/internal/summary"
)

// Three PostgreSQL servers keep their primary while Stave's nodes are killed, promote one replica when the
// primary is killed, and lose no committed row.
func TestFailover(t *testing.T) {
	if testing.Short() {
		t.Skip("starts three PostgreSQL servers")
	}

	summary.Verdict(t, "Patroni survives failovers")
	c := &cluster{t: t, bin: findPostgreSQL(t), prefix: unprivileged(t), patroni: installPatroni(t)}
	ports, err := testkit.Reserve(2 * failover.Servers)
	testkit.NoError(t, err)
	t.Cleanup(func() { _ = ports.Close() }) // the sockets carry no data

	c.sqlAddrs = ports.Addrs[:failover.Servers]
	c.restAddrs = ports.Addrs[failover.Servers:]

	c.store = failover.Start(t)
	for i := range failover.Servers {
		c.Start(i)
	}

	failover.Await(t, c.Healthy)
	version, err := c.query(t.Context(), 0, "CREATE TABLE records (id int PRIMARY KEY); SHOW server_version")
	testkit.NoError(t, err)
	t.Log("PostgreSQL", version)
	summary.Add(t, "Patroni during failovers", c.store.Run(c), "")
}

// cluster implements failover.Application.
type cluster struct {
	t                   *testing.T
	store               *failover.Store
	bin, patroni        string
	prefix              []string
	sqlAddrs, restAddrs []string
	kill                [failover.Servers]func()
}

func name(i int) string { return fmt.Sprint("postgres-", i) }

func (c *cluster) dir(i int) string { return filepath.Join(c.t.ArtifactDir(), name(i)) }

func (c *cluster) command(args ...string) *exec.Cmd {
	args = slices.Concat(c.prefix, args)
	return exec.Command(args[0], args[1:]...)
}

func (c *cluster) Start(i int) {
	cmd := c.command(c.patroni, "testdata/patroni.yml")
	cmd.Env = append(os.Environ(),
		"PATRONI_NAME="+name(i), "PATRONI_ZOOKEEPER_HOSTS="+c.store.ConnectString(),
		"PATRONI_RESTAPI_LISTEN="+c.restAddrs[i], "PATRONI_RESTAPI_CONNECT_ADDRESS="+c.restAddrs[i],
		"PATRONI_POSTGRESQL_LISTEN="+c.sqlAddrs[i], "PATRONI_POSTGRESQL_CONNECT_ADDRESS="+c.sqlAddrs[i],
		"PATRONI_POSTGRESQL_BIN_DIR="+c.bin, "PATRONI_POSTGRESQL_DATA_DIR="+c.dir(i),
		"PATRONI_POSTGRESQL_PGPASS="+c.dir(i)+".pgpass", "PYTHONDONTWRITEBYTECODE=1",
	)
	p, err := testproc.Start(cmd, c.dir(i)+".log")
	testkit.NoError(c.t, err)
	c.kill[i] = func() {
		p.Kill()
		// PostgreSQL outlives Patroni. An immediate shutdown writes no checkpoint, like a crash.
		stop := c.command(filepath.Join(c.bin, "pg_ctl"), "stop", "--mode", "immediate", "--pgdata", c.dir(i))
		if out, err := stop.CombinedOutput(); err != nil {
			c.t.Errorf("stop %s: %v\n%s", name(i), err, out)
		}
		c.kill[i] = func() {}
	}

	c.t.Cleanup(func() { c.Kill(i) })
	failover.AwaitProcess(c.t, p, func(ctx context.Context) error {
		_, err := c.query(ctx, i, "SELECT")
		return err
	})
}

func (c *cluster) Kill(i int) { c.kill[i]() }

func (c *cluster) Member(i int) string { return "/service/records/members/" + name(i) }

func (c *cluster) Lock() string { return "/service/records/leader" }

// Promotions counts every time that PostgreSQL became writable. A replica logs "read-only connections".
func (c *cluster) Promotions(i int) int {
	return failover.Count(c.t, c.dir(i)+".log", "database system is ready to accept connections")
}

// Healthy also requires a synchronous replica, because Patroni promotes no other.
func (c *cluster) Healthy(ctx context.Context) error {
	data, _, err := c.store.Get("/service/records/sync")
	if err != nil {
		return err
	}

	var sync struct {
		Leader  string
		Standby string `json:"sync_standby"`
	}

	if err := json.Unmarshal(data, &sync); err != nil {
		return err
	}

	for i := range failover.Servers {
		if name(i) == sync.Leader && strings.HasPrefix(sync.Standby, "postgres-") {
			got, err := c.query(ctx, i, "SELECT count(*) FROM pg_stat_replication WHERE state = 'streaming'")
			if want := fmt.Sprint(failover.Servers - 1); err == nil && got != want {
				err = fmt.Errorf("%s has %s streaming replicas, want %s", name(i), got, want)
			}
			return err
		}
	}
	return fmt.Errorf("there is no synchronous replica: %s", data)
}

func (c *cluster) Write(ctx context.Context, i, id int) error {
	_, err := c.query(ctx, i, fmt.Sprintf("INSERT INTO records VALUES (%d)", id))
	return err
}

func (c *cluster) Read(ctx context.Context, i int) (string, error) {
	return c.query(ctx, i, "SELECT id FROM records")
}

func (c *cluster) query(ctx context.Context, i int, sql string) (string, error) {
	out, err := exec.CommandContext(ctx, filepath.Join(c.bin, "psql"), "--no-psqlrc", "--quiet", "--tuples-only",
		"--command", sql, "postgresql://postgres@"+c.sqlAddrs[i]+"/postgres").CombinedOutput()
	if err != nil {
		return "", fmt.Errorf("%s: %s: %w: %s", name(i), sql, err, out)
	}
	return strings.TrimSpace(string(out)), nil
}
