package tablet

import (
	"context"
	"errors"
	"fmt"

	"golang.org/x/sync/semaphore"

	pb "github.com/stavedb/stave/api/stave/v1"
	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/internal/protocol/wire"
	"github.com/stavedb/stave/routing"
)

var errNoResharder = errors.New("tablet: CheckRows needs Resharder.Columns; make the store a Resharder")

// CheckRows returns catalog.ErrInvalidArgument, which a router does not retry, unless the key of each row leads to the
// bucket of req. Call it before Append if clients choose the bucket. [Server.Check] accepts a client that has the right
// bucket count and a wrong hash, but no other client would find its rows, and they would block a reshard.
//
// The keys come from [Resharder.Columns], so Config.Logs must be a [Copier]. A record for which that returns [ErrNoRow]
// passes, and so does any row of a table without a bucket key. The partition is not checked.
//
// CheckRows also returns the errors of [Server.CheckRead] and of ctx. The first call for a table reads its keys from
// the cluster, and returns catalog.ErrLeaderNotAvailable if that fails. Later calls do no I/O, and apart from Columns
// do not allocate for keys of up to 256 bytes.
func (s *Server) CheckRows(ctx context.Context, req routing.Request, rows ...[]byte) error {
	return s.checkRows(ctx, req, rows, true)
}

// CheckDecodableRows is like CheckRows, but accepts a row whose key is unknown. A store may implement Columns only for
// the tables that it reshards.
//
// Unstable: only Stave's own packages may use this method.
func (s *Server) CheckDecodableRows(ctx context.Context, req routing.Request, rows ...[]byte) error {
	return s.checkRows(ctx, req, rows, false)
}

// checkRows rejects a row without a valid key only if needsKeys is set.
func (s *Server) checkRows(ctx context.Context, req routing.Request, rows [][]byte, needsKeys bool) error {
	copier := s.copier()
	if copier == nil {
		return errNoResharder
	}

	b, err := s.table.checkKeyed(req)
	if err != nil {
		return err
	}
	if b.keys == nil {
		b.keys, err = s.keys.load(ctx, &b)
		if err != nil {
			return err
		}
	}

	encoder := b.keys.BucketKey()
	if encoder == nil {
		return nil
	}

	key := make([]byte, 0, 256)
	for i, row := range rows {
		var bucket int32
		columns, err := copier.Columns(b.Replica, row)
		if errors.Is(err, ErrNoRow) {
			continue
		}
		if err != nil {
			err = invalidArgument("row %d cannot be decoded: %v", i, err)
		} else if bucket, key, err = encoder.Bucket(key[:0], columns, b.Count); err != nil {
			err = invalidArgument("row %d has an invalid key: %v", i, err)
		}
		if err != nil && needsKeys {
			return err
		}
		if err != nil {
			continue
		}

		if bucket != req.Bucket.Bucket {
			return invalidArgument("row %d was sent to bucket %d of %d, but its key belongs to bucket %d; the client "+
				"probably uses another hash or key encoding, so check it against Stave's test vectors, and then check "+
				"the server's Resharder.Columns", i, req.Bucket.Bucket, b.Count, bucket)
		}
	}
	return nil
}

// keyedBucket is what CheckRows needs of a bucket.
type keyedBucket struct {
	Replica
	ref      catalog.BucketRef
	creation uint64
	keys     *routing.TableKeys // nil until they are loaded
}

// checkKeyed is like CheckRead. It must precede the check of the keys, because a row that was routed with a stale count
// is in the wrong bucket too, and must be retried.
func (t *bucketTable) checkKeyed(req routing.Request) (keyedBucket, error) {
	t.mu.RLock()
	defer t.mu.RUnlock()

	if _, err := t.check(req); err != nil {
		t.countRejection(err)
		return keyedBucket{}, err
	}
	b := t.buckets.get(req.Bucket)
	return keyedBucket{Replica: b.describe(), ref: b.latest.Bucket, creation: b.latest.Creation, keys: b.keys}, nil
}

// keyLoader sets bucket.keys. A table's keys never change, and its buckets share them, so they are read once and are
// released with the last of those buckets.
type keyLoader struct {
	*core
	table *bucketTable
	// loading is held during a request, so that the requests do not grow with the number of writers.
	loading *semaphore.Weighted
}

func newKeyLoader(c *core, table *bucketTable) *keyLoader {
	return &keyLoader{core: c, table: table, loading: semaphore.NewWeighted(1)}
}

// load returns the keys of a bucket's table, and stores them in the bucket.
func (kl *keyLoader) load(ctx context.Context, target *keyedBucket) (*routing.TableKeys, error) {
	keys := kl.table.knownKeys(target)
	if keys == nil { // only then may it wait for the request of another table
		if err := kl.loading.Acquire(ctx, 1); err != nil {
			return nil, err
		}
		defer kl.loading.Release(1)
		keys = kl.table.knownKeys(target)
	}

	var err error
	if keys == nil {
		keys, err = kl.read(ctx, target)
	}
	if err != nil && ctx.Err() != nil {
		return nil, ctx.Err()
	}
	if err != nil { // the code of the cause would say something wrong about the caller's request
		return nil, &catalog.Error{
			Code: catalog.ErrLeaderNotAvailable, Message: fmt.Sprintf("read the keys of %s: %v; retry", target.Bucket, err),
		}
	}

	kl.table.setKeys(target, keys)
	return keys, nil
}

func (t *bucketTable) setKeys(target *keyedBucket, keys *routing.TableKeys) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if b := t.current(target); b != nil {
		b.keys = keys
	}
}

// current returns a bucket, or nil if it has been removed or replaced. The caller must hold t.mu.
func (t *bucketTable) current(target *keyedBucket) *bucket {
	b := t.buckets.get(target.Bucket)
	if b == nil || !b.assigned || b.latest.Creation != target.creation {
		return nil
	}
	return b
}

// knownKeys returns the keys that any bucket of the same table has, or nil.
func (t *bucketTable) knownKeys(target *keyedBucket) *routing.TableKeys {
	t.mu.RLock()
	defer t.mu.RUnlock()

	if t.current(target) == nil {
		return nil
	}
	for b := range t.buckets.inTable(target.Bucket.Table) {
		if b.assigned && b.keys != nil { // a bucket that is not assigned may be of an earlier table with this ID
			return b.keys
		}
	}
	return nil
}

func (kl *keyLoader) read(ctx context.Context, target *keyedBucket) (*routing.TableKeys, error) {
	ctx, cancel := context.WithTimeout(ctx, kl.cfg.TTL)
	defer cancel()

	res, err := pb.NewPlacementClient(kl.client).GetHostedTable(ctx, &pb.GetHostedTableRequest{
		ServerId: int32(kl.cfg.ID), Bucket: wire.BucketRefToProto(target.ref), Creation: target.creation,
		CompactSchemas: true,
	})
	if err != nil {
		return nil, err
	}

	table, err := wire.TableFromProto(res.GetTable())
	if err != nil {
		return nil, err
	}
	layout, err := routing.NewLayout(catalog.Incarnation{}, 0, table, nil, nil)
	if err != nil {
		return nil, err
	}
	return layout.Keys(), nil
}
