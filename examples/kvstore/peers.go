package main

import (
	"bytes"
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

const connectTimeout = 5 * time.Second

// peerClient calls the other processes, with the certificate of this one's node. It is safe for concurrent use.
type peerClient struct {
	transport *http.Transport
}

func newPeerClient(
	credentials *certs.Credentials, dial func(ctx context.Context, addr string) (net.Conn, error),
) *peerClient {
	connect := func(ctx context.Context, addr string) (net.Conn, error) {
		ctx, cancel := context.WithTimeout(ctx, connectTimeout)
		defer cancel()

		conn, err := dial(ctx, addr)
		if err != nil {
			return nil, err
		}

		// The node reloads the certificate when it is renewed, so each connection needs a new configuration.
		settings := credentials.Client()
		settings.ServerName, _, _ = net.SplitHostPort(addr) // addr is valid, because dialing it succeeded
		secured := tls.Client(conn, settings)
		if err := secured.HandshakeContext(ctx); err != nil {
			return nil, errors.Join(err, conn.Close())
		}
		return secured, nil
	}

	return &peerClient{transport: &http.Transport{
		DialTLSContext: func(ctx context.Context, _, addr string) (net.Conn, error) {
			conn, err := connect(ctx, addr)
			if err != nil {
				// Nothing was sent, so the router may retry even a write.
				return nil, fmt.Errorf("%w: connect to %s: %s", catalog.ErrLeaderNotAvailable, addr, err.Error())
			}
			return conn, nil
		},
		MaxIdleConnsPerHost: 64,
		IdleConnTimeout:     time.Minute,
	}}
}

func (c *peerClient) close() { c.transport.CloseIdleConnections() }

// call sends one request to a peerHandler, and returns its response or its error.
func (c *peerClient) call(ctx context.Context, addr, path string, body []byte) ([]byte, error) {
	request, err := http.NewRequestWithContext(ctx, http.MethodPost, "https://"+addr+path, bytes.NewReader(body))
	if err != nil {
		return nil, err
	}

	response, err := c.transport.RoundTrip(request)
	if err != nil {
		return nil, err
	}
	defer response.Body.Close()

	body, err = io.ReadAll(response.Body)
	if err != nil {
		return nil, err
	}
	if response.StatusCode != http.StatusOK {
		return nil, routing.ParseError(string(body))
	}
	return body, nil
}

func (c *peerClient) callJSON(ctx context.Context, addr, path string, request, response any) error {
	body, err := json.Marshal(request)
	if err != nil {
		return err
	}
	body, err = c.call(ctx, addr, path, body)
	if err != nil {
		return err
	}
	return json.Unmarshal(body, response)
}
