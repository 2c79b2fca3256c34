// Package kv is a small tablet server. It does what every server for the buckets of Stave's tables
// has to do, using only the public API.
//
// It registers and renews its lease, follows the feed of its own buckets, and checks every request
// with a routing.Guard. It keeps one file per bucket in a directory that all servers share, like an
// object store. Nothing is copied between servers. A new leader opens the file once the old one has
// released its lock. So a bucket has one writer, and every leader has all acknowledged rows. A
// server that cannot renew its lease in time closes its buckets by itself.
//
// A real server also needs log compaction, deletes, support for more rows than fit into memory, and its own
// replicated storage.
package kv

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"os"
	"path/filepath"
	"slices"
	"sync"
	"time"

	"google.golang.org/grpc"

	"github.com/stavedb/stave/api"
	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/client"
	pb "github.com/stavedb/stave/examples/bucketkv/v1"
	"github.com/stavedb/stave/internal/feed"
	"github.com/stavedb/stave/routing"
)

// Config configures a server.
type Config struct {
	ID catalog.ServerID
	// Dir contains the buckets. All servers share it; it must support flock.
	Dir string
	// Address is the address for clients; empty: that of the listener.
	Address string
	// TTL is the time to live of the lease without a renewal; default 10 s.
	TTL time.Duration
	// Snapshots is the interval at which buckets with new rows are copied to a snapshot; 0: never.
	Snapshots time.Duration

	Client *client.Client
	Logger *slog.Logger // default: nothing is logged
}

// Server serves the buckets that it leads.
type Server struct {
	cfg   Config
	guard *routing.Guard
	grpc  *grpc.Server

	mu      sync.Mutex
	open    map[routing.TableBucket]*bucketFile
	wanted  map[routing.TableBucket]feed.Activation // the buckets that the server leads
	renewed time.Time                               // when the last successful renewal was sent
	// dead is set while the server has no valid lease. Then it opens no buckets.
	dead bool
}

// New returns a server. It serves nothing before Run.
func New(cfg Config) *Server {
	if cfg.TTL == 0 {
		cfg.TTL = 10 * time.Second
	}
	if cfg.Logger == nil {
		cfg.Logger = slog.New(slog.DiscardHandler)
	}
	s := &Server{
		cfg: cfg, guard: routing.NewGuard(), grpc: grpc.NewServer(grpc.MaxRecvMsgSize(maxRow)),
		open: map[routing.TableBucket]*bucketFile{}, wanted: map[routing.TableBucket]feed.Activation{}, dead: true,
	}
	pb.RegisterBucketKVServer(s.grpc, service{s: s})
	pb.RegisterBucketLogServer(s.grpc, logService{service: service{s: s}})
	return s
}

// Run serves on l until ctx ends, then closes everything and returns nil. It returns an error if
// the server cannot continue: its id is in use, or the listener failed.
func (s *Server) Run(ctx context.Context, l net.Listener) error {
	if s.cfg.Address == "" {
		s.cfg.Address = l.Addr().String()
	}
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	var wg sync.WaitGroup
	wg.Go(func() {
		if err := s.grpc.Serve(l); err != nil {
			cancel(fmt.Errorf("serve: %w", err))
		}
	})
	wg.Go(func() { s.openFiles(ctx) })
	err := s.live(ctx)
	cancel(err)
	s.grpc.Stop()
	wg.Wait()
	s.letGo("stopped")
	if cause := context.Cause(ctx); err == nil && !errors.Is(cause, context.Canceled) {
		err = cause
	}
	return err
}

// live registers and follows the feed, and registers again whenever the registration is lost. It
// ends if another server has the id, or if another cluster has replaced this one: the files here do
// not belong to the buckets of that cluster.
func (s *Server) live(ctx context.Context) error {
	for ctx.Err() == nil {
		err := s.once(ctx)
		if code := api.CodeOf(err); code == catalog.ErrServerIDInUse || code == catalog.ErrRestored {
			return err
		}
		s.letGo("registration lost")
		if ctx.Err() == nil {
			s.cfg.Logger.Warn("registering again", "error", err)
			sleep(ctx, 200*time.Millisecond)
		}
	}
	return nil
}

