package server

import (
	"context"
	"crypto/tls"
	"net"
	"net/http"
	"strings"

	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/peer"
	"google.golang.org/grpc/test/bufconn"

	"github.com/stavedb/stave/api"
	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/certs"
	"github.com/stavedb/stave/internal/admission"
)

// caller identifies the sender of a call by its certificate or token. Whether a token is valid depends on the
// state.
type caller struct {
	// name is the name of the principal: the common name of a verified certificate, or the name in the token. It
	// is empty without either.
	name string
	// nodes are the node IDs in the certificate.
	nodes []string
	// token is the hash of the token's secret; nil if the call has no token, and empty if the token is
	// malformed.
	token []byte
	// remote is the address that the call came from.
	remote string
}

// account returns the name under which the caller's usage is counted. Without TLS, each remote host is
// a principal.
func (c *caller) account() string {
	if c.name != "" {
		return c.name
	}
	return hostOf(c.remote)
}

// callerOf returns the caller of a gRPC call, and its connection.
func (s *Server) callerOf(ctx context.Context, headers metadata.MD) (caller, *meteredConn) {
	p, _ := peer.FromContext(ctx)
	info := p.AuthInfo.(connInfo) // portCredentials has accepted every connection
	header := func(name string) string {
		if v := headers[name]; len(v) == 1 {
			return v[0]
		}
		return ""
	}
	switch {
	case info.gateway:
		c := newCaller(nil, header(tokenHeader), header(remoteHeader))
		if c.token == nil {
			c.name, c.nodes = header(callerHeader), strings.Fields(header(nodeHeader))
		}
		return c, info.conn
	case info.local:
		c := caller{nodes: []string{s.id}, remote: "in-process"}
		if s.node.TLS() != nil { // the same name as on other nodes, where it uses the certificate
			c.name = s.node.TLS().Name()
		}
		return c, info.conn
	case info.tls != nil:
		return newCaller(info.tls, header(tokenHeader), info.remote), info.conn
	}
	return caller{remote: info.remote}, info.conn
}

// newCaller returns the caller of a call. A token takes precedence over the certificate.
func newCaller(t *tls.ConnectionState, authorization, remote string) caller {
	c := caller{remote: remote}
	switch {
	case authorization != "":
		c.token = []byte{}
		if scheme, text, ok := strings.Cut(authorization, " "); ok && strings.EqualFold(scheme, "Bearer") {
			if name, hash, err := api.ParseToken(text); err == nil {
				c.name, c.token = name, hash
			}
		}
	case t != nil:
		c.name, c.nodes = certs.Caller(*t), certs.CallerNodes(*t)
	}
	return c
}

// tokenHeader is the header with the token. With the other headers, the gateway names the caller to the gRPC
// side. They are valid only on the in-memory connection, where the gateway sets them in every call.
const (
	tokenHeader  = "authorization"
	callerHeader = "stave-caller-bin"
	nodeHeader   = "stave-node-bin"
	remoteHeader = "stave-remote-bin"
)

// connInfo describes a gRPC connection.
type connInfo struct {
	credentials.CommonAuthInfo
	conn    *meteredConn
	remote  string
	tls     *tls.ConnectionState // nil without TLS
	gateway bool                 // the in-memory connection of HTTP
	local   bool                 // an in-memory connection of the host program
}

// AuthType implements credentials.AuthInfo.
func (connInfo) AuthType() string { return "stave" }

// memoryListener is an in-memory listener, of the gateway or of the host program. portCredentials
// recognizes its connections.
type memoryListener struct {
	*bufconn.Listener
	gateway bool
}

type memoryConn struct {
	net.Conn
	gateway bool
}

// Accept implements net.Listener.
func (l memoryListener) Accept() (net.Conn, error) {
	c, err := l.Listener.Accept()
	if err != nil {
		return nil, err
	}
	return memoryConn{c, l.gateway}, nil
}

// portCredentials accept in-memory connections without TLS, and others with TLS if there are certificates.
type portCredentials struct {
	credentials.TransportCredentials
	tls    *tls.Config // nil: no certificates
	server *Server
}

func (s *Server) portCredentials() credentials.TransportCredentials {
	c := s.node.TLS()
	if c == nil {
		return portCredentials{insecure.NewCredentials(), nil, s}
	}
	conf := c.Server(tls.VerifyClientCertIfGiven, "h2") // a caller without a certificate may have a token
	return portCredentials{credentials.NewTLS(conf), conf, s}
}

// ServerHandshake implements credentials.TransportCredentials. A peer that connects without TLS gets an error
// before the connection is closed, which grpc's own handshake cannot send.
func (p portCredentials) ServerHandshake(raw net.Conn) (net.Conn, credentials.AuthInfo, error) {
	info := connInfo{remote: raw.RemoteAddr().String()}
	memory, inMemory := raw.(memoryConn)
	info.gateway, info.local = memory.gateway, inMemory && !memory.gateway
	socket, _ := raw.(*admission.Conn)
	if p.tls != nil && !inMemory {
		c := tls.Server(raw, p.tls)
		if err := c.Handshake(); err != nil { // within grpc's ConnectionTimeout
			certs.RejectPlaintext(err)
			_ = raw.Close()
			return nil, nil, err
		}
		raw, info.tls, info.SecurityLevel = c, new(c.ConnectionState()), credentials.PrivacyAndIntegrity
		p.server.admitCertificate(socket, info.tls)
	}
	info.conn = newMeteredConn(raw, socket)
	return info.conn, info, nil
}

// authenticated rejects HTTP requests with neither certificate nor token if there is TLS, and those that do not
// fit into the budget. It adds the call to the request's context.
func (s *Server) authenticated(h http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		c := &call{caller: newCaller(r.TLS, r.Header.Get(tokenHeader), r.RemoteAddr), request: r, method: r.Method + " " + r.URL.Path}
		if err := s.permit(r.Context(), c, nil); err != nil {
			s.audit(c, nil, err)
			w.Header().Set("WWW-Authenticate", "Bearer")
			httpError(r.Context(), nil, nil, w, r, s.status(err))
			return
		}
		if err := s.admit(c, socketOf(r.Context()), nil, streamBytes+int64(len(r.RequestURI))+headerSize(r.Header), admission.Normal); err != nil {
			w.Header().Set("Connection", "close")
			httpError(r.Context(), nil, nil, w, r, s.status(err))
			return
		}
		defer c.memory.Release()
		w.Header().Del("Connection")
		within := bodyWithin
		if r.Body == http.NoBody {
			within = 0
		}
		readWithin(w, within)
		h.ServeHTTP(w, r.WithContext(context.WithValue(r.Context(), callKey{}, c)))
	})
}

// forOperators refuses HTTP requests of callers that are not operators.
func (s *Server) forOperators(h http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		c := callOf(r.Context())
		may := visible(r.Context())
		if may == undetermined {
			failure(w, http.StatusServiceUnavailable, errUndetermined)
			return
		}
		if !may.Allows(catalog.Operator, catalog.AllDatabases) {
			err := need{role: catalog.Operator}.refusal(&c.caller, catalog.AllDatabases)
			s.audit(c, nil, err)
			failure(w, http.StatusForbidden, err)
			return
		}
		c.operators = true
		s.audit(c, nil, nil)
		h.ServeHTTP(w, r)
	})
}
