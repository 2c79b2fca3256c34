package kv

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"

	"google.golang.org/grpc"

	"github.com/stavedb/stave/catalog"
	pb "github.com/stavedb/stave/examples/bucketkv/v1"
	"github.com/stavedb/stave/routing"
)

// This file reads data that only bucket leaders have: log offsets, row counts and rows.

// Stats implements pb.BucketKVServer. Each bucket is accepted or rejected separately.
func (v service) Stats(_ context.Context, r *pb.StatsRequest) (*pb.StatsResponse, error) {
	out := &pb.StatsResponse{Buckets: make([]*pb.BucketStats, len(r.GetBuckets()))}
	for i, b := range r.GetBuckets() {
		var err error
		out.Buckets[i], err = v.server.stats(requestOf(b))
		if err != nil {
			out.Buckets[i] = &pb.BucketStats{Outcome: outcomeOf(err)}
		}
	}
	return out, nil
}

func (s *Server) stats(req routing.Request) (*pb.BucketStats, error) {
	f, err := s.checkedFile(req, s.tablet.CheckRead)
	if err != nil {
		return nil, err
	}
	f.mu.RLock()
	defer f.mu.RUnlock()
	return &pb.BucketStats{Rows: int64(f.rows.Len()), Bytes: f.size, LogEnd: int64(len(f.positions))}, f.err
}

// BucketStats describes the size of a bucket. Its log has the offsets [0, LogEnd).
type BucketStats struct {
	Bucket routing.TableBucket
	Rows   int64
	Bytes  int64
	LogEnd int64
}

// Stats queries the leaders for the size of every bucket in every partition. The result is sorted
// by partition and bucket ID.
func (t *Table) Stats(ctx context.Context) ([]BucketStats, error) {
	var mu sync.Mutex
	var out []BucketStats
	err := t.queryLeaders(ctx, func(ctx context.Context, conn *grpc.ClientConn, buckets []routing.Request) []error {
		req := &pb.StatsRequest{}
		for _, b := range buckets {
			req.Buckets = append(req.Buckets, bucketFor(b))
		}

		got, err := pb.NewBucketKVClient(conn).Stats(ctx, req)
		if err == nil && len(got.GetBuckets()) != len(buckets) {
			err = catalog.ErrCorruptMessage
		}
		if err != nil {
			return slices.Repeat([]error{errorOf(err)}, len(buckets))
		}

		errs := make([]error, len(buckets))
		mu.Lock()
		defer mu.Unlock()

		for i, b := range got.GetBuckets() {
			if code := b.GetOutcome().GetCode(); code != 0 {
				errs[i] = &catalog.Error{Code: catalog.Code(code), Message: b.GetOutcome().GetMessage()}
				continue
			}
			out = append(out, BucketStats{
				Bucket: buckets[i].Bucket, Rows: b.GetRows(), Bytes: b.GetBytes(), LogEnd: b.GetLogEnd(),
			})
		}
		return errs
	})

	slices.SortFunc(out, func(a, b BucketStats) int { return a.Bucket.Compare(b.Bucket) })
	return out, err
}

// Sample returns arbitrary rows of the table. The number of rows is at most the given limit, which
// is capped at 1,000.
func (t *Table) Sample(ctx context.Context, limit int) ([]*pb.Row, error) {
	limit = min(limit, maxScan)
	var mu sync.Mutex
	var out []*pb.Row
	err := t.queryLeaders(ctx, func(ctx context.Context, conn *grpc.ClientConn, buckets []routing.Request) []error {
		errs := make([]error, len(buckets))
		for i, b := range buckets {
			mu.Lock()
			left := limit - len(out)
			mu.Unlock()
			if left <= 0 {
				break
			}

			got, err := pb.NewBucketKVClient(conn).Scan(ctx, &pb.ScanRequest{Bucket: bucketFor(b), Limit: int32(left)})
			errs[i] = errorOf(err)
			if err != nil {
				continue
			}

			mu.Lock()
			out = append(out, got.GetRows()...)
			mu.Unlock()
		}
		return errs
	})
	return out[:min(len(out), limit)], err
}

// queryLeaders calls f once for each leader. It passes a connection to the leader and the list of
// that leader's buckets.
func (t *Table) queryLeaders(
	ctx context.Context, f func(context.Context, *grpc.ClientConn, []routing.Request) []error,
) error {
	return t.client.QueryLeaders(ctx,
		t.path, func(ctx context.Context, l routing.Leader, buckets []routing.Request) []error {
			conn, err := t.conn(l.Addr())
			if err != nil {
				return slices.Repeat([]error{err}, len(buckets))
			}
			return f(ctx, conn, buckets)
		})
}

// bucketFor converts a request to a pb.Bucket that includes the partition's bucket count.
func bucketFor(r routing.Request) *pb.Bucket {
	return bucketOf(&routing.Route{
		Table: r.Bucket.Table, Partition: r.Bucket.Partition, Bucket: r.Bucket.Bucket, Count: r.Count,
	})
}

// Lookup returns up to 1,000 rows whose keys start with the given row's bucket key, in key order.
// It uses only the row's partition key and bucket key columns. These columns determine the one
// bucket that contains all matching rows. The bucket key must be a prefix of the primary key. The
// table must not have a lake format, because a lake format changes the encoding of bucket keys.
func (t *Table) Lookup(ctx context.Context, row []routing.Value) ([]*pb.Row, routing.Route, error) {
	l, err := t.router.Layout(ctx)
	if err != nil {
		return nil, routing.Route{}, err
	}

	table := l.Table()
	primary := slices.DeleteFunc(slices.Clone(table.PrimaryKey), func(column string) bool {
		return slices.Contains(table.PartitionKeys, column)
	})
	n := len(table.BucketKeys)
	bucketKeyIsPrefix := n <= len(primary) && slices.Equal(table.BucketKeys, primary[:n])
	if !bucketKeyIsPrefix || table.LakeFormat() != "" {
		return nil, routing.Route{}, &catalog.Error{
			Code: catalog.ErrInvalidArgument,
			Message: fmt.Sprintf("table %s does not support prefix lookups: bucket key %v, primary key %v, lake format %q",
				table.Path, table.BucketKeys, primary, table.LakeFormat()),
		}
	}

	prefix, err := t.keys.BucketKey().Append(nil, row)
	if err != nil {
		return nil, routing.Route{}, err
	}

	var out []*pb.Row
	route, err := t.call(ctx, row, func(ctx context.Context, kv pb.BucketKVClient, b *pb.Bucket) error {
		r, err := kv.Scan(ctx, &pb.ScanRequest{Bucket: b, Prefix: prefix})
		out = r.GetRows()
		return err
	})
	if errors.Is(err, catalog.ErrPartitionNotExists) {
		return nil, route, nil
	}
	return out, route, err
}
