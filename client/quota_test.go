package client_test

import (
	"sync"
	"testing"
	"testing/synctest"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/catalog/state"
	"github.com/stavedb/stave/internal/syscmd"
	"github.com/stavedb/stave/internal/testing/testkit"
	"github.com/stavedb/stave/raftnode"
)

// A client's writes take effect in order even if other clients of the same principal have used up
// the principal's quota of stored results.
func TestClient_WritesInOrderAboveResultBudget(t *testing.T) {
	testkit.FullOnly(t)
	synctest.Test(t, func(t *testing.T) {
		c := newCluster(t)
		n := c.node("n1")
		cl := c.client()
		if _, err := cl.Do(t.Context(), catalog.SetLimits{Limits: catalog.Limits{Bytes: 1 << 20}}); err != nil {
			t.Fatal(err)
		}

		for full := false; !full; {
			res, err := n.Submit(t.Context(), state.Envelope{}, syscmd.RegisterClient{})
			if err != nil {
				t.Fatal(err)
			}
			list := make([]raftnode.Submission, syscmd.ClientWindow)
			for i := range list {
				list[i].Envelope = state.Envelope{Client: res.Client, Sequence: uint64(i + 1)}
				list[i].Command = syscmd.CancelWrite{}
			}
			full = n.SubmitAll(t.Context(), list)[len(list)-1].Result.Rejection.Reason == catalog.ReasonUnacknowledged
		}

		var writers sync.WaitGroup
		for range 256 {
			writers.Go(func() {
				if _, err := cl.Do(t.Context(), catalog.PutKV{Key: "k"}); err != nil {
					t.Error(err)
				}
			})
		}
		writers.Wait()
	})
}
