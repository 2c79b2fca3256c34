package server

import (
	"net"
	"net/http"
	"os"
	"slices"
	"strings"

	"github.com/stavedb/stave/catalog"
)

// rejectCrossSite prevents other websites from using the API through a browser that can reach this
// port. It rejects state-changing requests that the browser marks as cross-origin (CSRF).
//
// A malicious page could also make its own host name resolve to this node and so appear to be
// same-origin (DNS rebinding). With TLS, such a page cannot connect. Without TLS, the Host header
// must contain a known name of the cluster.
func (s *Server) rejectCrossSite(h http.Handler) http.Handler {
	rejectWith := func(format string, args ...any) http.Handler {
		return http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
			writeError(w, http.StatusForbidden, reject(catalog.ErrAuthorization, format, args...))
		})
	}
	origin := http.NewCrossOriginProtection()
	origin.SetDenyHandler(rejectWith("cross-origin request rejected"))
	h = origin.Handler(h)
	if s.node.TLS() != nil {
		return h
	}
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if name := hostOf(r.Host); !s.isAllowedHost(name) {
			rejectWith("%.256q is not a known host name of this cluster: "+
				"use an IP address, or add the name to the HTTP hosts of the node", name).ServeHTTP(w, r)
			return
		}
		h.ServeHTTP(w, r)
	})
}

// isAllowedHost reports whether name is acceptable in the Host header. IP addresses and names
// without a dot are always allowed, because an attacker cannot control them through public DNS.
func (s *Server) isAllowedHost(name string) bool {
	if !strings.Contains(name, ".") || net.ParseIP(name) != nil || strings.HasSuffix(name, ".localhost") {
		return true
	}
	own, _ := os.Hostname() //nolint:errcheck // an unknown host name is skipped
	if strings.EqualFold(name, own) || slices.ContainsFunc(s.cfg.HTTPHosts, func(h string) bool {
		return strings.EqualFold(h, name)
	}) {
		return true
	}
	known := false
	for m := range s.node.State().Members() {
		for _, addr := range []string{m.HTTPAddr, m.APIAddr, m.RaftAddr} {
			known = known || strings.EqualFold(name, hostOf(addr))
		}
		if known {
			break
		}
	}
	return known
}

// hostOf returns addr without its port and trailing dot, if any.
func hostOf(addr string) string {
	if host, _, err := net.SplitHostPort(addr); err == nil {
		addr = host
	}
	return strings.TrimSuffix(strings.Trim(addr, "[]"), ".")
}
