package call

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	pb "github.com/stavedb/stave/api/stave/v1"
	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/client/internal/connection"
	"github.com/stavedb/stave/internal/testing/testkit"
)

var errBusy = &catalog.Error{Code: catalog.ErrBusy}

func linkOf(t *testing.T, c *Caller) *connection.Link {
	var a connection.Attempt
	l := testkit.Must(c.pool.Acquire(t.Context(), &a, connection.Demand{}))(t)
	l.Liveness.Finish(&a)
	return l
}

// attemptsOf runs a call whose attempts all take the given time and are rejected, and counts them.
func attemptsOf(t *testing.T, c *Caller, req any, timeout, took time.Duration) (attempts int) {
	ctx, cancel := context.WithTimeout(t.Context(), timeout)
	defer cancel()

	err := c.newCall("method", c.classify(req)).run(ctx, func(context.Context, *connection.Link) error {
		attempts++
		time.Sleep(took)
		return errBusy
	})
	wantError(t, "call", err, catalog.ErrBusy)
	return attempts
}

func TestRetry_NeedsTimeForAnotherAttempt(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		attempts := attemptsOf(t, connectedCaller(t), &pb.StatusRequest{}, time.Second, 900*time.Millisecond)
		wantEqual(t, "attempts", attempts, 1)
	})
}

func TestRetry_RenewalDoesNotWaitForOtherCalls(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := connectedCaller(t)
		c.budget.recordRejection(time.Hour, true)
		for range 100 {
			ctx, cancel := context.WithTimeout(t.Context(), time.Hour)
			defer cancel()
			go c.budget.awaitTurn(ctx, nil)
		}
		synctest.Wait()

		if attempts := attemptsOf(t, c, &pb.KeepAliveRequest{}, 4*MaxBackoff, 0); attempts < 3 {
			t.Errorf("the renewal made %d attempts, want at least 3", attempts)
		}
	})
}

func TestRetry_ContinuesAtOnceOnNewLink(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := connectedCaller(t)
		broken := linkOf(t, c)
		retrying := c.newCall("method", c.classify(&pb.StatusRequest{}))
		testkit.NoError(t, broken.Conn.Close())

		retrying.link = broken
		retrying.awaitRetry(t.Context(), VerdictRetryElsewhere, errBusy)
		wantEqual(t, "failures that delay the retry", retrying.failures, 0)
	})
}
