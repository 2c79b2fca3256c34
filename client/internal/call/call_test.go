package call

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"google.golang.org/grpc/codes"

	"github.com/stavedb/stave/api"
	pb "github.com/stavedb/stave/api/stave/v1"
	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/client/internal/backoff"
	"github.com/stavedb/stave/client/internal/connection"
	"github.com/stavedb/stave/internal/testing/testkit"
)

// attempts lists what the attempts of a call have used.
type attempts struct {
	clients []catalog.ClientID
	delays  []time.Duration // since the previous attempt
}

// runScript runs a call whose attempts have the given results.
func runScript(ctx context.Context, c *call, results ...error) (made attempts, err error) {
	last := time.Now()
	err = c.run(ctx, func(_ context.Context, l *connection.Link) error {
		l.Liveness.RecordResponse()
		made.clients = append(made.clients, c.ticket.client())
		made.delays = append(made.delays, time.Since(last))
		last = time.Now()
		return results[min(len(made.clients), len(results))-1]
	})
	return made, err
}

func TestCall_ResultDependsOnKindAndEarlierAttempts(t *testing.T) {
	const (
		unknown  = catalog.ErrOutcomeUnknown
		conflict = catalog.ErrVersionConflict
		bug      = catalog.ErrUnknownServerError
	)
	lost := &api.RPCError{Status: codes.Unavailable}
	denied := &api.RPCError{Status: codes.PermissionDenied}
	cases := map[string]struct {
		kind callKind
		// results has one element for each expected attempt.
		results []error
		want    error
	}{
		"write is rejected":             {kindWrite, []error{catalog.ErrBusy, conflict}, conflict},
		"retry finds the result":        {kindWrite, []error{lost, nil}, nil},
		"retry finds the rejection":     {kindWrite, []error{lost, conflict}, conflict},
		"retry is not authorized":       {kindWrite, []error{lost, catalog.ErrAuthorization}, unknown},
		"retry is refused by transport": {kindWrite, []error{lost, denied}, unknown},
		"batched retry fails":           {kindBatchedWrite, []error{lost, conflict}, unknown},
		"batched retry succeeds":        {kindBatchedWrite, []error{lost, nil}, nil},
		"registration expired":          {kindWrite, []error{catalog.ErrClientExpired, nil}, nil},
		"expired while in doubt":        {kindWrite, []error{lost, catalog.ErrClientExpired}, unknown},
		"cluster was restored":          {kindWrite, []error{catalog.ErrRestored}, unknown},
		"write hits a bug":              {kindWrite, []error{bug, lost, bug, bug}, unknown},
		"caller's client expired": {
			kindCallerSequencedWrite,
			[]error{catalog.ErrClientExpired},
			catalog.ErrClientExpired,
		},
		"caller's write is in doubt": {kindCallerSequencedWrite, []error{lost, catalog.ErrClientExpired}, unknown},
		"single attempt is lost":     {kindOnce, []error{catalog.ErrBusy, lost}, unknown},
		"change is not authorized":   {kindIdempotentChange, []error{lost, catalog.ErrAuthorization}, unknown},
		"read is not authorized":     {kindRepeatable, []error{lost, catalog.ErrAuthorization}, catalog.ErrAuthorization},
		"read hits a bug":            {kindRepeatable, []error{bug, bug, bug}, bug},
		"read finds a restore":       {kindRepeatable, []error{catalog.ErrRestored}, catalog.ErrRestored},
	}
	for name, tt := range cases {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				c := connectedCaller(t)
				made, err := runScript(t.Context(), c.newCall("m", callClass{kind: tt.kind}), tt.results...)
				wantError(t, "result", err, tt.want)
				wantEqual(t, "attempts", len(made.clients), len(tt.results))
				if tt.want != unknown {
					wantEqual(t, "open sequence numbers", c.State().Open, 0)
				}
			})
		})
	}
}

