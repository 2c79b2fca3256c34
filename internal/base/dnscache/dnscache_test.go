package dnscache

import (
	"context"
	"errors"
	"net"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"
	"testing/synctest"
	"time"
)

func TestDial_NeverWaitsForDNSTwice(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var records atomic.Pointer[string] // empty if the name server fails
		c := New(func(context.Context, string) ([]string, error) {
			time.Sleep(5 * time.Second)
			return strings.Fields(*records.Load()), nil
		}, func(ctx context.Context, addr string) (net.Conn, error) {
			switch addr {
			case "10.0.0.1:1": // silent
				<-ctx.Done()
				return nil, ctx.Err()
			case "10.0.0.2:1":
				return nil, syscall.ECONNREFUSED
			}
			conn, _ := net.Pipe()
			return conn, nil
		})
		defer c.Close()

		dial := func(want error, took time.Duration) {
			t.Helper()
			ctx, cancel := context.WithTimeout(t.Context(), 2*time.Second)
			defer cancel()
			start := time.Now()
			if _, err := c.Dial(ctx, "peer:1"); !errors.Is(err, want) || time.Since(start) != took {
				t.Fatalf("Dial returned %v after %s, want %v after %s", err, time.Since(start), want, took)
			}
		}

		change := func(addrs string) {
			records.Store(&addrs)
			time.Sleep(time.Minute)
			c.Track([]string{"peer:1", "[::1]:1"})
			time.Sleep(6 * time.Second)
		}

		records.Store(new("10.0.0.3"))
		dial(context.DeadlineExceeded, 2*time.Second)
		dial(context.DeadlineExceeded, 2*time.Second)
		dial(nil, time.Second) // the lookup has outlived both deadlines
		change("")
		dial(nil, 0)
		if err := c.Problem(); err == nil || !strings.Contains(err.Error(), "no such host") {
			t.Errorf("Problem() = %v, want the failed lookup", err)
		}

		change("10.0.0.2")
		dial(syscall.ECONNREFUSED, 0)
		change("10.0.0.1 10.0.0.2 10.0.0.3")
		dial(nil, nextAddress)
		if err := c.Problem(); err == nil || !strings.Contains(err.Error(), "takes more than") {
			t.Errorf("Problem() = %v, want the slow lookup", err)
		}

		change("10.0.0.1")
		records.Store(new("10.0.0.3")) // the host moves, and its old address is silent
		dial(context.DeadlineExceeded, 2*time.Second)
		dial(context.DeadlineExceeded, 2*time.Second)
		dial(nil, time.Second)
	})
}

func TestClose_DoesNotWaitForLookup(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := New(func(context.Context, string) ([]string, error) { time.Sleep(time.Second); return nil, nil }, nil)
		c.Track([]string{"a.test:1"})
		start := time.Now()
		c.Close()
		if time.Since(start) > 0 {
			t.Errorf("Close took %s", time.Since(start))
		}
		time.Sleep(time.Minute) // let the lookup return
	})
}
