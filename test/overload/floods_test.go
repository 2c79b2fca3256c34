package overload

import (
	"bytes"
	"context"
	"crypto/tls"
	"encoding/binary"
	"io"
	"net"
	"testing"
	"time"

	"golang.org/x/net/http2/hpack"

	"github.com/stavedb/stave/catalog"
)

// TestFloods runs the attacks that use as much CPU time as a node gives them.
func TestFloods(t *testing.T) {
	skipUnlessRequested(t)
	for _, names := range []string{
		"hellos,http-hellos,raft-hellos", "frames", "resets", "anonymous-frames,anonymous-resets",
	} {
		t.Run(names, func(t *testing.T) { overload(t, names, *scale, min(*duration, 20*time.Second)) })
	}
}

func floods() []attack {
	var none catalog.Permission
	reader := everywhere(catalog.Reader)
	updates := floodFrames(func(uint32) []byte { return []byte(windowUpdate) })
	const s, m = time.Second, time.Minute
	return []attack{
		{"hellos", none, 10_000, 500, 10 * s, repeatHello(func(n *node) string { return n.api })},
		{"http-hellos", none, 10_000, 500, 10 * s, repeatHello(func(n *node) string { return n.http })},
		{"raft-hellos", none, 10_000, 500, 10 * s, repeatHello(func(n *node) string { return n.raft })},
		{"frames", reader, 50, 200, m, updates},
		{"resets", reader, 50, 200, m, floodFrames(resetCall())},
		{"anonymous-frames", none, 50, 200, m, updates},
		{"anonymous-resets", none, 50, 200, m, floodFrames(resetCall())},
	}
}

// repeatHello sends the same TLS ClientHello on each new connection, and closes the connection when
// the node responds. The node computes a key exchange and a signature, but the attacker computes nothing.
func repeatHello(addr func(*node) string) attempt {
	near, far := net.Pipe()
	defer far.Close()

	go tls.Client(near, &tls.Config{ServerName: "localhost"}).Handshake()
	hello := make([]byte, 16<<10)
	n, _ := far.Read(hello)
	return func(ctx context.Context, a *attacker, _ int) error {
		conn, err := a.host.dialer().DialContext(ctx, "tcp", addr(a.target))
		if err != nil {
			return err
		}
		context.AfterFunc(ctx, func() { conn.Close() })
		conn.Write(hello[:n]) // Read reports the error
		_, err = conn.Read(make([]byte, 1))
		return err
	}
}

// floodFrames sends small HTTP/2 frames as fast as the node reads them, and discards the responses.
func floodFrames(next func(stream uint32) []byte) attempt {
	return func(ctx context.Context, a *attacker, _ int) error {
		cfg := a.tls.Clone()
		cfg.NextProtos = []string{"h2"}
		conn, err := (&tls.Dialer{NetDialer: a.host.dialer(), Config: cfg}).DialContext(ctx, "tcp", a.target.api)
		if err != nil {
			return err
		}

		context.AfterFunc(ctx, func() { conn.Close() })
		go io.Copy(io.Discard, conn)
		b := []byte(preface)
		for stream := uint32(1); err == nil; stream += 2 {
			b = append(b, next(stream)...)
			if len(b) > 15<<10 {
				_, err = conn.Write(b)
				b = b[:0]
			}
		}
		return err
	}
}

// resetCall returns the frames that start a health check and cancel it, as in CVE-2023-44487.
func resetCall() func(stream uint32) []byte {
	var block bytes.Buffer
	for _, h := range [][2]string{
		{":method", "POST"},
		{":path", "/grpc.health.v1.Health/Check"},
		{":authority", "a"},
		{"content-type", "application/grpc"},
	} {
		hpack.NewEncoder(&block).WriteField(hpack.HeaderField{Name: h[0], Value: h[1], Sensitive: true})
	}

	return func(stream uint32) []byte {
		const headers, endHeaders, reset, cancel = 1, 4, 3, 8
		b := binary.BigEndian.AppendUint32(append(make([]byte, 2, 128), byte(block.Len()), headers, endHeaders), stream)
		b = binary.BigEndian.AppendUint32(append(append(b, block.Bytes()...), 0, 0, 4, reset, 0), stream)
		return append(b, 0, 0, 0, cancel)
	}
}
