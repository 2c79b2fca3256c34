package server

import (
	"context"
	"errors"
	"fmt"
	"time"

	"google.golang.org/protobuf/proto"

	pb "github.com/stavedb/stave/api/stave/v1"
	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/internal/protocol/autopartition"
	"github.com/stavedb/stave/internal/protocol/wire"
	"github.com/stavedb/stave/raftnode"
	"github.com/stavedb/stave/routing"
)

// writeResult holds the result of an executed write, and a view of the state after that write.
type writeResult struct {
	view
	result *pb.Result
}

// write submits the command of a unary call once and builds the response. A rejected command is
// returned as an error.
func (s *Server) write(ctx context.Context, req wire.Request) (proto.Message, error) {
	c := command{req: req}
	c.cmd, c.ref, c.invalid = wire.CommandFromRequest(req)
	w, err := s.submit(ctx, c)
	if err != nil {
		return nil, err
	}
	return w.response(req), nil
}

// submit submits a command once, and then reads a state that includes the command.
func (s *Server) submit(ctx context.Context, c command) (writeResult, error) {
	res, err := s.propose(ctx, c)
	if err != nil {
		return writeResult{}, s.withLayout(ctx, c.cmd, res, err)
	}
	v, err := s.readAtLeast(ctx, res.Revision)
	if err != nil {
		return writeResult{}, fmt.Errorf("%s took effect at revision %d, which this node has not applied yet: %w: %w",
			c.cmd.Kind(), res.Revision, catalog.ErrOutcomeUnknown, err)
	}
	return writeResult{view: v, result: wire.ResultToProto(&res)}, nil
}

// propose executes one command of a unary call.
func (s *Server) propose(ctx context.Context, c command) (catalog.Result, error) {
	c.received = time.Now()
	list := []command{c}
	finish := s.execute(ctx, CallOf(ctx), list)
	finish()
	return list[0].Result, list[0].Err
}

// readAtLeast returns a state at revision rev or later.
func (s *Server) readAtLeast(ctx context.Context, rev catalog.Revision) (view, error) {
	if s.node.State().Revision() < rev {
		var release context.CancelFunc
		ctx, release = s.node.WhileServing(ctx)
		defer release()
	}

	st, err := s.node.Read(ctx, raftnode.AtLeast(rev))
	if err != nil {
		return view{}, err
	}
	return view{State: st, header: s.header(st), node: s.node, call: CallOf(ctx)}, nil
}

// withLayout attaches the current layout to a STALE_METADATA error, which saves the client a second
// call. It returns other errors unchanged.
func (s *Server) withLayout(ctx context.Context, cmd catalog.Command, res catalog.Result, err error) error {
	var rejectErr *catalog.Error
	if !errors.As(err, &rejectErr) || rejectErr.Code != catalog.ErrStaleMetadata {
		return err
	}

	c, ok := cmd.(catalog.CreatePartitions)
	if txn, isTxn := cmd.(catalog.Txn); isTxn {
		c = txn.CreatePartitions.V
		ok = txn.CreatePartitions.Set
	}
	if !ok {
		return err
	}

	v, rerr := s.readAtLeast(ctx, res.Revision)
	if rerr != nil {
		return err
	}

	t, found := v.Table(c.Table)
	if !found {
		return err
	}

	return &routing.StaleError{
		Incarnation: v.Incarnation(), Revision: v.Revision(), Table: t.Path, Count: t.Buckets, Epoch: t.Epoch,
		Bucket: routing.TableBucket{Table: t.ID, Partition: routing.NoPartition}, Message: rejectErr.Message,
	}
}

// response builds the response to a write. It includes the written object if the response type has
// a field for that object.
func (w writeResult) response(req wire.Request) proto.Message {
	switch r := req.(type) {
	case *pb.CreateDatabaseRequest, *pb.AlterDatabaseRequest:
		out := &pb.DatabaseResponse{Header: w.header, Result: w.result}
		if d, ok := w.Database(r.(interface{ GetName() string }).GetName()); ok {
			out.Database = wire.DatabaseToProto(d)
		}
		return out
	case *pb.CreateTableRequest:
		return &pb.TableResponse{Header: w.header, Result: w.result, Table: w.writtenTable(r.GetTable(), nil)}
	case *pb.AlterTableRequest:
		return &pb.TableResponse{Header: w.header, Result: w.result, Table: w.writtenTable(r.GetTable(), r.TableId)}
	case *pb.RescaleTableRequest:
		return w.rescaledTable(r)
	case *pb.CreatePartitionsRequest:
		return w.createdPartitions(r)
	case *pb.RegisterServerRequest:
		out := &pb.ServerResponse{Header: w.header, Result: w.result}
		if row, ok := w.Server(catalog.ServerID(r.GetServerId())); ok {
			out.Server = wire.ServerToProto(row)
		}
		return out
	case *pb.ReassignRequest, *pb.StartRebalanceRequest, *pb.CancelRebalanceRequest:
		return wire.RebalanceToProto(&pb.RebalanceResponse{Header: w.header, Result: w.result}, w.State)
	case *pb.GrantRequest, *pb.RevokeRequest, *pb.AddTokenRequest:
		out := &pb.PrincipalResponse{Header: w.header, Result: w.result}
		if p, ok := w.Principal(r.(interface{ GetPrincipal() string }).GetPrincipal()); ok {
			out.Principal = wire.PrincipalToProto(p)
		}
		return out
	}
	return &pb.WriteResponse{Header: w.header, Result: w.result}
}

func (w writeResult) rescaledTable(r *pb.RescaleTableRequest) *pb.TableResponse {
	out := &pb.TableResponse{Header: w.header, Result: w.result, Table: w.writtenTable(r.GetTable(), r.TableId)}
	t, ok := w.TableByID(catalog.TableID(w.result.GetTableId()))
	if !ok || out.GetTable() == nil {
		return out
	}

	hasLayout := w.result.GetPendingRescale() == nil && uint64(t.Epoch) == w.result.GetLayoutEpoch()
	if hasLayout {
		out.FirstPartition = autopartition.FirstWithLayout(w.State, t, w.Cluster().Wall)
	}
	return out
}
