package cli

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"net/http"
	"net/http/pprof"
	"strings"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"github.com/stavedb/stave"
	"github.com/stavedb/stave/certs"
)

// serverFlags are the flags of a node. Flags that need no conversion are stored in node.
type serverFlags struct {
	node                stave.Config
	auditLog            string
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
			audit, closer, err := openAudit(f.auditLog, a.out)
			if err != nil {
				return err
			}
			cfg.AuditLog, cfg.MemoryBytes = audit, a.tuneMemory()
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
	if err != nil {
		return ended(ctx, &localError{withFlags(err, serverFlagNames)})
	}
	if s.ReadyExceptPeers(ctx) == nil {
		if err := a.notify("READY=1"); err != nil {
			cfg.Logger.Warn("cannot notify the service manager that the node is ready", "error", err)
		}
	}
	return errors.Join(waitFor(ctx, s), s.Close())
}

// waitFor returns nil when ctx is done, or the error that has stopped a node.
func waitFor(ctx context.Context, s *stave.Server) error {
	select {
	case <-ctx.Done():
		return nil
	case <-s.Done():
	}
	if n := s.Node(); n != nil && errors.Is(s.Err(), n.Err()) { // the node has logged it
		return &saidError{fmt.Errorf("node stopped: %w", s.Err()), exitRefused}
	}
	return &localError{withFlags(s.Err(), serverFlagNames)}
}

// serverFlagNames maps the fields of stave.Config to their flags.
var serverFlagNames = strings.NewReplacer(
	"Config.ID", "--id", "Config.Dir", "--data-dir", "Config.Peers", "--initial-cluster", "Config.Join", "--join", "Config.NonVoter", "--non-voter",
	"Config.RaftAddr", "--raft-addr", "Config.APIAddr", "--api-addr", "Config.HTTPAddr", "--http-addr",
	"Config.AdvertiseRaft", "--advertise-raft", "Config.AdvertiseAPI", "--advertise-api", "Config.AdvertiseHTTP", "--advertise-http",
	"set Config.TLS, or Config.Insecure", "create them with 'stave cert' and set --certs-dir, or use --insecure",
	"Config.TLS", "--certs-dir", "Config.Insecure", "--insecure",
	"Config.MaxRequests", "--max-requests", "Config.Backup.Interval", "--backup-every", "Config.Backup.Retention", "--backup-keep",
	"Config.QuotaBytes", "--quota-bytes", "Config.HeartbeatTimeout", "--heartbeat-timeout", "Config.SnapshotInterval", "--snapshot-interval",
	"Config.MaxInFlight", "--max-in-flight",
)

// renamedError is an error of package stave whose message names flags instead of fields.
type renamedError struct {
	error
	names *strings.Replacer
}

func (e *renamedError) Error() string { return e.names.Replace(e.error.Error()) }
func (e *renamedError) Unwrap() error { return e.error }

