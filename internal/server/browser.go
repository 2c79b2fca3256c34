package server

import (
	"net"
	"net/http"
	"os"
	"slices"
	"strings"

	"github.com/stavedb/stave/catalog"
)

// notFromOtherSites prevents web pages of other sites from using the API through a browser that can
// reach this port. A request that changes something is refused if the browser reports that another
// site sent it. A page could also make its own name resolve to this node, and would then count as
// the same site. With certificates, such a page cannot connect. Without them, the name in Host must
// belong to the cluster.
func (s *Server) notFromOtherSites(h http.Handler) http.Handler {
	refuseWith := func(format string, args ...any) http.Handler {
		return http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
			failure(w, http.StatusForbidden, refuse(catalog.ErrAuthorization, format, args...))
		})
	}
	origin := http.NewCrossOriginProtection()
	origin.SetDenyHandler(refuseWith("the request comes from a web page of another site"))
	h = origin.Handler(h)
	if s.node.TLS() != nil {
		return h
	}
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if name := hostOf(r.Host); !s.knowsHost(name) {
			refuseWith("%.256q is not a known host name of this cluster: use an IP address, or add the name to the HTTP hosts of the node", name).ServeHTTP(w, r)
			return
		}
		h.ServeHTTP(w, r)
	})
}

// knowsHost reports whether a request may name this host. Addresses and names without a dot are
// always allowed: no public DNS server gives such a name to a web page.
func (s *Server) knowsHost(name string) bool {
	if !strings.Contains(name, ".") || net.ParseIP(name) != nil || strings.HasSuffix(name, ".localhost") {
		return true
	}
	own, _ := os.Hostname() //nolint:errcheck // without a host name, it is not compared
	if strings.EqualFold(name, own) || slices.ContainsFunc(s.cfg.HTTPHosts, func(h string) bool { return strings.EqualFold(h, name) }) {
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

// hostOf returns the host of an address that may have a port, without a trailing dot.
func hostOf(addr string) string {
	if host, _, err := net.SplitHostPort(addr); err == nil {
		addr = host
	}
	return strings.TrimSuffix(strings.Trim(addr, "[]"), ".")
}
