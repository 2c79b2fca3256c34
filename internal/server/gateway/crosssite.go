package gateway

import (
	"net"
	"net/http"
	"net/url"
	"os"
	"slices"
	"strings"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/internal/server"
)

// rejectCrossSite prevents other websites from using the API through a browser that can reach this
// port. It rejects state-changing requests that the browser marks as cross-origin (CSRF).
//
// A malicious page could also make its own host name resolve to this node and so appear to be
// same-origin (DNS rebinding). If TLS is on, such a page cannot connect. If TLS is off, the Host
// header must contain a known name of the cluster.
func (g *gateway) rejectCrossSite(h http.Handler) http.Handler {
	rejectWith := func(format string, args ...any) http.Handler {
		return http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
			writeError(w, http.StatusForbidden, server.Reject(catalog.ErrAuthorization, format, args...))
		})
	}
	rejectHost := func(name string) http.Handler {
		return rejectWith("%.256q is not a known host name of this cluster: "+
			"use an IP address, or add the name to the HTTP hosts of the node", name)
	}

	origin := http.NewCrossOriginProtection()
	serve := h
	origin.SetDenyHandler(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		switch name := proxiedOrigin(r); {
		case name == "":
			rejectWith("cross-origin request rejected").ServeHTTP(w, r)
		case !g.isAllowedHost(name):
			rejectHost(name).ServeHTTP(w, r)
		default:
			serve.ServeHTTP(w, r)
		}
	}))

	h = origin.Handler(h)
	if g.node.TLS() != nil {
		return h
	}

	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if name := server.HostOf(r.Host); !g.isAllowedHost(name) {
			rejectHost(name).ServeHTTP(w, r)
			return
		}
		h.ServeHTTP(w, r)
	})
}

// proxiedOrigin detects a same-origin request that came through a reverse proxy. It returns the
// host name in the Origin header of such a request, and "" for any other request.
//
// A proxy that rewrites the Host header makes it differ from the Origin header, and browsers do not
// send Sec-Fetch-Site over plain HTTP. X-Requested-With then proves that the request is
// same-origin: a page can add that header to a cross-origin request only after a CORS preflight,
// which Stave never approves. The caller must still check the returned name, because the proxy
// hides DNS rebinding from the Host check.
func proxiedOrigin(r *http.Request) string {
	origin, err := url.Parse(r.Header.Get("Origin"))
	if err != nil || r.Header.Get("Sec-Fetch-Site") != "" || r.Header.Get("X-Requested-With") == "" {
		return ""
	}
	return server.HostOf(origin.Host)
}

// isAllowedHost reports whether name is acceptable in the Host header. IP addresses and
// single-label names are always allowed, because an attacker cannot control them through public
// DNS.
func (g *gateway) isAllowedHost(name string) bool {
	if !strings.Contains(name, ".") || net.ParseIP(name) != nil || strings.HasSuffix(name, ".localhost") {
		return true
	}

	matches := func(host string) bool { return strings.EqualFold(host, name) }
	own, _ := os.Hostname() // an unknown host name is skipped
	if matches(own) || slices.ContainsFunc(g.cfg.HTTPHosts, matches) {
		return true
	}

	for m := range g.node.State().Members() {
		for _, addr := range []string{m.HTTPAddr, m.APIAddr, m.RaftAddr} {
			if matches(server.HostOf(addr)) {
				return true
			}
		}
	}
	return false
}
