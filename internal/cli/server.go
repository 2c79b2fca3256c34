package cli

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"strings"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"github.com/stavedb/stave/certs"
)

// serverFlags are the flags of a node. Flags that need no conversion are stored in node.
type serverFlags struct {
	node                        nodeConfig
	advertiseAPI, advertiseHTTP string
	cluster, join               []string
	nonVoter                    bool
	logLevel, logFormat         string
	config                      string
	certs                       certFlags
	backup                      backupFlags
}

func (a *app) serverCommand() *cobra.Command {
	var f serverFlags
	c := &cobra.Command{
		Use: "server", Short: "Run one node",
		Long: `Run one node of a cluster. Every flag can also be set by a variable, as
STAVE_RAFT_ADDR for --raft-addr, or by a key of the TOML file that --config names, as
raft_addr; a flag wins over a variable, a variable over the file.

A node that other machines reach needs certificates: see 'stave cert'.

A listen address may have port 0, or be fd://N for an inherited listening socket. The
node logs and advertises the actual address.

All initial members must be given the same --initial-cluster. A new data directory
waits until every one of them has answered; meanwhile /livez answers on the HTTP port
and /readyz does not.

The garbage collector is set for speed; GOGC, if set, is obeyed instead.`,
		Example: `  stave server --id n1 --data-dir /var/lib/stave --certs-dir /etc/stave/certs \
    --raft-addr 10.0.0.1:7601 --api-addr 10.0.0.1:7401 --http-addr 10.0.0.1:7501 \
    --initial-cluster n1=10.0.0.1:7601,n2=10.0.0.2:7601,n3=10.0.0.3:7601`,
		RunE: func(c *cobra.Command, _ []string) error {
			if err := fillFlags(c.LocalNonPersistentFlags(), a.env); err != nil {
				return err
			}
			if f.logFormat == "json" {
				a.errorLog = slog.New(slog.NewJSONHandler(a.errs, nil))
			}
			cfg, err := f.nodeConfig(a)
			if err != nil {
				return err
			}
			cfg.ready = func() {
				if err := a.notify("READY=1"); err != nil {
					cfg.raft.Logger.Warn("cannot notify the service manager that the node is ready", "error", err)
				}
			}
			cfg.raft.MemoryBytes = a.tuneMemory()
			return runServer(c.Context(), cfg)
		},
	}
	f.define(c.Flags())
	return c
}

// runServer runs a node until ctx ends or the node fails.
func runServer(ctx context.Context, cfg nodeConfig) error {
	if j := cfg.join; j != nil {
		defer j.close() //nolint:errcheck // the client of the joiner has no record
		members, err := j.members(ctx)
		if err != nil { // a node that is already a member does not need them
			cfg.raft.Logger.Warn("the cluster to join does not answer", "error", err)
		}
		cfg.raft.InitialCluster = members
	}
	n, err := openNode(ctx, cfg)
	if err != nil {
		return ended(ctx, err)
	}
	return errors.Join(n.wait(ctx), n.close())
}

// notify reports a change to the service manager, as sd_notify(3) does, if there is one.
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
	r, api := &f.node.raft, &f.node.server
	s.StringVar(&f.config, configFlag, "", "TOML file with a key for any of these flags")
	s.StringVar(&r.ID, "id", "", "id of the node, unique in the cluster forever")
	s.StringVar(&r.Dir, "data-dir", "", "directory that holds everything the node keeps")
	s.StringVar(&r.RaftAddr, "raft-addr", "", "HOST:PORT to listen on for other nodes")
	s.StringVar(&f.node.apiListen, "api-addr", "", "HOST:PORT to listen on for gRPC")
	s.StringVar(&f.node.httpListen, "http-addr", "", "HOST:PORT to listen on for HTTP: JSON, probes, metrics")
	s.StringVar(&r.AdvertiseRaft, "advertise-raft", "", "HOST:PORT where other nodes reach --raft-addr; default the same")
	s.StringVar(&f.advertiseAPI, "advertise-api", "", "HOST:PORT where clients reach --api-addr; default the same")
	s.StringVar(&f.advertiseHTTP, "advertise-http", "", "HOST:PORT where clients reach --http-addr; default the same")
	f.certs.define(s)
	f.backup.define(s)
	s.BoolVar(&r.Insecure, "insecure", false, "listen for other machines without certificates: anyone who connects can destroy everything")
	s.StringSliceVar(&f.cluster, "initial-cluster", nil, "ID=HOST:PORT,... of the nodes that begin the cluster, with their raft addresses")
	s.StringSliceVar(&f.join, "join", nil, "API addresses of a running cluster, HOST:PORT,..., instead of --initial-cluster: a new node joins it by itself, and votes once it was ready for 10 s")
	s.BoolVar(&f.nonVoter, "non-voter", false, "with --join: the node never asks for a vote; it serves reads and takes no part in elections")
	s.DurationVar(&r.HeartbeatTimeout, "heartbeat-timeout", 0, "how long to wait for the leader or for votes, and to lead without a majority; 0: 500ms")
	s.Uint64Var(&r.SnapshotThreshold, "snapshot-threshold", 0, "commands that make a snapshot due; 0: 65536")
	s.DurationVar(&r.SnapshotInterval, "snapshot-interval", 0, "how often to look whether a snapshot is due; 0: 10s")
	s.Int64Var(&r.MaxInFlight, "max-in-flight", 0, "bytes a leader takes in before they are replicated; 0: 32 MiB")
	s.Int64Var(&r.QuotaBytes, "quota-bytes", 0, "state size that this node can hold; the smallest among the voters is the default quota; 0: derived from the node's memory")
	s.BoolVar(&api.AwaitRestore, "await-restore", false, "until a snapshot is restored, a new cluster answers only callers with a node's certificate")
	s.IntVar(&api.MaxRequests, "max-requests", 0, "requests a second that one principal may send to this node, or one address without certificates; 0: any number")
	s.StringVar(&f.logLevel, "log-level", "info", "debug, info, warn or error")
	s.StringVar(&f.logFormat, "log-format", "text", "text or json")
	s.StringVar(&f.node.auditLog, "audit-log", "", "file for a JSON line about each refused call and each call of operators; -: standard output")
	s.StringSliceVar(&api.HTTPHosts, "http-hosts", nil, "further names that clients reach --http-addr by, without certificates; addresses are always good")
	s.BoolVar(&api.PProf, "pprof", false, "serve /debug/pprof on the HTTP port")
}

