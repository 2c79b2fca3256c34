package client

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/google/go-cmp/cmp"
	"github.com/google/go-cmp/cmp/cmpopts"
	"google.golang.org/grpc/codes"
	"google.golang.org/protobuf/types/known/emptypb"

	"github.com/stavedb/stave/api"
	pb "github.com/stavedb/stave/api/stave/v1"
	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/internal/testing/testkit"
)

func wantEqual[T any](t testing.TB, what string, got, want T) {
	t.Helper()
	if diff := cmp.Diff(want, got, cmpopts.EquateEmpty()); diff != "" {
		t.Errorf("%s (-want +got):\n%s", what, diff)
	}
}

func wantError(t testing.TB, what string, got, want error) {
	t.Helper()
	if !errors.Is(got, want) {
		t.Errorf("%s: error = %v, want %v", what, got, want)
	}
}

// connectedClient returns a registered client that has a link to one of two nodes.
func connectedClient(t *testing.T) *Client {
	c := newFake(t, 2).client()
	testkit.Must(c.Put(t.Context(), "k", nil))(t)
	synctest.Wait()
	return c
}

// attempts lists what the attempts of a call have used.
type attempts struct {
	clients []catalog.ClientID
	delays  []time.Duration // since the previous attempt
}

// runScript runs a call whose attempts have the given results.
func runScript(ctx context.Context, c *call, results ...error) (made attempts, err error) {
	last := time.Now()
	err = c.run(ctx, func(_ context.Context, l *link) error {
		l.liveness.recordResponse()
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
			inBubble(t, func(t *testing.T) {
				c := connectedClient(t)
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
			inBubble(t, func(t *testing.T) {
				call := connectedClient(t).newCall("m", callClass{kind: tt.kind})
				made, err := runScript(t.Context(), call, tt.failure, tt.failure, nil)
				testkit.NoError(t, err)
				for i, delay := range made.delays[1:] {
					wantEqual(t, fmt.Sprint("retry ", i, " is immediate"), delay < minBackoff/2, i < tt.immediate)
				}
			})
		})
	}
}

func TestCall_BackoffGrowsWithOutage(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := connectedClient(t)
		ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
		defer cancel()

		made, err := runScript(ctx, c.newCall("m", callClass{kind: kindWrite}), catalog.ErrBusy)
		wantError(t, "result", err, catalog.ErrBusy)
		wantEqual(t, "open sequence numbers", c.State().Open, 0)
		wantEqual(t, "early retries are quick", slices.Max(made.delays[:5]) <= 8*minBackoff, true)
		wantEqual(t, "late retries are slow", slices.Max(made.delays) >= maxBackoff/2, true)
	})
}

func TestCall_LearnsLeaderFromRedirect(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := connectedClient(t)
		redirect := &catalog.NotLeaderError{Leader: "n2", Addr: "n2:7401"}
		c.learnLeaderFrom(redirect)
		wantEqual(t, "leader", c.State().LeaderAddr, redirect.Addr)
	})
}

func TestClassify_TransportErrors(t *testing.T) {
	canceled, cancel := context.WithCancel(t.Context())
	cancel()
	for code, want := range map[codes.Code][2]verdict{
		codes.OK:                {verdictFinal, verdictFinal},
		codes.ResourceExhausted: {verdictFinal, verdictFinal},
		codes.DeadlineExceeded:  {verdictAmbiguousElsewhere, verdictAmbiguous},
		codes.Unavailable:       {verdictAmbiguousElsewhere, verdictAmbiguousElsewhere},
		codes.Internal:          {verdictAmbiguous, verdictAmbiguous},
	} {
		err := &api.RPCError{Status: code}
		wantEqual(t, code.String(), [2]verdict{verdictOf(t.Context(), err), verdictOf(canceled, err)}, want)
	}

	rpc, _ := errors.AsType[*api.RPCError](errorOf(context.DeadlineExceeded))
	wantEqual(t, "status of a context error", rpc.Status, codes.DeadlineExceeded)
}

