package main

import (
	"context"
	"os"
	"path/filepath"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/stavedb/stave/internal/testing/testkit"
)

// loadTime returns how long a test keeps the cluster under load while it counts elections. The
// value is STAVE_LOAD_TIME, or one minute by default.
func loadTime(t *testing.T) time.Duration {
	t.Helper()
	s := os.Getenv("STAVE_LOAD_TIME")
	if s == "" {
		return time.Minute
	}
	d, err := time.ParseDuration(s)
	if err != nil || d <= 0 {
		t.Fatalf("STAVE_LOAD_TIME %q: want a positive duration", s)
	}
	return d
}

// syncs appends to a scratch file and syncs it until ctx is done. It returns the duration of each
// sync, which shows how the disk behaved during the test.
func syncs(ctx context.Context, t *testing.T) []time.Duration {
	f, err := os.Create(filepath.Join(t.TempDir(), "probe"))
	if err != nil {
		t.Error(err)
		return nil
	}
	defer f.Close() // the file is not needed anymore

	var out []time.Duration
	for ctx.Err() == nil {
		start := time.Now()
		if _, err := f.Write(make([]byte, 512)); err != nil {
			t.Error(err)
			return nil
		}
		if err := f.Sync(); err != nil {
			t.Error(err)
			return nil
		}

		out = append(out, time.Since(start))
		select {
		case <-time.After(20 * time.Millisecond):
		case <-ctx.Done():
		}
	}
	return out
}

// hogs keeps n cores busy in a loop that spins for 5 ms and then pauses for 0.5 ms. Without the
// pause, the loops would starve the kernel threads that perform disk I/O.
func hogs(ctx context.Context, group *sync.WaitGroup, n int) {
	for range n {
		group.Go(func() {
			for ctx.Err() == nil {
				for start := time.Now(); time.Since(start) < 5*time.Millisecond; {
				}
				time.Sleep(500 * time.Microsecond)
			}
		})
	}
}

// scribble keeps the disk busy with a stream of synced writes of one megabyte.
func scribble(ctx context.Context, t *testing.T) {
	f, err := os.Create(filepath.Join(t.TempDir(), "scribble"))
	if err != nil {
		t.Error(err)
		return
	}
	defer f.Close() // the file is not needed anymore

	buf := make([]byte, 1<<20)
	for i := 0; ctx.Err() == nil; i = (i + 1) % 64 {
		if _, err := f.WriteAt(buf, int64(i)<<20); err != nil {
			t.Error(err)
			return
		}
		if err := f.Sync(); err != nil {
			t.Error(err)
			return
		}
	}
}

// Full load, saturated cores and a busy disk cause no election, unless the disk itself stalls for
// as long as the election timeout.
func TestFaults_ElectionsUnderLoad(t *testing.T) {
	long(t)
	for _, kind := range []string{"writes", "cores", "disk"} {
		t.Run(kind, func(t *testing.T) {
			cfg := ownDefaults
			c := newProcesses(t, "", cfg)
			c.open()
			term := func() uint64 {
				st, err := c.Status(t.Context(), c.awaitLeader(""))
				testkit.NoError(t, err)
				return st.Term
			}

			l := &load{size: 200}
			l.run(c.client(), 256)
			defer l.stop()

			l.await(t, 500)
			before := term()
			from := l.count()
			ctx, cancel := context.WithTimeout(t.Context(), loadTime(t))
			defer cancel()

			var group sync.WaitGroup
			switch kind {
			case "cores":
				hogs(ctx, &group, 2)
			case "disk":
				group.Go(func() { scribble(ctx, t) })
			}

			start := time.Now()
			took := syncs(ctx, t)
			group.Wait()
			elections := term() - before
			rate := float64(l.count()-from) / time.Since(start).Seconds()
			slices.Sort(took)
			worst := took[len(took)-1]
			t.Logf("%s: %v elections, %.0f writes/s, longest write gap %s; concurrent fsync p50 %s, p99 %s, max %s",
				loadTime(t), elections, rate, l.gap(start), took[len(took)/2], took[len(took)*99/100], worst)
			if elections > 0 && worst < 500*time.Millisecond {
				t.Errorf("%v elections occurred, although the slowest concurrent fsync took only %s", elections, worst)
			}
		})
	}
}
