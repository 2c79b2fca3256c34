package call

import (
	"cmp"
	"context"
	"errors"

	"google.golang.org/grpc"
	"google.golang.org/protobuf/proto"

	"github.com/stavedb/stave/api"
	pb "github.com/stavedb/stave/api/stave/v1"
	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/client/internal/connection"
	"github.com/stavedb/stave/internal/protocol/wire"
)

// commandDirect makes one attempt at a command. It returns no outcome and no error if the command must use
// the connection.
func (c *Caller) commandDirect(
	ctx context.Context,
	l *connection.Link,
	write *call,
	req wire.Request,
) (*pb.CommandOutcome, error) {
	if l.Direct == nil {
		return nil, nil
	}
	callCtx, cancel := context.WithCancel(ctx)
	defer cancel()
	stop := context.AfterFunc(l.Retired, cancel)
	defer stop()

	t := write.ticket
	ref := wire.Ref{Client: t.reg.id, Sequence: t.seq, Ack: t.reg.watermark()}
	out := l.Direct.Command(callCtx, ref, req)

	// Report an interruption as the command stream would.
	interrupted := out.GetError() != nil && callCtx.Err() != nil
	if interrupted && errors.Is(api.ErrorFromProto(out.GetError()), catalog.ErrOutcomeUnknown) {
		return nil, &streamError{err: cmp.Or[error](ctx.Err(), errStreamClosed), sent: true}
	}
	return out, nil
}

// readDirect offers a call to the node in this process, whether or not that node is the leader. It
// reports whether the call is done.
func (c *Caller) readDirect(ctx context.Context, req, reply proto.Message, opts []grpc.CallOption) (bool, error) {
	l := c.pool.DirectLink()
	if l == nil || c.isClosed() || ctx.Err() != nil || !c.isPlain(ctx, opts) {
		return false, nil //nolint:nilerr // the retry loop reports why a context is done
	}

	// The request must be one that could be sent. A key that exists has passed that check before.
	read, _ := req.(wire.Read)
	if _, get := req.(*pb.GetRequest); !get && encodeMember(readFields, req) == nil {
		return false, nil
	}

	h, out := l.Direct.Query(ctx, read)
	if out == nil {
		return false, nil
	}

	c.cfg.Metrics.Attempts.Inc()
	err := fillReply(reply, h, out)
	if err == nil {
		return true, nil
	}

	// The connection handles retries, and explains what is wrong with a key that cannot be sent.
	done := VerdictOf(ctx, err) == VerdictFinal && encodeMember(readFields, req) != nil
	return done, err
}
