package call

import (
	"context"
	"errors"
	"io"

	"google.golang.org/grpc"
	"google.golang.org/protobuf/proto"

	"github.com/stavedb/stave/client/internal/connection"
)

// List makes a call whose response is a finite stream. Each attempt calls consume, which must receive until it gets an
// error. It returns nil if that is io.EOF, and otherwise the error by which the attempt is judged.
func (c *Caller) List(
	ctx context.Context, method string, req proto.Message, consume func(receive func(HasHeader) error) error,
) error {
	if err := CheckSendable(req); err != nil {
		return err
	}
	ctx, cancel := c.WithDefaultTimeout(ctx)
	defer cancel()

	class := c.classify(req)
	class.kind = kindRepeatable
	return c.newCall(method, class).run(ctx, func(ctx context.Context, l *connection.Link) error {
		ctx, cancel := context.WithCancel(ctx)
		defer cancel()

		s, err := openRequest(ctx, l, method, req)
		if err != nil {
			return err
		}
		return consume(func(m HasHeader) error { return c.receivePage(l, s, m) })
	})
}

func (c *Caller) receivePage(l *connection.Link, s grpc.ClientStream, m HasHeader) error {
	err := s.RecvMsg(m)
	if errors.Is(err, io.EOF) {
		return err
	}
	if err != nil {
		return errorOf(err)
	}

	l.Liveness.RecordResponse()
	c.pool.LearnLeader(m.GetHeader().GetLeader())
	return nil
}
