package client

import (
	"context"
	"errors"
	"net"
	"testing"
	"time"
	"unsafe"

	"github.com/stavedb/stave/internal/base/http2frame"
	"github.com/stavedb/stave/internal/testing/testkit"
)

// A suspended machine's monotonic clock stops, so its holder kept working after the lock had passed to another one.
func TestClaim_IsLostAfterSuspension(t *testing.T) {
	type layout struct {
		_         uint64
		monotonic int64
	}
	now := time.Now()
	renewedAt := now.Add(-time.Hour)
	(*layout)(unsafe.Pointer(&renewedAt)).monotonic = (*layout)(unsafe.Pointer(&now)).monotonic
	if now.Sub(renewedAt) != 0 {
		t.Skip("time.Time has another layout")
	}

	claim := &Claim{session: &Session{ttl: 30 * time.Minute}}
	claim.session.grant.Store(&grant{sent: renewedAt, ttl: claim.session.ttl})
	claim.ctx, claim.cancel = context.WithCancelCause(t.Context())
	if ctx := claim.Context(); ctx.Err() == nil || !errors.Is(context.Cause(ctx), ErrLockLost) {
		t.Errorf("the context ended with %v, want ErrLockLost", context.Cause(ctx))
	}
}

// A starved node reads renewals in order, so with the usual timeout it would only serve abandoned ones.
func TestRenewalTimeout_WaitsForStarvedNode(t *testing.T) {
	wantEqual(t, "usual timeout", renewalTimeout(9*time.Second, false), 6*time.Second)
	wantEqual(t, "timeout after a break", renewalTimeout(9*time.Second, true), 40*time.Second)
	wantEqual(t, "long TTL after a break", renewalTimeout(9*time.Minute, true), 6*time.Minute)
}

// starvedConn announces a break after the node's first frames.
type starvedConn struct {
	net.Conn
	hasAnnounced bool
}

func (c *starvedConn) Read(p []byte) (int, error) {
	n, err := c.Conn.Read(p)
	if err == nil && !c.hasAnnounced {
		c.hasAnnounced = true
		n += copy(p[n:], []byte{0, 0, 0, byte(http2frame.Heartbeat), byte(http2frame.FlagBreak), 0, 0, 0, 0})
	}
	return n, err
}

// The renewal is sent after 3 s, and would usually time out 6 s later.
func TestSession_RenewalOutlastsUsualTimeoutOnStarvedNode(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		f := newFake(t, 1)
		c := f.client(WithDialer(func(ctx context.Context, addr string) (net.Conn, error) {
			conn, err := f.dial(ctx, addr)
			return &starvedConn{Conn: conn}, err
		}))
		session := testkit.Must(c.OpenSession(t.Context(), 9*time.Second))(t)
		first := session.SafeUntil()

		f.locked(func() { f.overload = 7 * time.Second })
		time.Sleep(10*time.Second + silenceTick)
		wantEqual(t, "the session was renewed", session.SafeUntil().After(first), true)
	})
}