func withFlags(err error, names *strings.Replacer) error {
	if err == nil {
		return nil
	}
	return &renamedError{err, names}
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
	r := &f.node
	s.StringVar(&f.config, configFlag, "", "TOML file with a key for any of these flags")
	s.StringVar(&r.ID, "id", "", "id of the node, unique in the cluster forever")
	s.StringVar(&r.Dir, "data-dir", "", "directory that holds everything the node keeps")
	s.StringVar(&r.RaftAddr, "raft-addr", "", "HOST:PORT to listen on for other nodes")
	s.StringVar(&r.APIAddr, "api-addr", "", "HOST:PORT to listen on for gRPC")
	s.StringVar(&r.HTTPAddr, "http-addr", "", "HOST:PORT to listen on for HTTP: JSON, probes, metrics")
	s.StringVar(&r.AdvertiseRaft, "advertise-raft", "", "HOST:PORT where other nodes reach --raft-addr; default the same")
	s.StringVar(&r.AdvertiseAPI, "advertise-api", "", "HOST:PORT where clients reach --api-addr; default the same")
	s.StringVar(&r.AdvertiseHTTP, "advertise-http", "", "HOST:PORT where clients reach --http-addr; default the same")
	f.certs.define(s)
	f.backup.define(s)
	s.BoolVar(&r.Insecure, "insecure", false, "listen for other machines without certificates: anyone who connects can destroy everything")
	s.StringSliceVar(&f.cluster, "initial-cluster", nil, "ID=HOST:PORT,... of the nodes that begin the cluster, with their raft addresses")
	s.StringSliceVar(&r.Join, "join", nil, "API addresses of a running cluster, HOST:PORT,..., instead of --initial-cluster: a new node joins it by itself, and votes once it was ready for 10 s")
	s.BoolVar(&r.NonVoter, "non-voter", false, "with --join: the node never asks for a vote; it serves reads and takes no part in elections")
	s.DurationVar(&r.HeartbeatTimeout, "heartbeat-timeout", 0, "how long to wait for the leader or for votes, and to lead without a majority; 0: 500ms")
	s.Uint64Var(&r.SnapshotThreshold, "snapshot-threshold", 0, "commands that make a snapshot due; 0: 65536")
	s.DurationVar(&r.SnapshotInterval, "snapshot-interval", 0, "how often to look whether a snapshot is due; 0: 10s")
	s.Int64Var(&r.MaxInFlight, "max-in-flight", 0, "bytes a leader takes in before they are replicated; 0: 32 MiB")
	s.Int64Var(&r.QuotaBytes, "quota-bytes", 0, "state size that this node can hold; the smallest among the voters is the default quota; 0: derived from the node's memory")
	s.BoolVar(&r.AwaitRestore, "await-restore", false, "until a snapshot is restored, a new cluster answers only callers with a node's certificate")
	s.IntVar(&r.MaxRequests, "max-requests", 0, "requests a second that one principal may send to this node, or one address without certificates; 0: any number")
	s.StringVar(&f.logLevel, "log-level", "info", "debug, info, warn or error")
	s.StringVar(&f.logFormat, "log-format", "text", "text or json")
	s.StringVar(&f.auditLog, "audit-log", "", "file for a JSON line about each refused call and each call of operators; -: standard output")
	s.StringSliceVar(&r.HTTPHosts, "http-hosts", nil, "further names that clients reach --http-addr by, without certificates; addresses are always good")
	s.BoolVar(&f.pprof, "pprof", false, "serve /debug/pprof on the HTTP port")
}

// nodeConfig checks the flags and reports all problems at once.
func (f *serverFlags) nodeConfig(a *app) (stave.Config, error) {
	var errs []error
	fail := func(err error) { errs = append(errs, err) }
	cfg := f.node
	cfg.RequireExisting = true
	for _, r := range []struct{ flag, value string }{
		{"--id", cfg.ID}, {"--data-dir", cfg.Dir}, {"--raft-addr", cfg.RaftAddr}, {"--api-addr", cfg.APIAddr}, {"--http-addr", cfg.HTTPAddr},
	} {
		if r.value == "" {
			fail(fmt.Errorf("%s is not set", r.flag))
		}
	}
	if len(errs) > 0 {
		return cfg, firstUsage(errors.Join(errs...))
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
		cfg.Insecure = true // do not also report that there are no certificates
	}
	if f.pprof {
		cfg.PProf = profiles()
	}
	fail(withFlags(cfg.Validate(), serverFlagNames))
	return cfg, firstUsage(errors.Join(errs...))
}

func profiles() http.Handler {
	mux := http.NewServeMux()
	mux.HandleFunc("GET /debug/pprof/", pprof.Index) // it also serves every profile by its name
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
			return nil, fmt.Errorf("--initial-cluster: %q is not ID=HOST:PORT", m)
		}
		if _, twice := out[id]; twice {
			return nil, fmt.Errorf("--initial-cluster: node %s is there twice", id)
		}
		out[id] = addr
	}
	return out, nil
}
