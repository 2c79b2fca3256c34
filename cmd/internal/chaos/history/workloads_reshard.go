package history

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"strings"
	"sync"
	"time"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/client"
	"github.com/stavedb/stave/cmd/internal/chaos/cluster"
	"github.com/stavedb/stave/internal/testing/tabletserver"
	"github.com/stavedb/stave/routing"
)

// Reshards is the name of the workload in which each caller keeps resharding a table or partition while writing to it
// and consuming its log.
const Reshards = "reshards"

const (
	reshardedKeys = 9
	// burstCalls is the number of calls that a writer makes without a pause when a reshard starts or is committed.
	burstCalls = 2
	// reshardGap is the average time between reshards, and reshardPoll is how often the state is read.
	reshardGap  = 5 * tabletserver.TTL
	reshardPoll = tabletserver.TTL / 4
)

// runReshards alternates between a table without partitions and a partition, by seed and by caller.
func (c *caller) runReshards(ctx context.Context) {
	if !c.load.cluster.ReplicatesRows() {
		c.load.History.Violation("the workload %s needs a cluster with replicating tablet servers", Reshards)
		return
	}

	r := newResharded(c.load.cluster, c.load.History, c.id, c.load.Seed)
	for r.create(ctx, c.client) != nil { // fails while the cluster is unavailable
		if !c.next(ctx) {
			return
		}
	}
	c.load.History.addResharded(r)

	var callers sync.WaitGroup
	for _, w := range r.writers {
		random := rand.New(rand.NewPCG(c.rand.Uint64(), 0))
		callers.Go(func() { w.run(ctx, c, random) })
	}
	callers.Go(func() { r.consumer.run(ctx, c.client, rand.New(rand.NewPCG(c.load.Seed, uint64(c.id)))) })
	r.steer(ctx, c.client, c.rand)
	callers.Wait()
}

// steer starts reshards, and cancels some of them. Faults make its calls fail, so it ignores their errors.
func (r *Resharded) steer(ctx context.Context, cl *client.Client, random *rand.Rand) {
	for ; ctx.Err() == nil; cluster.Sleep(ctx, reshardPoll) {
		now, err := r.Observe(ctx, cl)
		if err != nil {
			continue
		}

		isDue := random.Int64N(int64(reshardGap)) < int64(reshardPoll)
		if isDue && now.Reshard == nil {
			_ = r.Start(ctx, cl, now)
		}
		if isDue && (now.Reshard != nil || random.IntN(4) == 0) {
			cluster.Sleep(ctx, time.Duration(random.Int64N(int64(reshardPoll/2))))
			r.cancel(ctx, cl)
		}
	}
}

// keyWriter makes one call at a time for its key.
type keyWriter struct {
	subject *Resharded
	id      int32
	log     *keyLog
	burst   chan struct{} // has room for one signal
	// route is that of the last acknowledged write. Its In is nil if there was none.
	route routing.Route
}

func (w *keyWriter) run(ctx context.Context, c *caller, random *rand.Rand) {
	router, err := c.client.OpenRouter(ctx, w.subject.table)
	for err != nil {
		cluster.Sleep(ctx, reshardPoll)
		if ctx.Err() != nil {
			return
		}
		router, err = c.client.OpenRouter(ctx, w.subject.table)
	}

	k := w.subject.newKeyClient(router, c.load.Timeout)
	defer k.close()

	hurried := 0
	for ctx.Err() == nil {
		// The key's log has checked the results.
		if random.IntN(4) > 0 {
			_ = k.append(w)
		} else {
			_ = k.read(w)
		}

		if hurried > 0 {
			hurried--
			continue
		}
		select {
		case <-w.burst:
			hurried = burstCalls
		case <-time.After(time.Duration(random.Float64() * float64(16*c.load.Pause))):
		case <-ctx.Done():
		}
	}
}

// keyClient makes calls to the tablet servers, and checks their results.
type keyClient struct {
	*Resharded
	router  *client.Router
	servers tabletserver.Client
	timeout time.Duration
}

