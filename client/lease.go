package client

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/stavedb/stave/api"
	pb "github.com/stavedb/stave/api/stave/v1"
	"github.com/stavedb/stave/catalog"
)

// Register registers a tablet server, or registers it again, and returns the lease that
// KeepLease renews and Feed takes. Errors: catalog.ErrServerIDInUse while another
// directory holds the id, and those of Do.
//
// A registration with the same DirectoryID replaces the previous one at once, so only one
// process may use a directory at a time: lock it. Before a server registers again it must
// reset its routing.Guard, which still knows the buckets of the previous lease: apply a
// routing.GuardUpdate with Reset. The example of Feed shows the whole cycle.
//
// After a restore, Register waits until earlier leases are guaranteed to have expired; the client's
// timeout applies to each attempt. If ctx is done first, the error also matches
// catalog.ErrGracePeriod.
func (c *Client) Register(ctx context.Context, server catalog.RegisterServer) (catalog.Lease, error) {
	return afterGrace(ctx, c, func() (catalog.Lease, error) { return c.registerServer(ctx, server) })
}

func (c *Client) registerServer(ctx context.Context, server catalog.RegisterServer) (catalog.Lease, error) {
	ctx, cancel := c.withDefaultTimeout(ctx)
	defer cancel()
	// An earlier registration that timed out could still take effect after this one and end its
	// lease.
	for _, o := range c.results.undecided() {
		select {
		case <-o.decided:
		case <-ctx.Done():
			return catalog.Lease{}, &CallError{Method: server.Kind().String(), Code: catalog.ErrUnavailable, Cause: context.Cause(ctx)}
		}
	}
	r, err := c.Do(ctx, server)
	if err != nil {
		return catalog.Lease{}, err
	}
	incarnation, ok := r.FirstID()
	if !ok {
		return catalog.Lease{}, &catalog.Error{Code: catalog.ErrUnknownServerError, Message: "the registration gave no incarnation"}
	}
	return catalog.Lease{ID: server.ID, Incarnation: catalog.ServerIncarnation(incarnation)}, nil
}

// KeepLease renews the lease of a tablet server three times per ttl, which is that of its
// registration. When ctx ends, it returns nil. It continues while no leader answers: leases do not
// expire then. Once the lease is lost it returns catalog.ErrSessionExpired; the server has to
// register again.
//
// attempt, unless it is nil, is called after each renewal with the time when it was sent and its
// error. If the last successful renewal was sent a whole ttl ago, the server must stop serving
// until a later one succeeds: other servers may lead its buckets. A failed renewal is reported
// before that time.
func (c *Client) KeepLease(ctx context.Context, lease catalog.Lease, ttl time.Duration, attempt func(sent time.Time, err error)) error {
	if ttl <= 0 {
		return &catalog.Error{Code: catalog.ErrInvalidArgument, Message: fmt.Sprintf("ttl is %s, want that of the registration", ttl)}
	}
	if attempt == nil {
		attempt = func(time.Time, error) {}
	}
	return keepAlive(ctx, ttl, func(ctx context.Context) error { return c.renew(ctx, lease) }, attempt)
}

// keepAlive renews a lease or a session three times per ttl, see KeepLease.
func keepAlive(ctx context.Context, ttl time.Duration, renew func(context.Context) error, attempt func(sent time.Time, err error)) error {
	renewed := time.Now()
	for {
		select {
		case <-ctx.Done():
			return nil
		case <-time.After(ttl / 3):
		}
		sent := time.Now()
		timed, cancel := context.WithTimeout(ctx, max(ttl-sent.Sub(renewed), ttl/3))
		err := renew(timed)
		cancel()
		if ctx.Err() != nil {
			return nil //nolint:nilerr // ctx ended
		}
		if err == nil {
			renewed = sent
		}
		attempt(sent, err)
		if err != nil && (errors.Is(err, ErrClosed) || !transient(err)) {
			return err
		}
	}
}

// transient reports whether a renewal may succeed later, for example after an election.
func transient(err error) bool {
	switch api.RetryOf(err) {
	case api.RetryBackoff, api.RetryElsewhere, api.RetryRefresh, api.RetrySameSequence:
		return true
	default:
		return false
	}
}

func (c *Client) renew(ctx context.Context, lease catalog.Lease) error {
	r, err := pb.NewPlacementClient(c).KeepAlive(ctx, &pb.KeepAliveRequest{Leases: api.LeasesToProto([]catalog.Lease{lease})})
	if err != nil || len(r.GetLost()) == 0 {
		return err
	}
	return &catalog.Error{Code: catalog.ErrSessionExpired, Message: fmt.Sprintf(
		"the lease of tablet server %d, incarnation %d, is lost: it expired, or the server was registered again", lease.ID, lease.Incarnation)}
}
