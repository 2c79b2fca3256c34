package server

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net"
	"net/http"
	"strings"
	"sync/atomic"
	"time"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/certs"
	"github.com/stavedb/stave/internal/admission"
	"github.com/stavedb/stave/internal/wire"
)

// Front is the HTTP server of a process. It answers the probes while the node opens. When a Server
// takes it over through Config.Front, it serves the whole API. All methods may be called
// concurrently.
type Front struct {
	http    *http.Server
	tls     *certs.Credentials
	handler atomic.Pointer[http.Handler]
	refused atomic.Pointer[func()] // called for each connection beyond the limit
}

// NewFront returns a Front that answers /livez with 200, /readyz with 503 and the reason, which may be
// empty, and all other paths with 503 and UNAVAILABLE. It uses TLS if there are certificates.
func NewFront(reason func() Waiting, c *certs.Credentials) *Front {
	f := newFront(slog.New(slog.DiscardHandler), c)
	f.take(liveHandler(reason), func() {})
	return f
}

func newFront(log *slog.Logger, c *certs.Credentials) *Front {
	f := &Front{tls: c}
	f.http = &http.Server{
		Handler: http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			if r.TLS != nil && len(r.TLS.PeerCertificates) == 0 { // otherwise anybody could occupy all connections
				w.Header().Set("Connection", "close")
				readWithin(w, headerWithin)
			}
			(*f.handler.Load()).ServeHTTP(w, r)
		}),
		ConnContext: func(ctx context.Context, c net.Conn) context.Context {
			if t, ok := c.(*tls.Conn); ok {
				c = t.NetConn()
			}
			return context.WithValue(ctx, socketKey{}, c)
		},
		ReadHeaderTimeout: headerWithin, // also of the TLS handshake
		ReadTimeout:       bodyWithin,
		IdleTimeout:       2 * time.Minute,
		MaxHeaderBytes:    headerBytes,
		ErrorLog:          slog.NewLogLogger(log.Handler(), slog.LevelDebug),
		Protocols:         new(http.Protocols),
	}
	f.http.Protocols.SetHTTP1(true)
	if c != nil { // probes show no certificate
		f.http.TLSConfig = c.Server(tls.VerifyClientCertIfGiven, "http/1.1")
	}
	return f
}

type socketKey struct{}

// socketOf returns the connection of an HTTP request, or nil if a Front did not accept it.
func socketOf(ctx context.Context) *admission.Conn {
	c, _ := ctx.Value(socketKey{}).(*admission.Conn)
	return c
}

// How long a connection may take for its TLS handshake and for the headers of a request, and then
// for the body.
const (
	headerWithin = 5 * time.Second
	bodyWithin   = time.Minute
)

// readWithin limits the rest of a request; 0: no limit. The answer must also end within that time,
// because net/http reads on to notice that the peer is gone.
func readWithin(w http.ResponseWriter, d time.Duration) {
	var end time.Time
	if d > 0 {
		end = time.Now().Add(d)
	}
	_ = http.NewResponseController(w).SetReadDeadline(end) //nolint:errcheck // the deadline of the server stays
}

// take sets the handler for all further requests, and the function that counts refused connections.
func (f *Front) take(h http.Handler, refused func()) {
	f.handler.Store(&h)
	f.refused.Store(&refused)
}

// Mounted returns the handler for another HTTP server. That server's TLS configuration may trust other CAs,
// so client certificates are verified again. Without TLS, it must be reached over loopback unless
// insecure is set.
func (f *Front) Mounted(insecure bool) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		local, _ := r.Context().Value(http.LocalAddrContextKey).(*net.TCPAddr)
		if f.tls == nil && !insecure && local != nil && !local.IP.IsLoopback() {
			failure(w, http.StatusForbidden, refuse(catalog.ErrAuthorization,
				"this node has no certificates and only serves loopback addresses: set Config.TLS, or Config.Insecure in a trusted network"))
			return
		}
		r = r.Clone(r.Context())
		if f.tls != nil && r.TLS != nil {
			r.TLS = new(f.tls.Verify(*r.TLS))
		} else {
			r.TLS = nil
		}
		if !strings.HasPrefix(r.URL.Path, "/") { // the stripped prefix ended with a slash
			if r.URL.Path = "/" + r.URL.Path; r.URL.RawPath != "" {
				r.URL.RawPath = "/" + r.URL.RawPath
			}
		}
		(*f.handler.Load()).ServeHTTP(w, r)
	})
}

// Serve answers requests on a listener until Close, and then returns nil.
func (f *Front) Serve(l net.Listener) error {
	serve := f.http.Serve
	if f.http.TLSConfig != nil {
		serve = func(l net.Listener) error { return f.http.ServeTLS(l, "", "") }
	}
	if err := serve(listen(idleTimeoutListener{l}, func() { (*f.refused.Load())() })); !errors.Is(err, http.ErrServerClosed) {
		return err
	}
	return nil
}

