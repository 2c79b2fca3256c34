package server

import (
	"context"
	"errors"
	"strings"

	"google.golang.org/protobuf/proto"

	"github.com/stavedb/stave/api"
	pb "github.com/stavedb/stave/api/stave/v1"
	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/internal/autopartition"
	"github.com/stavedb/stave/internal/wire"
	"github.com/stavedb/stave/routing"
)

// maxRouteRows and maxRouteBytes limit the rows of one Route.
const (
	maxRouteRows  = 1024
	maxRouteBytes = 1 << 20
	// maxRouteMessage limits the error message of one row.
	maxRouteMessage = 1 << 10
)

// Route implements pb.CatalogServer.
func (s *service) Route(ctx context.Context, r *pb.RouteRequest) (*pb.RouteResponse, error) {
	if r.GetCreatePartitions() {
		if err := s.permit(ctx, callOf(ctx), &pb.CreatePartitionsRequest{Table: r.GetTable(), TableId: r.TableId}); err != nil {
			return nil, err
		}
	}
	routed, err := answer(ctx, s.Server, r, checkRoute, routeRows)
	if err != nil {
		return nil, err
	}
	if len(routed.missing) == 0 {
		return routed.response, nil
	}
	res, refusal := s.propose(ctx, envelope(wire.Ref{}, callOf(ctx).name), routed.creation())
	if refusal != nil && api.RetryOf(refusal) != api.RetryNone {
		return nil, refusal
	}
	v, err := s.readAtLeast(ctx, max(res.Revision, routed.revision))
	if err == nil {
		routed, err = routeRows(v, r)
	}
	if err != nil && res.Changed {
		return nil, outcomeUnknown(err)
	} else if err != nil {
		return nil, err
	}
	if refusal != nil {
		for i := range routed.missing {
			routed.response.Outcomes[i] = noRoute(refusal)
		}
	}
	return routed.response, nil
}

func checkRoute(r *pb.RouteRequest) error {
	switch n := len(r.GetRows()); {
	case n == 0:
		return refuse(catalog.ErrInvalidArgument, `rows is empty, want 1 to %d JSON objects of columns, as {"a":1}`, maxRouteRows)
	case n > maxRouteRows:
		return tooLarge(maxRouteRows, n, "rows has %d rows, want 1 to %d", n, maxRouteRows)
	}
	size := 0
	for _, row := range r.GetRows() {
		size += len(row)
	}
	if size > maxRouteBytes {
		return tooLarge(maxRouteBytes, size, "rows has %d bytes, want %d at most", size, maxRouteBytes)
	}
	return checkTable(r.GetTable(), r.TableId)
}

// routedRows are the outcomes of rows, routed by one state.
type routedRows struct {
	response *pb.RouteResponse
	revision catalog.Revision
	table    *catalog.Table
	// missing has the partitions to create, by the indexes of their rows.
	missing map[int]string
}

