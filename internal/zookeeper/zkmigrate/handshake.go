package zkmigrate

import (
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"net"
	"time"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/catalog/znode"
	"github.com/stavedb/stave/internal/zookeeper/jute"
)

const (
	opAuth, opSASL, opWhoAmI = 100, 102, 107
	xidAuth, xidPing         = -4, -2
	codeUnimplemented        = -6
	// maxHandshakeBytes limits a frame, because other protocols appear to send a huge length.
	maxHandshakeBytes = 64 << 10
	// These are the sizes of a connect response and of the header of other responses.
	connectBytes, headerBytes = 36, 16
)

var (
	errProtocol = errors.New("the response is not in the ZooKeeper protocol")
	errNoWhoAmI = errors.New("the server does not implement whoAmI")
)

// authConn authenticates a connection for the client library, which has no SASL. It holds back the
// connect response until it has finished, so the library cannot send a request in between.
type authConn struct {
	net.Conn
	dialer   *dialer
	deadline time.Time
	held     *bytes.Reader // the connect response, or nil before the first Read
}

func (c *authConn) Read(p []byte) (int, error) {
	if c.held == nil {
		response, err := c.handshake()
		if err != nil {
			c.dialer.record(err)
			return 0, err
		}
		c.held = bytes.NewReader(jute.AppendBuffer(nil, response))
	}
	if c.held.Len() > 0 {
		return c.held.Read(p)
	}
	return c.Conn.Read(p)
}

// handshake reads and returns the connect response, and authenticates the connection.
func (c *authConn) handshake() ([]byte, error) {
	if err := c.SetDeadline(c.deadline); err != nil {
		return nil, err
	}

	response, err := c.readFrame(connectBytes)
	if err != nil {
		return nil, fmt.Errorf("open a session: %w", err)
	}
	if session := binary.BigEndian.Uint64(response[8:]); session != 0 { // otherwise, it has expired
		if err := c.authenticate(); err != nil {
			return nil, err
		}
	}
	return response, c.SetDeadline(time.Time{})
}

// authenticate presents the credentials, and checks that the server accepts requests with them.
func (c *authConn) authenticate() error {
	if login := c.dialer.SASL; login != nil {
		if err := c.exchangeSASL(); err != nil {
			return fmt.Errorf("authenticate as SASL user %q: %w", login.User, err)
		}
	}

	for _, credential := range c.dialer.Digests {
		const authType = 0
		request := jute.Record{}.Int32(authType).String(znode.SchemeDigest).String(credential)
		if _, err := c.call(xidAuth, opAuth, request); err != nil {
			return fmt.Errorf("authenticate with digest credentials: %w", err)
		}
	}

	if c.dialer.noWhoAmI {
		return nil
	}

	// A server that requires authentication only reports that in response to a request.
	_, err := c.call(1, opWhoAmI, nil)
	// A server closes the connection after an unknown request, so only the next attempt can succeed.
	c.dialer.noWhoAmI = errors.Is(err, errNoWhoAmI)
	return err
}

func (c *authConn) exchangeSASL() error {
	send := func(token []byte) ([]byte, error) {
		body, err := c.call(1, opSASL, jute.AppendBuffer(nil, token))
		token, _ = jute.NewDecoder(body).ReadBuffer() // a null or truncated token is empty
		return token, err
	}
	challenge, err := send(nil)
	if err != nil {
		return err
	}

	response, verify, err := c.dialer.SASL.Respond(challenge)
	if err != nil {
		return rejectf(catalog.ErrAuthorization, "%s; check that it has a JAAS file with users", err)
	}

	final, err := send(response)
	if err != nil {
		return err
	}
	if err := verify(final); err != nil {
		return rejectf(catalog.ErrAuthorization, "%s", err)
	}
	return nil
}

// call sends a request, and returns the body of its response.
func (c *authConn) call(xid, op int32, body []byte) ([]byte, error) {
	header := jute.Record{}.Int32(xid, op)
	if _, err := c.Write(jute.AppendBuffer(nil, append(header, body...))); err != nil {
		return nil, err
	}

	for {
		frame, err := c.readFrame(headerBytes)
		if err != nil {
			return nil, err
		}

		d := jute.NewDecoder(frame)
		got := d.ReadInt32()
		d.ReadInt64() // the zxid
		code := d.ReadInt32()
		switch {
		case got == xidPing: // Stave sends these while a request is delayed
			continue
		case got != xid:
			return nil, errProtocol
		case code == 0:
			return frame[headerBytes:], nil
		case op == opWhoAmI && code == codeUnimplemented:
			return nil, errNoWhoAmI
		case op == opWhoAmI && code == int32(znode.AuthRequired):
			return nil, rejectf(catalog.ErrAuthorization,
				"the server requires authentication; use --zookeeper-jaas-file or --zookeeper-tls-cert")
		case code == int32(znode.AuthFailed), code == int32(znode.AuthRequired):
			return nil, rejectf(catalog.ErrAuthorization, "the server rejected the user name or password")
		default:
			return nil, fmt.Errorf("request %d failed with code %d", op, code)
		}
	}
}

func (c *authConn) readFrame(minBytes uint32) ([]byte, error) {
	var size uint32
	if err := binary.Read(c.Conn, binary.BigEndian, &size); errors.Is(err, io.EOF) {
		return nil, errors.New("the server closed the connection")
	} else if err != nil {
		return nil, err
	}
	if size < minBytes || size > maxHandshakeBytes {
		return nil, errProtocol
	}
	frame := make([]byte, size)
	_, err := io.ReadFull(c.Conn, frame)
	return frame, err
}