func TestClassify_Requests(t *testing.T) {
	readAt := func(level pb.ConsistencyLevel) *pb.GetRequest {
		return &pb.GetRequest{Consistency: &pb.Consistency{Level: level}}
	}
	for request, want := range map[any]callClass{
		&pb.GetRequest{}: {kind: kindRepeatable, needs: needsLeader, size: readCost},
		readAt(pb.ConsistencyLevel_CONSISTENCY_LEVEL_STALE):    {kind: kindRepeatable, size: readCost},
		readAt(pb.ConsistencyLevel_CONSISTENCY_LEVEL_AT_LEAST): {kind: kindRepeatable, needs: needsService},
		&pb.PutRequest{}:         {kind: kindOnce, needs: needsLeader, size: writeOverhead},
		&pb.RenewClientRequest{}: {kind: kindRepeatable, needs: needsRenewal},
		&pb.StatusRequest{}:      {kind: kindRepeatable},
		&pb.WatchRequest{}:       {kind: kindRepeatable, needs: needsService},
		&emptypb.Empty{}:         {kind: kindOnce, isUnsupervised: true},
	} {
		if got := new(Client).classify(request); got != want {
			t.Errorf("classify(%T{%[1]v}) = %+v, want %+v", request, got, want)
		}
	}
}

func TestInvoke_RejectsInvalidArguments(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := connectedClient(t)
		wantError(t, "request", c.Invoke(t.Context(), "m", "text", &pb.GetResponse{}), catalog.ErrInvalidArgument)
		wantError(t, "reply", c.Invoke(t.Context(), "m", &pb.GetRequest{}, "text"), catalog.ErrInvalidArgument)
		_, err := c.Do(t.Context(), &catalog.PutKV{})
		wantError(t, "pointer to a command", err, catalog.ErrUnknownCommand)

		wantError(t, "CreatePartition", c.CreatePartition(t.Context(), orders, "p"), catalog.ErrTableNotExist)
		wantError(t, "DropPartition", c.DropPartition(t.Context(), orders, "p"), catalog.ErrTableNotExist)
	})
}

func TestTicket_AwaitsEarlierWrites(t *testing.T) {
	type waiter struct {
		client  *Client
		earlier ticket
		cancel  func()
	}
	for name, event := range map[string]func(waiter){
		"completed":         func(w waiter) { w.earlier.complete() },
		"registration lost": func(w waiter) { w.earlier.reg.markLost() },
		"canceled":          func(w waiter) { w.cancel() },
		"closed":            func(w waiter) { _ = w.client.Close() },
		"timed out": func(w waiter) {
			w.client.finishWrite(context.Background(), &call{ticket: w.earlier}, catalog.ErrOutcomeUnknown)
		},
	} {
		t.Run(name, func(t *testing.T) {
			inBubble(t, func(t *testing.T) {
				ctx, cancel := context.WithCancel(t.Context())
				defer cancel()
				c := connectedClient(t)
				r := c.registrar.active()
				first, _ := r.take()
				second, _ := r.take()
				third, _ := r.take()

				done := make(chan struct{}, 1)
				go func() {
					c.awaitEarlierWrites(ctx, third)
					notify(done)
				}()
				synctest.Wait()
				first.complete()
				synctest.Wait()
				wantEqual(t, "results while an earlier write is open", len(done), 0)

				event(waiter{client: c, earlier: second, cancel: cancel})
				<-done
			})
		})
	}
}

func TestRegistrar_TimeoutExplainsWait(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		s := connectedClient(t).registrar
		wantEqual(t, "without a cause", s.timeoutError(&pendingRegistration{}).Error(), errRegistration.Error())
		wantError(t, "without a node", s.timeoutError(&pendingRegistration{lastErr: ErrNoNode}), ErrNoNode)

		// The code of the registration must not be mistaken for that of the write.
		err := s.timeoutError(&pendingRegistration{lastErr: catalog.ErrBusy})
		if errors.Is(err, catalog.ErrBusy) || !strings.Contains(err.Error(), catalog.ErrBusy.Error()) {
			t.Errorf("error = %v, want it to name the cause without wrapping it", err)
		}
	})
}

