package command

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"strings"
	"time"

	"google.golang.org/grpc"

	"github.com/stavedb/stave/admin"
	pb "github.com/stavedb/stave/api/stave/v1"
	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/certs"
	"github.com/stavedb/stave/client"
	"github.com/stavedb/stave/internal/base/bearer"
	"github.com/stavedb/stave/internal/base/textfile"
	"github.com/stavedb/stave/internal/flagvalue"
	"github.com/stavedb/stave/internal/protocol/wire"
)

// Connection bundles a client with the gRPC stubs for all services. The client retries calls and
// ensures that each write is executed exactly once.
type Connection struct {
	*client.Client
	Catalog   pb.CatalogClient
	Placement pb.PlacementClient
	Storage   pb.StorageClient
	KV        pb.KVClient
	Cluster   pb.ClusterClient
	Access    pb.AccessClient
	// Secured reports whether the connection uses TLS, in which case the cluster has access control.
	Secured bool
}

// Connect creates a client for the configured endpoints. Batching is disabled unless opts enable
// it.
func (inv *Invocation) Connect(opts ...client.Option) (*Connection, error) {
	endpoints, from := inv.ResolveEndpoints()
	opts = append([]client.Option{client.WithBatching(false), client.WithRecordTTL(inv.recordTTL())}, opts...)
	opts = append(opts, client.WithClusterMismatchHandler(func(err error) { inv.Warn("warning: %s", err) }))
	if inv.Timeout > 0 { // the client timeout also limits how long a stream may take to start
		clamped := min(max(inv.Timeout, time.Millisecond), 24*time.Hour)
		opts = append(opts, client.WithTimeout(clamped))
	}
	if !inv.timeoutGiven {
		opts = append(opts, client.WithConnectTimeout(inv.BuiltinTimeout(ConnectTimeout)))
	}
	if inv.Dial != nil {
		opts = append(opts, client.WithDialer(inv.Dial))
	}

	token, err := inv.readToken()
	if err != nil {
		return nil, err
	}

	files, given, err := inv.locateCertFiles(token != "")
	if err != nil {
		return nil, err
	}

	switch {
	case inv.tokenFile != "":
		opts = append(opts, client.WithTokenFile(inv.tokenFile))
	case token != "":
		opts = append(opts, client.WithToken(token))
	}

	if given {
		if _, err := certs.Open(files); err != nil {
			return nil, Usagef("%s", err)
		}
		opts = append(opts, client.WithCertFiles(files))
	}

	c, err := client.New(endpoints, opts...)
	if err != nil {
		return nil, Usagef("%s: %s", from, cmp.Or(errors.Unwrap(err), err))
	}

	return &Connection{
		Client: c, Catalog: pb.NewCatalogClient(c), Placement: pb.NewPlacementClient(c), Storage: pb.NewStorageClient(c),
		KV: pb.NewKVClient(c), Cluster: pb.NewClusterClient(c), Access: pb.NewAccessClient(c), Secured: given,
	}, nil
}

