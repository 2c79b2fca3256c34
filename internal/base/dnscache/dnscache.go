// Package dnscache takes name resolution out of the deadlines of connection attempts. A lookup can take longer than
// an election, for example 5 s for each silent name server. Lookups therefore run in the background, and
// connections use the last known addresses.
package dnscache

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"net"
	"net/netip"
	"slices"
	"sync"
	"time"
)

const (
	// lookupTimeout allows for several silent name servers and search domains.
	lookupTimeout = 2 * time.Minute
	// slowLookup is the duration above which a lookup is a problem.
	slowLookup = 2 * time.Second
	// A dial starts a lookup if the last one is older than dialRefresh. For Track, the age is trackRefresh.
	dialRefresh, trackRefresh = 250 * time.Millisecond, 10 * time.Second
	// nextAddress is how long an address has before the next one is tried as well (RFC 8305).
	nextAddress = 250 * time.Millisecond
	// maxHosts is the number of names above which untracked ones are forgotten.
	maxHosts = 1024
)

// Cache dials host names. It is safe for concurrent use.
type Cache struct {
	lookup func(ctx context.Context, host string) ([]string, error)
	dial   func(ctx context.Context, addr string) (net.Conn, error)
	ctx    context.Context // canceled by Close
	stop   context.CancelFunc

	mu      sync.Mutex
	hosts   map[string]*host
	tracked []string
}

type host struct {
	addrs []string // from the last successful lookup
	// These fields describe the last completed lookup.
	err      error
	took     time.Duration
	finished time.Time
	// While a lookup is running, done is not nil, and is closed when the lookup ends.
	done    chan struct{}
	started time.Time
}

// New returns a cache that passes IP addresses to dial. If lookup is nil, it passes names on unchanged. The caller
// must call Close.
func New(
	lookup func(ctx context.Context, host string) ([]string, error),
	dial func(ctx context.Context, addr string) (net.Conn, error),
) *Cache {
	c := &Cache{lookup: lookup, dial: dial, hosts: map[string]*host{}}
	c.ctx, c.stop = context.WithCancel(context.Background())
	return c
}

// Close cancels the lookups. It does not wait for them, because Go's resolver ignores cancellation while a name
// server is silent.
func (c *Cache) Close() { c.stop() }

// split returns the parts of addr, and whether its host must be looked up.
func (c *Cache) split(addr string) (name, port string, ok bool) {
	name, port, err := net.SplitHostPort(addr)
	_, notIP := netip.ParseAddr(name)
	return name, port, c.lookup != nil && err == nil && name != "" && notIP != nil
}

// refresh starts a lookup unless one is running or is more recent than maxAge. It returns a copy of the entry.
func (c *Cache) refresh(name string, maxAge time.Duration) host {
	c.mu.Lock()
	defer c.mu.Unlock()

	if len(c.hosts) > maxHosts {
		maps.DeleteFunc(c.hosts, func(name string, _ *host) bool { return !slices.Contains(c.tracked, name) })
	}

	h := c.hosts[name]
	if h == nil {
		h = &host{err: net.ErrClosed} // the error is only seen if the cache is closed
		c.hosts[name] = h
	}
	if h.done == nil && time.Since(h.finished) >= maxAge && c.ctx.Err() == nil {
		h.done = make(chan struct{})
		h.started = time.Now()
		go c.resolve(name, h)
	}
	return *h
}

// resolve performs the lookup that refresh has started, and stores its result in h.
func (c *Cache) resolve(name string, h *host) {
	ctx, cancel := context.WithTimeout(c.ctx, lookupTimeout)
	defer cancel()

	addrs, err := c.lookup(ctx, name)
	if err == nil && len(addrs) == 0 {
		err = &net.DNSError{Name: name, Err: "no such host", IsNotFound: true}
	}

	c.mu.Lock()
	defer c.mu.Unlock()

	if err == nil {
		h.addrs = addrs
	}

	close(h.done)
	h.err = err
	h.took = time.Since(h.started)
	h.finished = time.Now()
	h.done = nil
}

// Dial connects to addr. It tries the known addresses at once, and also any new ones from a lookup that it starts.
// If all known addresses fail, it does not wait for a slow lookup, whose result the next call uses.
func (c *Cache) Dial(ctx context.Context, addr string) (net.Conn, error) {
	name, port, ok := c.split(addr)
	if !ok {
		return c.dial(ctx, addr)
	}

	type attempt struct {
		conn net.Conn
		err  error
	}

	ctx, cancel := context.WithCancel(ctx)
	results := make(chan attempt)
	running := 0
	defer func() {
		cancel()
		for range running {
			if a := <-results; a.err == nil {
				_ = a.conn.Close() // another address was faster
			}
		}
	}()

	h := c.refresh(name, dialRefresh)
	var tried []string
	var failure error
	for {
		i := slices.IndexFunc(h.addrs, func(ip string) bool { return !slices.Contains(tried, ip) })
		var next <-chan time.Time
		switch {
		case i >= 0:
			ip := h.addrs[i]
			tried = append(tried, ip)
			running++
			next = time.After(nextAddress)
			go func() {
				conn, err := c.dial(ctx, net.JoinHostPort(ip, port))
				results <- attempt{conn: conn, err: err}
			}()
		case running == 0 && failure != nil:
			return nil, failure
		case running == 0 && h.done == nil:
			return nil, &net.OpError{Op: "dial", Net: "tcp", Err: h.err}
		}

		select {
		case a := <-results:
			running--
			if a.err == nil {
				return a.conn, nil
			}
			failure = a.err
		case <-h.done:
			h = c.refresh(name, lookupTimeout)
		case <-next:
		case <-ctx.Done():
			if len(tried) == 0 {
				return nil, &net.OpError{Op: "dial", Net: "tcp", Err: fmt.Errorf("the DNS lookup of %s has not finished: %w",
					name, ctx.Err())}
			}
			return nil, &net.OpError{Op: "dial", Net: "tcp", Err: fmt.Errorf("%s %v: %w", addr, tried, ctx.Err())}
		}
	}
}

// Track looks up the given addresses ahead of their use, and makes them the subject of Problem. Call it again to
// keep them fresh.
func (c *Cache) Track(addrs []string) {
	var names []string
	for _, addr := range addrs {
		if name, _, ok := c.split(addr); ok {
			names = append(names, name)
			c.refresh(name, trackRefresh)
		}
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	c.tracked = names
}

// Problem returns an error if the lookup of a tracked name is slow or has failed.
func (c *Cache) Problem() error {
	c.mu.Lock()
	defer c.mu.Unlock()
	for _, name := range c.tracked {
		h := c.hosts[name]
		if h == nil {
			continue
		}
		if h.err != nil && !h.finished.IsZero() {
			return h.err
		}

		overdue := h.done != nil && time.Since(h.started) > slowLookup
		if h.took > slowLookup || overdue {
			return errors.New("the lookup of " + name + " takes more than " + slowLookup.String())
		}
	}
	return nil
}

// Resolving reports whether the first lookup of some name is still running.
func (c *Cache) Resolving() bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	for _, h := range c.hosts {
		if h.finished.IsZero() && h.done != nil {
			return true
		}
	}
	return false
}
