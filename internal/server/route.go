package server

import (
	"context"
	"errors"
	"strings"

	"google.golang.org/protobuf/proto"

	"github.com/stavedb/stave/api"
	pb "github.com/stavedb/stave/api/stave/v1"
	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/internal/protocol/wire"
	"github.com/stavedb/stave/routing"
)

// maxRouteRows and maxRouteBytes limit the number and total size of the rows in one Route request.
const (
	maxRouteRows  = 1024
	maxRouteBytes = 1 << 20
	// maxRouteMessage limits the length of the error message for one row.
	maxRouteMessage = 1 << 10
)

// Route implements pb.CatalogServer.
func (s *service) Route(ctx context.Context, r *pb.RouteRequest) (*pb.RouteResponse, error) {
	if r.GetCreatePartitions() {
		if err := s.authorizeCreate(ctx, r.GetTable(), r.TableId); err != nil {
			return nil, err
		}
	}

	routed, err := serveRead(ctx, s.Server, r, checkRoute, routeRows)
	if err != nil {
		return nil, err
	}
	if len(routed.missing) == 0 {
		return routed.response, nil
	}

	rejection, err := s.createAndReread(ctx, routed.createCommand(), routed.revision, func(v view) (err error) {
		routed, err = routeRows(v, r)
		return err
	})
	if err != nil {
		return nil, err
	}
	if rejection != nil {
		for i := range routed.missing {
			routed.response.Outcomes[i] = noRoute(rejection)
		}
	}
	return routed.response, nil
}

// authorizeCreate checks that the caller may create partitions in a table.
func (s *service) authorizeCreate(ctx context.Context, table string, id *uint64) error {
	return s.Authorize(ctx, CallOf(ctx), &pb.CreatePartitionsRequest{Table: table, TableId: id})
}

func checkRoute(r *pb.RouteRequest) error {
	switch n := len(r.GetRows()); {
	case n == 0:
		return Reject(catalog.ErrInvalidArgument,
			`rows is empty, must have 1 to %d JSON objects of column values, such as {"a":1}`, maxRouteRows)
	case n > maxRouteRows:
		return TooLarge(maxRouteRows, n, "rows has %d entries, must have 1 to %d", n, maxRouteRows)
	}

	size := 0
	for _, row := range r.GetRows() {
		size += len(row)
	}

	if size > maxRouteBytes {
		return TooLarge(maxRouteBytes, size, "rows has %d bytes, above the limit of %d", size, maxRouteBytes)
	}
	if err := checkChannels(r.GetChannels()); err != nil {
		return err
	}
	return checkTable(r.GetTable(), r.TableId)
}

// routedRows is the result of routing a request's rows against a single state.
type routedRows struct {
	response *pb.RouteResponse
	revision catalog.Revision
	table    *catalog.Table
	// missing is keyed by row index. Each value is the name of the partition that must be
	// created for that row.
	missing map[int]string
}

// createCommand returns the command that creates the missing partitions.
func (r *routedRows) createCommand() catalog.CreatePartitions {
	cmd := catalog.CreatePartitions{Table: r.table.Path, TableID: catalog.Some(r.table.ID), IfNotExists: true}
	seen := map[string]bool{}
	for i := range r.response.Outcomes { // iterate in row order, so that IDs are assigned in that order
		if name, ok := r.missing[i]; ok && !seen[name] {
			seen[name] = true
			cmd.Specs = append(cmd.Specs, specNamed(r.table, name))
		}
	}
	return cmd
}

func specNamed(t *catalog.Table, name string) catalog.PartitionSpec {
	return t.Spec(&catalog.Partition{Name: name})
}

// rowRouter routes rows against a single state.
type rowRouter struct {
	view
	table *catalog.Table
	// layout has the table's columns and keys, but no partitions.
	layout *routing.Layout
	key    []byte // scratch buffer
}

