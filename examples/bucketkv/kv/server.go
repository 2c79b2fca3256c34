// Package kv is a small tablet server built on package tablet.
//
// It keeps one file per bucket in a directory that all servers share, like an object store, so no
// data is copied between servers. The leader locks the file, and a new leader can open it only
// after the old one has released the lock. The lock provides fencing: a bucket has one writer, and
// every leader has all acknowledged rows.
//
// A production server would also need log compaction, deletes, support for data larger than memory,
// and its own replicated storage.
//
// This package is unstable, because it is an example.
package kv

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"os"
	"path/filepath"
	"sync"
	"time"

	"google.golang.org/grpc"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/client"
	pb "github.com/stavedb/stave/examples/bucketkv/v1"
	"github.com/stavedb/stave/routing"
	"github.com/stavedb/stave/tablet"
)

// Config configures a server.
type Config struct {
	ID catalog.ServerID
	// Dir contains the buckets. All servers share it; it must support flock.
	Dir string
	// Address is the address advertised to clients. The default is the listener's address.
	Address string
	// TTL is the TTL of the server's lease. The default is 10 s.
	TTL time.Duration
	// Snapshots is the interval between bucket snapshots. Only buckets that have new rows get a
	// snapshot. Zero disables snapshots.
	Snapshots time.Duration
	// AdoptFrom is tablet.Config.AdoptFrom.
	AdoptFrom string

	Client *client.Client
	Logger *slog.Logger // by default, nothing is logged
}

// Server serves the buckets that it leads.
type Server struct {
	cfg    Config
	files  *files
	tablet *tablet.Server // set by Run before it serves requests
}

// New returns a server. Call Run to start serving.
func New(cfg Config) *Server {
	if cfg.Logger == nil {
		cfg.Logger = slog.New(slog.DiscardHandler)
	}
	fs := &files{ClaimDirectory: tablet.ClaimDirectory(cfg.Dir), dir: cfg.Dir, open: map[routing.TableBucket]*bucketFile{}}
	return &Server{cfg: cfg, files: fs}
}

// Run serves on l until ctx is done. It then hands its buckets over to other servers and returns
// nil. It returns an error if the server cannot continue, for example because its ID is in use or
// the listener failed.
func (s *Server) Run(ctx context.Context, l net.Listener) error {
	defer func() { _ = l.Close() }()
	var err error
	s.tablet, err = tablet.Start(ctx, s.cfg.Client, tablet.Config{
		ID: s.cfg.ID, Addr: cmp.Or(s.cfg.Address, l.Addr().String()), Store: s.files,
		TTL: s.cfg.TTL, AdoptFrom: s.cfg.AdoptFrom, Logger: s.cfg.Logger,
	})
	if errors.Is(err, context.Canceled) {
		return nil
	}
	if err != nil {
		return err
	}

	rpc := grpc.NewServer(grpc.MaxRecvMsgSize(maxRow))
	pb.RegisterBucketKVServer(rpc, service{server: s})
	pb.RegisterBucketLogServer(rpc, logService{service: service{server: s}})

	ctx, cancel := context.WithCancel(ctx)
	defer cancel()

	var wg sync.WaitGroup
	served := make(chan error, 1)
	wg.Go(func() { served <- rpc.Serve(l) })
	wg.Go(func() { s.runSnapshots(ctx) })
	select {
	case <-ctx.Done():
	case <-s.tablet.Done():
		err = s.tablet.Err()
	case err = <-served:
	}

	cancel()
	if err := s.tablet.Close(); err != nil {
		s.cfg.Logger.Warn("leadership will move when the lease expires", "error", err)
	}

	rpc.Stop()
	wg.Wait()
	return err
}

// checkedFile runs one of the tablet server's checks, and returns the file of the requested bucket.
func (s *Server) checkedFile(
	req routing.Request, check func(routing.Request) (catalog.LeaderEpoch, error),
) (*bucketFile, error) {
	epoch, err := check(req)
	if err != nil {
		return nil, err
	}
	return s.files.get(req.Bucket, epoch)
}

