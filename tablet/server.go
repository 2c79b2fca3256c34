package tablet

import (
	"context"
	"errors"
	"fmt"
	"sync"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/client"
	"github.com/stavedb/stave/internal/base/workpool"
	"github.com/stavedb/stave/routing"
)

// ErrClosed is the result of Server.Err after Close.
var ErrClosed = errors.New("tablet: server closed")

// Server is a running tablet server. Its methods are safe for concurrent use.
type Server struct {
	*core

	dir    *directory // nil on shared storage
	claims *claims    // nil unless Config.Store is a Claimer
	disk   *diskMonitor
	// registeredDisk is the disk in the latest registration. Only Server.run uses it.
	registeredDisk catalog.Disk

	// The components are listed in the order of createComponents.
	space       *spaceMonitor
	peers       *peers
	history     *clusterHistory
	resharder   *resharder
	replicas    *replicaSet
	table       *bucketTable
	feed        *feedReader
	sizes       *sizeReporter
	keys        *keyLoader
	maintainer  *maintainer
	driver      *storeDriver
	deleter     *deleter
	checkpoints *checkpointer
	drainer     *drainer

	stop     chan struct{} // closed after the cause field is set
	stopOnce sync.Once
	cause    error
	done     chan struct{} // closed after drainErr is set and wg has finished
	drainErr error
}

// Start registers a tablet server and returns once the server holds a lease and knows its buckets.
// Check passes for a bucket as soon as Store.Lead has returned for that bucket, which may happen
// after Start returns.
//
// ctx limits only the startup, but does not interrupt a call of LogStore.Open. Start retries while the cluster is
// unavailable, awaits a restore, or has gone back to a state that is older than the data and so needs one. After a
// restore, it waits for the grace period to end. If an earlier process with
// the same ID was not closed, Start also waits for that process's lease to expire, which takes up to 1.5 times its
// TTL. On Linux, it does not wait if that process used the same Dir since the machine booted, because the lock on Dir
// then proves that it has exited.
//
// Start returns catalog.ErrServerIDInUse if a running server has the same ID or Dir. It returns the
// same error if Dir is new, and the previous directory of this server ID has a bucket's only copy.
// It returns catalog.ErrInvalidArgument if the data belongs to another Raft group (see Config.AdoptFrom), or if the
// cluster would have servers on both shared and local storage.
//
// The caller must call Close, and must keep c open until then.
func Start(ctx context.Context, c *client.Client, cfg Config) (*Server, error) {
	return start(ctx, c, cfg)
}

func start(ctx context.Context, c cluster, cfg Config) (*Server, error) {
	if err := cfg.Validate(); err != nil {
		return nil, err
	}

	s := newServer(ctx, c, cfg)
	if err := s.openStorage(ctx); err != nil {
		s.cancel()
		return nil, fmt.Errorf("start tablet server %d: open directory %s: %w", cfg.ID, cfg.Dir, err)
	}

	if cfg.Logs != nil {
		s.space.measure()
		s.wg.Go(s.checkpoints.keepCheckpointing)
		s.wg.Go(s.watchDisk)
		s.wg.Go(s.watchSpace)
	}

	var lastErr error // must only be read after s.done is closed
	s.wg.Go(func() { s.stopWith(s.run(&lastErr)) })
	go s.shutDown()
	select {
	case <-s.table.ready:
		return s, nil
	case <-s.stop:
	case <-ctx.Done():
		s.stopWith(context.Cause(ctx))
	}

	<-s.done
	if lastErr != nil && ctx.Err() != nil {
		return nil, fmt.Errorf("start tablet server %d: %w (last attempt: %w)", cfg.ID, s.cause, lastErr)
	}
	return nil, fmt.Errorf("start tablet server %d: %w", cfg.ID, s.cause)
}

func newServer(ctx context.Context, c cluster, cfg Config) *Server {
	s := &Server{
		core: newCore(ctx, c, cfg), disk: newDiskMonitor(),
		stop: make(chan struct{}), done: make(chan struct{}),
	}

	if !s.cfg.isShared() {
		s.dir = newDirectory(s.cfg.Dir, s.cfg.ID, s.disk)
	}
	if claimer, ok := s.cfg.Store.(Claimer); ok {
		s.claims = &claims{claimer: claimer, server: s.cfg.ID, timeout: s.cfg.TTL}
	}

	s.createComponents()
	return s
}

// createComponents connects the components. Each one only refers to those that precede it, except for the three functions
// at the end.
func (s *Server) createComponents() {
	c := s.core
	queues := newWorkQueues(&c.cfg)
	s.space = newSpaceMonitor(c)
	s.peers = newPeers(c)
	s.history = &clusterHistory{core: c, store: s.historyStore()}
	s.resharder = newResharder(c, queues.pendingCopies)

	host := &replicaHost{
		core: c, dir: s.dir, disk: s.disk, space: s.space, peers: s.peers,
		changed: newBucketSet(), pending: queues.pending, pendingReports: queues.pendingReports,
		opens:  workpool.Pool{Limit: maxConcurrentSteps},
		steps:  workpool.Pool{Limit: maxConcurrentSteps},
		resets: workpool.Pool{Limit: maxConcurrentResets},
	}
	s.replicas = &replicaSet{host: host, replicas: bucketMap[replica]{}}
	s.table = newBucketTable(c, s.replicas, queues, s.resharder)

	s.feed = &feedReader{core: c, table: s.table, history: s.history}
	s.sizes = &sizeReporter{core: c, table: s.table}
	s.keys = newKeyLoader(c, s.table)
	s.maintainer = &maintainer{
		core: c, queues: queues, table: s.table, replicas: s.replicas, dir: s.dir, peers: s.peers, resharder: s.resharder,
	}
	s.driver = &storeDriver{core: c, table: s.table, claims: s.claims}
	s.deleter = &deleter{
		core: c, table: s.table, replicas: s.replicas, dir: s.dir, claims: s.claims, inventoryLock: make(chan struct{}, 1),
	}
	s.checkpoints = &checkpointer{core: c, dir: s.dir, table: s.table, replicas: s.replicas}
	s.drainer = &drainer{
		core: c, table: s.table, replicas: s.replicas, peers: s.peers, checkpoints: s.checkpoints, status: s.status,
	}

	host.rebuildOrReopen = s.table.rebuildOrReopen
	s.table.startStoreCalls = s.driver.start
	s.table.startDeletion = s.deleter.start
}

