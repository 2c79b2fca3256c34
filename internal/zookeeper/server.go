package zookeeper

import (
	"context"
	"crypto/tls"
	"errors"
	"hash/maphash"
	"log/slog"
	"net"
	"runtime"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/catalog/znode"
	"github.com/stavedb/stave/internal/base/admission"
	"github.com/stavedb/stave/internal/base/platform"
	"github.com/stavedb/stave/raftnode"
)

// MinTimeout and MaxTimeout are the smallest and largest session timeouts that the server supports.
const (
	MinTimeout = time.Second
	MaxTimeout = 30 * time.Minute
)

// Port is a listener for clients. If TLS is set, all connections use it, and the subject of a verified
// client certificate becomes an x509 identity.
type Port struct {
	net.Listener
	TLS *tls.Config
}

// Config configures a Server. Node, Limits, the timeouts, Logger and Registerer are required.
type Config struct {
	Node *raftnode.Node
	// Limits contains the node's memory and connection budgets, which the server shares with the
	// node's other listeners.
	Limits admission.Limits
	// Users holds the initial passwords of the SASL users; see Server.SetUsers. If it is nil, SASL is off.
	Users map[string]string
	// RequireAuth denies clients that have no sasl or x509 identity and are not a superuser.
	RequireAuth bool
	// Superusers lists the identities to which ACLs do not apply.
	Superusers []znode.Identity
	// Words lists the restricted four-letter commands that are enabled; see ParseWords.
	Words []string
	// Audit is called for each authentication and each change of an ACL; see conn.audit.
	Audit func(principal, remote, action, subject string, code znode.Code)
	// Observe, if set, is called for each response, except to a ping. The operation is one of a fixed set of names.
	Observe func(operation string, code znode.Code, took time.Duration)
	// MinTimeout and MaxTimeout limit the session timeout that a client can negotiate.
	MinTimeout, MaxTimeout time.Duration

	Logger     *slog.Logger
	Registerer prometheus.Registerer
}

// Server serves the ZooKeeper protocol for one node. It is safe for concurrent use.
type Server struct {
	cfg       Config
	node      *raftnode.Node
	id        string
	log       *slog.Logger
	stats     *stats
	watches   *watchTable
	events    eventStore
	readAhead *admission.Budget
	gate      gate
	// attaching is a semaphore that limits the sessions that are being opened or resumed.
	attaching chan struct{}
	// retrying is a semaphore that is held by the one connection that polls for a leader.
	retrying  chan struct{}
	users     atomic.Pointer[map[string]string]
	guesses   guessLimiter
	denials   guessLimiter
	ports     []Port
	started   time.Time
	followers followerReport
	// sourceLeader is the result of the latest call of findSourceLeader.
	sourceLeader atomic.Pointer[string]

	accountsMu sync.Mutex
	accounts   map[string]*account // the accounts that have connections

	ctx   context.Context // canceled by Close
	stop  context.CancelFunc
	tasks sync.WaitGroup

	// mu orders watch events and responses; see the package documentation. It protects the fields below.
	mu   sync.RWMutex
	view *view
	// sessions holds the connections that have completed their handshake.
	sessions map[catalog.ClientID]*conn
}

// Start starts a server that accepts connections from the ports until Close is called. If a port fails
// before that, the server passes the error to the callback named failed. The server closes the ports,
// unless Start fails.
func Start(ports []Port, cfg Config, failed func(error)) (*Server, error) {
	s := &Server{
		cfg: cfg, node: cfg.Node, log: cfg.Logger.With("component", "zookeeper", "node", cfg.Node.Status().ID),
		id: cfg.Node.Status().ID, view: newView(nil), sessions: map[catalog.ClientID]*conn{},
		accounts: map[string]*account{}, watches: newWatchTable(), events: eventStore{limit: maxRetainedEvents},
		readAhead: admission.NewBudget(maxReadAhead),
		gate:      gate{free: max(1, runtime.GOMAXPROCS(0)/2)},
		attaching: make(chan struct{}, cfg.Limits.MaxPending),
		retrying:  make(chan struct{}, 1),
		guesses:   guessLimiter{burst: guessBurst, interval: guessInterval, seed: maphash.MakeSeed()},
		denials:   guessLimiter{burst: denialBurst, interval: denialInterval, seed: maphash.MakeSeed()},
	}

	s.users.Store(&cfg.Users)
	s.ports = ports
	s.started = time.Now()
	if slices.Contains(cfg.Words, "wchc") || slices.Contains(cfg.Words, "wchp") {
		s.watches.keepPaths()
	}

	var err error
	s.stats, err = newStats(s)
	if err != nil {
		return nil, err
	}

	s.ctx, s.stop = context.WithCancel(context.Background())
	s.node.Monitor().SetConnections(s.describe)
	s.tasks.Go(s.followChanges)
	s.tasks.Go(s.closeStalledReaders)
	s.tasks.Go(s.watchSource)
	for _, p := range ports {
		s.tasks.Go(func() {
			<-s.ctx.Done()
			_ = p.Close() // the listener may have failed
		})
		s.tasks.Go(func() {
			l := admission.NewListener(p.Listener, cfg.Limits.MaxPending, func() {})
			err := s.accept(l, p.TLS)
			if s.ctx.Err() == nil {
				failed(err)
			}
		})
	}
	return s, nil
}

// Close closes the listener and all connections, and waits for their goroutines. The sessions stay alive, so
// their clients can resume them on another node.
func (s *Server) Close() {
	s.stop()
	s.tasks.Wait()
}

func (s *Server) accept(l net.Listener, config *tls.Config) error {
	if config != nil {
		l = admission.LimitHandshakes(l)
	}

	for {
		nc, err := l.Accept()
		if isTemporary(err) {
			if stopped := platform.Sleep(s.ctx, retryInterval); stopped != nil {
				return err
			}
			continue
		}
		if err != nil {
			return err
		}
		s.tasks.Go(func() { s.serve(nc, config) })
	}
}

// isTemporary reports whether Accept may succeed later, for example because the process had too many open files.
func isTemporary(err error) bool {
	var temporary interface{ Temporary() bool }
	return errors.As(err, &temporary) && temporary.Temporary()
}

// retryInterval is the delay before a failed call to the node is retried.
const retryInterval = 10 * time.Millisecond

// awaitRetry waits for the given delay, and then until the node knows a leader. Only one caller polls for
// that, so an election costs the same for any number of sessions.
func (s *Server) awaitRetry(ctx context.Context, delay time.Duration) error {
	if err := platform.Sleep(ctx, delay); err != nil {
		return err
	}

	select {
	case s.retrying <- struct{}{}:
		defer func() { <-s.retrying }()
	case <-ctx.Done():
		return context.Cause(ctx)
	}

	for s.node.Leader() == "" {
		if err := platform.Sleep(ctx, retryInterval); err != nil {
			return err
		}
	}
	return nil
}
