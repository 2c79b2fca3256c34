package demo

import (
	"context"
	"errors"
	"fmt"
	"path/filepath"
	"strconv"
	"sync"
	"sync/atomic"
	"time"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/client"
	"github.com/stavedb/stave/tablet"
	"github.com/stavedb/stave/tablet/replog"
)

const (
	replicationFactor = 3
	// serverCount lets new partitions and reshards get all of their replicas while one server is stopped.
	serverCount = replicationFactor + 1

	// leaseTTL is short, so that a user does not wait long for a failover.
	leaseTTL = 3 * time.Second
	// retainedRecords is how far a follower can fall behind before it has to copy the rows of a bucket.
	retainedRecords = 64
)

// servers is the set of tablet servers, and the network between them. They open no ports, and call each other directly.
type servers struct {
	cfg     Config
	all     []*server // by ID
	history history
}

func newServers(cfg Config) *servers {
	group := &servers{cfg: cfg}
	for id := range catalog.ServerID(serverCount) {
		s := &server{group: group, id: id, addr: fmt.Sprintf("tablet-%d.example:9123", id)}
		s.store = newStore(s)
		group.all = append(group.all, s)
	}
	return group
}

// dial returns the process at an address. After its error, a router knows that nothing was sent.
func (g *servers) dial(addr string) (*process, error) {
	for _, s := range g.all {
		p := s.process.Load()
		if s.addr == addr && p != nil {
			return p, nil
		}
	}
	return nil, &catalog.Error{Code: catalog.ErrLeaderNotAvailable, Message: "no tablet server is running at " + addr}
}

// server is a machine. Its store stands for a disk, so it survives when the process is killed.
type server struct {
	group   *servers
	id      catalog.ServerID
	addr    string
	store   *store
	process atomic.Pointer[process] // nil while the server is stopped
}

// process is one run of a server.
type process struct {
	*replog.Server
	store    *store
	client   *client.Client
	trimming sync.WaitGroup
}

func (s *server) start(ctx context.Context) error {
	cfg := s.group.cfg
	name := fmt.Sprint("tablet-", s.id)
	c, err := cfg.Connect(client.WithName(name), client.WithLogger(cfg.Logger))
	if err != nil {
		return err
	}

	settings := tablet.Config{
		ID: s.id, Addr: s.addr, Rack: string(rune('a' + s.id)), Dir: filepath.Join(cfg.Dir, name),
		TTL: max(leaseTTL, cfg.MinLeaseTTL), MaxTrimDelay: leaseTTL, Logger: cfg.Logger,
	}
	started, err := replog.Start(ctx, c, replog.Config{Tablet: settings, Store: s.store})
	if err != nil {
		return errors.Join(fmt.Errorf("start tablet server %d: %w", s.id, err), c.Close())
	}

	p := &process{Server: started, store: s.store, client: c}
	p.trimming.Go(p.keepTrimming)
	s.process.Store(p)
	return nil
}

// kill stops the process, if there is one. It cuts the connections first, so that the server cannot hand its buckets over.
func (s *server) kill() {
	p := s.process.Swap(nil)
	if p == nil {
		return
	}

	_ = p.client.Close() // it cannot unregister without a leader
	_ = p.Close()        // it fails without a client
	p.trimming.Wait()
}

// keepTrimming applies the committed records of all replicas and removes the old ones, until the server stops.
func (p *process) keepTrimming() {
	ctx := context.Background()
	for {
		select {
		case <-time.After(checkInterval):
		case <-p.Done():
			return
		}

		// Errors are normal while a replica changes its role, and the next round tries again.
		for _, b := range p.store.all() {
			applied, err := p.CatchUpReplica(ctx, b.id)
			if err == nil && applied.Offset-b.Start() >= 2*retainedRecords {
				_ = p.Trim(ctx, b.id, catalog.AtOffset(applied.Offset-retainedRecords))
			}
		}
	}
}

// StopServer stops a tablet server as if it had been killed, and returns its ID. If name is empty, it chooses the
// server that leads the most buckets. Otherwise, name is the ID.
func (d *Demo) StopServer(name string) (catalog.ServerID, error) {
	s, err := d.servers.busiest()
	if name != "" {
		s, err = d.servers.find(name)
	}
	if err != nil {
		return 0, err
	}

	if s.process.Load() == nil {
		return 0, fmt.Errorf("tablet server %d is already stopped", s.id)
	}
	s.kill()
	return s.id, nil
}

// RestartServer starts the tablet server whose ID is name, with the rows that it had. If the server is running, it is
// killed first. RestartServer waits for a leader until ctx is done.
func (d *Demo) RestartServer(ctx context.Context, name string) error {
	s, err := d.servers.find(name)
	if err != nil {
		return err
	}

	s.kill()
	return s.start(ctx)
}

// StoppedServers returns the IDs of the stopped tablet servers.
func (d *Demo) StoppedServers() (names []string) {
	for _, s := range d.servers.all {
		if s.process.Load() == nil {
			names = append(names, fmt.Sprint(s.id))
		}
	}
	return names
}

func (g *servers) find(name string) (*server, error) {
	id, err := strconv.Atoi(name)
	if err != nil || id < 0 || id >= len(g.all) {
		return nil, fmt.Errorf("unknown tablet server %q: must be between 0 and %d", name, len(g.all)-1)
	}
	return g.all[id], nil
}

// busiest returns the running server that leads the most buckets.
func (g *servers) busiest() (*server, error) {
	var found *server
	most := -1
	for _, s := range g.all {
		p := s.process.Load()
		if p == nil {
			continue
		}
		leaders := p.Metrics().Leaders
		if leaders > most {
			found = s
			most = leaders
		}
	}

	if found == nil {
		return nil, errors.New("no tablet server is running")
	}
	return found, nil
}