// historyStore returns the storage that keeps the clusterHistory.
func (s *Server) historyStore() historyStore {
	switch {
	case s.dir != nil:
		return s.dir
	case s.claims != nil:
		return s.claims
	}
	return &noRecords{}
}

// openStorage opens Config.Dir if the data is local.
func (s *Server) openStorage(ctx context.Context) error {
	if s.cfg.isShared() {
		return nil
	}

	if err := s.dir.open(); err != nil {
		return err
	}
	if err := s.history.awaitCluster(ctx); err != nil {
		return errors.Join(err, s.dir.db.Close())
	}
	if err := s.dir.markRunning(); err != nil {
		return errors.Join(err, s.dir.db.Close())
	}
	if err := s.checkpoints.recoverLogs(ctx); err != nil {
		s.dir.Clean = false // the remaining logs have not been checked
		return errors.Join(err, s.checkpoints.closeDirectory())
	}
	s.checkpoints.last.Store(s.dir.checkpoint)

	s.table.resumeDeletions(s.dir.tombstones)
	return nil
}

// Close performs a controlled shutdown. It first gives live followers time to join the ISRs that need them. It then
// hands its buckets over one by one, and keeps serving and replicating the others, so both must continue until it
// returns. When that has used half of the remaining Config.DrainTimeout, it stops all buckets at once, and requests
// that the cluster elect other leaders. Buckets that have no other complete replica are unavailable until the server
// restarts. Finally, Close syncs and closes the logs, and marks the shutdown as clean. A Store with local data must
// have synced it when Follow returns.
//
// If all other tablet servers have stopped and the cluster has no leader, as in the last of several processes that
// embed a node, there is nothing to transfer, and Close succeeds without waiting.
//
// If leadership is not transferred within Config.DrainTimeout, Close returns an error and leadership moves when the
// lease expires. In either case, Close cancels the remaining Store calls, and waits for them and for the logs without
// a time limit. A process whose disk hangs must therefore exit without waiting for Close. No Store or Log call is
// made after Close returns. Later calls to Close return the same result.
func (s *Server) Close() error {
	s.stopWith(ErrClosed)
	<-s.done
	return s.drainErr
}

// Done returns a channel that is closed when the server has stopped, after Close or a permanent
// failure. An expired lease or an unavailable cluster does not stop the server.
func (s *Server) Done() <-chan struct{} { return s.done }

// Err returns nil until Done is closed. After that, it returns the reason why the server stopped:
//
//   - ErrClosed after Close.
//   - catalog.ErrServerIDInUse if another process took over the server ID.
//   - client.ErrClosed if the client was closed.
//   - catalog.ErrRestored if the client's cluster was replaced by a different cluster.
func (s *Server) Err() error {
	select {
	case <-s.done:
		return s.cause
	default:
		return nil
	}
}

// Config returns the server's configuration, with the defaults filled in.
func (s *Server) Config() Config { return s.cfg }

// Lease returns the current registration. Use it in commands that are sent on the server's behalf,
// such as catalog.CommitSnapshots. It returns false while the server is not registered.
func (s *Server) Lease() (catalog.Lease, bool) {
	reg, _ := s.table.registration()
	if reg == nil {
		return catalog.Lease{}, false
	}
	return reg.lease, true
}

// Replica returns the latest known state of a bucket, or false if the bucket is not assigned to this
// server. It does not replace Check.
func (s *Server) Replica(id routing.TableBucket) (Replica, bool) {
	b, isAssigned := s.table.lookup(id)
	if !isAssigned {
		return Replica{}, false
	}
	return b.describe(), true
}

func (s *Server) stopWith(cause error) {
	s.stopOnce.Do(func() {
		s.cause = cause
		close(s.stop)
	})
}

// shutDown waits for a reason to stop, and then stops the server.
func (s *Server) shutDown() {
	<-s.stop
	if err := s.drainer.drain(); err != nil {
		s.drainErr = fmt.Errorf("drain tablet server %d, whose buckets will move when its lease expires: %w", s.cfg.ID, err)
	}
	s.cancel()
	s.wg.Wait()
	s.replicas.host.closePools()
	s.deleter.pool.Close()
	if err := s.checkpoints.closeDirectory(); err != nil {
		s.drainErr = errors.Join(s.drainErr, fmt.Errorf("close directory %s: %w", s.cfg.Dir, err))
	}
	close(s.done)
}