// creation returns the command that creates the missing partitions.
func (r *routedRows) creation() catalog.CreatePartitions {
	cmd := catalog.CreatePartitions{Table: r.table.Path, TableID: catalog.Some(r.table.ID), IfNotExists: true}
	seen := map[string]bool{}
	for i := range r.response.Outcomes { // in the order of the rows, so that ids follow it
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

// rowRouter routes rows by one state.
type rowRouter struct {
	view
	table *catalog.Table
	// layout has the columns and keys of the table, and no partitions.
	layout *routing.Layout
	key    []byte // scratch
}

func routeRows(v view, r *pb.RouteRequest) (routedRows, error) {
	t, err := findTable(v.State, r.GetTable(), r.TableId)
	if err != nil {
		return routedRows{}, err
	}
	router := rowRouter{view: v, table: t}
	if router.layout, err = router.layoutOf(nil); err != nil {
		return routedRows{}, err
	}
	if router.layout.Keys().BucketKey() == nil {
		return routedRows{}, refuse(catalog.ErrInvalidArgument, "table %s has no bucket key, so that its rows may be in any bucket; "+
			"a table has one if it is created with a bucket key or a primary key", t.Path)
	}
	out := routedRows{
		response: &pb.RouteResponse{Header: v.header, TableId: uint64(t.ID), Outcomes: make([]*pb.RouteOutcome, len(r.GetRows()))},
		revision: v.Revision(), table: t, missing: map[int]string{},
	}
	for i, text := range r.GetRows() {
		route, err := router.route(text, r.GetExplain())
		if unknown := (*routing.UnknownPartitionError)(nil); errors.As(err, &unknown) {
			err = refuse(catalog.ErrPartitionNotExists, "partition '%s' of table %s does not exist", unknown.Name, t.Path)
			if r.GetCreatePartitions() {
				if refusal := router.creatable(unknown.Name); refusal != nil {
					err = refusal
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

// layoutOf returns a layout with one partition, or none. It has no leaders, because it would list
// the leaders of all buckets.
func (r *rowRouter) layoutOf(p *catalog.Partition) (*routing.Layout, error) {
	t := *r.table
	t.Placement = nil
	var partitions []*catalog.Partition
	if p != nil {
		bare := *p
		bare.Placement = nil
		partitions = append(partitions, &bare)
	}
	return routing.NewLayout(r.Incarnation(), r.Revision(), &t, partitions, nil)
}

func (r *rowRouter) route(text string, explain bool) (*pb.RowRoute, error) {
	row, err := routing.RowFromJSON(r.layout.Table().Schema().Columns, []byte(text))
	if err != nil {
		return nil, err
	}
	out := &pb.RowRoute{BucketCount: r.table.Buckets, LayoutEpoch: uint64(r.table.Epoch)}
	placement := r.table.Placement
	var p *catalog.Partition
	if names := r.layout.Keys().Partition(); names != nil {
		if out.Partition, err = names.Name(row); err != nil {
			return nil, err
		}
		var ok bool
		if p, ok = r.Partition(r.table.ID, out.Partition); !ok {
			return nil, &routing.UnknownPartitionError{Table: r.table.Path, Name: out.Partition}
		}
		if out.BucketCount, err = catalog.EffectiveCount(r.table, p); err != nil {
			return nil, err
		}
		out.PartitionId, placement = proto.Uint64(uint64(p.ID)), p.Placement
	}
	if out.Bucket, r.key, err = r.layout.Keys().BucketKey().Bucket(r.key[:0], row, out.BucketCount); err != nil {
		return nil, err
	}
	if placement != nil {
		led := placement.Buckets[out.Bucket]
		if s, ok := r.Server(led.Leader); ok {
			out.Leader = &pb.BucketLeader{ServerId: int32(s.ID), Listeners: s.Listeners, LeaderEpoch: int32(led.LeaderEpoch)}
		}
	}
	if explain {
		out.Explanation, err = r.explain(p, row)
	}
	return out, err
}

func (r *rowRouter) explain(p *catalog.Partition, row []routing.Value) (*pb.RouteExplanation, error) {
	l, err := r.layoutOf(p)
	if err != nil {
		return nil, err
	}
	e, err := l.Explain(row)
	return &pb.RouteExplanation{KeyColumns: e.KeyColumns, Key: e.Key, Format: e.Format, Function: e.Function, Hash: e.Hash, BucketCountSource: e.Why}, err
}

// creatable returns why a partition cannot be created, if its name is the reason. Such a partition
// must be left out, because all missing partitions are created in one command.
func (r *rowRouter) creatable(name string) error {
	spec := specNamed(r.table, name)
	if _, err := catalog.PartitionName(r.table, spec, true); err != nil {
		return err
	}
	return autopartition.CheckCreate(r.table, spec, r.Cluster().Wall)
}

// noRoute returns the outcome of a row that has no route. An error without a code is about the row.
func noRoute(err error) *pb.RouteOutcome {
	if api.CodeOf(err) == catalog.ErrUnknownServerError {
		err = refuse(catalog.ErrInvalidArgument, "%s", strings.TrimPrefix(err.Error(), "routing: "))
	}
	e := wire.ErrorJSON(err).Error
	if len(e.Message) > maxRouteMessage { // the message may quote the row
		e.Message = strings.ToValidUTF8(e.Message[:maxRouteMessage], "") + "..."
	}
	return &pb.RouteOutcome{Outcome: &pb.RouteOutcome_Error{Error: &pb.RouteError{Code: e.Code, Message: e.Message}}}
}
