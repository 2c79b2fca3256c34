package cli

import (
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"log/slog"
	"net"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/collectors"

	"github.com/stavedb/stave/internal/backup"
	"github.com/stavedb/stave/internal/server"
	"github.com/stavedb/stave/raftnode"
)

// closeTimeout limits the running calls when a node stops.
const closeTimeout = 5 * time.Second

// readyEvery is how often a new node checks whether it is ready.
const readyEvery = 100 * time.Millisecond

// nodeConfig configures a node with its servers.
type nodeConfig struct {
	raft raftnode.Config
	// apiListen and httpListen are the addresses to listen on. raft.APIAddr and raft.HTTPAddr are
	// the addresses that clients get.
	apiListen, httpListen string
	listeners             listeners     // already open; openNode takes ownership and opens the others
	server                server.Config // from the flags; openNode sets the other fields
	// auditLog is the value of --audit-log. out is used for its value "-".
	auditLog string
	out      io.Writer
	backup   *backup.Keeper // nil: no backups
	join     *joiner        // nil: the node is in the initial cluster, or others add it
	// ready, if not nil, is called once the node serves, or only waits for other nodes. A service
	// manager may start nodes one after the other, each when the previous one is ready. It must not
	// wait for nodes that it has not started yet.
	ready func()
}

// runningNode is an open node with its servers.
type runningNode struct {
	node   *raftnode.Node
	server *server.Server
	served chan error
	audit  io.Closer
	// tasks are the background tasks of the node. They run until end is called.
	tasks sync.WaitGroup
	end   context.CancelFunc
	// ready may be called several times; only the first call has an effect.
	ready func()
}

// openNode starts a node and serves its API. The HTTP port answers probes from the beginning, also
// while a node with a new directory waits for the other initial members.
func openNode(ctx context.Context, cfg nodeConfig) (_ *runningNode, err error) {
	defer func() {
		if err != nil {
			cfg.listeners.close()
		}
	}()
	if err := cfg.raft.Validate(); err != nil {
		return nil, firstUsage(err)
	}
	if err := cfg.listen(""); err != nil {
		return nil, err
	}
	auditLog, audit, err := openAudit(cfg.auditLog, cfg.out)
	if err != nil {
		return nil, err
	}
	registry := prometheus.NewRegistry()
	registry.MustRegister(collectors.NewGoCollector(), collectors.NewProcessCollector(collectors.ProcessCollectorOpts{}))
	cfg.raft.Registerer = registry
	recent := &recentLog{}
	cfg.raft.Logger = slog.New(slog.NewMultiHandler(cfg.raft.Logger.Handler(), slog.NewTextHandler(recent, nil)))
	background, end := context.WithCancel(context.Background())
	n := &runningNode{served: make(chan error, 1), audit: audit, end: end}
	enter := sync.OnceFunc(func() { n.tasks.Go(func() { cfg.join.enter(background, cfg.raft.AdvertiseRaft) }) })
	ready := func() {}
	if cfg.ready != nil {
		ready = sync.OnceFunc(cfg.ready)
	}
	var reason atomic.Value
	reason.Store(server.Waiting{Reason: "it opens its data directory"})
	cfg.raft.OnWait = func(what string, peers bool) {
		reason.Store(server.Waiting{Reason: "it waits for " + what, Peers: peers})
		if peers {
			ready()
		} else if cfg.join != nil {
			enter()
		}
	}
	front := server.NewFront(func() server.Waiting { return reason.Load().(server.Waiting) }, cfg.raft.TLS)
	fronted := make(chan error, 1)
	go func() { fronted <- front.Serve(cfg.listeners.http) }()
	n.ready = ready
	stopRejecting := rejectConnections(cfg.listeners.api)
	n.node, err = raftnode.Open(ctx, cfg.raft)
	stopRejecting()
	if err != nil {
		n.stop()
		err = nodeError(cfg.raft, err)
		return nil, errors.Join(err, front.Close(ctx), <-fronted, audit.Close())
	}
	var conditions func() []string
	if k := cfg.backup; k != nil {
		conditions = func() []string {
			if late := k.Late(); late != "" {
				return []string{"BACKUP_LATE: " + late}
			}
			return nil
		}
	}
	api := cfg.server
	api.Node, api.Logger, api.SpoolDir = n.node, cfg.raft.Logger, cfg.raft.Dir
	api.Registerer, api.Gatherer, api.Front = registry, registry, front
	api.AuditLog, api.Conditions, api.RecentLog = auditLog, conditions, recent.String
	n.server, err = server.New(api)
	if err != nil {
		n.stop()
		return nil, errors.Join(local("server: %w", err), n.node.Close(), front.Close(ctx), <-fronted, audit.Close())
	}
	go func() {
		err := n.server.Serve(cfg.listeners.api, nil)
		if err == nil { // after a failure, the HTTP port stays open until close
			err = <-fronted
		}
		n.served <- err
	}()
	if cfg.backup != nil {
		n.tasks.Go(func() { keepBackups(background, cfg.backup, n.node, cfg.raft, registry) })
	}
	if cfg.join != nil && !cfg.join.nonVoter {
		n.tasks.Go(func() {
			cfg.join.vote(background, func(ctx context.Context) error {
				_, why := n.server.Ready(ctx)
				return why
			})
		})
	}
	return n, nil
}

