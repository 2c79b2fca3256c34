package client

import (
	"context"
	"fmt"
	"sync/atomic"
	"time"

	pb "github.com/stavedb/stave/api/stave/v1"
	"github.com/stavedb/stave/catalog"
)

// Session is a record in the cluster that owns locks, leaderships and keys. The client renews it
// three times per time to live. It ends when it is closed, or when it was not renewed for its time
// to live while the cluster had a leader: an outage of the cluster ends no session. Everything that
// it owns is deleted in the same command.
//
// A process needs one session, however many locks it takes. It may be used by any number of
// goroutines.
type Session struct {
	c      *Client
	id     catalog.ClientID
	ttl    time.Duration
	life   context.Context // ends with the session; the cause says why
	end    context.CancelCauseFunc
	sent   atomic.Pointer[time.Time] // when the last successful renewal was sent
	claims atomic.Uint64             // made so far
}

// OpenSession begins a session with a time to live of 1 s to 1 h. Close of the session ends it. If
// only the client is closed, the session expires after its time to live.
func (c *Client) OpenSession(ctx context.Context, ttl time.Duration) (*Session, error) {
	const low, high = time.Duration(catalog.MinClientTTL) * time.Millisecond, time.Duration(catalog.ClientTTL) * time.Millisecond
	if ttl < low || ttl > high {
		return nil, &catalog.Error{Code: catalog.ErrInvalidArgument, Message: fmt.Sprintf("ttl of a session is %s, want %s to %s", ttl, low, high)}
	}
	ctx, cancel := c.withDefaultTimeout(ctx)
	defer cancel()
	sent := time.Now()
	id, err := c.register(ctx, ttl, nil)
	if err != nil {
		return nil, err
	}
	s := &Session{c: c, id: id, ttl: ttl}
	s.sent.Store(&sent)
	s.life, s.end = context.WithCancelCause(c.pool.ctx)
	if !c.spawn(func(context.Context) { s.end(s.keepAlive()) }) {
		return nil, c.closed()
	}
	return s, nil
}

func (s *Session) keepAlive() error {
	return keepAlive(s.life, s.ttl, s.renew, func(sent time.Time, err error) {
		if err == nil {
			s.sent.Store(&sent)
		}
	})
}

func (s *Session) renew(ctx context.Context) error {
	_, err := pb.NewClusterClient(s.c).RenewClient(ctx, &pb.RenewClientRequest{ClientId: uint64(s.id)})
	return err
}

// ID identifies the session in catalog.PutKV and catalog.OpKV: the session owns the keys that they
// write.
func (s *Session) ID() catalog.ClientID { return s.id }

// Done is closed when the session has certainly ended: it was closed, or the cluster reported that
// it is gone. While the cluster cannot be reached, use SafeUntil.
func (s *Session) Done() <-chan struct{} { return s.life.Done() }

// Err returns why the session has ended: ErrClosed, or catalog.ErrSessionExpired; nil while it
// lives.
func (s *Session) Err() error { return context.Cause(s.life) }

// SafeUntil returns when another session may get the locks of this one: one time to live after the
// last successful renewal was sent. Every renewal moves it. A holder whose writes are not checked
// by token must stop at that time.
func (s *Session) SafeUntil() time.Time { return s.sent.Load().Add(s.ttl) }

// Close ends the session at once, with everything that it owns. It waits until the session would
// have expired anyway, at most for the client's timeout. An error says that the cluster did not
// confirm: then the session expires after its time to live.
func (s *Session) Close() error {
	s.end(ErrClosed)
	ctx, cancel := context.WithTimeout(context.Background(), min(s.c.cfg.timeout, max(unregisterBudget, time.Until(s.SafeUntil()))))
	defer cancel()
	_, err := pb.NewClusterClient(s.c).UnregisterClient(ctx, &pb.UnregisterClientRequest{ClientId: uint64(s.id)})
	return err
}
