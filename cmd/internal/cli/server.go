package cli

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"net/http"
	"net/http/pprof"
	"os"
	"os/signal"
	"strings"
	"syscall"
	"time"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"github.com/stavedb/stave"
	"github.com/stavedb/stave/certs"
	"github.com/stavedb/stave/internal/base/configerr"
	"github.com/stavedb/stave/internal/consensus"
)

// serverFlags holds the flags of 'stave server'. Flags that need no conversion are stored directly
// in the node field.
type serverFlags struct {
	node                stave.Config
	auditLog            string
	zookeeperCerts      certs.Files
	pprof               bool
	cluster             []string
	logLevel, logFormat string
	config              string
	certs               certFlags
	backup              backupFlags
}

func (a *app) serverCommand() *cobra.Command {
	var f serverFlags
	c := &cobra.Command{
		Use: "server", Short: "Run a cluster node",
		Long: `Run one node of a cluster. Every flag can also be set with an environment variable
(STAVE_RAFT_ADDR for --raft-addr) or in the TOML file given by --config (raft_addr).
Flags take precedence over environment variables, which take precedence over the file.

Without --id, --initial-cluster and --join, the node forms a one-node cluster. Its ID is
"default", and it listens on 127.0.0.1 at ports 7401 (gRPC), 7501 (HTTP) and 7601 (Raft).

A node that is reachable from other machines requires certificates; see 'stave cert'.

A listen address may use port 0, or be fd://N for an inherited listening socket. The
node logs and advertises the actual address.

All initial members must use the same --initial-cluster. A node with a new data
directory waits until all of them have responded. Until then, /livez succeeds on the
HTTP port and /readyz fails.

The node tunes the garbage collector to the size of its heap, and releases unused
memory when it is idle. Set GOGC to disable both.`,
		Example: `  stave server --data-dir ./stave-data
  stave server --id n1 --data-dir /var/lib/stave --certs-dir /etc/stave/certs \
    --raft-addr 10.0.0.1:7601 --api-addr 10.0.0.1:7401 --http-addr 10.0.0.1:7501 \
    --initial-cluster n1=10.0.0.1:7601,n2=10.0.0.2:7601,n3=10.0.0.3:7601`,
		RunE: func(c *cobra.Command, _ []string) error {
			if err := fillFlags(c.LocalNonPersistentFlags(), a.env); err != nil {
				return err
			}

			a.detachOutput(f.logFormat != "json")
			if f.logFormat == "json" {
				a.errorLog = slog.New(slog.NewJSONHandler(a.errs, nil))
			}

			// Log rotation and service managers send SIGHUP to request a reload. The node reloads its files by itself.
			if a.flush != nil { // the command runs in a process of its own
				signal.Notify(make(chan os.Signal, 1), syscall.SIGHUP)
			}

			cfg, err := f.nodeConfig(a)
			if err != nil {
				return err
			}

			audit, closer, err := openAudit(f.auditLog, a.out)
			if err != nil {
				return err
			}

			memory, stopTuning := a.tuneMemory()
			defer stopTuning()

			cfg.AuditLog = audit
			cfg.MemoryBytes = memory
			return errors.Join(a.runServer(c.Context(), cfg), closer.Close())
		},
	}

	f.define(c.Flags())
	return c
}

// runServer runs a node until ctx is done or the node fails.
func (a *app) runServer(ctx context.Context, cfg stave.Config) error {
	start := stave.Start
	if a.start != nil {
		start = a.start
	}

	s, err := start(ctx, cfg)
	// After a boot, the node's address or its name may appear late. A failed start closes inherited sockets.
	inherited := cmp.Or(cfg.RaftListener, cfg.APIListener, cfg.HTTPListener, cfg.ZooKeeper.Listener,
		cfg.ZooKeeper.TLSListener) != nil
	for since, waited := time.Now(), false; addressMissing(err) && !inherited && time.Since(since) < addressWait; {
		if !waited {
			cfg.Logger.Warn("waiting for a listen address to appear", "error", configerr.Rename(err, serverFlagNames),
				"limit", addressWait)
		}
		waited = true
		if consensus.Sleep(ctx, 500*time.Millisecond) != nil {
			break
		}
		s, err = start(ctx, cfg)
	}

	if err != nil {
		return ignoreInterrupt(ctx, &localError{configerr.Rename(err, serverFlagNames)})
	}
	if s.ReadyExceptPeers(ctx) == nil {
		if err := a.notify("READY=1"); err != nil {
			cfg.Logger.Warn("cannot notify the service manager that the node is ready", "error", err)
		}
	}
	return errors.Join(waitFor(ctx, s), s.Close())
}

