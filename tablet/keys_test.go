package tablet

import (
	"context"
	"encoding/binary"
	"fmt"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"google.golang.org/protobuf/proto"

	pb "github.com/stavedb/stave/api/stave/v1"
	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/internal/protocol/feed"
	"github.com/stavedb/stave/internal/protocol/guard"
	"github.com/stavedb/stave/internal/protocol/wire"
	"github.com/stavedb/stave/internal/testing/testkit"
	"github.com/stavedb/stave/routing"
)

const keyedBuckets = 4

// intRows is a store whose rows are a key of four bytes. It decodes them without allocating.
type intRows struct {
	LogStore
	Copier
	columns [][]routing.Value // by key
}

func (s *intRows) Columns(_ Replica, row []byte) ([]routing.Value, error) {
	switch string(row) {
	case "heartbeat":
		return nil, ErrNoRow
	case "garbage":
		return nil, errInjected
	case "null key":
		return []routing.Value{routing.Null(), routing.Null()}, nil
	case "added column":
		return append(s.columns[0], routing.Int(1)), nil
	}
	return s.columns[binary.BigEndian.Uint32(row)], nil
}

// keyedServer leads the buckets of tables with the columns a and b. It has no goroutines.
type keyedServer struct {
	*Server
	t testing.TB
	// bucketKeys is what the cluster responds with, and onRead, if set, can delay or fail that.
	bucketKeys []string
	onRead     func() error
	reads      atomic.Int32
}

func newKeyedServer(t testing.TB) *keyedServer {
	s := &keyedServer{t: t, bucketKeys: []string{"a"}}
	s.Server = newServer(t.Context(), &scriptedCluster{respond: s.respond}, Config{ID: 1, Store: SharedStore{}})
	t.Cleanup(s.cancel)
	t.Cleanup(s.deleter.pool.Close)
	s.table.reg = &registration{guard: guard.New(), deadline: time.Now().Add(time.Hour)}
	s.table.active = true
	s.lead(0, 1)

	store := &intRows{}
	for key := range int32(100) {
		store.columns = append(store.columns, []routing.Value{routing.Int(key), routing.Int(key + 1)})
	}
	s.cfg.Logs = store
	return s
}

func (s *keyedServer) definition() *catalog.Table {
	columns := []catalog.Column{{Name: "a", Type: "INT"}, {ID: 1, Name: "b", Type: "INT"}}
	return &catalog.Table{
		Path: "db.t", Schemas: []catalog.Schema{{Columns: columns}}, BucketKeys: s.bucketKeys, Buckets: keyedBuckets,
	}
}

func (s *keyedServer) respond(any) (proto.Message, error) {
	s.reads.Add(1)
	if s.onRead != nil {
		if err := s.onRead(); err != nil {
			return nil, err
		}
	}
	return &pb.GetHostedTableResponse{Table: wire.TableToProto(s.definition())}, nil
}

// lead delivers a feed snapshot with all buckets of the tables 0 to last.
func (s *keyedServer) lead(last catalog.TableID, creation uint64) {
	step := feed.Step{Snapshot: true}
	for table := range last + 1 {
		step.Epochs = append(step.Epochs, feed.TableEpoch{Table: table})
		for i := range catalog.BucketID(keyedBuckets) {
			step.Activations = append(step.Activations, feed.Activation{
				Bucket: catalog.BucketRef{Table: table, Bucket: i}, Count: keyedBuckets, Creation: creation,
				State: catalog.BucketState{Ready: true, Leader: 1},
			})
		}
	}

	logs := s.cfg.Logs
	s.cfg.Logs = nil
	defer func() { s.cfg.Logs = logs }()

	s.table.mu.Lock()
	testkit.NoError(s.t, s.table.reg.guard.Apply(step.GuardUpdate(1)))
	s.table.assign(&step)
	s.table.mu.Unlock()
	s.wg.Wait()
}

// route returns a row and the request that a correct client sends it with.
func (s *keyedServer) route(key int32) (routing.Request, []byte) {
	layout := testkit.Must(routing.NewLayout(catalog.Incarnation{}, 0, s.definition(), nil, nil))(s.t)
	columns := []routing.Value{routing.Int(key), routing.Int(key + 1)}
	bucket, _, err := layout.Keys().BucketKey().Bucket(nil, columns, keyedBuckets)
	testkit.NoError(s.t, err)

	id := routing.TableBucket{Partition: routing.NoPartition, Bucket: bucket}
	return routing.Request{Bucket: id, Count: keyedBuckets}, binary.BigEndian.AppendUint32(nil, uint32(key))
}

