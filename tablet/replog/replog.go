// Package replog runs a tablet server that replicates a log for each of its buckets. It is the usual way to keep rows
// on local disks. The application implements a [Store], which keeps records and carries opaque messages:
//
//	ts, err := replog.Start(ctx, c, replog.Config{
//		Tablet: tablet.Config{ID: 1, Addr: addr, Dir: dir},
//		Store:  myStore,
//	})
//	defer ts.Close()
//
//	offset, err := ts.Append(ctx, req, row) // returns when the row is committed
//	next, err := ts.Read(ctx, req, catalog.LogPosition{}, func(offset catalog.LogOffset, row []byte) bool { ... })
//
// Serve [Server.ServeFetch] at that address. req is the [routing.Route.Request] of a route from [client.Router.Do].
// Package [tablet] describes the guarantees.
//
// Followers fetch. For each server that leads any of its buckets, a follower has one poll for instructions in flight,
// and at most one request with positions. It stops polling while 16 MiB of responses wait for its disk.
//
// This package is stable.
package replog

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"sync"
	"sync/atomic"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/client"
	"github.com/stavedb/stave/routing"
	"github.com/stavedb/stave/tablet"
)

// DefaultMaxMessageBytes is the default of Config.MaxMessageBytes.
const DefaultMaxMessageBytes = 1 << 20

const (
	// minMessageBytes leaves room for a record after timeouts have reduced the size of a response.
	minMessageBytes = 16 << 10
	maxMessageBytes = 1 << 30
	// rowOverheadBytes is what a message with a single row needs besides that row.
	rowOverheadBytes = 256
)

// Config configures a Server.
type Config struct {
	// Tablet configures the tablet server. Addr and Dir are required, and Logs and Store must be nil.
	Tablet tablet.Config
	// Store is required.
	Store Store
	// MaxMessageBytes is the largest request or response that Store.Fetch can carry, from 16 KiB to 1 GiB. A row may
	// have 256 bytes less. It must be the same on all servers, and must not be lowered while the logs have larger rows.
	// The default is DefaultMaxMessageBytes.
	MaxMessageBytes int
}

// Validate reports all invalid fields. Start calls it.
func (c Config) Validate() error {
	var errs []error
	if c.Store == nil {
		errs = append(errs, errors.New("replog: Config.Store is nil, want the storage of the logs"))
	}
	if c.Tablet.Logs != nil || c.Tablet.Store != nil {
		errs = append(errs, errors.New("replog: Config.Tablet has Logs or a Store, want neither; use Config.Store"))
	}
	if n := c.MaxMessageBytes; n != 0 && (n < minMessageBytes || n > maxMessageBytes) {
		errs = append(errs,
			fmt.Errorf("replog: Config.MaxMessageBytes is %d, want %d to %d", n, minMessageBytes, maxMessageBytes))
	}

	return errors.Join(append(errs, c.tabletConfig().Validate())...)
}

func (c Config) tabletConfig() tablet.Config {
	cfg := c.Tablet
	cfg.Logs = Adapt(c.Store)
	cfg.Store = nil

	room := cmp.Or(c.MaxMessageBytes, DefaultMaxMessageBytes) - rowOverheadBytes
	cfg.MaxCopyBytes = min(cmp.Or(cfg.MaxCopyBytes, DefaultMaxMessageBytes/2), max(room, 1))
	return cfg
}

// Server is a running tablet server that replicates its logs. Its methods are safe for concurrent use.
type Server struct {
	tablet *tablet.Server
	cfg    Config
	wg     sync.WaitGroup
	// inFlight is the size of the rows whose appends have not returned.
	inFlight atomic.Int64

	mu       sync.Mutex
	outboxes map[catalog.ServerID]*outbox // by follower
}

// Start is like [tablet.Start], and also starts the replication.
func Start(ctx context.Context, c *client.Client, cfg Config) (*Server, error) {
	if err := cfg.Validate(); err != nil {
		return nil, err
	}

	ts, err := tablet.Start(ctx, c, cfg.tabletConfig())
	if err != nil {
		return nil, err
	}
	return Attach(ts, cfg.MaxMessageBytes), nil
}

// Attach starts the replication of a running tablet server. It panics unless that server's Config.Logs is a result of
// [Adapt].
//
// Unstable: only Stave's own packages may use this function.
func Attach(ts *tablet.Server, maxMessageBytes int) *Server {
	cfg := Config{
		Tablet:          ts.Config(),
		Store:           ts.Config().Logs.(interface{ Original() any }).Original().(Store),
		MaxMessageBytes: cmp.Or(maxMessageBytes, DefaultMaxMessageBytes),
	}

	s := &Server{tablet: ts, cfg: cfg, outboxes: map[catalog.ServerID]*outbox{}}
	s.wg.Go(s.dispatch)
	return s
}

// dispatch passes each change to the peers that it concerns, until the server stops.
func (s *Server) dispatch() {
	f := newFollower(s)
	defer f.close()

	for {
		changes, err := s.tablet.Changes(context.Background())
		if err != nil {
			return
		}

		for _, change := range changes {
			f.update(&change)
			for _, id := range change.Due {
				s.outbox(id).add(&change)
			}
		}
	}
}

// Close hands the buckets over and stops the server; see [tablet.Server.Close]. Keep the transport running until it
// returns.
func (s *Server) Close() error {
	err := s.tablet.Close()
	s.wg.Wait()
	return err
}

// Done returns a channel that is closed when the server has stopped; see [tablet.Server.Done].
func (s *Server) Done() <-chan struct{} { return s.tablet.Done() }

// Err returns the reason why the server has stopped, or nil; see [tablet.Server.Err].
func (s *Server) Err() error { return s.tablet.Err() }

// Metrics returns the current metrics; see [tablet.Server.Metrics].
func (s *Server) Metrics() tablet.Metrics { return s.tablet.Metrics() }

// Disk returns the latest measurement of the server's volume; see [tablet.Server.Disk].
func (s *Server) Disk() catalog.Disk { return s.tablet.Disk() }

// Lease returns the current registration; see [tablet.Server.Lease].
func (s *Server) Lease() (catalog.Lease, bool) { return s.tablet.Lease() }

// Replica returns the latest known state of a bucket; see [tablet.Server.Replica].
func (s *Server) Replica(id routing.TableBucket) (tablet.Replica, bool) { return s.tablet.Replica(id) }

// Trim removes the records before a position from a log that is a [tablet.Trimmer]; see [tablet.Server.Trim].
func (s *Server) Trim(ctx context.Context, id routing.TableBucket, before catalog.LogPosition) error {
	return s.tablet.Trim(ctx, id, before)
}

// ReportDamage makes the server rebuild a replica whose derived state is unreadable; see [tablet.Server.ReportDamage].
// It does not help against an invalid row, which the new copy has too.
func (s *Server) ReportDamage(id routing.TableBucket, cause error) { s.tablet.ReportDamage(id, cause) }

// DeleteOrphans deletes the rows of tables that the cluster does not know; see [tablet.Server.DeleteOrphans].
func (s *Server) DeleteOrphans(ctx context.Context) error { return s.tablet.DeleteOrphans(ctx) }