func TestCall_WaitsOnlyIfRetryCannotSucceedYet(t *testing.T) {
	notLeader := &catalog.NotLeaderError{}
	unacknowledged := &catalog.Error{Code: catalog.ErrBusy, Reason: catalog.ReasonUnacknowledged}
	cases := map[string]struct {
		kind    callKind
		failure error
		// immediate is the number of retries that are not delayed, out of two.
		immediate int
	}{
		"busy node":            {kindWrite, catalog.ErrBusy, 0},
		"no leader":            {kindWrite, notLeader, 0},
		"broken stream":        {kindWrite, &api.RPCError{Status: codes.Unavailable}, 0},
		"canceled by the node": {kindWrite, &api.RPCError{Status: codes.Canceled}, 0},
		"write hits a bug":     {kindWrite, catalog.ErrUnknownServerError, 0},
		"read hits a bug":      {kindRepeatable, catalog.ErrUnknownServerError, 0},
		"new registration":     {kindWrite, catalog.ErrClientExpired, 2},
		"oldest write":         {kindWrite, unacknowledged, 2},
		"no sequence number":   {kindOnce, unacknowledged, 0},
	}
	for name, tt := range cases {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				call := connectedCaller(t).newCall("m", callClass{kind: tt.kind})
				made, err := runScript(t.Context(), call, tt.failure, tt.failure, nil)
				testkit.NoError(t, err)
				for i, delay := range made.delays[1:] {
					wantEqual(t, fmt.Sprint("retry ", i, " is immediate"), delay < backoff.First/2, i < tt.immediate)
				}
			})
		})
	}
}

func TestCall_BackoffGrowsWithOutage(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := connectedCaller(t)
		ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
		defer cancel()

		made, err := runScript(ctx, c.newCall("m", callClass{kind: kindWrite}), catalog.ErrBusy)
		wantError(t, "result", err, catalog.ErrBusy)
		wantEqual(t, "open sequence numbers", c.State().Open, 0)
		wantEqual(t, "early retries are quick", slices.Max(made.delays[:5]) <= 8*backoff.First, true)
		wantEqual(t, "late retries are slow", slices.Max(made.delays) >= MaxBackoff/2, true)
	})
}

func TestCall_LearnsLeaderFromRedirect(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := connectedCaller(t)
		redirect := &catalog.NotLeaderError{Leader: "n2", Addr: "n2:7401"}
		c.learnLeaderFrom(redirect)
		wantEqual(t, "leader", c.State().Pool.LeaderAddr, redirect.Addr)
	})
}

func TestWrite_LeavesSendWindowWhateverItsOutcome(t *testing.T) {
	cases := map[string]error{"success": nil, "rejection": catalog.ErrAuthorization, "unknown outcome": errDown}
	for name, response := range cases {
		synctest.Test(t, func(t *testing.T) {
			node := newStub(t)
			c := node.caller()
			testkit.Must(allocate(t.Context(), c))(t)

			node.hook(func(any) error { return response })
			ctx, cancel := context.WithTimeout(t.Context(), time.Second)
			defer cancel()
			_, _ = allocate(ctx, c)
			_, _ = pb.NewKVClient(c).AllocateIDs(ctx, &pb.AllocateIDsRequest{Counter: "c", Count: 1})
			node.hook(nil)
			time.Sleep(2 * MaxBackoff)

			c.budget.mu.Lock()
			defer c.budget.mu.Unlock()
			wantEqual(t, name+": bytes in the window", c.budget.used, 0)
		})
	}
}

func TestCall_TransportErrorLeavesWriteInDoubt(t *testing.T) {
	write := &call{class: callClass{kind: kindWrite}}
	wantEqual(t, "resolved by the transport", write.resolvesDoubt(errStreamClosed), false)
	wantEqual(t, "resolved by the state machine", write.resolvesDoubt(catalog.ErrTableNotExist), true)
}

func TestCall_DistrustsMalformedResponse(t *testing.T) {
	for want, breakNode := range map[error]func(*stub){
		catalog.ErrOutcomeUnknown:     func(s *stub) { s.sequenceSkew = 1 },
		catalog.ErrUnknownServerError: func(s *stub) { s.clients-- }, // the first client ID is 0
	} {
		synctest.Test(t, func(t *testing.T) {
			s := newStub(t)
			breakNode(s)
			_, err := allocate(t.Context(), s.caller())
			wantError(t, "write", err, want)
		})
	}
}

func TestCall_AfterCloseNamesThatReason(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := connectedCaller(t)
		c.Close(connection.ErrClosed)
		_, err := allocate(t.Context(), c)
		wantError(t, "write", err, connection.ErrClosed)

		failure, _ := errors.AsType[*testError](err)
		wantEqual(t, "has the error of an attempt", failure.Last != nil, false)
	})
}