// Close closes the listeners, waits for running requests until ctx ends, and then cuts off the
// rest.
func (f *Front) Close(ctx context.Context) error {
	f.take(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		failure(w, http.StatusServiceUnavailable, closingError())
	}), func() {})
	err := f.http.Shutdown(ctx)
	if err != nil {
		err = errors.Join(err, f.http.Close())
	}
	return err
}

// Waiting says why a node is not open yet.
type Waiting struct {
	Reason string
	// Peers says that the node only waits for other nodes that do not answer.
	Peers bool
}

// liveHandler answers for a process whose node is not open yet, see NewFront.
func liveHandler(reason func() Waiting) http.Handler {
	return readOnly(map[string]http.Handler{
		"/livez": http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) { plain(w, http.StatusOK, "ok") }),
		"/readyz": readyHandler(func(context.Context) (bool, error) {
			why := reason()
			return why.Peers, errors.New("node is not open yet: " + why.Reason)
		}),
	}, http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		failure(w, http.StatusServiceUnavailable, refuse(catalog.ErrUnavailable, "node is not open yet: %s", reason().Reason))
	}))
}

// readyHandler answers /readyz. ready returns why the node is not ready, or nil, and whether only
// other nodes are missing. An orchestrator may start the nodes one after the other, each when the
// previous one is ready. It must not wait for missing nodes, and asks with exclude=peers.
func readyHandler(ready func(context.Context) (peers bool, why error)) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		exclude := r.URL.Query()["exclude"]
		for _, e := range exclude {
			if e != "peers" {
				plain(w, http.StatusBadRequest, fmt.Sprintf("exclude is %.64q, want peers", e))
				return
			}
		}
		peers, why := ready(r.Context())
		switch {
		case why == nil:
			plain(w, http.StatusOK, "ok")
		case peers && len(exclude) > 0:
			plain(w, http.StatusOK, "ok, but for other nodes: "+why.Error())
		default:
			plain(w, http.StatusServiceUnavailable, why.Error())
		}
	})
}

// readOnly answers GET and HEAD of the paths in own, refuses their other methods, and passes every
// other path to rest unchanged. http.ServeMux would redirect to a cleaned path, but a key may
// contain two slashes in a row.
func readOnly(own map[string]http.Handler, rest http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		h, ok := own[r.URL.Path]
		switch {
		case !ok:
			rest.ServeHTTP(w, r)
		case r.Method == http.MethodGet, r.Method == http.MethodHead:
			h.ServeHTTP(w, r)
		default:
			w.Header().Set("Allow", "GET, HEAD")
			failure(w, http.StatusMethodNotAllowed, notServed(r, http.StatusMethodNotAllowed))
		}
	})
}

// notServed returns the refusal of an unknown path or method.
func notServed(r *http.Request, status int) error {
	return refuse(catalog.ErrUnknownCommand, "%s %s is not part of the API: %s; see /openapi.json", r.Method, r.URL.Path, http.StatusText(status))
}

// plain answers a probe with one line.
func plain(w http.ResponseWriter, status int, line string) {
	w.Header().Set("Content-Type", "text/plain; charset=utf-8")
	w.Header().Set("Cache-Control", "no-store")
	w.WriteHeader(status)
	_, _ = io.WriteString(w, line+"\n") //nolint:errcheck // the peer is gone
}

// failure answers with the JSON of an error.
func failure(w http.ResponseWriter, status int, err error) {
	w.Header().Set("Content-Type", "application/json")
	w.WriteHeader(status)
	_ = wire.WriteJSON(w, wire.ErrorJSON(err)) //nolint:errcheck // the peer is gone
}

// pieceBytes is written to an HTTP connection at a time, and kernelBytes is the size of its send
// buffer. With small sizes, the server notices that a slow peer is still reading.
const (
	pieceBytes  = 16 << 10
	kernelBytes = 256 << 10
)

// idleTimeoutListener is a listener whose connections fail if their peer reads nothing for
// stallAfter. The whole answer may take longer.
type idleTimeoutListener struct{ net.Listener }

// Accept implements net.Listener.
func (l idleTimeoutListener) Accept() (net.Conn, error) {
	c, err := l.Listener.Accept()
	if err != nil {
		return nil, err
	}
	if t, ok := c.(*net.TCPConn); ok {
		_ = t.SetWriteBuffer(kernelBytes) //nolint:errcheck // it also works with another size
	}
	return idleTimeoutConn{c}, nil
}

type idleTimeoutConn struct{ net.Conn }

// Write implements net.Conn.
func (c idleTimeoutConn) Write(p []byte) (int, error) {
	done := 0
	for {
		if err := c.SetWriteDeadline(time.Now().Add(stallAfter)); err != nil {
			return done, err
		}
		n, err := c.Conn.Write(p[done:min(len(p), done+pieceBytes)])
		if done += n; err != nil || done == len(p) {
			return done, err
		}
	}
}
