package rpc

import (
	"context"
	"crypto/tls"
	"io"
	"net"
	"strings"

	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/peer"
	"google.golang.org/grpc/test/bufconn"

	"github.com/stavedb/stave/certs"
	"github.com/stavedb/stave/internal/base/admission"
	"github.com/stavedb/stave/internal/base/bearer"
	"github.com/stavedb/stave/internal/base/tlscreds"
	"github.com/stavedb/stave/internal/server"
)

// callerOf returns the caller and the connection of a gRPC call.
func (s *Server) callerOf(ctx context.Context, headers metadata.MD) (server.Caller, *meteredConn) {
	p, _ := peer.FromContext(ctx)
	info := p.AuthInfo.(connInfo) // every connection goes through portCredentials
	header := func(name string) string {
		if v := headers[name]; len(v) == 1 {
			return v[0]
		}
		return ""
	}

	switch {
	case info.gateway:
		c := newCaller(nil, header(tokenHeader), header(remoteHeader))
		c.HTTP = c.Remote != ""
		if c.Token == nil {
			c.Name = header(callerHeader)
			c.Nodes = strings.Fields(header(nodeHeader))
		}
		return c, info.conn
	case info.local:
		return s.handlers.LocalCaller(), info.conn
	case info.tls != nil:
		return newCaller(info.tls, header(tokenHeader), info.remote), info.conn
	}
	return server.Caller{Remote: info.remote}, info.conn
}

// newCaller returns the caller of a call. A token takes precedence over the certificate.
func newCaller(t *tls.ConnectionState, authorization, remote string) server.Caller {
	c := server.Caller{Remote: remote}
	switch {
	case authorization != "":
		c.Token = []byte{} // not nil, so that a malformed token fails authentication
		if scheme, text, ok := strings.Cut(authorization, " "); ok && strings.EqualFold(scheme, "Bearer") {
			if name, hash, err := bearer.ParseToken(text); err == nil {
				c.Name = name
				c.Token = hash
			}
		}
	case t != nil:
		c.Name = certs.Caller(*t)
		c.Nodes = certs.CallerNodes(*t)
	}
	return c
}

// IdentifyForeign returns the caller of a request to another server. That server may trust other CAs, so the certificate is
// verified again. The connection state may be nil.
func (s *Server) IdentifyForeign(t *tls.ConnectionState, authorization, remote string) server.Caller {
	own := s.node.TLS()
	if own == nil || t == nil {
		return newCaller(nil, authorization, remote)
	}
	return newCaller(new(own.Verify(*t)), authorization, remote)
}

// tokenHeader carries the bearer token. The HTTP gateway uses the other headers to pass the
// caller's identity to the gRPC server. Those headers are trusted only on the gateway's in-memory
// connection, because the gateway overwrites them in every call.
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
	tls     *tls.ConnectionState // nil if TLS is off
	gateway bool                 // true for the HTTP gateway's in-memory connection
	local   bool                 // true for an in-memory connection from the embedding application
}

// AuthType implements credentials.AuthInfo.
func (connInfo) AuthType() string { return "stave" }

// memoryListener is an in-memory listener for the gateway or the embedding application. It marks
// its connections so that portCredentials can recognize them.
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
	return memoryConn{Conn: c, gateway: l.gateway}, nil
}

// portCredentials uses TLS for network connections if the node has certificates. In-memory
// connections never use TLS.
type portCredentials struct {
	credentials.TransportCredentials
	tls    *tls.Config // nil if TLS is off
	server *Server
}

func (s *Server) portCredentials() credentials.TransportCredentials {
	c := s.node.TLS()
	if c == nil {
		return portCredentials{TransportCredentials: insecure.NewCredentials(), server: s}
	}
	conf := c.Server(tls.VerifyClientCertIfGiven, "h2") // a caller that has no certificate may still have a token
	return portCredentials{TransportCredentials: credentials.NewTLS(conf), tls: conf, server: s}
}

// ServerHandshake implements credentials.TransportCredentials. Unlike gRPC's own handshake, it
// sends an error to a plaintext client before closing the connection.
func (p portCredentials) ServerHandshake(raw net.Conn) (net.Conn, credentials.AuthInfo, error) {
	info := connInfo{remote: raw.RemoteAddr().String()}
	memory, inMemory := raw.(memoryConn)
	info.gateway = memory.gateway
	info.local = inMemory && !memory.gateway
	socket := admission.ConnOf(raw)
	if socket != nil && socket.IsAbandoned() {
		_ = raw.Close()
		return nil, nil, io.EOF
	}

	if p.tls != nil && !inMemory {
		c := tls.Server(raw, p.tls)
		err := c.Handshake() // gRPC's ConnectionTimeout limits the handshake
		admission.EndHandshake(raw)
		if err != nil {
			tlscreds.RejectPlaintext(err)
			_ = raw.Close()
			return nil, nil, err
		}
		raw = c
		info.tls = new(c.ConnectionState())
		info.SecurityLevel = credentials.PrivacyAndIntegrity
		p.server.AdmitCertificate(socket, info.tls)
	}

	info.conn = newMeteredConn(raw, socket, &p.server.inputs)
	if !inMemory {
		info.conn.waiting = &p.server.waiting
		info.conn.turnstile = p.server.turnstile
	}
	return info.conn, info, nil
}
