// Package flusscluster runs unmodified Apache Fluss servers and their Flink SQL clients as
// processes on the loopback interface. The Fluss and Flink versions are set in pom.xml.
package flusscluster

import (
	"context"
	"errors"
	"fmt"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"syscall"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/stavedb/stave/internal/testing/testkit"
	"github.com/stavedb/stave/internal/testing/testproc"
	"github.com/stavedb/stave/test/interop/internal/checkout"
	"github.com/stavedb/stave/test/interop/internal/maven"
)

const (
	// Coordinator is the server index of the coordinator. The tablet servers have the indexes 1
	// through Servers-1.
	Coordinator = 0
	// Servers is the number of servers: a coordinator and three tablet servers.
	Servers = 4

	sourceDir = "test/interop/internal/flusscluster"
	// serverTimeout limits the wait for servers to start or stop.
	serverTimeout = 2 * time.Minute
)

// Config describes a cluster. Dir and ZooKeeperAddress are required.
type Config struct {
	// Dir is where the configuration, the data and the log file of each process are stored.
	Dir string
	// ZooKeeperAddress is the value of zookeeper.address, which lists nodes of Stave or ZooKeeper.
	ZooKeeperAddress string
	// Settings are additional "key: value" lines for server.yaml.
	Settings []string
	// ExtraJars are added to the servers' class path.
	ExtraJars []string
	// JVMOptions are additional options for the servers' JVMs.
	JVMOptions []string
}

// Cluster is a Fluss cluster. Its servers keep their addresses and data across restarts. Its
// methods are not safe for concurrent use. Each Client can be used concurrently with the Cluster
// and with other clients.
type Cluster struct {
	cfg       Config
	classPath maven.ClassPath
	ports     *testkit.Reservation
	servers   [Servers]*testproc.Process // nil while a server is stopped
	probe     *Client
}

// Start starts a cluster and waits until all servers have joined it. The caller must call Close. The
// context limits only the startup.
func Start(ctx context.Context, cfg Config) (_ *Cluster, err error) {
	if cfg.Dir == "" || cfg.ZooKeeperAddress == "" {
		return nil, errors.New("start Fluss: Config.Dir and Config.ZooKeeperAddress are required")
	}

	jars, err := maven.Resolve(ctx, checkout.Path(sourceDir, "pom.xml"), "-Pserver")
	if err != nil {
		return nil, err
	}
	if err := os.MkdirAll(filepath.Join(cfg.Dir, "tmp"), 0o755); err != nil {
		return nil, err
	}

	c := &Cluster{cfg: cfg, classPath: append(jars, cfg.ExtraJars...)}
	c.ports, err = testkit.Reserve(Servers)
	if err != nil {
		return nil, err
	}

	c.probe, err = c.StartAdmin(ctx, "probe")
	if err != nil {
		c.Close()
		return nil, err
	}
	if err := c.Resume(ctx, cfg.ZooKeeperAddress); err != nil {
		c.Close()
		return nil, err
	}
	return c, nil
}

// BootstrapServers returns the value of bootstrap.servers for Fluss clients.
func (c *Cluster) BootstrapServers() string { return strings.Join(c.ports.Addrs, ",") }

// ServerName returns the name of server i.
func ServerName(i int) string {
	if i == Coordinator {
		return "coordinator"
	}
	return fmt.Sprintf("tablet-server-%d", i)
}

// Stop shuts all servers down gracefully, which closes their ZooKeeper sessions.
func (c *Cluster) Stop(ctx context.Context) error {
	// The coordinator stops first, so that it does not move leaders between servers that are stopping.
	if err := c.stop(ctx, Coordinator); err != nil {
		return err
	}
	var group errgroup.Group
	for i := Coordinator + 1; i < Servers; i++ {
		group.Go(func() error { return c.stop(ctx, i) })
	}
	return group.Wait()
}

// Resume starts the stopped servers, and waits until all servers have joined the cluster. The
// servers use the given value for zookeeper.address. To move a cluster to another store, call Stop,
// copy the znodes, and call Resume with the new address.
func (c *Cluster) Resume(ctx context.Context, zooKeeperAddress string) error {
	ctx, cancel := context.WithTimeout(ctx, serverTimeout)
	defer cancel()

	c.cfg.ZooKeeperAddress = zooKeeperAddress
	settings := append([]string{
		"zookeeper.address: " + zooKeeperAddress,
		"remote.data.dir: " + filepath.Join(c.cfg.Dir, "remote"),
		"server.buffer.memory-size: 64mb", // the default does not fit in the heap
	}, c.cfg.Settings...)

	file := filepath.Join(c.cfg.Dir, "server.yaml")
	if err := os.WriteFile(file, []byte(strings.Join(settings, "\n")), 0o644); err != nil {
		return err
	}

	for i := range Servers {
		if err := c.start(i); err != nil {
			return fmt.Errorf("start %s: %w", ServerName(i), err)
		}
	}

	for i, server := range c.servers {
		if err := server.Await(ctx, func() error { return dial(ctx, c.ports.Addrs[i]) }); err != nil {
			return fmt.Errorf("wait for %s: %w", ServerName(i), err)
		}
	}

	return c.servers[Coordinator].Await(ctx, func() error {
		return c.probe.Exec(ctx, fmt.Sprintf("checkServers %s %d", c.ports.Addrs[Coordinator], Servers-1))
	})
}

