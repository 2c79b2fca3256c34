package tablet_test

import (
	"context"
	"fmt"
	"math"
	"regexp"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/internal/base/platform"
	"github.com/stavedb/stave/internal/testing/tabletserver"
	"github.com/stavedb/stave/internal/testing/testkit"
	"github.com/stavedb/stave/routing"
	"github.com/stavedb/stave/tablet"
)

var keyedRow = regexp.MustCompile(`\d/\d`)

// interceptCopies restarts the servers with a transport that calls f before it delivers a batch of the given size.
func (r *resharded) interceptCopies(f func(ctx context.Context, size int) error) {
	for id := range catalog.ServerID(3) {
		m := r.machine(id)
		r.stop(id)
		r.bootWith(id, func(ctx context.Context, addr, path string, request []byte) ([]byte, error) {
			hasRows := path == tabletserver.FetchPath && keyedRow.Match(request)
			if hasRows || path == tabletserver.CopyPath {
				if err := f(ctx, len(request)); err != nil {
					return nil, err
				}
			}
			return m.call(ctx, addr, path, request)
		})
		time.Sleep(ttl)
	}

	r.mu.Lock()
	defer r.mu.Unlock()
	r.longestWait = 0
}

func (r *resharded) wantWaitsBelow(limit time.Duration) {
	r.t.Helper()
	if wait := r.maxWait(); wait >= limit {
		r.t.Errorf("a write waited for %s, want less than %s", wait, limit)
	}
}

func TestReshard_DoesNotSealAgainWhileCopyHangs(t *testing.T) {
	testkit.Slow(t)
	runReshard(t, false, tablet.Config{MaxLag: ttl}, func(t *testing.T, r *resharded) {
		var isRepaired atomic.Bool
		r.interceptCopies(func(ctx context.Context, _ int) error {
			time.Sleep(300 * time.Millisecond)
			p := r.progress()
			wasSealed := p != nil && (p.Seal != 0 || p.FailedSwitches > 0)
			if wasSealed && !isRepaired.Load() {
				<-ctx.Done()
			}
			return ctx.Err()
		})
		r.do(r.command(8))

		time.Sleep(20 * time.Second)
		if n := r.progress().FailedSwitches; n != 1 {
			t.Errorf("%d switches have timed out, want 1", n)
		}
		r.wantWaitsBelow(4 * time.Second)

		isRepaired.Store(true)
		r.reshard(8)
		r.wantRows()
	})
}

func TestReshard_DoesNotSealWhileBatchesOutlastSeal(t *testing.T) {
	testkit.Slow(t)
	runReshard(t, false, tablet.Config{}, func(t *testing.T, r *resharded) {
		r.interceptCopies(func(ctx context.Context, _ int) error { return platform.Sleep(ctx, 17*time.Second) })
		r.do(r.command(8))

		time.Sleep(80 * time.Second)
		r.stopLoad()
		r.wantWaitsBelow(time.Second)

		r.reshard(8)
		r.wantRows()
	})
}

// The 4 copies share 1 Mbit/s, so a round of full batches takes 17 s, and all 5.8 MB take 46 s.
func TestReshard_UsesNarrowLink(t *testing.T) {
	testkit.Slow(t)
	runReshard(t, false, tablet.Config{MaxLag: 500 * time.Millisecond}, func(t *testing.T, r *resharded) {
		const packetBytes = 2500
		r.stopLoad()
		link := make(chan struct{}, 1)
		r.interceptCopies(func(ctx context.Context, size int) error {
			for ; size > 0 && ctx.Err() == nil; size -= packetBytes {
				link <- struct{}{}
				time.Sleep(20 * time.Millisecond)
				<-link
			}
			return ctx.Err()
		})
		for i := range int32(8 * reshardKeys) {
			key := i % reshardKeys
			r.append(key, tabletserver.KeyedRow(key, fmt.Sprint(i, strings.Repeat("x", 30_000))))
		}

		start := time.Now()
		r.reshard(1)
		if took := time.Since(start); took > 90*time.Second {
			t.Errorf("the reshard took %s, want at most 90s", took)
		}
		r.wantRows()
	})
}

func TestReshard_ReportsPanicOfCallback(t *testing.T) {
	testkit.Slow(t)
	runReshard(t, false, tablet.Config{}, func(t *testing.T, r *resharded) {
		source := r.route().Table
		for id := range catalog.ServerID(3) {
			first := routing.TableBucket{Table: source, Partition: routing.NoPartition}
			testkit.NoError(t, r.server(id).Trim(t.Context(), first, catalog.AtOffset(math.MaxInt64)))
			r.machine(id).intercept(func(op string, _ routing.TableBucket) error {
				if op == string(tabletserver.OpServeState) {
					panic("a bug in ReadState")
				}
				return nil
			})
		}
		r.do(r.command(8))

		r.await(ttl, "the copy fails", func() bool { return r.progress().Restarts > 1 })
		if setback := r.progress().Setback(); !strings.Contains(setback, "a bug in ReadState") {
			t.Errorf("Setback() = %q, want the cause", setback)
		}

		r.interceptSuccessors(func() {})
		r.reshard(8)
		r.wantRows()
	})
}
