package cli

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"strings"
	"time"

	"google.golang.org/grpc"

	"github.com/stavedb/stave/api"
	pb "github.com/stavedb/stave/api/stave/v1"
	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/certs"
	"github.com/stavedb/stave/client"
)

// connection bundles a client with the gRPC stubs for all services. The client retries calls and
// ensures that each write is executed exactly once.
type connection struct {
	*client.Client
	catalog   pb.CatalogClient
	placement pb.PlacementClient
	storage   pb.StorageClient
	kv        pb.KVClient
	cluster   pb.ClusterClient
	access    pb.AccessClient
}

// connect creates a client for the configured endpoints. Batching is disabled unless opts enable
// it.
func (a *app) connect(opts ...client.Option) (*connection, error) {
	endpoints, from := a.addresses()
	opts = append([]client.Option{client.WithBatching(false), client.WithRecordTTL(a.recordTTL())}, opts...)
	opts = append(opts, client.WithClusterMismatchHandler(func(err error) { a.warn("warning: %s", err) }))
	if a.timeout > 0 { // the client timeout also limits how long a stream may take to start
		clamped := min(max(a.timeout, time.Millisecond), 24*time.Hour)
		opts = append(opts, client.WithTimeout(clamped))
	}
	if !a.timeoutGiven {
		opts = append(opts, client.WithConnectTimeout(connectTimeout))
	}
	if a.dial != nil {
		opts = append(opts, client.WithDialer(a.dial))
	}

	token, err := a.token()
	if err != nil {
		return nil, err
	}

	files, given, err := a.certificate(token != "")
	if err != nil {
		return nil, err
	}

	switch {
	case a.tokenFile != "":
		opts = append(opts, client.WithTokenFile(a.tokenFile))
	case token != "":
		opts = append(opts, client.WithToken(token))
	}

	if given {
		if _, err := certs.Open(files); err != nil {
			return nil, usagef("%s", err)
		}
		opts = append(opts, client.WithCertFiles(files))
	}

	c, err := client.New(endpoints, opts...)
	if err != nil {
		return nil, usagef("%s: %s", from, cmp.Or(errors.Unwrap(err), err))
	}

	return &connection{
		Client: c, catalog: pb.NewCatalogClient(c), placement: pb.NewPlacementClient(c), storage: pb.NewStorageClient(c),
		kv: pb.NewKVClient(c), cluster: pb.NewClusterClient(c), access: pb.NewAccessClient(c),
	}, nil
}

// only returns a copy of the app whose connections use the node at addr and never fail
// over.
func (a *app) only(addr string) *app {
	dial := a.dial
	if dial == nil {
		dial = func(ctx context.Context, addr string) (net.Conn, error) {
			return (&net.Dialer{}).DialContext(ctx, "tcp", addr)
		}
	}

	alone := *a
	alone.endpoints = []string{addr}
	alone.dial = func(ctx context.Context, to string) (net.Conn, error) {
		if to != addr {
			return nil, fmt.Errorf("%s is not the requested node", to)
		}
		return dial(ctx, to)
	}
	return &alone
}

// recordTTL returns how long the cluster keeps the client record that deduplicates this
// invocation's writes: twice the timeout, but at least a minute. The TTL is short because most
// invocations write only once, and there may be thousands of invocations per hour.
func (a *app) recordTTL() time.Duration {
	const maximum = time.Duration(catalog.ClientTTL) * time.Millisecond
	if a.timeout <= 0 {
		return maximum
	}
	return min(max(time.Minute, 2*a.timeout), maximum)
}

// addresses returns the endpoints and the name of the setting that supplied them.
func (a *app) addresses() (endpoints []string, from string) {
	endpoints = a.endpoints
	from = "--endpoints"
	if len(endpoints) == 0 {
		endpoints = []string{defaultEndpoint}
		if v, ok := a.env("STAVE_ENDPOINTS"); ok && v != "" {
			endpoints = strings.Split(v, ",")
			from = "STAVE_ENDPOINTS"
		}
	}

	for i, e := range endpoints {
		endpoints[i] = strings.TrimSpace(e)
	}
	return endpoints, from
}

// token returns the token from --token-file. If that flag is not set, it returns the value of
// STAVE_TOKEN, which may be empty.
func (a *app) token() (string, error) {
	text, inEnv := a.env("STAVE_TOKEN")
	from := "STAVE_TOKEN"
	if a.tokenFile != "" {
		data, err := os.ReadFile(a.tokenFile)
		if err != nil {
			return "", usagef("--token-file: %s", err)
		}
		text = string(data)
		from = "--token-file " + a.tokenFile
	} else if !inEnv || text == "" {
		return "", nil
	}

	text = strings.TrimSpace(text)
	if _, _, err := api.ParseToken(text); err != nil {
		return "", usagef("%s: %s", from, err)
	}
	return text, nil
}

// certificate returns the TLS files specified by the flags or their environment variables. If the
// client authenticates with a token, only the CA is required.
func (a *app) certificate(token bool) (files certs.Files, given bool, err error) {
	f := a.certs
	for name, v := range map[string]*string{
		"certs-dir": &f.dir, "tls-ca": &f.files.CA, "tls-cert": &f.files.Cert, "tls-key": &f.files.Key,
	} {
		if *v == "" {
			*v, _ = a.env(envVar(name))
		}
	}

	if !token {
		return f.locate()
	}
	if f.files.CA == "" && f.dir == "" {
		return files, false, usagef(
			"a token is only sent over TLS: specify the cluster's ca.crt with --certs-dir or --tls-ca",
		)
	}
	return certs.Files{CA: cmp.Or(f.files.CA, certs.InDir(f.dir).CA)}, true, nil
}

// call runs f with a connection and a context that expires after --timeout.
func (a *app) call(ctx context.Context, f func(context.Context, *connection) error) error {
	ctx, cancel := a.withTimeout(ctx)
	defer cancel()
	return a.stream(ctx, f)
}

// withTimeout returns a context that expires after --timeout.
func (a *app) withTimeout(ctx context.Context) (context.Context, context.CancelFunc) {
	if a.timeout <= 0 {
		return context.WithCancel(ctx)
	}
	return context.WithTimeout(ctx, a.timeout)
}

// stream runs f with a connection and no time limit.
func (a *app) stream(ctx context.Context, f func(context.Context, *connection) error) error {
	return a.streamFollowing(ctx, false, f)
}

// followUsage is the help text of --follow-restore.
const followUsage = "continue after a restore, even into a new cluster at the same endpoints"

// streamFollowing is like stream. If follow is true, the connection keeps working after a snapshot
// restore, even if the cluster ID has changed.
func (a *app) streamFollowing(ctx context.Context, follow bool, f func(context.Context, *connection) error) error {
	var opts []client.Option
	if follow {
		opts = append(opts, client.WithFollowRestore())
	}
	s, err := a.connect(opts...)
	if err != nil {
		return err
	}
	err = f(ctx, s)
	return errors.Join(err, s.Close())
}

// receive calls f with every message of a stream.
func receive[T any](stream grpc.ServerStreamingClient[T], f func(*T) error) error {
	for {
		m, err := stream.Recv()
		if errors.Is(err, io.EOF) {
			return nil
		}
		if err != nil {
			return err
		}
		if err := f(m); err != nil {
			return err
		}
	}
}
