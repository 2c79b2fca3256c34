package main

import (
	"bufio"
	"maps"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/client"
	"github.com/stavedb/stave/examples/bucketkv/kv"
	"github.com/stavedb/stave/internal/testing/testkit"
)

// process is a running child process.
type process struct {
	cmd *exec.Cmd
	out *bufio.Scanner
}

// start runs a binary and kills it when the test ends.
func start(t *testing.T, program string, args ...string) *process {
	t.Helper()
	cmd := exec.Command(program, args...)
	out, err := cmd.StdoutPipe()
	if err != nil {
		t.Fatal(err)
	}

	cmd.Stderr = os.Stderr
	if err := cmd.Start(); err != nil {
		t.Fatal(err)
	}

	p := &process{cmd: cmd, out: bufio.NewScanner(out)}
	t.Cleanup(p.kill)
	return p
}

// kill sends SIGKILL and waits for the process to exit.
func (p *process) kill() {
	_ = p.cmd.Process.Kill()
	_ = p.cmd.Wait()
}

// awaitLine reads the process's output until it finds a line with the given prefix, and
// returns the rest of that line. It returns "" if the process exits first.
func (p *process) awaitLine(prefix string) string {
	for p.out.Scan() {
		if rest, ok := strings.CutPrefix(p.out.Text(), prefix); ok {
			go func() { // drop the remaining output
				for p.out.Scan() {
				}
			}()
			return rest
		}
	}
	return ""
}

func build(t *testing.T, dir string, packages ...string) {
	t.Helper()
	out, err := exec.Command("go",
		append([]string{"build", "-o", dir + string(filepath.Separator)}, packages...)...).CombinedOutput()
	if err != nil {
		t.Fatalf("build: %v\n%s", err, out)
	}
}

// startCluster starts a single-process cluster and returns its endpoints.
func startCluster(t *testing.T, program, dir string) string {
	t.Helper()
	endpoints := start(t, program, "dev", "--nodes", "1", "--data-dir", dir, "--base-port",
		"0").awaitLine("ready: export STAVE_ENDPOINTS=")
	if endpoints == "" {
		t.Fatal("stave dev exited before it was ready")
	}
	return endpoints
}

// awaitWritten waits until n rows have been written and read back, or the load has
// finished.
func (l *load) awaitWritten(t *testing.T, n int, ended <-chan struct{}) {
	t.Helper()
	ticker := time.NewTicker(10 * time.Millisecond)
	defer ticker.Stop()

	for deadline := time.Now().Add(2 * time.Minute); time.Now().Before(deadline); <-ticker.C {
		l.mu.Lock()
		done := l.written
		l.mu.Unlock()
		if done >= n {
			return
		}
		select {
		case <-ended:
			t.Fatalf("the load finished with %d rows, want %d", done, n)
		default:
		}
	}
	t.Fatalf("%d rows were not written within two minutes", n)
}

// Server processes are killed and restarted while rows are written. Meanwhile, the table is
// rescaled to bucket counts that are not multiples of each other. Every acknowledged row can be
// read, no bucket has two concurrent writers, and each key is in one bucket.
func TestLoad_ServersKilled(t *testing.T) {
	testkit.FullOnly(t)
	bin := t.TempDir()
	dir := t.TempDir()
	build(t, bin, "../../cmd/stave", ".")
	endpoints := startCluster(t, filepath.Join(bin, "stave"), t.TempDir())
	server := func(id int) *process {
		p := start(t, filepath.Join(bin, "bucketkv"), "--endpoints", endpoints, "--id", strconv.Itoa(id),
			"--dir", dir, "--ttl", "2s")
		if p.awaitLine("serving on ") == "" {
			t.Fatalf("server %d did not start serving", id)
		}
		return p
	}

	servers := []*process{server(0), server(1), server(2)}
	c, err := client.New(strings.Split(endpoints, ","), client.WithTimeout(30*time.Second))
	if err != nil {
		t.Fatal(err)
	}
	defer c.Close()

	do := func(cmd catalog.Command) {
		t.Helper()
		if _, err := c.Do(t.Context(), cmd); err != nil {
			t.Fatalf("%s: %v", cmd.Kind(), err)
		}
	}

	const rows = 900
	do(catalog.CreateDatabase{Name: "shop"})
	do(catalog.CreateTable{
		Table: "shop.orders", Columns: []catalog.NewColumn{{Name: "a", Type: "INT"}, {Name: "dt", Type: "STRING"}},
		PrimaryKey: []string{"a", "dt"}, PartitionKeys: []string{"dt"}, BucketKeys: []string{"a"},
		Buckets:    catalog.Some[int32](4),
		Properties: []catalog.Property{{Key: "table.replication.factor", Value: "2"}},
	})

	// Before writing the first row of a partition, wait until the table has been rescaled to the
	// bucket count intended for that partition.
	second := make(chan struct{})
	third := make(chan struct{})
	l := newLoad(loadOptions{
		endpoints: endpoints, table: "shop.orders", partitions: 3, rows: rows, rowsPerSecond: 150, writers: 8,
	})
	l.beforeRow = func(row int) {
		switch row {
		case rows / 3:
			<-second
		case rows / 3 * 2:
			<-third
		}
	}

	ended := make(chan struct{})
	go func() {
		defer close(ended)
		if err := l.run(t.Context()); err != nil {
			t.Error(err)
		}
	}()

	l.awaitWritten(t, 100, ended)
	servers[0].kill()
	do(catalog.RescaleTable{Table: "shop.orders", Buckets: 6})
	close(second)
	l.awaitWritten(t, 250, ended)
	servers[0] = server(0)
	l.awaitWritten(t, 400, ended)
	servers[1].kill()
	do(catalog.RescaleTable{Table: "shop.orders", Buckets: 5})
	close(third)
	l.awaitWritten(t, 550, ended)
	servers[1] = server(1)
	<-ended
	want := map[string]int32{"p0": 4, "p1": 6, "p2": 5}
	if !maps.Equal(l.counts, want) || l.written < rows*2/3 {
		t.Errorf("got %d rows in partitions with bucket counts %v, want %d rows and counts %v", l.written,
			l.counts, rows, want)
	}

	for _, p := range servers {
		if err := p.cmd.Process.Signal(syscall.SIGTERM); err != nil {
			t.Error(err)
		}
		if err := p.cmd.Wait(); err != nil {
			t.Errorf("a server exited with %v", err)
		}
	}

	found, err := kv.CheckDir(dir)
	if err != nil {
		t.Error(err)
	}
	if found.Rows < l.written || found.Partitions != 3 || len(found.Writers) != 3 {
		t.Errorf("CheckDir found %+v, want at least the %d acknowledged rows, 3 partitions and 3 writers", found, l.written)
	}
}
