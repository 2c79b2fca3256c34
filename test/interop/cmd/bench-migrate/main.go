// Bench-migrate measures a live migration from ZooKeeper to Stave for trees of different sizes: the time to mirror
// the tree, and the longest gap between each client's acknowledged operations. The result is printed as Markdown.
package main

import (
	"bytes"
	"context"
	"errors"
	"flag"
	"fmt"
	"io"
	"log"
	"os"
	"os/signal"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"time"

	"github.com/go-zookeeper/zk"

	"github.com/stavedb/stave/catalog/znode"
	"github.com/stavedb/stave/internal/zookeeper/zkdata"
	"github.com/stavedb/stave/test/interop/internal/cutover"
)

const (
	goClients     = 4
	writeInterval = 10 * time.Millisecond
	znodeBytes    = 100
	fanOut        = 1000
)

// milestones are prefixes of the command's progress lines. Times are reported relative to the first.
var milestones = []string{
	"fencing ZooKeeper", "ZooKeeper has stopped committing", "Stave has every transaction", "Stave is serving",
}

func main() {
	dir := flag.String("dir", "/var/tmp", "parent of the data directories; must be on a real disk")
	sizes := flag.String("znodes", "1000,1000000", "comma-separated tree sizes")
	rounds := flag.Int("rounds", 3, "number of migrations of each size")
	flag.Parse()
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	err := run(ctx, *dir, strings.Split(*sizes, ","), *rounds)
	stop()
	if err != nil {
		fmt.Fprintln(os.Stderr, "bench-migrate:", err)
		os.Exit(1)
	}
}

func run(ctx context.Context, parent string, sizes []string, rounds int) error {
	fmt.Println("| Znodes | Mirror | Before the fence | Last commit | Stave has it | Stave serves | Pause: Go " +
		"| Pause: Curator writer | Pause: Curator lock | Load average |\n|" + strings.Repeat(" ---: |", 10))
	for _, size := range slices.Repeat(sizes, max(rounds, 0)) {
		znodes, err := strconv.Atoi(size)
		if err != nil || znodes < 1 {
			return fmt.Errorf("-znodes contains %q, want a positive number", size)
		}

		dir, err := os.MkdirTemp(parent, "stave-bench-migrate-")
		if err != nil {
			return err
		}

		row, err := measure(ctx, dir, znodes)
		if err != nil {
			return fmt.Errorf("%w\nthe logs are in %s", err, dir)
		}

		fmt.Println("|", strings.Join(row, " | "), "|")
		if err := os.RemoveAll(dir); err != nil {
			return err
		}
	}
	return nil
}

// measure runs one migration, and returns a row of the table. It prints the details to standard error.
func measure(ctx context.Context, dir string, znodes int) (row []string, _ error) {
	if err := writeTree(filepath.Join(dir, cutover.ZooKeeperDir), znodes); err != nil {
		return nil, err
	}

	logf := log.New(os.Stderr, "", 0).Printf
	m, err := cutover.Start(ctx, cutover.Config{Dir: dir, JVMOptions: []string{"-Xmx2g"}, Logf: logf})
	if err != nil {
		return nil, err
	}
	defer m.Close()

	clients, ctx := cutover.NewClients(ctx)
	defer clients.Close()

	if err := clients.StartCurator(ctx, m); err != nil {
		return nil, err
	}
	if err := clients.AwaitProgress(ctx, 100); err != nil {
		return nil, err
	}

	mirroring := time.Now()
	if _, err := m.Mirror(ctx); err != nil {
		return nil, errors.Join(err, context.Cause(ctx))
	}

	mirror := time.Since(mirroring)
	// Stave serves until the import starts, so a client must not know its addresses any earlier.
	for i := range goClients {
		conn, _, err := zk.Connect(slices.Concat(m.ZooKeeper.Addrs(), m.Stave.Addrs()), 40*time.Second,
			zk.WithLogger(log.New(io.Discard, "", 0)))
		if err != nil {
			return nil, err
		}
		defer conn.Close()
		clients.Repeat(ctx, fmt.Sprint("Go ", i+1), writeInterval, writer(conn, fmt.Sprint("/writer-", i)))
	}

	if err := clients.AwaitProgress(ctx, 100); err != nil {
		return nil, err
	}

	started := time.Now()
	steps, err := m.CutOver(ctx)
	if err != nil {
		return nil, errors.Join(err, context.Cause(ctx))
	}
	if err := clients.AwaitProgress(ctx, 100); err != nil {
		return nil, err
	}

	columns, err := formatCutOver(started, steps, clients.Pauses(started), logf)
	if err != nil {
		return nil, err
	}
	row = append([]string{strconv.Itoa(znodes), seconds(mirror)}, columns...)

	if err := clients.Finish(ctx); err != nil {
		return nil, err
	}
	return row, nil
}