// RestartServer shuts server i down gracefully, starts it, and waits until it has joined the cluster.
func (c *Cluster) RestartServer(ctx context.Context, i int) error {
	if err := c.stop(ctx, i); err != nil {
		return err
	}
	return c.Resume(ctx, c.cfg.ZooKeeperAddress)
}

// Close kills all servers. It keeps their files, and is idempotent.
func (c *Cluster) Close() {
	for _, server := range c.servers {
		if server != nil {
			server.Kill()
		}
	}
	if c.probe != nil {
		c.probe.Close()
	}
	_ = c.ports.Close() // the sockets carry no data
}

// Session describes the ZooKeeper session of a Fluss server, as reported in the server's log.
type Session struct {
	// Addr is the address of the node that the server connected to most recently.
	Addr string
	// ID is the session ID of that connection.
	ID string
	// Connected reports whether the connection is still open.
	Connected bool
	// Suspended is the number of lost connections, across all restarts of the server.
	Suspended int
	// Lost is the number of expired sessions, across all restarts of the server.
	Lost int
}

// sessionEvent matches log messages of the ZooKeeper client and of Curator.
var sessionEvent = regexp.MustCompile(
	`Session establishment complete on server \S*/([\d.]+:\d+), session ?id = (\w+)|State change: (SUSPENDED|LOST)`)

// Sessions returns the session of each server. It fails if a server is not running.
func (c *Cluster) Sessions() (sessions [Servers]Session, err error) {
	for i := range sessions {
		if err := c.checkRunning(i); err != nil {
			return sessions, err
		}

		log, err := os.ReadFile(c.logFile(i))
		if err != nil {
			return sessions, err
		}

		sessions[i] = parseSession(string(log))
		if sessions[i].Addr == "" {
			return sessions, fmt.Errorf("%s does not mention a ZooKeeper session", c.logFile(i))
		}
	}
	return sessions, nil
}

func (c *Cluster) checkRunning(i int) error {
	if c.servers[i] == nil {
		return fmt.Errorf("%s is stopped", ServerName(i))
	}
	if !c.servers[i].IsRunning() {
		return c.servers[i].Explain(fmt.Errorf("%s exited unexpectedly", ServerName(i)))
	}
	return nil
}

// parseSession replays the session events in a server's log.
func parseSession(log string) Session {
	var s Session
	for line := range strings.Lines(log) {
		// Filter the lines first, because matching every line with the regular expression would
		// use enough CPU time to disturb a measurement.
		if !strings.Contains(line, "Session establishment") && !strings.Contains(line, "State change") {
			continue
		}
		match := sessionEvent.FindStringSubmatch(line)
		if match == nil {
			continue
		}

		switch state := match[3]; state {
		case "SUSPENDED":
			s.Suspended++
			s.Connected = false
		case "LOST":
			s.Lost++
			s.Connected = false
		default:
			s.Addr = match[1]
			s.ID = match[2]
			s.Connected = true
		}
	}
	return s
}

func (c *Cluster) start(i int) (err error) {
	if c.servers[i] != nil {
		return nil
	}

	args := []string{"org.apache.fluss.server.coordinator.CoordinatorServer"}
	if i != Coordinator {
		args = []string{
			"org.apache.fluss.server.tablet.TabletServer",
			fmt.Sprint("-Dtablet-server.id=", i), "-Ddata.dir=" + filepath.Join(c.cfg.Dir, ServerName(i)),
		}
	}

	args = append(args, "--configDir", c.cfg.Dir, "-Dbind.listeners=FLUSS://"+c.ports.Addrs[i])
	args = slices.Concat(c.cfg.JVMOptions, args)
	c.servers[i], err = testproc.Start(c.java("384m", c.classPath, args...), c.logFile(i))
	return err
}

func (c *Cluster) stop(ctx context.Context, i int) error {
	if err := c.checkRunning(i); err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(ctx, serverTimeout)
	defer cancel()
	server := c.servers[i]
	c.servers[i] = nil
	if err := server.Stop(ctx, syscall.SIGTERM); err != nil {
		return fmt.Errorf("stop %s: %w", ServerName(i), err)
	}
	return nil
}

func (c *Cluster) logFile(i int) string { return filepath.Join(c.cfg.Dir, ServerName(i)+".log") }

// java returns the command that starts a JVM. The args are any JVM options, the main class, and its
// arguments.
func (c *Cluster) java(heap string, classPath maven.ClassPath, args ...string) *exec.Cmd {
	options := []string{
		"-cp", classPath.String(), "-Djava.io.tmpdir=" + filepath.Join(c.cfg.Dir, "tmp"),
		"-Dorg.slf4j.simpleLogger.showDateTime=true", "-Dorg.slf4j.simpleLogger.dateTimeFormat=HH:mm:ss.SSS",
		"-Dorg.slf4j.simpleLogger.showShortLogName=true",
	}
	for _, pkg := range []string{"java.lang", "java.nio", "java.util", "sun.nio.ch"} {
		options = append(options, "--add-opens=java.base/"+pkg+"=ALL-UNNAMED")
	}
	return exec.Command("java", slices.Concat(testproc.SmallJVM(heap), options, args)...)
}

func dial(ctx context.Context, addr string) error {
	conn, err := new(net.Dialer).DialContext(ctx, "tcp", addr)
	if err != nil {
		return err
	}
	return conn.Close()
}
