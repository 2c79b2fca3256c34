package client

import (
	"context"
	"errors"
	"testing"
	"time"
	"unsafe"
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
