package fleet_test

import (
	"context"
	"errors"
	"sync"
	"testing"
	"time"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/client"
	"github.com/stavedb/stave/internal/testing/testkit"
)

// Writes that wait for an election have not started, so a node that shuts down has no reason to finish them.
func TestShutdownDoesNotWaitForElection(t *testing.T) {
	for name, tc := range map[string]struct {
		setup setup
		// delay is the time between the loss of the quorum and the writes.
		delay time.Duration
	}{
		"no leader":                     {setup: plaintext, delay: time.Second},
		"no leader, unbatched with TLS": {setup: unbatched, delay: time.Second},
		"former leader, with TLS":       {setup: secured, delay: 100 * time.Millisecond},
	} {
		t.Run(name, func(t *testing.T) {
			runWith(t, tc.setup, 10, func(t *testing.T, f *fleet) {
				last := f.Followers()[0]
				for _, id := range []string{f.Followers()[1], f.Leader()} {
					f.Kill(id)
				}
				time.Sleep(tc.delay)

				var writers sync.WaitGroup
				defer writers.Wait()
				writers.Go(func() {
					f.each(func(i int, c *client.Client) {
						ctx, cancel := context.WithTimeout(t.Context(), 10*time.Second)
						defer cancel()
						if err := put(ctx, i, c); errors.Is(err, catalog.ErrOutcomeUnknown) {
							t.Errorf("client %d: %v, want to know that nothing has changed", i, err)
						}
					})
				})
				time.Sleep(100 * time.Millisecond)

				start := time.Now()
				testkit.NoError(t, f.Server(last).Close())
				if took := time.Since(start); took > 200*time.Millisecond {
					t.Errorf("Close took %s, want at most 200ms", took)
				}
			})
		})
	}
}