func TestRegistrar_DropsOnlyLostRegistration(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := connectedClient(t)
		lost := c.registrar.active()
		c.registrar.drop(lost)
		next := testkit.Must(c.registrar.takeTicket(t.Context()))(t)
		c.registrar.drop(lost)
		c.registrar.drop(nil)
		wantEqual(t, "client", c.State().Client, next.client())

		// A write that still has the lost ID must not send it.
		write := c.newCall("m", callClass{kind: kindWrite})
		write.ticket, _ = lost.take()
		made, _ := runScript(t.Context(), write, nil)
		wantEqual(t, "clients of a new write", made.clients, []catalog.ClientID{next.client()})

		write.ticket, _ = lost.take()
		write.phase = phaseInDoubt
		made, err := runScript(t.Context(), write, nil)
		wantError(t, "write in doubt", err, catalog.ErrOutcomeUnknown)
		wantEqual(t, "clients of a write in doubt", made.clients, nil)
	})
}

func TestOutcome_RetainsLatestWrites(t *testing.T) {
	var c Client
	ctx, cancel := context.WithCancel(t.Context())
	cancel()
	stateOf := func(seq uint64) OutcomeState {
		_, state := c.Outcome(ctx, 1, seq)
		return state
	}

	r := newRegistration(1)
	for seq := range uint64(maxOutcomes) {
		c.results.open(ticket{r, seq + 1}, nil)
	}
	for _, o := range c.results.takeUnresolved() {
		o.resolve(OutcomeNever, catalog.Result{})
	}
	wantEqual(t, "oldest outcome", stateOf(1), OutcomeNever)

	c.results.open(ticket{r, maxOutcomes + 1}, nil)
	c.results.takeUnresolved()
	got := []OutcomeState{stateOf(1), stateOf(2), stateOf(maxOutcomes + 1)}
	wantEqual(t, "outcomes", got, []OutcomeState{OutcomeNone, OutcomeNever, OutcomePending})
}

func TestWrite_ReportsWhyItGotNoSequenceNumber(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := connectedClient(t)
		for cause, isUnchanged := range map[error]bool{
			&CallError{Code: catalog.ErrUnavailable}:       true,
			&catalog.Error{Code: catalog.ErrAuthorization}: true,
			errWindow:       false,
			errRegistration: false,
		} {
			err := c.newCall("m", callClass{kind: kindWrite}).sequenceError(t.Context(), cause)
			wantError(t, "result", err, cause)
			wantEqual(t, fmt.Sprint(cause, " is returned unchanged"), err == cause, isUnchanged)
		}
	})
}

func TestWrite_LeavesSendWindowWhateverItsOutcome(t *testing.T) {
	cases := map[string]error{"success": nil, "rejection": catalog.ErrAuthorization, "unknown outcome": errDown}
	for name, response := range cases {
		inBubble(t, func(t *testing.T) {
			f := newFake(t, 1)
			c := f.client()
			testkit.Must(c.Put(t.Context(), "k", nil))(t)

			f.hook(func(*fakeNode, any) error { return response }, nil)
			ctx, cancel := context.WithTimeout(t.Context(), time.Second)
			defer cancel()
			_, _ = c.Put(ctx, "k", nil)
			_, _ = pb.NewKVClient(c).Put(ctx, &pb.PutRequest{Key: "k"})
			f.hook(nil, nil)
			time.Sleep(2 * maxBackoff)

			c.budget.mu.Lock()
			defer c.budget.mu.Unlock()
			wantEqual(t, name+": bytes in the window", c.budget.used, 0)
		})
	}
}
