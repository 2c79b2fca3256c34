package connection

import (
	"context"
	"log/slog"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stavedb/stave/internal/testing/testkit"
)

func TestParseEndpoints(t *testing.T) {
	for _, text := range []string{"a:1", "dns:///a:1", "[::1]:1"} {
		wantEqual(t, "endpoint", testkit.Must(ParseEndpoints([]string{text}))(t)[0].String(), text)
	}
	for _, text := range []string{"a/b:1", "//a:1", "dns:////a:1"} {
		if _, err := ParseEndpoints([]string{text}); err == nil || !strings.Contains(err.Error(), "want host:port") {
			t.Errorf("%s: got %v, want an error that shows the format", text, err)
		}
	}
}

func TestResolve_LimitsLookups(t *testing.T) {
	for name, tc := range map[string]struct {
		isSilent  bool
		wantDelay time.Duration
	}{
		"prompt name server": {false, time.Second},
		"silent name server": {true, 2*time.Minute + time.Second},
	} {
		synctest.Test(t, func(t *testing.T) {
			lookups := make(chan time.Time, 2)
			p := NewPool(Config{
				Endpoints: testkit.Must(ParseEndpoints([]string{"a:1", "dns:///all:1"}))(t),
				Logger:    slog.New(slog.DiscardHandler),
				Resolve: func(ctx context.Context, host string) ([]string, error) {
					wantEqual(t, "resolved host", host, "all")
					lookups <- time.Now()
					if tc.isSilent {
						<-ctx.Done()
					}
					return nil, ctx.Err()
				},
			}, Hooks{})
			defer p.Close()

			for start := time.Now(); len(lookups) < 2 && time.Since(start) < 5*time.Minute; {
				p.mu.Lock()
				p.resolve(time.Now())
				p.mu.Unlock()
				time.Sleep(100 * time.Millisecond)
				synctest.Wait()
			}
			if len(lookups) < 2 {
				t.Fatalf("%s: there was no second lookup", name)
			}

			first := <-lookups
			wantEqual(t, name+": time between lookups", (<-lookups).Sub(first), tc.wantDelay)
		})
	}
}