// PinnedTo returns a copy of inv whose connections use the node at addr and never fail
// over.
func (inv *Invocation) PinnedTo(addr string) *Invocation {
	dial := inv.Dial
	if dial == nil {
		dial = func(ctx context.Context, addr string) (net.Conn, error) {
			return (&net.Dialer{}).DialContext(ctx, "tcp", addr)
		}
	}

	alone := *inv
	alone.Endpoints = []string{addr}
	alone.Dial = func(ctx context.Context, to string) (net.Conn, error) {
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
func (inv *Invocation) recordTTL() time.Duration {
	const maximum = time.Duration(catalog.ClientTTL) * time.Millisecond
	if inv.Timeout <= 0 {
		return maximum
	}
	return min(max(time.Minute, 2*inv.Timeout), maximum)
}

// ResolveEndpoints returns the endpoints and the name of the setting that supplied them.
func (inv *Invocation) ResolveEndpoints() (endpoints []string, from string) {
	endpoints = inv.Endpoints
	from = "--endpoints"
	if len(endpoints) == 0 {
		endpoints = []string{DefaultEndpoint}
		if v, ok := inv.LookupEnv("STAVE_ENDPOINTS"); ok && v != "" {
			endpoints = strings.Split(v, ",")
			from = "STAVE_ENDPOINTS"
		}
	}

	for i, e := range endpoints {
		endpoints[i] = strings.TrimSpace(e)
	}
	return endpoints, from
}

// readToken returns the token from --token-file. If that flag is not set, it returns the value of
// STAVE_TOKEN, which may be empty.
func (inv *Invocation) readToken() (string, error) {
	text, inEnv := inv.LookupEnv("STAVE_TOKEN")
	from := "STAVE_TOKEN"
	if inv.tokenFile != "" {
		data, err := textfile.Read(inv.tokenFile)
		if err != nil {
			return "", Usagef("--token-file: %s", err)
		}
		text = string(data)
		from = "--token-file " + inv.tokenFile
	} else if !inEnv || text == "" {
		return "", nil
	}

	text = strings.TrimSpace(text)
	if _, _, err := bearer.ParseToken(text); err != nil {
		return "", Usagef("%s: %s", from, err)
	}
	return text, nil
}

// locateCertFiles returns the TLS files specified by the flags or their environment variables. If the
// client authenticates with a token, only the CA is required.
func (inv *Invocation) locateCertFiles(token bool) (files certs.Files, given bool, err error) {
	f := inv.certs
	for name, v := range map[string]*string{
		"certs-dir": &f.Dir, "tls-ca": &f.Files.CA, "tls-cert": &f.Files.Cert, "tls-key": &f.Files.Key,
	} {
		if *v == "" {
			*v, _ = inv.LookupEnv(flagvalue.EnvVar(name))
		}
	}

	if !token {
		files, given, err = f.Locate()
		if err != nil {
			return files, false, Usagef("%v", err)
		}
		return files, given, nil
	}
	if f.Files.CA == "" && f.Dir == "" {
		return files, false, Usagef(
			"a token is only sent over TLS: specify the cluster's ca.crt with --certs-dir or --tls-ca")
	}
	return certs.Files{CA: cmp.Or(f.Files.CA, certs.InDir(f.Dir).CA)}, true, nil
}

// Call runs f with a connection and a context that expires after --timeout.
func (inv *Invocation) Call(ctx context.Context, f func(context.Context, *Connection) error) error {
	ctx, cancel := inv.WithTimeout(ctx)
	defer cancel()
	return inv.Stream(ctx, f)
}

// WithTimeout returns a context that expires after --timeout.
func (inv *Invocation) WithTimeout(ctx context.Context) (context.Context, context.CancelFunc) {
	if inv.Timeout <= 0 {
		return context.WithCancel(ctx)
	}
	return context.WithTimeout(ctx, inv.Timeout)
}

// Stream runs f with a connection and no time limit.
func (inv *Invocation) Stream(ctx context.Context, f func(context.Context, *Connection) error) error {
	return inv.StreamFollowing(ctx, false, f)
}

// FollowUsage is the help text of --follow-restore.
const FollowUsage = "continue after a restore, even into a new cluster at the same endpoints"

// StreamFollowing is like Stream. If follow is true, the connection keeps working after a snapshot
// restore, even if the cluster ID has changed.
func (inv *Invocation) StreamFollowing(
	ctx context.Context, follow bool, f func(context.Context, *Connection) error,
) error {
	var opts []client.Option
	if follow {
		opts = append(opts, client.WithFollowRestore())
	}
	conn, err := inv.Connect(opts...)
	if err != nil {
		return err
	}
	err = f(ctx, conn)
	return errors.Join(err, conn.Close())
}

// Receive calls f with every message of a stream.
func Receive[T any](stream grpc.ServerStreamingClient[T], f func(*T) error) error {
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

// Linearizable returns an explicit linearizable level, for calls that default to a stale read.
func Linearizable() *pb.Consistency {
	return &pb.Consistency{Level: pb.ConsistencyLevel_CONSISTENCY_LEVEL_LINEARIZABLE}
}

// Admin returns an Admin that prints its progress as notices.
func (inv *Invocation) Admin(conn *Connection) *admin.Admin {
	a := admin.New(conn.Client)
	a.Progress = func(message string) { inv.Notice("%s", message) }
	return a
}

// BackupOptions returns ReadConsistency as the options of a backup.
func (inv *Invocation) BackupOptions() (admin.BackupOptions, error) {
	want := inv.ReadConsistency()
	opts := admin.BackupOptions{Incarnation: wire.IncarnationFromProto(want.GetIncarnation())}
	switch want.GetLevel() {
	case pb.ConsistencyLevel_CONSISTENCY_LEVEL_AT_LEAST:
		opts.AtLeast = catalog.Some(catalog.Revision(want.GetMinRevision()))
	case pb.ConsistencyLevel_CONSISTENCY_LEVEL_STALE:
		return opts, Usagef("invalid --consistency stale: must be linearizable, or at-least:REV with the oldest " +
			"acceptable revision")
	default:
	}
	return opts, nil
}
