package cli

import (
	"context"
	"fmt"
	"hash/fnv"
	"strconv"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/stavedb/stave/api"
	pb "github.com/stavedb/stave/api/stave/v1"
	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/internal/wire"
)

func (a *app) tabletCommand() *cobra.Command {
	return noun("tablet", "Register, show, tag and drain tablet servers",
		a.tabletRegister(), a.tabletList(), a.tabletTag(), a.tabletUntag(), a.tabletDrain(), a.tabletUnregister(),
		a.tabletReassign(), a.tabletElect(), a.tabletISR(), a.tabletSnapshots(), a.tabletSnapshot())
}

func (a *app) tabletRegister() *cobra.Command {
	var listeners []string
	var rack, directory string
	var ttl time.Duration
	var keep, follow bool
	c := &cobra.Command{
		Use: "register ID --listener HOST:PORT", Short: "Register a tablet server",
		Long: `Register a tablet server, or register it again. The record lives for --ttl unless it
is renewed; a second server with the same id and another directory id is refused
until then. With --keep it renews the record until an interrupt, and ends with
SESSION_EXPIRED if the record is lost or replaced, and with RESTORED if that came with a
restore, or another cluster took the place of this one. With --follow-restore it then
registers again. With --keep it waits for the grace period that follows a restore.`,
		Example: `  stave tablet register 1 --listener 10.0.0.1:9123 --rack r1 --ttl 1m
  stave tablet register 2 --listener CLIENT://10.0.0.2:9124 --keep`,
		RunE: func(c *cobra.Command, args []string) error {
			id, err := parseServerID(args[0])
			if err != nil {
				return err
			}
			if len(listeners) == 0 {
				return usagef("a tablet server wants at least one --listener HOST:PORT")
			}
			if ttl < time.Millisecond {
				return usagef("--ttl %s: want 1ms or more", ttl)
			}
			if directory == "" {
				directory = defaultDirectory(id, listeners)
			}
			req := &pb.RegisterServerRequest{
				ServerId: id, DirectoryId: directory, Listeners: listeners, Rack: rack, TtlMs: ttl.Milliseconds(),
			}
			if follow && !keep {
				return usagef("--follow-restore is for --keep, which is not set")
			}
			return a.streamFollowing(c.Context(), follow, func(ctx context.Context, s *connection) error {
				h, err := a.register(ctx, s, req)
				if keep && isCode(err, catalog.ErrGracePeriod) {
					h, err = a.registerAgain(ctx, s, req)
				}
				if err != nil || !keep {
					return err
				}
				err = a.keepLease(ctx, s, h, ttl)
				for follow && isCode(err, catalog.ErrRestored) {
					a.notice("%s: registering again", fault(err))
					if h, err = a.registerAgain(ctx, s, req); err == nil {
						err = a.keepLease(ctx, s, h, ttl)
					}
				}
				return ended(ctx, err)
			})
		},
	}
	c.Flags().StringSliceVar(&listeners, "listener", nil, "HOST:PORT or NAME://HOST:PORT; may be repeated")
	c.Flags().StringVar(&rack, "rack", "", "where the server stands")
	c.Flags().DurationVar(&ttl, "ttl", 10*time.Second, "how long the record lives without renewal")
	c.Flags().BoolVar(&keep, "keep", false, "renew the record every third of --ttl until an interrupt")
	c.Flags().BoolVar(&follow, "follow-restore", false, followUsage)
	c.Flags().StringVar(&directory, "directory-id", "", "names the server's data; default: made from id and listeners")
	return c
}

// held is a lease with the incarnation of the cluster that granted it.
type held struct {
	lease       catalog.Lease
	incarnation catalog.Incarnation
}

// register sends a registration, prints the record and returns its lease.
func (a *app) register(ctx context.Context, s *connection, req *pb.RegisterServerRequest) (held, error) {
	if a.timeout < 0 {
		return held{}, usagef("--timeout %s: want 0 or more", a.timeout)
	}
	ctx, cancel := a.bound(ctx)
	defer cancel()
	r, err := s.placement.RegisterServer(ctx, req)
	if err != nil {
		return held{}, err
	}
	ids := r.GetResult().GetIds()
	if len(ids) != 1 {
		return held{}, &catalog.Error{Code: catalog.ErrUnknownServerError, Message: "the registration gave no incarnation"}
	}
	h := held{catalog.Lease{ID: catalog.ServerID(req.GetServerId()), Incarnation: catalog.ServerIncarnation(ids[0].GetFirst())}, api.IncarnationFromProto(r.GetHeader().GetIncarnation())}
	if r.GetServer() == nil {
		return h, a.showResult(r, nil)
	}
	g := serverGrid()
	addServer(g, r.GetServer(), "", "", "")
	return h, a.show(r, g)
}

// retryPause is the pause between two registrations.
const retryPause = 100 * time.Millisecond

// maxGracePause limits that pause during a grace period, which another restore may shorten.
const maxGracePause = 10 * time.Second