// addressWait is how long a node waits for its listen addresses before it exits.
const addressWait = 2 * time.Minute

func addressMissing(err error) bool {
	var op *net.OpError
	return errors.As(err, &op) && op.Op == "listen" &&
		(errors.Is(err, syscall.EADDRNOTAVAIL) || errors.As(err, new(*net.DNSError)))
}

// waitFor blocks until ctx is done or the node stops. If the node stopped, it returns the cause.
func waitFor(ctx context.Context, s *stave.Server) error {
	select {
	case <-ctx.Done():
		return nil
	case <-s.Done():
	}
	if n := s.Node(); n != nil && errors.Is(s.Err(), n.Err()) { // the node has already logged the error
		return &reportedError{fmt.Errorf("node stopped: %w", s.Err()), exitFailure}
	}
	return &localError{configerr.Rename(s.Err(), serverFlagNames)}
}

// serverFlagNames maps the fields of stave.Config to their flags.
var serverFlagNames = map[configerr.Field]string{
	"ID":                           "--id",
	"Dir":                          "--data-dir",
	"Peers":                        "--initial-cluster",
	"Join":                         "--join",
	"NonVoter":                     "--non-voter",
	"RaftAddr":                     "--raft-addr",
	"APIAddr":                      "--api-addr",
	"HTTPAddr":                     "--http-addr",
	"AdvertiseRaft":                "--advertise-raft",
	"AdvertiseAPI":                 "--advertise-api",
	"AdvertiseHTTP":                "--advertise-http",
	"TLS":                          "--certs-dir (see 'stave cert')",
	"Insecure":                     "--insecure",
	"MaxRequests":                  "--max-requests-per-second",
	"Backup.Dir":                   "--backup-to",
	"Backup.Interval":              "--backup-interval",
	"Backup.Retention":             "--backup-retention",
	"QuotaBytes":                   "--quota-bytes",
	"HeartbeatTimeout":             "--heartbeat-timeout",
	"SnapshotInterval":             "--snapshot-interval",
	"MaxInFlight":                  "--max-in-flight-bytes",
	"ZooKeeper.Addr":               "--zookeeper-addr",
	"ZooKeeper.Plaintext":          "--zookeeper-plaintext",
	"ZooKeeper.TLSAddr":            "--zookeeper-tls-addr",
	"ZooKeeper.TLS":                "--zookeeper-tls-cert",
	"ZooKeeper.JAASFile":           "--zookeeper-jaas-file",
	"ZooKeeper.RequireAuth":        "--zookeeper-require-auth",
	"ZooKeeper.Advertise":          "--advertise-zookeeper",
	"ZooKeeper.Superusers":         "--zookeeper-superuser",
	"ZooKeeper.FourLetterWords":    "--zookeeper-four-letter-words",
	"ZooKeeper.MinSessionTimeout":  "--zookeeper-min-session-timeout",
	"ZooKeeper.MaxSessionTimeout":  "--zookeeper-max-session-timeout",
	"ZooKeeper.ContainerRetention": "--zookeeper-container-retention",
}

// notify sends a state change to the service manager, if there is one. See sd_notify(3).
func (a *app) notify(state string) error {
	socket, ok := a.env("NOTIFY_SOCKET")
	if !ok || socket == "" {
		return nil
	}
	c, err := net.DialUnix("unixgram", nil, &net.UnixAddr{Name: socket, Net: "unixgram"})
	if err != nil {
		return err
	}
	_, err = c.Write([]byte(state))
	return errors.Join(err, c.Close())
}

