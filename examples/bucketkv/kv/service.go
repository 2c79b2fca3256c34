package kv

import (
	"context"
	"sync"

	"github.com/stavedb/stave/api"
	"github.com/stavedb/stave/catalog"
	pb "github.com/stavedb/stave/examples/bucketkv/v1"
	"github.com/stavedb/stave/routing"
)

const maxScan = 1000

// service implements the gRPC API. The tablet server validates each request, and the bucket's file
// executes it.
type service struct {
	pb.UnimplementedBucketKVServer
	server *Server
}

// ledFile returns the file of the requested bucket. It returns a gRPC status error if this server
// may not read the bucket.
func (v service) ledFile(b *pb.Bucket) (*bucketFile, error) {
	f, err := v.server.checkedFile(requestOf(b), v.server.tablet.CheckRead)
	if err != nil {
		return nil, statusError(err)
	}
	return f, nil
}

// statusError converts err to a gRPC status error. A STALE_METADATA status includes the current
// layout.
func statusError(err error) error { return api.StatusFromError(err).Err() }

func requestOf(b *pb.Bucket) routing.Request {
	t := routing.TableBucket{Table: catalog.TableID(b.GetTableId()), Partition: routing.NoPartition, Bucket: b.GetBucket()}
	if b != nil && b.PartitionId != nil {
		t.Partition = catalog.PartitionID(*b.PartitionId)
	}
	return routing.Request{Bucket: t, Count: b.GetBucketCount()}
}

// Put implements pb.BucketKVServer.
func (v service) Put(_ context.Context, r *pb.PutRequest) (*pb.PutResponse, error) {
	if err := v.server.put(requestOf(r.GetBucket()), r.GetRows()); err != nil {
		return nil, statusError(err)
	}
	return &pb.PutResponse{}, nil
}

// PutMany implements pb.BucketKVServer. Each bucket is accepted or rejected separately.
func (v service) PutMany(_ context.Context, r *pb.PutManyRequest) (*pb.PutManyResponse, error) {
	out := &pb.PutManyResponse{Outcomes: make([]*pb.Outcome, len(r.GetBuckets()))}
	var wg sync.WaitGroup
	for i, b := range r.GetBuckets() {
		wg.Go(func() {
			err := v.server.put(requestOf(b.GetBucket()), b.GetRows())
			out.Outcomes[i] = outcomeOf(err)
		})
	}
	wg.Wait()
	return out, nil
}

func outcomeOf(err error) *pb.Outcome {
	if err == nil {
		return &pb.Outcome{}
	}
	return &pb.Outcome{Code: int32(api.CodeOf(err)), Message: err.Error()}
}

// put validates a request and stores its rows.
func (s *Server) put(req routing.Request, rows []*pb.Row) error {
	f, err := s.checkedFile(req, s.tablet.CheckEpoch)
	if err != nil {
		return err
	}
	keys := make([][]byte, len(rows))
	values := make([][]byte, len(rows))
	for i, row := range rows {
		keys[i] = row.GetKey()
		values[i] = row.GetValue()
	}

	f.putting.RLock()
	defer f.putting.RUnlock()
	if err := s.tablet.Check(req); err != nil { // the partition may have been sealed since the first check
		return err
	}
	return f.put(keys, values, s.cfg.ID, f.epoch)
}

// Get implements pb.BucketKVServer.
func (v service) Get(_ context.Context, r *pb.GetRequest) (*pb.GetResponse, error) {
	f, err := v.ledFile(r.GetBucket())
	if err != nil {
		return nil, err
	}
	got, ok, err := f.get(r.GetKey())
	switch {
	case err != nil:
		return nil, statusError(err)
	case !ok:
		return &pb.GetResponse{}, nil
	}
	return &pb.GetResponse{Row: rowToProto(string(r.GetKey()), got)}, nil
}

func rowToProto(key string, r row) *pb.Row {
	return &pb.Row{Key: []byte(key), Value: r.value, ServerId: int32(r.server), LeaderEpoch: int32(r.epoch)}
}

// Scan implements pb.BucketKVServer.
func (v service) Scan(_ context.Context, r *pb.ScanRequest) (*pb.ScanResponse, error) {
	f, err := v.ledFile(r.GetBucket())
	if err != nil {
		return nil, err
	}

	limit := int(r.GetLimit())
	if limit <= 0 || limit > maxScan {
		limit = maxScan
	}

	out := &pb.ScanResponse{}
	err = f.scan(string(r.GetPrefix()), string(r.GetAfter()), func(k string, got row) bool {
		out.Rows = append(out.Rows, rowToProto(k, got))
		return len(out.Rows) < limit
	})
	if err != nil {
		return nil, statusError(err)
	}
	return out, nil
}
