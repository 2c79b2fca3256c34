package admission

import (
	"fmt"
	"net"
	"runtime"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"
)

// eagerConn always has input.
type eagerConn struct {
	net.Conn
	host   byte
	closed atomic.Bool
	done   chan error // receives the result of the handshake
}

func (c *eagerConn) Read(p []byte) (int, error) {
	if c.closed.Load() {
		return 0, net.ErrClosed
	}
	return len(p), nil
}

func (c *eagerConn) Write(p []byte) (int, error) { return c.Read(p) }
func (c *eagerConn) Close() error                { c.closed.Store(true); return nil }
func (c *eagerConn) RemoteAddr() net.Addr        { return &net.TCPAddr{IP: net.IPv4(10, 0, 0, c.host)} }

type backlog struct {
	net.Listener
	conns chan *eagerConn
}

func (b backlog) Accept() (net.Conn, error) {
	if c, ok := <-b.conns; ok {
		return c, nil
	}
	return nil, net.ErrClosed
}

func (backlog) Close() error { return nil }

// handshakeServer has one slot, and simulates computation by sleeping.
type handshakeServer struct {
	backlog
	mu            sync.Mutex
	running, peak int
	authenticates bool
}

const attacker, victim = 1, 2

// serveHandshakes runs handshakes that compute for a millisecond before and after the response. For the
// attacker, the second step takes the given time.
func serveHandshakes(t *testing.T, verification time.Duration) *handshakeServer {
	defer runtime.GOMAXPROCS(runtime.GOMAXPROCS(2))
	s := &handshakeServer{backlog: backlog{conns: make(chan *eagerConn, 4096)}}
	var l *handshakeListener
	for l == nil || l.queuesOf(hostOf(&eagerConn{host: attacker})) == l.queuesOf(hostOf(&eagerConn{host: victim})) {
		l = LimitHandshakes(NewListener(s, 256, func() {})).(*handshakeListener)
	}

	var wg sync.WaitGroup
	wg.Go(func() {
		for c, err := l.Accept(); err == nil; c, err = l.Accept() {
			wg.Go(func() { s.handshake(c, verification) })
		}
	})
	t.Cleanup(func() {
		close(s.conns)
		wg.Wait()
		if len(l.slots) != 1 || len(l.Listener.(*Listener).hosts) > 0 {
			t.Error("the slot or a host's entry has leaked")
		}
	})
	return s
}

func (s *handshakeServer) handshake(c net.Conn, verification time.Duration) {
	defer c.Close() // it cannot fail
	raw := ConnOf(c).Conn.(*eagerConn)
	if raw.host != attacker {
		verification = time.Millisecond
	}
	if _, err := c.Read(nil); err == nil {
		s.compute(time.Millisecond)
	}

	if _, err := c.Write(nil); err == nil {
		s.compute(verification)
	}

	EndHandshake(c)
	_, err := c.Read(nil)
	if err == nil && s.authenticates {
		err = ConnOf(c).Admit(Principal{}, Limits{}, 0)
		defer time.Sleep(time.Second) // the connection stays open
	}
	raw.done <- err
}

func (s *handshakeServer) compute(d time.Duration) {
	add := func(n int) {
		s.mu.Lock()
		defer s.mu.Unlock()
		s.running += n
		s.peak = max(s.peak, s.running)
	}
	add(1)
	time.Sleep(d)
	add(-1)
}

func (s *handshakeServer) dial(host byte, n int) <-chan error {
	done := make(chan error, n)
	for range n {
		s.conns <- &eagerConn{host: host, done: done}
	}
	return done
}

func TestLimitHandshakes_HostsTakeTurns(t *testing.T) {
	for _, tt := range []struct {
		verification, limit time.Duration
		peak                int
	}{{time.Millisecond, 10 * time.Millisecond, 1}, {time.Second, 2 * maxQuantum, 2}} {
		t.Run(fmt.Sprint(tt.verification), func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				s := serveHandshakes(t, tt.verification)
				flood := s.dial(attacker, 200)
				time.Sleep(100 * time.Millisecond)
				start := time.Now()
				if err := <-s.dial(victim, 1); err != nil || time.Since(start) > tt.limit {
					t.Errorf("the handshake returned %v after %s, want nil within %s", err, time.Since(start), tt.limit)
				}

				for range cap(flood) {
					if err := <-flood; err != nil {
						t.Fatal(err)
					}
				}

				if s.peak != tt.peak {
					t.Errorf("%d handshakes computed at once, want %d", s.peak, tt.peak)
				}
			})
		})
	}
}

// A burst of clients used to replace each other's handshakes, because the wait for the server counted against them.
func TestLimitHandshakes_StormReplacesNothing(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := serveHandshakes(t, 9*time.Millisecond)
		s.authenticates = true
		var storm []<-chan error
		for i := range 4000 {
			storm = append(storm, s.dial(byte(i), 1))
		}
		for i, done := range storm {
			if err := <-done; err != nil {
				t.Fatalf("handshake %d: %v", i, err)
			}
		}
	})
}

// A host that fills the backlog delays others only briefly, and its handshakes that have started still finish.
func TestLimitHandshakes_CrowdDoesNotLockOthersOut(t *testing.T) {
	for _, verification := range []time.Duration{10 * time.Millisecond, time.Second} {
		synctest.Test(t, func(t *testing.T) {
			s := serveHandshakes(t, verification)
			s.authenticates = true
			crowd := s.dial(attacker, 4000)
			start := time.Now()
			err := <-s.dial(victim, 1)
			if limit := memberPatience + 2*verification + maxQuantum; err != nil || time.Since(start) > limit {
				t.Errorf("the handshake returned %v after %s, want nil within %s", err, time.Since(start), limit)
			}

			time.Sleep(time.Hour)
			for range len(crowd) {
				if err := <-crowd; err != nil {
					t.Fatal(err)
				}
			}
		})
	}
}

func TestListener_ReplacesConnectionOfBusiestHost(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := backlog{conns: make(chan *eagerConn, 1)}
		l := NewListener(b, 8, func() {})
		slow := &eagerConn{host: victim}
		b.conns <- slow
		for range 100 {
			c, err := l.Accept()
			if err != nil {
				t.Fatal(err)
			}
			ConnOf(c).TimeStall()
			b.conns <- &eagerConn{host: attacker}
		}

		if slow.closed.Load() {
			t.Error("the only connection of a host was replaced")
		}
	})
}

// During shutdown, a goroutine writes a TLS alert while it holds a lock that the current turn may need.
func TestLimitHandshakes_CloseReleasesWaiters(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := backlog{conns: make(chan *eagerConn, 1)}
		l := LimitHandshakes(NewListener(b, 256, func() {}))
		var writers sync.WaitGroup
		for range runtime.GOMAXPROCS(0) + 1 {
			b.conns <- &eagerConn{}
			c, _ := l.Accept()
			writers.Go(func() { _, _ = c.Write(nil) })
		}
		synctest.Wait()
		_ = l.Close()
		writers.Wait() // synctest reports a deadlock
	})
}

type unaddressedConn struct{ net.Conn }

func (unaddressedConn) RemoteAddr() net.Addr { return nil }

func TestHostOf_UnknownAddress(t *testing.T) {
	if host := hostOf(unaddressedConn{}); host != "" {
		t.Errorf("hostOf() = %q, want an empty name", host)
	}
}
