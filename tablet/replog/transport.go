package replog

import (
	"bytes"
	"cmp"
	"context"
	"crypto/tls"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"time"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/certs"
	"github.com/stavedb/stave/routing"
)

// TransportPath is the prefix of the paths that a [Transport] serves.
const TransportPath = "/peer/"

const (
	fetchCall = "fetch"

	connectTimeout = 5 * time.Second
	idleTimeout    = time.Minute
	// maxIdleConnections is per server. Each call in flight needs a connection.
	maxIdleConnections = 64
)

// TransportConfig configures a Transport. TLS and IsMember are required.
type TransportConfig struct {
	// TLS is the stave.Config.TLS of this process's node. Its certificate must be valid for the tablet server's address.
	TLS *certs.Credentials
	// IsMember is the node's stave.Server.HasMember.
	IsMember func(node string) bool
	// MaxMessageBytes is as in [Config], and limits the requests of all calls.
	MaxMessageBytes int
	// Dial opens a connection. The default uses TCP.
	Dial func(ctx context.Context, addr string) (net.Conn, error)
}

// Transport carries the replication and the application's own calls between tablet servers that embed nodes, over HTTPS.
// It only admits the cluster's members, because a caller can read all rows and influence commits. Its methods are safe
// for concurrent use.
//
// Package machine sets it up. Otherwise, embed it in the [Store], call Replicate, and serve it at [TransportPath] on a
// TLS server that requests client certificates.
type Transport struct {
	cfg     TransportConfig
	client  *http.Transport
	calls   http.ServeMux
	callers *nodeCertificates
}

// NewTransport returns a transport that must be closed.
func NewTransport(cfg TransportConfig) (*Transport, error) {
	if cfg.TLS == nil || cfg.IsMember == nil {
		return nil, errors.New("replog: TransportConfig.TLS and IsMember are required, because a caller can read all rows")
	}

	cfg.MaxMessageBytes = cmp.Or(cfg.MaxMessageBytes, DefaultMaxMessageBytes)
	if cfg.Dial == nil {
		cfg.Dial = func(ctx context.Context, addr string) (net.Conn, error) {
			return new(net.Dialer).DialContext(ctx, "tcp", addr)
		}
	}

	t := &Transport{cfg: cfg, callers: newNodeCertificates(cfg.TLS)}
	t.client = &http.Transport{
		DialTLSContext: t.connect, MaxIdleConnsPerHost: maxIdleConnections, IdleConnTimeout: idleTimeout,
	}
	return t, nil
}

// Close releases the connections, once no call is in flight.
func (t *Transport) Close() {
	t.client.CloseIdleConnections()
	t.callers.clear()
}

// Replicate lets the other servers fetch from s. Call it once.
func (t *Transport) Replicate(s *Server) { t.Handle(fetchCall, s.ServeFetch) }

// Fetch implements the method of [Store].
func (t *Transport) Fetch(ctx context.Context, addr string, request []byte) ([]byte, error) {
	return t.Call(ctx, addr, fetchCall, request)
}

// Call passes a request to the named handler of the server at addr. It returns the response, or the handler's error with
// its code, so client.Router.Do can decide whether to retry. If nothing was sent, the error is
// catalog.ErrLeaderNotAvailable.
func (t *Transport) Call(ctx context.Context, addr, name string, request []byte) ([]byte, error) {
	if len(request) > t.cfg.MaxMessageBytes {
		return nil, t.sizeError(name)
	}
	post, err := http.NewRequestWithContext(ctx, http.MethodPost, "https://"+addr+TransportPath+name,
		bytes.NewReader(request))
	if err != nil {
		return nil, err
	}

	response, err := t.client.RoundTrip(post)
	if err != nil {
		return nil, err
	}
	defer response.Body.Close()

	body, err := io.ReadAll(response.Body)
	switch {
	case err != nil:
		return nil, err
	case response.StatusCode == http.StatusNotFound:
		return nil, fmt.Errorf("%w: %s has no handler %q", catalog.ErrInvalidArgument, addr, name)
	case response.StatusCode != http.StatusOK:
		return nil, routing.ParseError(string(body))
	}
	return body, nil
}

