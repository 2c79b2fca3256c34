package call

import (
	"context"
	"errors"
	"runtime"
	"testing"
	"testing/synctest"
	"time"
	"weak"

	pb "github.com/stavedb/stave/api/stave/v1"
	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/client/internal/connection"
	"github.com/stavedb/stave/internal/testing/testkit"
)

func TestOutcome_RetainsLatestWrites(t *testing.T) {
	var c Caller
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

// Thousands of outcomes may stay unresolved for as long as the cluster completes no write.
func TestOutcome_UnresolvedDoesNotRetainRequest(t *testing.T) {
	req := &pb.PutRequest{Key: "k", Value: make([]byte, 1<<10)}
	encoded := encodeMember(commandFields, req)
	request := weak.Make(&encoded[0]) // in a bubble, the replaying runtime would keep its target

	synctest.Test(t, func(t *testing.T) {
		node := newStub(t)
		c := node.caller()
		testkit.Must(allocate(t.Context(), c))(t)
		node.net.Delay("n1", "client", time.Second)

		ctx, cancel := context.WithTimeout(t.Context(), time.Second/2)
		defer cancel()
		write := c.newCall("put", batchedWriteClass(len(encoded)))
		_, err := c.runBatched(ctx, write, req, encoded)
		c.finishWrite(ctx, write, err)
		encoded = nil

		time.Sleep(2 * time.Second)
		runtime.GC()
		wantEqual(t, "pending outcomes", c.State().Pending, 1)
		wantEqual(t, "the request is retained", request.Value() != nil, false)
	})
}

// If the client is closed just before a write is sent, the write does not report an unknown
// outcome.
func TestWrite_ClosedBeforeSent(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newStub(t).caller()
		a := c.newCall("x", callClass{kind: kindWrite})
		err := a.run(t.Context(), func(ctx context.Context, l *connection.Link) error {
			c.pool.End(connection.ErrClosed)
			return batchersOf(l).commands.do(ctx, a, sequencedCommand{sequence: a.ticket.seq}, 1).err
		})
		if !errors.Is(err, connection.ErrClosed) || errors.Is(err, catalog.ErrOutcomeUnknown) {
			t.Errorf("error = %v, want an error that matches ErrClosed but not OUTCOME_UNKNOWN", err)
		}
	})
}