// nodeConfig checks the flags and reports all problems at once.
func (f *serverFlags) nodeConfig(a *app) (nodeConfig, error) {
	var errs []error
	fail := func(err error) { errs = append(errs, err) }
	cfg := f.node
	cfg.out = a.out
	for _, r := range []struct{ flag, value string }{
		{"--id", cfg.raft.ID}, {"--data-dir", cfg.raft.Dir}, {"--raft-addr", cfg.raft.RaftAddr}, {"--api-addr", cfg.apiListen}, {"--http-addr", cfg.httpListen},
	} {
		if r.value == "" {
			fail(fmt.Errorf("%s is not set", r.flag))
		}
	}
	if len(errs) > 0 {
		return nodeConfig{}, firstUsage(errors.Join(errs...))
	}
	if err := cfg.inherit(); err != nil {
		return nodeConfig{}, err
	}
	if n := cfg.server.MaxRequests; n < 0 {
		fail(fmt.Errorf("--max-requests %d: want 0 or more", n))
	}
	var err error
	if len(f.join) == 0 {
		if cfg.raft.InitialCluster, err = parseMembers(f.cluster); err != nil {
			fail(err)
		}
	} else if len(f.cluster) > 0 {
		fail(errors.New("--join and --initial-cluster are both set: want --join for a node that joins a running cluster, and --initial-cluster for one that begins it"))
	}
	if cfg.raft.APIAddr, err = advertised(f.advertiseAPI, cfg.apiListen, "--advertise-api"); err != nil {
		fail(err)
	}
	if cfg.raft.HTTPAddr, err = advertised(f.advertiseHTTP, cfg.httpListen, "--advertise-http"); err != nil {
		fail(err)
	}
	level, err := parseLevel(f.logLevel)
	if err != nil {
		fail(err)
	}
	if cfg.raft.Logger, err = a.newLogger(level, f.logFormat); err != nil {
		fail(err)
	}
	if err := f.secure(&cfg); err != nil {
		fail(err)
	}
	if cfg.backup, err = f.backup.keeper(); err != nil {
		fail(err)
	}
	if len(f.join) > 0 {
		if cfg.join, err = newJoiner(f.join, f, cfg.raft.Logger); err != nil {
			fail(fmt.Errorf("--join: %w", err))
		}
	} else if f.nonVoter {
		fail(errors.New("--non-voter is set without --join: the nodes of --initial-cluster vote"))
	}
	fail(cfg.raft.Validate())
	return cfg, firstUsage(errors.Join(errs...))
}

// secure opens the certificates of a node. They are required if other machines can reach the node.
func (f *serverFlags) secure(cfg *nodeConfig) error {
	r := &cfg.raft
	files, given, err := f.certs.locate()
	switch {
	case err != nil:
		return err
	case given && r.Insecure:
		return fmt.Errorf("--insecure is for a node without certificates, and there are some: leave one out")
	case given:
		r.TLS, err = certs.Open(files)
		return err
	case r.Insecure:
		return nil
	}
	for _, l := range []struct{ flag, addr string }{{"--raft-addr", r.RaftAddr}, {"--api-addr", cfg.apiListen}, {"--http-addr", cfg.httpListen}} {
		if !certs.Loopback(l.addr) {
			r.Insecure = true // report only the first such address
			return fmt.Errorf("%s %s is reached from other machines, and this node has no certificates. Make them with 'stave cert ca', 'stave cert node %s ADDRESS' "+
				"and 'stave cert client NAME', and give the node its own with --certs-dir; or use --insecure in a trusted network", l.flag, l.addr, r.ID)
		}
	}
	return nil
}

// parseMembers parses ID=HOST:PORT,...
func parseMembers(list []string) (map[string]string, error) {
	out := map[string]string{}
	for _, m := range list {
		id, addr, ok := strings.Cut(strings.TrimSpace(m), "=")
		if !ok || id == "" || addr == "" {
			return nil, fmt.Errorf("--initial-cluster: %q is not ID=HOST:PORT", m)
		}
		if _, twice := out[id]; twice {
			return nil, fmt.Errorf("--initial-cluster: node %s is there twice", id)
		}
		out[id] = addr
	}
	return out, nil
}