// files implements tablet.Store, tablet.Sealer and tablet.Sizer. It holds the open files of the
// buckets that the server leads.
type files struct {
	tablet.SharedStore // all servers have the same files
	// ClaimDirectory keeps other clusters, which use the same table IDs, away from the files.
	tablet.ClaimDirectory
	dir string

	mu   sync.Mutex
	open map[routing.TableBucket]*bucketFile
}

// Lead opens the file of a bucket. It fails while the previous leader still holds the file lock, in
// which case tablet.Server retries the call.
func (fs *files) Lead(_ context.Context, r tablet.Replica) error {
	f, err := openBucket(bucketPath(fs.dir, r.Bucket))
	if err != nil {
		return err
	}
	f.epoch = r.LeaderEpoch
	fs.mu.Lock()
	defer fs.mu.Unlock()
	fs.open[r.Bucket] = f
	return nil
}

// Follow closes the bucket's file. It waits for any put that is in progress. Later puts fail.
func (fs *files) Follow(_ context.Context, r tablet.Replica) error {
	fs.mu.Lock()
	f := fs.open[r.Bucket]
	delete(fs.open, r.Bucket)
	fs.mu.Unlock()
	if f == nil {
		return nil
	}
	return f.close()
}

// Seal waits for the puts in flight, and returns the end of the bucket's log.
func (fs *files) Seal(_ context.Context, r tablet.Replica) (catalog.LogPosition, error) {
	f, err := fs.get(r.Bucket, r.LeaderEpoch)
	if err != nil {
		return catalog.LogPosition{}, err
	}

	f.putting.Lock()
	defer f.putting.Unlock()
	f.mu.RLock()
	defer f.mu.RUnlock()
	return f.logEnd(), f.err
}

// Size returns the size of the bucket's file. The file is never compacted, so that includes overwritten rows.
func (fs *files) Size(r tablet.Replica) (bytes int64, ok bool) {
	fs.mu.Lock()
	f := fs.open[r.Bucket]
	fs.mu.Unlock()
	if f == nil {
		return 0, false
	}

	f.mu.RLock()
	defer f.mu.RUnlock()
	return f.size, f.err == nil
}

// Delete removes the files of a dropped table or partition. It keeps the file of a moved bucket,
// because the new leader uses the same file. If each server had its own directory, Delete would
// remove that file too.
func (fs *files) Delete(_ context.Context, d tablet.Deletion) error {
	switch {
	case d.Moved():
		return nil
	case d.Partition.Set:
		return errors.Join(os.RemoveAll(objectPath(fs.dir, d.Table, d.Partition.V)), removeSnapshots(fs.dir, d))
	}
	return errors.Join(os.RemoveAll(tablePath(fs.dir, d.Table)), removeSnapshots(fs.dir, d))
}

// get returns a bucket's file if the file is still open in the given leader epoch. After a failed
// write, get reopens the file, because the content on disk is then unknown.
func (fs *files) get(b routing.TableBucket, epoch catalog.LeaderEpoch) (*bucketFile, error) {
	fs.mu.Lock()
	defer fs.mu.Unlock()

	f := fs.open[b]
	if f == nil || f.epoch != epoch {
		return nil, errClosed
	}
	if !f.isBroken() {
		return f, nil
	}

	_ = f.close() // the file is already closed if an earlier attempt to reopen it failed
	f, err := openBucket(bucketPath(fs.dir, b))
	if err != nil {
		return nil, fmt.Errorf("%w: %w", catalog.ErrStorage, err)
	}

	f.epoch = epoch
	fs.open[b] = f
	return f, nil
}

func tablePath(dir string, t catalog.TableID) string { return filepath.Join(dir, fmt.Sprint(t)) }