// formatCutOver returns the columns from "Before the fence" on, and logs each client's pause.
func formatCutOver(
	started time.Time, steps []cutover.Step, pauses []cutover.Pause, logf func(string, ...any),
) ([]string, error) {
	var times []time.Time
	for _, prefix := range milestones {
		i := slices.IndexFunc(steps, func(s cutover.Step) bool { return strings.HasPrefix(s.Text, prefix) })
		if i < 0 {
			return nil, fmt.Errorf("the command did not print %q", prefix)
		}
		times = append(times, steps[i].Time)
	}

	row := []string{seconds(times[0].Sub(started))}
	for _, t := range times[1:] {
		row = append(row, seconds(t.Sub(times[0])))
	}

	for _, p := range pauses {
		logf("    %-20s paused from %s to %s after the fence was requested", p.Client,
			seconds(p.Start.Sub(times[0])), seconds(p.Start.Add(p.Length).Sub(times[0])))
	}

	for _, kind := range []string{"Go", "Curator writer", "Curator contender"} {
		var longest time.Duration
		for _, p := range pauses {
			if strings.HasPrefix(p.Client, kind) {
				longest = max(longest, p.Length)
			}
		}
		row = append(row, seconds(longest))
	}

	content, _ := os.ReadFile("/proc/loadavg") // only on Linux
	load, _, _ := strings.Cut(string(content), " ")
	return append(row, load), nil
}

func seconds(d time.Duration) string { return fmt.Sprintf("%.2f s", d.Seconds()) }

// writer returns an operation that changes an ephemeral znode. It fails if the session or a write was lost.
func writer(conn *zk.Conn, path string) func() (bool, error) {
	created := false
	version := int32(0)
	return func() (bool, error) {
		if !created {
			_, err := conn.Create(path, nil, zk.FlagEphemeral, zk.WorldACL(zk.PermAll))
			created = err == nil || errors.Is(err, zk.ErrNodeExists)
			return err == nil, nil
		}

		stat, err := conn.Set(path, make([]byte, znodeBytes), -1)
		switch {
		case errors.Is(err, zk.ErrNoNode), errors.Is(err, zk.ErrSessionExpired):
			return false, err
		case err != nil: // the connection was lost
			return false, nil
		case stat.Version <= version:
			return false, fmt.Errorf("%s has version %d after a write, want more than %d", path, stat.Version, version)
		}

		version = stat.Version
		return true, nil
	}
}

// writeTree creates the data directories of three ZooKeeper servers that have the given number of znodes.
func writeTree(dir string, znodes int) error {
	tree := zkdata.NewTree()
	tree.Zxid = 1
	leaf := zkdata.Node{
		Data: make([]byte, znodeBytes), ACL: []znode.ACL{{Permissions: znode.PermAll, Identity: znode.Anyone}},
		Czxid: 1, Mzxid: 1, Pzxid: 1,
	}

	root := *tree.Node("/")
	for first := 0; first < znodes; first += fanOut {
		path := fmt.Sprint("/parent-", first/fanOut)
		parent := leaf
		parent.Sequence = int32(min(fanOut, znodes-first) - 1)
		root.Sequence++
		tree.Put(path, &parent)
		for i := range parent.Sequence {
			tree.Put(fmt.Sprint(path, "/child-", i), &leaf)
		}
	}

	tree.Put("/", &root)
	var file bytes.Buffer
	if err := zkdata.WriteSnapshot(&file, tree); err != nil {
		return err
	}

	for _, node := range []string{"n1", "n2", "n3"} {
		data := filepath.Join(dir, node, "version-2")
		if err := os.MkdirAll(data, 0o755); err != nil {
			return err
		}
		if err := os.WriteFile(filepath.Join(data, "snapshot.1"), file.Bytes(), 0o644); err != nil {
			return err
		}
	}
	return nil
}