// newKeyClient takes ownership of the router.
func (r *Resharded) newKeyClient(router *client.Router, timeout time.Duration) keyClient {
	return keyClient{Resharded: r, router: router, servers: tabletserver.NewClient(r.cluster.Dial), timeout: timeout}
}

func (k keyClient) close() {
	_ = k.router.Close() // all calls have returned
	k.servers.Close()
}

func (w *keyWriter) columns() []routing.Value {
	return []routing.Value{routing.Int(w.id), routing.String(reshardedPartition)}
}

// perform describes a call. The attempt returns the route that has served it.
func (k keyClient) perform(attempt func(context.Context) (routing.Route, error)) (keyCall, error) {
	ctx, cancel := context.WithTimeout(context.Background(), k.timeout)
	defer cancel()

	call := keyCall{era: k.history.currentEra()}
	route, err := attempt(ctx)
	if err != nil {
		return keyCall{}, err
	}
	if k.history.currentEra() != call.era {
		call.era |= 1
	}

	call.object = objectOfRoute(route)
	k.addOrigin(call.object, route.In.Origin)
	return call, nil
}

func objectOfRoute(route routing.Route) catalog.ObjectRef {
	object := catalog.ObjectRef{Table: route.Table}
	if route.Partition != routing.NoPartition {
		object.Partition = catalog.Some(route.Partition)
	}
	return object
}

// append writes a row. If that is the key's first one in a successor, it then reads like a client that has missed the
// commit.
func (k keyClient) append(key *keyWriter) error {
	value := tabletserver.KeyedRow(key.id, fmt.Sprint(len(key.log.writes)))
	var served routing.Route
	call, err := k.perform(func(ctx context.Context) (routing.Route, error) {
		err := k.router.Do(ctx, key.columns(), func(ctx context.Context, route routing.Route) error {
			served = route
			_, err := k.servers.Append(ctx, tabletserver.DestinationOf(route), value)
			return err
		})
		return served, err
	})

	switch {
	case errors.Is(err, catalog.ErrOutcomeUnknown):
		key.log.addWrite(value, Unknown, call)
		return err
	case err != nil:
		key.log.addWrite(value, Failed, call)
		return err
	}
	key.log.forget(k.listLosses())
	key.log.addWrite(value, Acked, call)
	k.history.countEffect("reshard-rows")

	old := key.route
	key.route = served
	wasResharded := old.In != nil && old.Incarnation == served.Incarnation && objectOfRoute(old) != call.object
	if wasResharded {
		k.timeout = reshardPoll // the source is gone, so the read usually fails
		_ = k.readWith(key, func(ctx context.Context, send sendFunc) error { return send(ctx, old) })
	}
	return nil
}

type sendFunc = func(context.Context, routing.Route) error

func (k keyClient) read(key *keyWriter) error {
	return k.readWith(key, func(ctx context.Context, send sendFunc) error {
		return k.router.Do(ctx, key.columns(), send, client.ReadOnly())
	})
}

// readWith reads all rows of a key from the route that deliver chooses.
func (k keyClient) readWith(key *keyWriter, deliver func(context.Context, sendFunc) error) error {
	var scan tabletserver.Scan
	call, err := k.perform(func(ctx context.Context) (routing.Route, error) {
		var served routing.Route
		err := deliver(ctx, func(ctx context.Context, route routing.Route) (err error) {
			served = route
			scan, err = k.servers.Read(ctx, tabletserver.DestinationOf(route), 0)
			return err
		})
		return served, err
	})
	if err != nil {
		return err
	}

	var values []string
	for _, row := range scan.Rows {
		if strings.HasPrefix(row.Value, tabletserver.KeyedRow(key.id, "")) {
			values = append(values, row.Value)
		}
	}
	key.log.forget(k.listLosses())
	if err := key.log.addRead(values, call); err != nil {
		k.history.Violation("at %s, a read of key %d of %s from %s returned %v: %v",
			seconds(k.history.now()), key.id, k.table, call.object, values, err)
	}
	return nil
}
