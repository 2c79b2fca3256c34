package tablet_test

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/internal/testing/tabletserver"
	"github.com/stavedb/stave/internal/testing/testkit"
	"github.com/stavedb/stave/tablet"
)

func TestExchange_LostCommitIsRepeated(t *testing.T) {
	testkit.Slow(t)
	runGroup(t, tablet.Config{}, func(t *testing.T, g *group) {
		// Server 1 acknowledges the row, and is cut off while the commit waits for server 2.
		g.machine(2).slowDown("sync", time.Second)
		time.AfterFunc(time.Second/2, func() { g.machine(1).cut.Store(true) })
		g.write(1)
		time.Sleep(100 * time.Millisecond)
		g.machine(1).cut.Store(false)
		time.Sleep(6 * ttl)

		next, err := g.server(1).ReadReplica(t.Context(), g.requests[0].Bucket, catalog.LogPosition{},
			func(catalog.LogOffset, []byte) bool { return true })
		if want := g.logOf(0).End(); err != nil || next.Offset != want {
			t.Errorf("ReadReplica() = %s, %v; want %d", next, err, want)
		}
	})
}

// retrying is a transport that sends a request again if its response is lost, as many proxies do.
type retrying struct {
	*machine
	losesResponse atomic.Bool
}

func (r *retrying) call(ctx context.Context, addr, path string, request []byte) ([]byte, error) {
	response, err := r.machine.call(ctx, addr, path, request)
	if r.losesResponse.Swap(false) {
		return r.machine.call(ctx, addr, path, request)
	}
	return response, err
}

func TestExchange_RepeatedPollDoesNotBlockBucket(t *testing.T) {
	requireFetch(t)
	runGroup(t, tablet.Config{}, func(_ *testing.T, g *group) {
		g.stop(2)
		transport := &retrying{machine: g.machine(2)}
		g.bootWith(2, transport.call)
		g.awaitISR(0, 1, 2)
		time.Sleep(200 * time.Millisecond)

		transport.losesResponse.Store(true)
		g.write(1)
		g.wantRecovered(0, 1, 2)
	})
}

// replaying is a transport that loses messages, and delivers old ones again.
type replaying struct {
	*machine

	historyMu           sync.Mutex
	random              *rand.Rand
	requests, responses [][]byte
}

// remember adds a message to a history, and sometimes returns a recent one.
func (r *replaying) remember(history *[][]byte, message []byte) (old []byte) {
	r.historyMu.Lock()
	defer r.historyMu.Unlock()

	*history = append(*history, message)
	if r.random.IntN(8) > 0 {
		return nil
	}
	age := r.random.IntN(min(len(*history), 50))
	return (*history)[len(*history)-1-age]
}

func (r *replaying) call(ctx context.Context, addr, path string, request []byte) ([]byte, error) {
	isExchange := path == tabletserver.FetchPath || path == tabletserver.PushPath
	if !isExchange {
		return r.machine.call(ctx, addr, path, request)
	}

	if old := r.remember(&r.requests, request); old != nil {
		ctx, cancel := context.WithTimeout(ctx, 20*time.Millisecond)
		defer cancel()
		_, _ = r.machine.call(ctx, addr, path, old) // only its effect on the receiver matters
		return nil, errors.New("the request was lost")
	}

	response, err := r.machine.call(ctx, addr, path, request)
	if err != nil {
		return nil, err
	}
	if old := r.remember(&r.responses, response); old != nil {
		return old, nil
	}
	return response, nil
}

func TestExchange_ReplayedMessagesChangeNoOutcome(t *testing.T) {
	testkit.Slow(t)
	for seed := range uint64(3) {
		t.Run(fmt.Sprint("seed ", seed), func(t *testing.T) {
			runGroup(t, tablet.Config{}, func(t *testing.T, g *group) {
				for id := range catalog.ServerID(3) {
					g.stop(id)
					transport := &replaying{machine: g.machine(id), random: rand.New(rand.NewPCG(seed, uint64(id)))}
					g.bootWith(id, transport.call)
				}

				var outcomes sync.Map // the error of each row
				var appends sync.WaitGroup
				stop := g.repeat(70*time.Millisecond, func() {
					row := time.Now().String()
					if ts := g.leading(); ts != nil {
						appends.Go(func() {
							_, err := ts.Append(t.Context(), g.requests[0], []byte(row))
							outcomes.Store(row, err)
						})
					}
				})
				random := rand.New(rand.NewPCG(seed, seed))
				for range 40 {
					g.disturb(random)
				}
				stop()
				appends.Wait()

				for id := range catalog.ServerID(3) {
					g.stop(id)
					g.bootWith(id, g.machine(id).call)
				}
				g.awaitISR(0, 1, 2)
				g.wantOutcomes(&outcomes)
			})
		})
	}
}

// disturb gives one server a brief disk problem, and tries to elect any server.
func (g *group) disturb(random *rand.Rand) {
	m := g.machine(catalog.ServerID(random.IntN(3)))
	ops := []string{"append", "sync", "read", "truncate"}
	op := ops[random.IntN(len(ops))]
	if random.IntN(4) == 0 {
		m.fail(errDisk, op)
	} else {
		m.slowDown(op, 90*time.Millisecond)
	}
	time.Sleep(300 * time.Millisecond)

	_, _ = g.admin.Do(g.t.Context(), catalog.ElectLeaders{ // the replica may be out of sync
		Reason: catalog.ElectReplica, Buckets: []catalog.BucketRef{{Table: g.table().ID}},
		Server: catalog.Some(catalog.ServerID(random.IntN(3))),
	})
	time.Sleep(700 * time.Millisecond)
	m.hook.Store(nil)
}

// wantOutcomes checks that each acknowledged row is stored once, and that no rejected row is stored.
func (g *group) wantOutcomes(outcomes *sync.Map) {
	stored := map[any]int{}
	var start catalog.LogPosition
	_, err := g.leading().Read(g.t.Context(), g.requests[0], start, func(_ catalog.LogOffset, row []byte) bool {
		stored[string(row)]++
		return true
	})
	testkit.NoError(g.t, err)

	for row, outcome := range outcomes.Range {
		err, _ := outcome.(error)
		isLost := err == nil && stored[row] == 0
		isPhantom := err != nil && !errors.Is(err, catalog.ErrOutcomeUnknown) && stored[row] > 0
		if isLost || isPhantom || stored[row] > 1 {
			g.t.Errorf("row %q is stored %d times, but Append() = %v", row, stored[row], err)
		}
	}
}

// A codec that omits Position.Follower must not speak for server 0.
func TestExchange_PositionWithoutFollowerCommitsNothing(t *testing.T) {
	runGroup(t, tablet.Config{}, func(t *testing.T, g *group) {
		g.stop(2)
		g.elect(1, false)
		g.await(ttl, "server 1 leads", func() bool { return g.leading() == g.server(1) })
		g.write(1)

		g.machine(0).cut.Store(true)
		forged := testkit.Must(g.server(0).Position(g.requests[0].Bucket))(t)
		forged.Follower = catalog.Lease{}
		forged.End++
		time.AfterFunc(time.Second, func() { _ = g.server(1).Acknowledge(t.Context(), forged) })

		ctx, cancel := context.WithTimeout(t.Context(), ttl)
		defer cancel()
		if _, err := g.server(1).Append(ctx, g.requests[0], []byte("row")); err == nil {
			t.Error("a row was acknowledged that no follower has")
		}
	})
}
