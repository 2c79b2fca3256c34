package connection

import (
	"context"
	"log/slog"
	"net"
	"time"

	"google.golang.org/grpc"

	"github.com/stavedb/stave/internal/base/tlscreds"
)

// Config configures a pool. Most of its fields are options of package client.
type Config struct {
	Endpoints []Endpoint
	// ConnectTimeout is the timeout for the first connection. If it is 0, only the call's timeout applies.
	ConnectTimeout time.Duration
	Dial           func(ctx context.Context, addr string) (net.Conn, error) // nil for TCP
	Resolve        func(ctx context.Context, host string) ([]string, error)
	DialOptions    []grpc.DialOption
	TLS            *tlscreds.Credentials // nil if TLS is off
	Token          *Token                // nil if the certificate identifies the caller
	FollowRestore  bool
	OnMismatch     func(error)
	Logger         *slog.Logger
	// NoNodeError returns the public error of a call that gets no link. It must match ErrNoNode.
	NoNodeError func(Failures) error
}

// Hooks connect a pool to the calls that use it. The pool holds its lock during OnLink and IsCongested, so they must
// not take a lock under which a method of the pool is called.
type Hooks struct {
	// OnLink is called before a new link gets attempts.
	OnLink func(*Link) (attachment any)
	// IsCongested reports whether calls have timed out recently. The pool then makes no optional dial.
	IsCongested func() bool
	// OnNewCluster is called before the pool switches to another cluster.
	OnNewCluster func()
}