func routeRows(v view, r *pb.RouteRequest) (routedRows, error) {
	t, err := findTable(v.State, r.GetTable(), r.TableId)
	if err != nil {
		return routedRows{}, err
	}

	router := rowRouter{view: v, table: t}
	router.layout, err = layoutOf(v, t, nil)
	if err != nil {
		return routedRows{}, err
	}
	if router.layout.Keys().BucketKey() == nil {
		return routedRows{}, Reject(catalog.ErrInvalidArgument, "table %s has no bucket key, so a row may be in any bucket; "+
			"create the table with a bucket key or a primary key to route its rows", t.Path)
	}

	out := routedRows{
		response: &pb.RouteResponse{
			Header: v.header, TableId: uint64(t.ID), Outcomes: make([]*pb.RouteOutcome, len(r.GetRows())),
		},
		revision: v.Revision(), table: t, missing: map[int]string{},
	}

	for i, text := range r.GetRows() {
		route, err := router.route(text, r.GetChannels(), r.GetExplain())
		if unknown, ok := errors.AsType[*routing.UnknownPartitionError](err); ok {
			err = Reject(catalog.ErrPartitionNotExists, "partition '%s' of table %s does not exist", unknown.Name, t.Path)
			if r.GetCreatePartitions() {
				// Partitions are created together, so an invalid partition would make the others fail.
				if rejectErr := checkCreatable(v, t, specNamed(t, unknown.Name)); rejectErr != nil {
					err = rejectErr
				} else {
					out.missing[i] = unknown.Name
				}
			}
		}
		if err != nil {
			out.response.Outcomes[i] = noRoute(err)
			continue
		}
		out.response.Outcomes[i] = &pb.RouteOutcome{Outcome: &pb.RouteOutcome_Route{Route: route}}
	}
	return out, nil
}

// layoutOf returns a layout that contains only partition p, or no partition if p is nil. It omits
// the placement, because the layout would otherwise list the leaders of all buckets.
func layoutOf(v view, table *catalog.Table, p *catalog.Partition) (*routing.Layout, error) {
	t := *table
	t.Placement = nil
	var partitions []*catalog.Partition
	if p != nil {
		bare := *p
		bare.Placement = nil
		partitions = append(partitions, &bare)
	}
	return routing.NewLayout(v.Incarnation(), v.Revision(), &t, partitions, nil)
}

func (r *rowRouter) route(text string, channels int32, explain bool) (*pb.RowRoute, error) {
	row, err := routing.RowFromJSON(r.layout.Table().Schema().Columns, []byte(text))
	if err != nil {
		return nil, err
	}

	out := &pb.RowRoute{BucketCount: r.table.Buckets, LayoutEpoch: uint64(r.table.Epoch)}
	placement := r.table.Placement
	var p *catalog.Partition
	if r.table.Partitioned() {
		name, err := r.layout.Keys().AppendPartition(nil, row)
		if err != nil {
			return nil, err
		}

		out.Partition = string(name)
		var ok bool
		p, ok = r.Partition(r.table.ID, out.Partition)
		if !ok {
			return nil, &routing.UnknownPartitionError{Table: r.table.Path, Name: out.Partition}
		}

		out.BucketCount, err = catalog.EffectiveCount(r.table, p)
		if err != nil {
			return nil, err
		}

		out.PartitionId = proto.Uint64(uint64(p.ID))
		placement = p.Placement
	}

	out.Bucket, r.key, err = r.layout.Keys().BucketKey().Bucket(r.key[:0], row, out.BucketCount)
	if err != nil {
		return nil, err
	}
	if placement != nil {
		leader, epoch := placement.Leader(int(out.Bucket))
		if s, ok := r.Server(leader); ok {
			out.Leader = &pb.BucketLeader{ServerId: int32(s.ID), Listeners: s.Listeners, LeaderEpoch: int32(epoch)}
		}
		if r.MayFailOver(leader) {
			settleFirst(r.view, r.table, p)
		}
	}
	if channels > 0 {
		channel, err := channelOf(channels, r.table, out.Partition, out.Bucket, out.BucketCount)
		if err != nil {
			return nil, err
		}
		out.Channel = &channel
	}
	if explain {
		out.Explanation, err = r.explain(p, row)
	}
	return out, err
}

func (r *rowRouter) explain(p *catalog.Partition, row []routing.Value) (*pb.RouteExplanation, error) {
	l, err := layoutOf(r.view, r.table, p)
	if err != nil {
		return nil, err
	}
	e, err := l.Explain(row)
	return &pb.RouteExplanation{
		KeyColumns: e.KeyColumns, Key: e.Key, Format: e.Format, Function: e.Function, Hash: e.Hash, BucketCountSource: e.Why,
	}, err
}

// noRoute returns the outcome for a row that cannot be routed. If the error has no code, the row is
// treated as invalid.
func noRoute(err error) *pb.RouteOutcome {
	if api.CodeOf(err) == catalog.ErrUnknownServerError {
		err = Reject(catalog.ErrInvalidArgument, "%s", strings.TrimPrefix(err.Error(), "routing: "))
	}
	e := wire.ErrorJSON(err).Error
	if len(e.Message) > maxRouteMessage { // the message may quote the row
		e.Message = strings.ToValidUTF8(e.Message[:maxRouteMessage], "") + "..."
	}
	return &pb.RouteOutcome{Outcome: &pb.RouteOutcome_Error{Error: &pb.RouteError{Code: e.Code, Message: e.Message}}}
}