func (f *serverFlags) define(s *pflag.FlagSet) {
	r := &f.node
	s.StringVar(&f.config, configFlag, "", "path to a TOML configuration file that can set any of these flags")
	s.StringVar(&r.ID, "id", "", "unique ID of this node in the cluster; must never be reused")
	s.StringVar(&r.Dir, "data-dir", "", "path to the data directory")
	s.StringVar(&r.RaftAddr, "raft-addr", "", "HOST:PORT to listen on for peer traffic")
	s.StringVar(&r.APIAddr, "api-addr", "", "HOST:PORT to listen on for gRPC client traffic")
	s.StringVar(&r.HTTPAddr, "http-addr", "",
		"HOST:PORT to listen on for HTTP traffic: JSON API, health probes and metrics")
	s.StringVar(&r.AdvertiseRaft, "advertise-raft", "",
		"HOST:PORT to advertise to the rest of the cluster (default: --raft-addr)")
	s.StringVar(&r.AdvertiseAPI, "advertise-api", "", "HOST:PORT to advertise to gRPC clients (default: --api-addr)")
	s.StringVar(&r.AdvertiseHTTP, "advertise-http", "", "HOST:PORT to advertise to HTTP clients (default: --http-addr)")
	f.certs.define(s)
	f.backup.define(s)
	defineZooKeeperFlags(s, &r.ZooKeeper)
	s.StringVar(&r.ZooKeeper.Advertise, "advertise-zookeeper", "",
		"HOST:PORT to publish in /zookeeper/config, which Curator clients follow (default: none)")
	s.StringVar(&r.ZooKeeper.TLSAddr, "zookeeper-tls-addr", "",
		"HOST:PORT of a second port for ZooKeeper clients, which always uses TLS (default: disabled)")
	s.StringVar(&f.zookeeperCerts.Cert, "zookeeper-tls-cert", "",
		"certificate that ZooKeeper clients see, from any CA (default: the node's certificate and CA)")
	s.StringVar(&f.zookeeperCerts.Key, "zookeeper-tls-key", "", "private key for --zookeeper-tls-cert")
	s.StringVar(&f.zookeeperCerts.CA, "zookeeper-tls-ca", "",
		"with --zookeeper-tls-cert, the CAs of ZooKeeper clients (default: clients need no certificate)")
	s.BoolVar(&r.Insecure, "insecure", false,
		"accept remote connections without TLS; anyone who can connect can read, change and delete all data")
	s.StringSliceVar(&f.cluster, "initial-cluster", nil,
		"initial cluster members and their Raft addresses for bootstrapping, as ID=HOST:PORT,...")
	s.StringSliceVar(&r.Join, "join", nil,
		"API addresses (HOST:PORT,...) of an existing cluster to join, instead of --initial-cluster; "+
			"a new node adds itself and becomes a voter after it has been ready for 10s")
	s.BoolVar(&r.NonVoter, "non-voter", false,
		"with --join, remain a non-voting member that serves reads and does not participate in elections")
	s.DurationVar(&r.HeartbeatTimeout, "heartbeat-timeout", 0,
		"time to wait for the leader or for votes, and before a leader without a quorum steps down (0 defaults to 500ms)")
	s.Uint64Var(&r.SnapshotThreshold, "snapshot-threshold", 0,
		"number of commands that trigger a snapshot (0 defaults to a limit that grows with the state)")
	s.DurationVar(&r.SnapshotInterval, "snapshot-interval", 0,
		"interval between checks of --snapshot-threshold (0 defaults to 10s)")
	s.Int64Var(&r.MaxInFlight, "max-in-flight-bytes", 0,
		"maximum bytes of unreplicated commands that a leader accepts (0 defaults to 32 MiB)")
	s.Int64Var(&r.QuotaBytes, "quota-bytes", 0,
		"maximum state size in bytes that this node can hold; "+
			"the smallest value among voters is the default quota (0 derives it from the node's memory)")
	s.BoolVar(&r.DisableLeaderBalancing, "disable-leader-balancing", false,
		"do not return bucket leadership to the preferred replicas automatically; set it on all nodes")
	s.BoolVar(&r.AwaitRestore, "await-restore", false,
		"in a new cluster, serve only clients with a node certificate until a snapshot is restored")
	s.IntVar(&r.MaxRequests, "max-requests-per-second", 0,
		"maximum requests per second to this node per principal, or per address when TLS is off (0 is unlimited)")
	s.StringVar(&f.logLevel, "log-level", "info", "log level: debug, info, warn or error")
	s.StringVar(&f.logFormat, "log-format", "text", "log format: text or json")
	s.StringVar(&f.auditLog, "audit-log", "",
		"path to the audit log, which has one JSON line per denied call and per operator call (- for standard output)")
	s.StringSliceVar(&r.HTTPHosts, "http-hosts", nil,
		"additional host names accepted in the Host header when TLS is off; IP addresses are always accepted")
	s.BoolVar(&f.pprof, "pprof", false, "enable runtime profiling data at /debug/pprof on the HTTP port")
}