func (t *Transport) sizeError(name string) error {
	return fmt.Errorf("%w: a request for %q is larger than the %d of MaxMessageBytes",
		catalog.ErrInvalidArgument, name, t.cfg.MaxMessageBytes)
}

func (t *Transport) connect(ctx context.Context, _, addr string) (net.Conn, error) {
	ctx, cancel := context.WithTimeout(ctx, connectTimeout)
	defer cancel()

	notSent := func(cause error) error { // so a router may retry even a write
		return fmt.Errorf("%w: connect to %s: %s", catalog.ErrLeaderNotAvailable, addr, cause.Error())
	}
	conn, err := t.cfg.Dial(ctx, addr)
	if err != nil {
		return nil, notSent(err)
	}

	// The node reloads the certificate when it is renewed, so each connection needs a new configuration.
	settings := t.cfg.TLS.Client()
	settings.ServerName, _, _ = net.SplitHostPort(addr) // it is valid, because dialing it succeeded
	secured := tls.Client(conn, settings)
	if err := secured.HandshakeContext(ctx); err != nil {
		return nil, notSent(errors.Join(err, conn.Close()))
	}
	return secured, nil
}

// Handle serves the calls that have a name, which is one element of a path. Like [http.ServeMux.Handle], it panics if
// the name is in use. The handler's error should wrap a catalog.Code.
func (t *Transport) Handle(name string, handle func(ctx context.Context, request []byte) ([]byte, error)) {
	t.calls.HandleFunc("POST "+TransportPath+name, func(w http.ResponseWriter, r *http.Request) {
		request, err := io.ReadAll(http.MaxBytesReader(w, r.Body, int64(t.cfg.MaxMessageBytes)))
		if _, isTooLarge := errors.AsType[*http.MaxBytesError](err); isTooLarge {
			err = t.sizeError(name)
		}
		if err != nil {
			http.Error(w, routing.FormatError(err), http.StatusBadRequest)
			return
		}

		response, err := handle(r.Context(), request)
		if err != nil {
			http.Error(w, routing.FormatError(err), http.StatusConflict)
			return
		}
		_, _ = w.Write(response) // an error means that the caller is gone
	})
}

// ServeHTTP serves the paths below [TransportPath]. It verifies the caller's certificate itself, whichever CAs the
// server trusts.
func (t *Transport) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	if !t.callers.includes(r.TLS, t.cfg.IsMember) {
		// The caller retries, because this node may not have learned of a new member yet.
		denial := &catalog.Error{
			Code: catalog.ErrLeaderNotAvailable, Message: "the caller's certificate is not that of a member",
		}
		http.Error(w, routing.FormatError(denial), http.StatusForbidden)
		return
	}
	t.calls.ServeHTTP(w, r)
}

// JSONCall is the name of a call whose request and response are encoded as JSON. Declare one for both sides:
//
//	const lookUp replog.JSONCall[Query, Result] = "look-up"
type JSONCall[Request, Response any] string

// Do is like [Transport.Call].
func (c JSONCall[Request, Response]) Do(
	ctx context.Context, t *Transport, addr string, request Request,
) (response Response, err error) {
	body, err := json.Marshal(request)
	if err != nil {
		return response, err
	}
	body, err = t.Call(ctx, addr, string(c), body)
	if err != nil {
		return response, err
	}

	err = json.Unmarshal(body, &response)
	return response, err
}

// Handle is like [Transport.Handle].
func (c JSONCall[Request, Response]) Handle(t *Transport, handle func(context.Context, Request) (Response, error)) {
	t.Handle(string(c), func(ctx context.Context, body []byte) ([]byte, error) {
		var request Request
		if err := json.Unmarshal(body, &request); err != nil {
			return nil, fmt.Errorf("%w: %w", catalog.ErrInvalidArgument, err)
		}
		response, err := handle(ctx, request)
		if err != nil {
			return nil, err
		}
		return json.Marshal(response)
	})
}