// wantRouted checks that all buckets accept their own rows.
func (s *keyedServer) wantRouted() {
	s.t.Helper()
	for key := range int32(100) {
		req, row := s.route(key)
		testkit.NoError(s.t, s.CheckRows(s.t.Context(), req, row))
	}
}

func TestCheckRows(t *testing.T) {
	s := newKeyedServer(t)
	right, row := s.route(0)
	wrong := right
	wrong.Bucket.Bucket = (right.Bucket.Bucket + 1) % keyedBuckets
	stale := routing.Request{Bucket: wrong.Bucket, Count: 2 * keyedBuckets}
	misrouted := fmt.Sprintf("row 1 was sent to bucket %d of 4, but its key belongs to bucket %d; the client probably "+
		"uses another hash", wrong.Bucket.Bucket, right.Bucket.Bucket)

	for name, c := range map[string]struct {
		req     routing.Request
		row     string
		want    error
		message string
	}{
		"right bucket":          {req: right, row: string(row)},
		"without a count":       {req: routing.Request{Bucket: right.Bucket}, row: string(row)},
		"added column":          {req: right, row: "added column"},
		"wrong bucket":          {wrong, string(row), catalog.ErrInvalidArgument, misrouted},
		"wrong without a count": {routing.Request{Bucket: wrong.Bucket}, string(row), catalog.ErrInvalidArgument, misrouted},
		"undecodable":           {right, "garbage", catalog.ErrInvalidArgument, errInjected.Error()},
		"null key":              {right, "null key", catalog.ErrInvalidArgument, "invalid key"},
		"stale count":           {req: stale, row: string(row), want: catalog.ErrStaleMetadata},
	} {
		t.Run(name, func(t *testing.T) {
			err := s.CheckRows(t.Context(), c.req, []byte("heartbeat"), []byte(c.row))
			wantError(t, err, c.want)
			if !strings.Contains(fmt.Sprint(err), c.message) {
				t.Errorf("the error is %v, want it to contain %q", err, c.message)
			}
		})
	}
}

func TestCheckRows_WithoutBucketKey(t *testing.T) {
	s := newKeyedServer(t)
	req, _ := s.route(0)
	s.bucketKeys = nil
	testkit.NoError(t, s.CheckRows(t.Context(), req, []byte("garbage")))
}

func TestCheckRows_WithoutResharder(t *testing.T) {
	s := newKeyedServer(t)
	req, row := s.route(0)
	s.cfg.Logs = nil
	wantError(t, s.CheckRows(t.Context(), req, row), errNoResharder)
}

func TestCheckRows_ReadsEachTableOnce(t *testing.T) {
	s := newKeyedServer(t)
	req, row := s.route(0)
	s.onRead = func() error { return catalog.ErrAuthorization }
	wantError(t, s.CheckRows(t.Context(), req, row), catalog.ErrLeaderNotAvailable)

	s.onRead = nil
	testkit.NoError(t, s.CheckRows(t.Context(), req, row))

	// The other buckets need no request, also after a feed snapshot, and while the one for another table hangs.
	s.lead(1, 1)
	isReading := make(chan struct{})
	ctx, resume := context.WithCancel(t.Context())
	s.onRead = func() error {
		close(isReading)
		<-ctx.Done()
		return nil
	}
	other := req
	other.Bucket.Table = 1
	results := make(chan error)
	for range 3 {
		go func() { results <- s.CheckRows(t.Context(), other, row) }()
	}
	<-isReading
	s.wantRouted()

	resume()
	for range 3 {
		testkit.NoError(t, <-results)
	}
	wantEqual(t, "reads", s.reads.Load(), 3)
}

// A cluster that has gone back issues a table's ID again.
func TestCheckRows_ReusedTableID(t *testing.T) {
	s := newKeyedServer(t)
	s.wantRouted()

	s.bucketKeys = []string{"b"}
	s.lead(0, 2)
	s.wantRouted()
}

func TestCheckRows_DoesNotAllocate(t *testing.T) {
	s := newKeyedServer(t)
	req, row := s.route(0)
	ctx := t.Context()
	wantEqual(t, "allocations", testing.AllocsPerRun(100, func() { _ = s.CheckRows(ctx, req, row) }), 0)
}

func BenchmarkCheckRows(b *testing.B) {
	s := newKeyedServer(b)
	req, row := s.route(0)
	ctx := b.Context()

	b.ReportAllocs()
	for b.Loop() {
		if err := s.CheckRows(ctx, req, row); err != nil {
			b.Fatal(err)
		}
	}
}