func defineZooKeeperFlags(s *pflag.FlagSet, c *stave.ZooKeeperConfig) {
	s.StringVar(&c.Addr, "zookeeper-addr", "", "HOST:PORT to listen on for ZooKeeper clients (default: disabled)")
	s.BoolVar(&c.Plaintext, "zookeeper-plaintext", false,
		"accept ZooKeeper clients without TLS, even from other machines; only znode ACLs then restrict access")
	s.StringVar(&c.JAASFile, "zookeeper-jaas-file", "",
		"JAAS file whose Server section lists the users for SASL DIGEST-MD5; it is reloaded when it changes")
	s.BoolVar(&c.RequireAuth, "zookeeper-require-auth", false,
		"deny ZooKeeper clients that have not authenticated with SASL, with a certificate or as a superuser")
	s.StringArrayVar(&c.Superusers, "zookeeper-superuser", nil,
		"identity to which znode ACLs do not apply, as sasl:USER, x509:SUBJECT or digest:USER:HASH (can be repeated)")
	s.StringSliceVar(&c.FourLetterWords, "zookeeper-four-letter-words", nil,
		"commands that reveal sessions or paths to anyone who can connect: cons, dump, wchc, wchp or * (default: none)")
	s.DurationVar(&c.MinSessionTimeout, "zookeeper-min-session-timeout", 0,
		"shortest session timeout that a ZooKeeper client can negotiate (0 defaults to 1s)")
	s.DurationVar(&c.MaxSessionTimeout, "zookeeper-max-session-timeout", 0,
		"longest session timeout that a ZooKeeper client can negotiate (0 defaults to 10m)")
	s.DurationVar(&c.ContainerRetention, "zookeeper-container-retention", 0,
		"time to keep a container znode after its last child is deleted (0 defaults to 24h)")
}

// standaloneID is the ID of a node that is started without any cluster flags. It differs from
// typical member IDs. If an operator forgets the flags when starting a cluster member, the node
// therefore rejects the member's data directory.
const standaloneID = "default"

// nodeConfig validates the flags and converts them to a stave.Config. It reports all problems in
// one error.
func (f *serverFlags) nodeConfig(a *app) (stave.Config, error) {
	var errs []error
	fail := func(err error) { errs = append(errs, err) }
	cfg := f.node
	if cfg.ID == "" && len(f.cluster)+len(cfg.Join) == 0 {
		cfg.ID = standaloneID
		cfg.RaftAddr = cmp.Or(cfg.RaftAddr, "127.0.0.1:7601")
		cfg.APIAddr = cmp.Or(cfg.APIAddr, defaultEndpoint)
		cfg.HTTPAddr = cmp.Or(cfg.HTTPAddr, "127.0.0.1:7501")
	} else {
		cfg.RequireExisting = true
	}

	for _, r := range []struct{ flag, value string }{
		{"--id", cfg.ID}, {"--data-dir", cfg.Dir}, {"--raft-addr", cfg.RaftAddr}, {"--api-addr", cfg.APIAddr}, {
			"--http-addr", cfg.HTTPAddr,
		},
	} {
		if r.value == "" {
			fail(fmt.Errorf("%s is required", r.flag))
		}
	}

	if len(errs) > 0 {
		return cfg, asUsageError(errors.Join(errs...))
	}

	err := inherit(&cfg)
	if err != nil {
		return cfg, err
	}

	cfg.Peers, err = parseMembers(f.cluster)
	fail(err)
	level, err := parseLevel(f.logLevel)
	fail(err)
	cfg.Logger, err = a.newLogger(level, f.logFormat)
	fail(err)
	cfg.Backup, err = f.backup.config()
	fail(err)
	files, given, err := f.certs.locate()
	if given {
		cfg.TLS, err = certs.Open(files)
	}
	if err != nil {
		fail(err)
		cfg.Insecure = true // avoid a second error about missing certificates
	}
	if f.zookeeperCerts != (certs.Files{}) {
		cfg.ZooKeeper.TLS, err = certs.OpenServer(f.zookeeperCerts)
		if err != nil {
			return cfg, usagef("--zookeeper-tls-cert, --zookeeper-tls-key or --zookeeper-tls-ca: %v", err)
		}
	}
	if f.pprof {
		cfg.PProf = profiles()
	}

	fail(configerr.Rename(cfg.Validate(), serverFlagNames))
	return cfg, asUsageError(errors.Join(errs...))
}

func profiles() http.Handler {
	mux := http.NewServeMux()
	mux.HandleFunc("GET /debug/pprof/", pprof.Index) // Index also serves each named profile
	mux.HandleFunc("GET /debug/pprof/cmdline", pprof.Cmdline)
	mux.HandleFunc("GET /debug/pprof/profile", pprof.Profile)
	mux.HandleFunc("GET /debug/pprof/symbol", pprof.Symbol)
	mux.HandleFunc("GET /debug/pprof/trace", pprof.Trace)
	return mux
}

// parseMembers parses ID=HOST:PORT,...
func parseMembers(list []string) (map[string]string, error) {
	out := map[string]string{}
	for _, m := range list {
		id, addr, ok := strings.Cut(strings.TrimSpace(m), "=")
		if !ok || id == "" || addr == "" {
			return nil, fmt.Errorf("invalid --initial-cluster entry %q: expected ID=HOST:PORT", m)
		}
		if _, twice := out[id]; twice {
			return nil, fmt.Errorf("--initial-cluster lists node %s more than once", id)
		}
		out[id] = addr
	}
	return out, nil
}
