package server

import (
	"context"
	"errors"
	"strings"

	"google.golang.org/protobuf/proto"

	pb "github.com/stavedb/stave/api/stave/v1"
	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/internal/base/plural"
	"github.com/stavedb/stave/internal/protocol/autopartition"
	"github.com/stavedb/stave/internal/protocol/wire"
	"github.com/stavedb/stave/routing/sink"
)

// RoutePartition implements pb.CatalogServer.
func (s *service) RoutePartition(ctx context.Context, r *pb.RoutePartitionRequest) (*pb.RoutePartitionResponse, error) {
	if r.GetCreate() {
		if err := s.authorizeCreate(ctx, r.GetTable(), r.TableId); err != nil {
			return nil, err
		}
	}

	routed, err := serveRead(ctx, s.Server, r, checkRoutePartition, routePartition)
	if err != nil || routed.response != nil {
		return routed.response, err
	}

	rejection, err := s.createAndReread(ctx, routed.create, routed.revision, func(v view) (err error) {
		routed, err = routePartition(v, r)
		if err == nil && routed.response == nil {
			return Reject(catalog.ErrPartitionNotExists, "the partition of table %s was dropped concurrently",
				routed.create.Table)
		}
		return err
	})
	if rejection != nil && routed.response == nil {
		return nil, rejection
	}
	return routed.response, err
}

func checkRoutePartition(r *pb.RoutePartitionRequest) error {
	if r.GetName() != "" && len(r.GetSpec()) > 0 {
		return Reject(catalog.ErrInvalidArgument, "only one of name and spec may be set")
	}
	if err := checkChannels(r.GetChannels()); err != nil {
		return err
	}
	return checkTable(r.GetTable(), r.TableId)
}

func checkChannels(channels int32) error {
	if channels < 0 {
		return Reject(catalog.ErrInvalidArgument, "channels is %d, must be at least 1, or 0 to omit the channels", channels)
	}
	return nil
}

// routedPartition has either the response, or the command that creates the missing partition.
type routedPartition struct {
	response *pb.RoutePartitionResponse
	create   catalog.CreatePartitions
	revision catalog.Revision
}

func routePartition(v view, r *pb.RoutePartitionRequest) (routedPartition, error) {
	t, err := findTable(v.State, r.GetTable(), r.TableId)
	if err != nil {
		return routedPartition{}, err
	}
	if _, err := layoutOf(v, t, nil); err != nil { // the table may be in the middle of an import
		return routedPartition{}, err
	}

	out := &pb.RoutePartitionResponse{
		Header: v.header, TableId: uint64(t.ID), BucketCount: t.Buckets, LayoutEpoch: uint64(t.Epoch),
	}
	namesPartition := r.GetName() != "" || len(r.GetSpec()) > 0
	if t.Partitioned() && !namesPartition {
		return routedPartition{}, Reject(catalog.ErrInvalidArgument,
			"table %s is partitioned, so one of name or spec is required", t.Path)
	}

	if namesPartition {
		p, err := findPartition(v.State, t, &pb.GetPartitionRequest{Name: r.GetName(), Spec: r.GetSpec()})
		if r.GetCreate() && errors.Is(err, catalog.ErrPartitionNotExists) {
			return planCreation(v, t, r)
		}
		if err != nil {
			return routedPartition{}, err
		}
		out.BucketCount, err = catalog.EffectiveCount(t, p)
		if err != nil {
			return routedPartition{}, err
		}
		out.Partition = p.Name
		out.PartitionId = proto.Uint64(uint64(p.ID))
	}

	if r.GetChannels() > 0 {
		out.Channels = make([]int32, out.BucketCount)
		for bucket := range out.BucketCount {
			out.Channels[bucket], err = channelOf(r.GetChannels(), t, out.Partition, bucket, out.BucketCount)
			if err != nil {
				return routedPartition{}, err
			}
		}
	}
	return routedPartition{response: out}, nil
}

// planCreation returns the command that creates the requested partition.
func planCreation(v view, t *catalog.Table, r *pb.RoutePartitionRequest) (routedPartition, error) {
	spec := catalog.PartitionSpec(wire.PropertiesFromProto(r.GetSpec()))
	if r.GetName() != "" {
		var err error
		spec, err = parseSpec(t, r.GetName())
		if err != nil {
			return routedPartition{}, err
		}
	}

	return routedPartition{revision: v.Revision(), create: catalog.CreatePartitions{
		Table: t.Path, TableID: catalog.Some(t.ID), IfNotExists: true, Specs: []catalog.PartitionSpec{spec},
	}}, checkCreatable(v, t, spec)
}

// parseSpec returns the spec for a partition name, which may be qualified with the partition keys.
func parseSpec(t *catalog.Table, name string) (catalog.PartitionSpec, error) {
	if !t.Partitioned() {
		return nil, Reject(catalog.ErrTableNotPartitioned, "table %s is not partitioned", t.Path)
	}
	if strings.Contains(name, "=") {
		return parseQualifiedName(name), nil
	}
	if n := strings.Count(name, "$") + 1; n != len(t.PartitionKeys) {
		return nil, Reject(catalog.ErrPartitionSpecInvalid, "name has %s separated by '$', but table %s has %s",
			plural.Count(n, "value"), t.Path, plural.Count(len(t.PartitionKeys), "partition key"))
	}
	return specNamed(t, name), nil
}

// checkCreatable returns an error if a partition with this spec cannot be created.
func checkCreatable(v view, t *catalog.Table, spec catalog.PartitionSpec) error {
	if _, err := catalog.PartitionName(t, spec, true); err != nil {
		return err
	}
	return autopartition.CheckCreate(t, spec, v.Cluster().Wall)
}

// channelOf returns the channel of a bucket. The count argument is the bucket count of the
// partition or unpartitioned table.
func channelOf(channels int32, t *catalog.Table, partition string, bucket, count int32) (int32, error) {
	shuffle, err := sink.NewShuffle(channels)
	if err != nil {
		return 0, err
	}
	var ref sink.PartitionRef
	if t.Partitioned() {
		ref = sink.NamedPartition(partition)
	}
	return shuffle.Channel(ref, bucket, count)
}
