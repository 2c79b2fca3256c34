package tablet_test

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"runtime"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/internal/testing/testkit"
	"github.com/stavedb/stave/tablet"
)

func TestRestart_CopyDoesNotReplaceRunningServer(t *testing.T) {
	runGroup(t, tablet.Config{}, func(t *testing.T, g *group) {
		m := g.machine(1).image()
		_, err := m.store.Start(t.Context(), g.Client(), tablet.Config{ID: 1, Addr: "s:2", Dir: m.dir})
		if !errors.Is(err, catalog.ErrServerIDInUse) {
			t.Errorf("Start() = %v, want SERVER_ID_IN_USE", err)
		}
	})
}

func (g *group) elect(id catalog.ServerID, acceptDataLoss bool) {
	g.t.Helper()
	g.do(catalog.ElectLeaders{
		Reason: catalog.ElectReplica, Buckets: []catalog.BucketRef{{Table: g.table().ID}}, Server: catalog.Some(id),
		AcceptDataLoss: acceptDataLoss,
	})
}

// Every row is stored exactly once, although the writers retry each failure.
func TestHandover_CompletesAppendsInFlight(t *testing.T) {
	for name, handOver := range map[string]func(*group){
		"rolling restart": func(g *group) {
			for id := range catalog.ServerID(3) {
				g.stop(id)
				g.boot(id)
			}
			g.awaitHealthy()
		},
		"elections": func(g *group) {
			for i := range catalog.ServerID(9) {
				g.elect(i%3, false)
				time.Sleep(937 * time.Millisecond)
			}
		},
		"drain": func(g *group) {
			g.do(catalog.ElectLeaders{Reason: catalog.ElectControlledShutdown, Server: catalog.Some[catalog.ServerID](0)})
			g.awaitISR(1, 2)
		},
		"move": func(g *group) {
			g.boot(3)
			g.move(3, 1, 2)
			g.awaitISR(1, 2, 3)
		},
	} {
		t.Run(name, func(t *testing.T) {
			runGroup(t, tablet.Config{}, func(t *testing.T, g *group) {
				for id := range catalog.ServerID(3) {
					g.machine(id).slowDown("exchange", 40*time.Millisecond)
				}

				ctx, stop := context.WithCancel(t.Context())
				var writers sync.WaitGroup
				var written, unknown atomic.Int64
				for range 6 {
					writers.Go(func() {
						for ctx.Err() == nil {
							unknown.Add(int64(g.appendTo(g.requests[0], ttl, []byte("row"))))
							written.Add(1)
						}
					})
					time.Sleep(17 * time.Millisecond)
				}
				handOver(g)
				stop()
				writers.Wait()

				if unknown.Load() > 0 {
					t.Errorf("%d appends had an unknown outcome", unknown.Load())
				}
				g.acked = append(g.acked, slices.Repeat([]string{"row"}, int(written.Load()))...)
				g.wantRows()
			})
		})
	}
}

func TestHandover_DecidesSlowAppend(t *testing.T) {
	elect := func(g *group) { g.elect(1, false) }
	for name, tt := range map[string]struct {
		slowOperation string
		handOver      func(*group)
	}{
		"election during write": {"append", elect},
		"election during sync":  {"sync", elect},
		"stop during write":     {"append", func(g *group) { g.stop(0) }},
		"election and stop": {"sync", func(g *group) {
			elect(g)
			time.Sleep(50 * time.Millisecond)
			g.stop(0)
		}},
		"move of all replicas": {"sync", func(g *group) { g.move(3, 4, 5) }},
		"move during write":    {"append", func(g *group) { g.move(3, 1, 2) }},
	} {
		t.Run(name, func(t *testing.T) {
			runGroup(t, tablet.Config{}, func(t *testing.T, g *group) {
				g.boot(3, 4, 5)
				time.Sleep(time.Second)
				g.machine(0).slowDown(tt.slowOperation, time.Second)

				unknown := make(chan int, 1)
				go func() { unknown <- g.appendTo(g.requests[0], ttl, []byte("row")) }()
				time.Sleep(10 * time.Millisecond)
				tt.handOver(g)
				if <-unknown > 0 {
					t.Error("the append had an unknown outcome")
				}
			})
		})
	}
}

func TestRestart_RepeatedKillsCauseNoWait(t *testing.T) {
	if runtime.GOOS != "linux" {
		t.Skip("only Linux identifies a lock")
	}
	for _, ids := range [][]catalog.ServerID{{0}, {1, 2}, {0, 1, 2}} {
		t.Run(fmt.Sprint(ids), func(t *testing.T) {
			runBuckets(t, 3, tablet.Config{}, func(t *testing.T, g *group) {
				for range 3 {
					for _, id := range ids {
						g.kill(id)
					}

					start := time.Now()
					g.boot(ids...)
					g.wantWritable(ttl)
					if took := time.Since(start); took > time.Second {
						t.Errorf("appends resumed after %s", took)
					}
				}
			})
		})
	}
}

// kill stops a server without notifying the cluster, and leaves its directory as it was.
func (g *group) kill(id catalog.ServerID) {
	synctest.Wait()
	m := g.machine(id)
	path := filepath.Join(m.dir, "tablet.db")
	running := testkit.Must(os.ReadFile(path))(g.t)
	_ = m.conn.Close()
	_ = g.server(id).Close()
	testkit.NoError(g.t, os.WriteFile(path, running, 0o600))
}