func sleep(ctx context.Context, d time.Duration) {
	select {
	case <-time.After(d):
	case <-ctx.Done():
	}
}

// once registers once and serves until that registration is lost.
func (s *Server) once(ctx context.Context) error {
	sent := time.Now()
	lease, err := s.cfg.Client.Register(ctx, catalog.RegisterServer{
		ID: s.cfg.ID, DirectoryID: fmt.Sprintf("bucketkv-%d-%s", s.cfg.ID, s.cfg.Dir),
		Listeners: []string{s.cfg.Address}, TTL: catalog.Millis(s.cfg.TTL.Milliseconds()),
	})
	if err != nil {
		return err
	}
	s.renewedAt(sent)
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	var wg sync.WaitGroup
	defer wg.Wait()
	wg.Go(func() { cancel(s.keepAlive(ctx, lease)) })
	wg.Go(func() { s.rejoin(ctx, lease) })
	wg.Go(func() { s.snapshots(ctx, lease) })
	for ctx.Err() == nil {
		err := s.follow(ctx, lease)
		if code := api.CodeOf(err); code == catalog.ErrFenced || code == catalog.ErrSessionExpired {
			cancel(err)
		}
		sleep(ctx, 50*time.Millisecond)
	}
	return context.Cause(ctx)
}

func (s *Server) renewedAt(sent time.Time) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.renewed, s.dead = sent, false
}

// keepAlive renews the lease until it is lost. The cluster counts the time from the arrival of a
// renewal, the server from sending it, so the server stops first.
func (s *Server) keepAlive(ctx context.Context, lease catalog.Lease) error {
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	err := s.cfg.Client.KeepLease(ctx, lease, s.cfg.TTL, func(sent time.Time, err error) {
		if err == nil {
			s.renewedAt(sent)
			return
		}
		s.mu.Lock()
		defer s.mu.Unlock()
		if time.Since(s.renewed) >= s.cfg.TTL {
			cancel(errors.New("the lease was not renewed in time"))
		}
	})
	if err == nil {
		err = context.Cause(ctx)
	}
	return err
}

// rejoin adds servers that came back to the in-sync replicas of the buckets that this server leads,
// so that they can become leader. That is correct because all servers have the same files. If an
// adjustment is refused because it is outdated, rejoin tries again with the next state.
func (s *Server) rejoin(ctx context.Context, lease catalog.Lease) {
	for ctx.Err() == nil {
		sleep(ctx, s.cfg.TTL/4)
		var short []feed.Activation
		s.mu.Lock()
		for b, a := range s.wanted {
			if s.open[b] != nil && len(a.State.ISR) < len(a.Replicas) {
				short = append(short, a)
			}
		}
		s.mu.Unlock()
		if len(short) == 0 {
			continue
		}
		servers, _, err := s.cfg.Client.Servers(ctx)
		if err != nil {
			continue
		}
		live := map[catalog.ServerID]bool{}
		for _, v := range servers {
			live[v.ID] = v.Live
		}
		adjust := catalog.AdjustISR{Server: lease.ID, Incarnation: lease.Incarnation}
		for _, a := range short {
			isr := slices.DeleteFunc(slices.Clone(a.Replicas), func(id catalog.ServerID) bool { return !live[id] })
			if len(isr) > len(a.State.ISR) {
				adjust.Changes = append(adjust.Changes, catalog.ISRChange{
					Bucket: a.Bucket, LeaderEpoch: a.State.LeaderEpoch, BucketEpoch: a.State.BucketEpoch, Coordinator: a.State.CoordinatorEpoch, ISR: isr,
				})
			}
		}
		if len(adjust.Changes) == 0 {
			continue
		}
		if _, err := s.cfg.Client.Do(ctx, adjust); err != nil && ctx.Err() == nil {
			s.cfg.Logger.Warn("in-sync replicas not adjusted", "error", err)
		}
	}
}

// follow applies the feed, beginning with a snapshot.
func (s *Server) follow(ctx context.Context, lease catalog.Lease) error {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	f, err := s.cfg.Client.Feed(ctx, lease)
	for err == nil {
		var step feed.Step
		if step, err = f.Next(); err == nil {
			err = s.take(ctx, lease, &step)
		}
	}
	return err
}

