package connection

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"slices"
	"strconv"
	"strings"
	"time"
)

const dnsScheme = "dns:///"

// Endpoint is either the address of one node, or a name that resolves to the addresses of several
// nodes.
type Endpoint struct {
	host, port string
	// If dns is true, the client resolves host to the addresses of several nodes.
	dns bool
}

func (e Endpoint) String() string {
	addr := net.JoinHostPort(e.host, e.port)
	if e.dns {
		return dnsScheme + addr
	}
	return addr
}

// ParseEndpoints removes duplicates. Its error lists every invalid endpoint.
func ParseEndpoints(in []string) ([]Endpoint, error) {
	if len(in) == 0 {
		return nil, errors.New("endpoints are empty, want at least one host:port")
	}

	var (
		out  []Endpoint
		errs []error
		seen = map[Endpoint]bool{}
	)
	for _, s := range in {
		e, err := parseEndpoint(s)
		if err != nil {
			errs = append(errs, fmt.Errorf("invalid endpoint %q: %w", s, err))
			continue
		}
		if !seen[e] {
			seen[e] = true
			out = append(out, e)
		}
	}
	return out, errors.Join(errs...)
}

func parseEndpoint(s string) (Endpoint, error) {
	rest, dns := strings.CutPrefix(s, dnsScheme)
	if strings.Contains(rest, "/") {
		return Endpoint{}, errors.New("want host:port or dns:///host:port")
	}

	host, port, err := net.SplitHostPort(rest)
	if err != nil {
		return Endpoint{}, fmt.Errorf("want host:port or dns:///host:port: %w", err)
	}
	if host == "" {
		return Endpoint{}, errors.New("the host is empty")
	}
	if n, err := strconv.ParseUint(port, 10, 16); err != nil || n == 0 {
		return Endpoint{}, fmt.Errorf("the port is %q, want 1 to 65535", port)
	}
	return Endpoint{host: host, port: port, dns: dns}, nil
}

const (
	resolveTimeout = 2 * time.Minute // each silent name server and search domain costs 5 s
	resolveEvery   = time.Second
)

// resolve re-resolves the DNS endpoints in the background, at most once per second. It is called
// when no connection is usable. The caller must hold mu.
func (p *Pool) resolve(now time.Time) {
	endpoints := p.mu.book.endpoints
	hasNames := slices.ContainsFunc(endpoints, func(e Endpoint) bool { return e.dns })
	if !hasNames || p.mu.resolving || now.Before(p.mu.resolveAfter) {
		return
	}

	p.mu.resolving = p.goLocked(func() {
		addrs, err := lookup(p.ctx, p.cfg)
		p.mu.Lock()
		defer p.mu.Unlock()
		p.mu.resolving = false
		p.mu.resolveAfter = time.Now().Add(resolveEvery)
		if err != nil {
			p.cfg.Logger.Debug("failed to resolve endpoint", slog.Any("error", err))
		}
		if len(addrs) > 0 { // keep the old addresses if the lookup returned none
			p.mu.book.resolved = addrs
			p.mu.book.rebuild()
		}
		p.signal()
	})
}

// lookup resolves all DNS endpoints. The result maps each resolved address to the host:port of its
// endpoint.
func lookup(ctx context.Context, cfg *Config) (addrs map[string]string, err error) {
	addrs = map[string]string{}
	ctx, cancel := context.WithTimeout(ctx, resolveTimeout)
	defer cancel()

	for _, e := range cfg.Endpoints {
		if !e.dns {
			continue
		}
		hosts, rerr := cfg.Resolve(ctx, e.host)
		if rerr != nil {
			err = fmt.Errorf("resolve %s: %w", e, rerr)
			continue
		}
		for _, h := range hosts {
			addrs[net.JoinHostPort(h, e.port)] = net.JoinHostPort(e.host, e.port)
		}
	}
	return addrs, err
}
