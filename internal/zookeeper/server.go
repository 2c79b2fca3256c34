package zookeeper

import (
	"context"
	"crypto/tls"
	"errors"
	"log/slog"
	"net"
	"runtime"
	"sync"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/internal/admission"
	"github.com/stavedb/stave/raftnode"
)

// MinTimeout and MaxTimeout are the smallest and largest session timeouts that the server supports.
const (
	MinTimeout = time.Second
	MaxTimeout = 30 * time.Minute
)

// Config configures a Server. All fields except TLS and AwaitRestore are required.
type Config struct {
	Node *raftnode.Node
	// Limits contains the node's memory and connection budgets, which the server shares with the
	// node's other listeners.
	Limits admission.Limits
	// If TLS is set, all connections use it. The subject of a verified client certificate becomes
	// an x509 identity.
	TLS *tls.Config
	// MinTimeout and MaxTimeout limit the session timeout that a client can negotiate.
	MinTimeout, MaxTimeout time.Duration
	// AwaitRestore, if true, makes the server reject sessions until a snapshot has been restored
	// into the cluster.
	AwaitRestore bool
	Logger       *slog.Logger
	Registerer   prometheus.Registerer
}

// Server serves the ZooKeeper protocol for one node. It is safe for concurrent use.
type Server struct {
	cfg     Config
	node    *raftnode.Node
	log     *slog.Logger
	stats   *stats
	watches *watchTable
	events  eventStore
	gate    gate

	accountsMu sync.Mutex
	accounts   map[string]*account // the accounts that have connections

	ctx   context.Context //nolint:containedctx // canceled by Close
	stop  context.CancelFunc
	tasks sync.WaitGroup

	// mu orders watch events and responses; see the package documentation. It guards the fields below.
	mu   sync.RWMutex
	view *view
	// sessions holds the connections that have completed their handshake.
	sessions map[catalog.ClientID]*conn
}

// Start starts a server that accepts connections from l until Close is called. If l fails before
// Close is called, the server passes the error to the callback named failed. The server takes
// ownership of l and closes it, even if Start fails.
func Start(l net.Listener, cfg Config, failed func(error)) (*Server, error) {
	s := &Server{
		cfg: cfg, node: cfg.Node, log: cfg.Logger.With("component", "zookeeper", "node", cfg.Node.Status().ID),
		view: newView(nil), sessions: map[catalog.ClientID]*conn{},
		accounts: map[string]*account{}, watches: newWatchTable(), events: eventStore{limit: maxRetainedEvents},
		gate: gate{free: max(1, runtime.GOMAXPROCS(0)/2)},
	}
	var err error
	if s.stats, err = newStats(s); err != nil {
		return nil, errors.Join(err, l.Close())
	}
	s.ctx, s.stop = context.WithCancel(context.Background())
	s.tasks.Go(s.followChanges)
	s.tasks.Go(s.closeStalledReaders)
	s.tasks.Go(func() {
		<-s.ctx.Done()
		_ = l.Close() //nolint:errcheck // the listener may have failed
	})
	s.tasks.Go(func() {
		if err := s.accept(admission.NewListener(l, cfg.Limits.MaxPending, func() {})); s.ctx.Err() == nil {
			failed(err)
		}
	})
	return s, nil
}

// Close closes the listener and all connections, and waits for their goroutines. The sessions stay alive, so
// their clients can resume them on another node.
func (s *Server) Close() {
	s.stop()
	s.tasks.Wait()
}

func (s *Server) accept(l net.Listener) error {
	for {
		nc, err := l.Accept()
		var temporary interface{ Temporary() bool } // for example, the process has too many open files
		if errors.As(err, &temporary) && temporary.Temporary() && sleep(s.ctx, retryInterval) == nil {
			continue
		} else if err != nil {
			return err
		}
		s.tasks.Go(func() { s.serve(nc.(*admission.Conn)) }) //nolint:errcheck // admission.Listener returns this type
	}
}

// retryInterval is the delay before a failed call to the node is retried.
const retryInterval = 10 * time.Millisecond

// sleep waits for d and returns nil. If ctx is done first, it returns context.Cause(ctx).
func sleep(ctx context.Context, d time.Duration) error {
	t := time.NewTimer(d)
	defer t.Stop()
	select {
	case <-t.C:
		return nil
	case <-ctx.Done():
		return context.Cause(ctx)
	}
}