// take applies a step of the feed. If the server lost a bucket, the guard first refuses its
// requests, then the file is closed. New buckets are opened in the background.
func (s *Server) take(ctx context.Context, lease catalog.Lease, step *feed.Step) error {
	if err := s.guard.Apply(step.GuardUpdate(s.cfg.ID)); err != nil {
		return err
	}
	s.closeBuckets(step.Activations)
	if len(step.Deletions) == 0 {
		return nil
	}
	ack := catalog.AckDeletion{Server: lease.ID, Incarnation: lease.Incarnation}
	for _, d := range step.Deletions {
		ack.Objects = append(ack.Objects, catalog.DeletionAck{Table: d.Table, Partition: d.Partition, Bucket: d.Bucket, Failed: s.remove(d) != nil})
	}
	_, err := s.cfg.Client.Do(ctx, ack)
	return err
}

// remove deletes the files of a dropped table or partition. It keeps the file of a bucket that
// moved to another server, because the new leader uses the same file. A server with its own
// directory would delete that file.
func (s *Server) remove(d feed.Deletion) error {
	switch {
	case d.Bucket.Set:
		return nil
	case d.Partition.Set:
		return errors.Join(os.RemoveAll(objectPath(s.cfg.Dir, d.Table, d.Partition.V)), removeSnapshots(s.cfg.Dir, d))
	}
	return errors.Join(os.RemoveAll(tablePath(s.cfg.Dir, d.Table)), removeSnapshots(s.cfg.Dir, d))
}

func tablePath(dir string, t catalog.TableID) string { return filepath.Join(dir, fmt.Sprint(t)) }

// closeBuckets closes the buckets that the server no longer leads, according to the guard.
func (s *Server) closeBuckets(list []feed.Activation) {
	var shut []*bucketFile
	s.mu.Lock()
	for _, a := range list {
		s.wanted[feed.TableBucket(a.Bucket)] = a
	}
	for b := range s.wanted {
		if a, here := s.guard.Replica(b); here && a.Leading {
			continue
		}
		delete(s.wanted, b)
		if f := s.open[b]; f != nil {
			delete(s.open, b)
			shut = append(shut, f)
		}
	}
	s.mu.Unlock()
	s.close(shut)
}

func (s *Server) close(shut []*bucketFile) {
	for _, f := range shut {
		if err := f.close(); err != nil {
			s.cfg.Logger.Error("closing a bucket", "error", err)
		}
	}
}

// letGo closes all buckets, because other servers may lead them by now.
func (s *Server) letGo(why string) {
	s.mu.Lock()
	s.dead = true
	var shut []*bucketFile
	for _, f := range s.open {
		shut = append(shut, f)
	}
	clear(s.open)
	clear(s.wanted)
	s.mu.Unlock()
	s.close(shut)
	if len(shut) > 0 {
		s.cfg.Logger.Warn("let go of buckets", "buckets", len(shut), "why", why)
	}
}

// openFiles opens the files of buckets that the server leads, as soon as the previous leader has
// closed them. It opens files again that have failed.
func (s *Server) openFiles(ctx context.Context) {
	for ctx.Err() == nil {
		for _, b := range s.missing() {
			f, err := openBucket(bucketPath(s.cfg.Dir, b))
			if err != nil {
				if !errors.Is(err, ErrLocked) {
					s.cfg.Logger.Error("opening a bucket", "bucket", b.String(), "error", err)
				}
				continue
			}
			s.mu.Lock()
			a, keep := s.wanted[b]
			if keep = keep && !s.dead; keep {
				f.epoch = a.State.LeaderEpoch
				s.open[b] = f
			}
			s.mu.Unlock()
			if !keep {
				s.close([]*bucketFile{f})
			}
		}
		sleep(ctx, 10*time.Millisecond)
	}
}

func (s *Server) missing() (out []routing.TableBucket) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for b := range s.wanted {
		f := s.open[b]
		if f != nil && f.broken() {
			delete(s.open, b)
			s.close([]*bucketFile{f})
			f = nil
		}
		if f == nil {
			out = append(out, b)
		}
	}
	return out
}