// registerAgain registers until that succeeds or is refused: a cluster that was just restored may
// have no leader yet, or be in its grace period.
func (a *app) registerAgain(ctx context.Context, s *connection, req *pb.RegisterServerRequest) (held, error) {
	for {
		h, err := a.register(ctx, s, req)
		pause := retryPause
		if left, ok := catalog.GraceRemaining(fault(err)); ok {
			a.notice("%s", fault(err))
			pause = min(left, maxGracePause)
		} else if err == nil || exitCode(err) == exitRefused {
			return h, err
		}
		select {
		case <-ctx.Done():
			return held{}, err
		case <-time.After(pause):
		}
	}
}

// keepLease renews a lease until ctx ends, and then returns nil. If the lease is lost, it returns
// an error: RESTORED if the cluster was restored.
func (a *app) keepLease(ctx context.Context, s *connection, h held, ttl time.Duration) error {
	err := a.renewLease(ctx, s, h.lease, ttl)
	if !isCode(err, catalog.ErrSessionExpired) {
		return err
	}
	ctx, cancel := context.WithTimeout(ctx, ttl)
	defer cancel()
	// Linearizable, because the node that responds may not have applied the restore yet.
	st, serr := s.cluster.Status(ctx, &pb.StatusRequest{Consistency: &pb.Consistency{Level: pb.ConsistencyLevel_CONSISTENCY_LEVEL_LINEARIZABLE}})
	if now := api.IncarnationFromProto(st.GetHeader().GetIncarnation()); serr == nil && now != h.incarnation {
		return &api.RestoredError{Incarnation: now, Message: fmt.Sprintf("the lease of tablet server %d is lost with a restore", h.lease.ID)}
	}
	return err
}

// renewLease sends three keepalives per ttl until ctx is done or one is rejected. The command only
// keeps a record alive. Unlike a tablet.Server, it must not change ISRs or acknowledge deletions.
func (a *app) renewLease(ctx context.Context, s *connection, lease catalog.Lease, ttl time.Duration) error {
	req := &pb.KeepAliveRequest{Leases: wire.LeasesToProto([]catalog.Lease{lease})}
	for failing := false; ; {
		select {
		case <-ctx.Done():
			return nil
		case <-time.After(ttl / 3):
		}
		attempt, cancel := context.WithTimeout(ctx, 2*ttl/3)
		r, err := s.placement.KeepAlive(attempt, req)
		cancel()
		switch {
		case ctx.Err() != nil:
			return nil //nolint:nilerr // an interrupt is the normal way to stop
		case len(r.GetLost()) > 0:
			return &catalog.Error{Code: catalog.ErrSessionExpired, Message: fmt.Sprintf(
				"the lease of tablet server %d, incarnation %d, is lost: it expired, or the server was registered again", lease.ID, lease.Incarnation)}
		case err != nil && exitCode(err) == exitRefused:
			return err
		case err != nil && !failing && !a.json():
			a.warn("warning: not renewed, trying on: %s", fault(err))
		}
		failing = err != nil
	}
}

// defaultDirectory returns the same directory id for the same server id and listeners, so that a
// repeated registration replaces its own record.
func defaultDirectory(id int32, listeners []string) string {
	h := fnv.New64a()
	fmt.Fprintf(h, "%d\x00%s", id, strings.Join(listeners, "\x00")) //nolint:errcheck // a hash never fails
	return fmt.Sprintf("cli-%016x", h.Sum64())
}

func (a *app) tabletUnregister() *cobra.Command {
	var r pb.UnregisterServerRequest
	c := a.verb(&cobra.Command{
		Use: "unregister ID", Short: "Delete the record of a tablet server that holds no replica",
		Long: `Delete the record of a tablet server. A server that holds replicas is refused, so no
bucket changes. If the server still runs, its next renewal ends with SESSION_EXPIRED,
and it gets no replicas until it registers again.

With --abandon a server that is down goes with what it holds. Buckets of which no other
server has all data LOSE IT: they start over, with what their other replicas have, or
empty. The next 'stave rebalance apply' gives other servers in its place.`,
		Example: "  stave tablet unregister 1\n  stave tablet unregister 1 --abandon",
	}, func(ctx context.Context, s *connection, args []string) (err error) {
		if r.ServerId, err = parseServerID(args[0]); err != nil {
			return err
		}
		was, err := s.placement.GetServer(ctx, &pb.GetServerRequest{ServerId: r.ServerId})
		if err != nil {
			return err
		}
		w, err := s.placement.UnregisterServer(ctx, &r)
		if n := w.GetResult().GetBucketCount(); n > 0 && !a.json() {
			a.notice("the data of %d buckets was given up; 'stave rebalance apply' gives them other servers", n)
		}
		if err == nil && was.GetServer().GetLive() && !a.json() {
			a.notice("tablet server %d was live: it held no bucket, and gets none until it registers again", r.ServerId)
		}
		return a.showResult(w, err)
	})
	optional(c.Flags(), c.Flags().Uint64Var, &r.Incarnation, "incarnation", 0, "refuse unless it is the current registration")
	c.Flags().BoolVar(&r.Abandon, "abandon", false, "give up what a server that is down holds, also the last copy")
	return c
}

// parseServerID parses the id of a tablet server.
func parseServerID(s string) (int32, error) {
	id, err := strconv.ParseInt(s, 10, 32)
	if err != nil || id < 0 {
		return 0, usagef("server id %q: want a number from 0 to 2147483647", s)
	}
	return int32(id), nil
}
