package tabletserver

import (
	"context"
	"crypto/tls"
	"encoding/binary"
	"errors"
	"io/fs"
	"net"
	"os"

	"golang.org/x/net/http2"
	"golang.org/x/net/http2/hpack"
	"google.golang.org/protobuf/proto"

	pb "github.com/stavedb/stave/api/stave/v1"
	"github.com/stavedb/stave/certs"
)

// DelayISRChanges diverts all ISR changes of the servers that have the given Config.DelayFile into
// that file. Their other requests are not affected. A diverted request gets no response, and can be
// delivered even after its sender has given up or has been killed.
func DelayISRChanges(file string) error {
	f, err := os.OpenFile(file, os.O_CREATE, 0o644)
	if err != nil {
		return err
	}
	return f.Close()
}

// DelayedISRChanges returns the requests that have been diverted into a file. They have no client
// registration, so the cluster cannot reject them merely because their senders canceled them.
func DelayedISRChanges(file string) (requests []*pb.AdjustISRRequest, err error) {
	data, err := os.ReadFile(file)
	if errors.Is(err, fs.ErrNotExist) {
		return nil, nil
	}
	if err != nil {
		return nil, err
	}

	for len(data) >= messagePrefix {
		end := messagePrefix + int(binary.BigEndian.Uint32(data[1:]))
		if end > len(data) {
			break // a server is still writing the request
		}
		r := &pb.AdjustISRRequest{}
		if err := proto.Unmarshal(data[messagePrefix:end], r); err != nil {
			return nil, err
		}
		r.Client = nil
		requests = append(requests, r)
		data = data[end:]
	}
	return requests, nil
}

// divertingDialer returns a dialer for a client that has no TLS options. The dialer adds TLS
// itself, because it must see the plaintext.
func divertingDialer(cfg Config, dial dialFunc) (dialFunc, error) {
	var cert *certs.Credentials
	if cfg.CertsDir != "" {
		var err error
		cert, err = certs.Open(certs.InDir(cfg.CertsDir))
		if err != nil {
			return nil, err
		}
	}

	return func(ctx context.Context, addr string) (net.Conn, error) {
		conn, err := dial(ctx, addr)
		if err != nil {
			return nil, err
		}
		if cert != nil {
			config := cert.Client()
			config.ServerName, _, _ = net.SplitHostPort(addr) // the dial succeeded
			config.NextProtos = []string{http2.NextProtoTLS}
			secure := tls.Client(conn, config)
			if err := secure.HandshakeContext(ctx); err != nil {
				return nil, errors.Join(err, conn.Close())
			}
			conn = secure
		}

		return &divertingConn{
			Conn: conn, file: cfg.DelayFile, headers: hpack.NewDecoder(4096, nil), parsed: len(http2.ClientPreface),
			changes: map[uint32]bool{},
		}, nil
	}, nil
}

// The sizes of an HTTP/2 frame header (RFC 9113, section 4.1), and of the compression flag and the
// length that precede a gRPC message.
const (
	frameHeader   = 9
	messagePrefix = 5
)

// divertingConn is the client side of a gRPC connection. It inspects the outgoing frames, because
// package client has no interceptors. It assumes that the headers and the message of a request each
// fit in one frame without padding.
type divertingConn struct {
	net.Conn
	file    string
	headers *hpack.Decoder
	changes map[uint32]bool // the AdjustISR streams whose message has not been written
	pending []byte          // the bytes that have not been sent
	parsed  int             // the offset in pending of the first incomplete frame
}

func (c *divertingConn) Write(p []byte) (int, error) {
	c.pending = append(c.pending, p...)
	for len(c.pending) >= c.parsed+frameHeader {
		payloadSize := binary.BigEndian.Uint32(c.pending[c.parsed:]) >> 8 // the first 24 bits
		end := c.parsed + frameHeader + int(payloadSize)
		if end > len(c.pending) {
			break
		}
		if err := c.inspect(c.pending[c.parsed:end]); err != nil {
			return 0, err
		}
		c.parsed = end
	}

	n := min(c.parsed, len(c.pending))
	_, err := c.Conn.Write(c.pending[:n])
	c.pending = c.pending[n:]
	c.parsed -= n
	return len(p), err
}

func (c *divertingConn) inspect(frame []byte) error {
	kind := http2.FrameType(frame[3])
	stream := binary.BigEndian.Uint32(frame[5:])
	payload := frame[frameHeader:]
	if kind == http2.FrameHeaders {
		fields, err := c.headers.DecodeFull(payload)
		for _, f := range fields {
			if f.Value == pb.Placement_AdjustISR_FullMethodName {
				c.changes[stream] = true
			}
		}
		return err
	}
	if kind != http2.FrameData || !c.changes[stream] {
		return nil
	}

	delete(c.changes, stream)
	f, err := os.OpenFile(c.file, os.O_WRONLY|os.O_APPEND, 0)
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	if err != nil {
		return err
	}

	_, err = f.Write(payload)
	// Omitting the frame would break flow control. Instead, the node waits for one more byte.
	frame[4] &^= byte(http2.FlagDataEndStream)
	binary.BigEndian.PutUint32(payload[1:], uint32(len(payload)-messagePrefix+1))
	return errors.Join(err, f.Close())
}