// wait returns nil when ctx ends, or an error when the node or its server ends by itself.
func (n *runningNode) wait(ctx context.Context) error {
	poll := time.NewTicker(readyEvery)
	defer poll.Stop()
	for {
		select {
		case <-ctx.Done():
			return nil
		case <-n.node.Done():
			return &saidError{fmt.Errorf("node stopped: %w", n.node.Err()), exitRefused}
		case err := <-n.served:
			return local("serve: %w", err)
		case <-poll.C:
			if peers, why := n.server.Ready(ctx); why == nil || peers {
				n.ready()
				poll.Stop()
			}
		}
	}
}

// stop ends the background tasks and waits for them.
func (n *runningNode) stop() {
	n.end()
	n.tasks.Wait()
}

// close ends calls, transfers leadership and releases the directory.
func (n *runningNode) close() error {
	n.stop()
	ctx, cancel := context.WithTimeout(context.Background(), closeTimeout)
	defer cancel()
	err := n.server.Close(ctx)
	if errors.Is(err, context.DeadlineExceeded) {
		err = nil // calls may be cut off after closeTimeout
	}
	return errors.Join(err, n.node.Close(), n.audit.Close())
}

// nodeError adds instructions to the error of a node that cannot be opened.
func nodeError(cfg raftnode.Config, err error) error {
	switch {
	case errors.Is(err, context.Canceled), errors.Is(err, raftnode.ErrClosed):
		return local("stopped before the node was open: %w", err)
	case errors.Is(err, syscall.EADDRINUSE):
		return listenError(cfg.RaftAddr, "--raft-addr", err)
	case errors.Is(err, raftnode.ErrDirInUse):
		return local("%w: another stave runs on %s; stop it, or choose another --data-dir", err, cfg.Dir)
	case errors.Is(err, syscall.ENOSPC):
		return local("no space is left for data directory %s: %w", cfg.Dir, err)
	case errors.Is(err, syscall.EROFS):
		return local("data directory %s is on a read-only file system: %w", cfg.Dir, err)
	case errors.Is(err, fs.ErrPermission):
		return local("data directory %s cannot be written by this user: %w", cfg.Dir, err)
	case errors.Is(err, fs.ErrNotExist), errors.Is(err, syscall.ENOTDIR):
		return local("data directory %s cannot be made; choose another --data-dir: %w", cfg.Dir, err)
	}
	return &localError{err: err}
}

// advertised returns the address for clients: the given address, else the listen address, which
// must not be a wildcard then.
func advertised(given, listened, flag string) (string, error) {
	addr := given
	if addr == "" {
		addr = listened
	}
	host, port, err := net.SplitHostPort(addr)
	if err != nil || port == "" {
		return "", fmt.Errorf("%s %q: want HOST:PORT", flag, addr)
	}
	if ip := net.ParseIP(host); host == "" || ip != nil && ip.IsUnspecified() {
		return "", fmt.Errorf("%s %q: others cannot connect to a wildcard address; give one with %s", flag, addr, flag)
	}
	return addr, nil
}
