package gateway

import (
	"context"
	"errors"
	"net/http"
	"sync"
	"time"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/internal/server"
)

// lastWriteTimeout is how long a client has to receive the end of a stream when the other server shuts down.
const lastWriteTimeout = time.Second

var errHostShutdown = &catalog.Error{Code: catalog.ErrUnavailable, Message: "the HTTP server is shutting down"}

// prepareMountedStream returns the context for a stream. If another server has passed the request on, and the
// stream does not end by itself as a list does, it ends when that server shuts down.
func prepareMountedStream(ctx context.Context, method string) (context.Context, error) {
	m, isMounted := ctx.Value(mountKey{}).(mountedRequest)
	if !isMounted {
		return ctx, nil
	}
	d, err := describeMethod(method)
	if err != nil {
		return nil, err
	}
	if isList := nextField(d.Output()) != nil; isList {
		return ctx, nil
	}

	if !canFlush(m.response.ResponseWriter) {
		return nil, server.Reject(catalog.ErrInvalidArgument, "this stream would never deliver a message, because the "+
			"application's middleware cannot flush responses: serve it outside http.TimeoutHandler and similar wrappers")
	}

	ctx, cancel := context.WithCancelCause(ctx)
	stop := context.AfterFunc(m.serverRunning, func() {
		cancel(errHostShutdown)
		m.response.limitWrites()
	})
	context.AfterFunc(ctx, func() { stop() })
	return ctx, nil
}

// canFlush reports whether http.ResponseController can flush w.
func canFlush(w http.ResponseWriter) bool {
	switch w := w.(type) {
	case http.Flusher, interface{ FlushError() error }:
		return true
	case interface{ Unwrap() http.ResponseWriter }:
		return canFlush(w.Unwrap())
	}
	return false
}

// mountedResponse is the response writer of another server, behind any middleware.
type mountedResponse struct {
	http.ResponseWriter

	mu       sync.Mutex
	finished bool // the handler has returned, so the writer must not be used
}

// Unwrap is for http.ResponseController.
func (w *mountedResponse) Unwrap() http.ResponseWriter { return w.ResponseWriter }

// FlushError is for http.ResponseController. The gateway flushes after each message, and would append its error to
// a list that needs no flush.
func (w *mountedResponse) FlushError() error {
	err := http.NewResponseController(w.ResponseWriter).Flush()
	if errors.Is(err, http.ErrNotSupported) {
		return nil
	}
	return err
}

// limitWrites interrupts a write to a client that has stopped reading.
func (w *mountedResponse) limitWrites() {
	w.mu.Lock()
	defer w.mu.Unlock()
	if !w.finished {
		_ = http.NewResponseController(w.ResponseWriter).SetWriteDeadline(time.Now().Add(lastWriteTimeout)) // best effort
	}
}

func (w *mountedResponse) finish() {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.finished = true
}

// hostServers tracks the other servers that have passed requests on. It is safe for concurrent use.
type hostServers struct {
	mu      sync.Mutex
	running map[*http.Server]context.Context
}

// runningContext returns a context that is canceled when the server of a request starts to shut down.
func (h *hostServers) runningContext(r *http.Request) context.Context {
	host, ok := r.Context().Value(http.ServerContextKey).(*http.Server)
	if !ok {
		return context.Background()
	}

	h.mu.Lock()
	defer h.mu.Unlock()
	if h.running == nil {
		h.running = map[*http.Server]context.Context{}
	}
	if h.running[host] == nil {
		ctx, cancel := context.WithCancel(context.Background())
		host.RegisterOnShutdown(cancel)
		h.running[host] = ctx
	}
	return h.running[host]
}
