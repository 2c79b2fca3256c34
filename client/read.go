package client

import (
	"context"
	"errors"
	"io"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/stavedb/stave/api"
	pb "github.com/stavedb/stave/api/stave/v1"
	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/routing"
)

// Meta identifies the state that an answer was read from. All rows of one answer are from the same
// state.
type Meta struct {
	Incarnation catalog.Incarnation
	Revision    catalog.Revision
	// Age is the time since the node last heard from the leader, for stale reads; -1 otherwise.
	Age time.Duration
}

// ReadOption chooses the state of a read. Default: linearizable.
type ReadOption func(*api.Consistency)

// AtLeast reads a state at or above a revision, on any node, and waits for it.
func AtLeast(rev catalog.Revision) ReadOption {
	return func(c *api.Consistency) { c.Level, c.Revision = api.AtLeast, rev }
}

// Stale reads the state of any node; Meta.Age says how old it is.
func Stale() ReadOption {
	return func(c *api.Consistency) { c.Level, c.Revision = api.Stale, 0 }
}

// MaxAge makes a stale read continue on another node if the node last heard from the leader longer
// ago than d. It fails with catalog.ErrUnavailable if no node is recent enough.
func MaxAge(d time.Duration) ReadOption {
	return func(c *api.Consistency) { c.Level, c.Revision, c.MaxAge = api.Stale, 0, d }
}

// In refuses a state of another incarnation with *api.RestoredError.
func In(i catalog.Incarnation) ReadOption {
	return func(c *api.Consistency) { c.Incarnation = i }
}

func consistency(opts []ReadOption) *pb.Consistency {
	if len(opts) == 0 {
		return nil // the default
	}
	var c api.Consistency
	for _, o := range opts {
		o(&c)
	}
	return api.ConsistencyToProto(c)
}

func metaOf(h *pb.ResponseHeader) Meta {
	m := Meta{Incarnation: api.IncarnationFromProto(h.GetIncarnation()), Revision: catalog.Revision(h.GetRevision()), Age: -1}
	if h != nil && h.AgeMs != nil {
		m.Age = time.Duration(h.GetAgeMs()) * time.Millisecond
	}
	return m
}

// Database reads one database. Errors: catalog.ErrDatabaseNotExist.
func (c *Client) Database(ctx context.Context, name string, opts ...ReadOption) (*catalog.Database, Meta, error) {
	res, err := pb.NewCatalogClient(c).GetDatabase(ctx, &pb.GetDatabaseRequest{Consistency: consistency(opts), Name: name})
	if err != nil {
		return nil, Meta{}, err
	}
	return api.DatabaseFromProto(res.GetDatabase()), metaOf(res.GetHeader()), nil
}

// Databases reads all databases in name order, from one state.
func (c *Client) Databases(ctx context.Context, opts ...ReadOption) ([]*catalog.Database, Meta, error) {
	return listRows(ctx, c, pb.Catalog_ListDatabases_FullMethodName, &pb.ListDatabasesRequest{Consistency: consistency(opts)},
		(*pb.ListDatabasesResponse).GetDatabases, infallible(api.DatabaseFromProto))
}

// Table reads one table by its path "database.table". Errors:
// catalog.ErrTableNotExist.
func (c *Client) Table(ctx context.Context, path string, opts ...ReadOption) (*catalog.Table, Meta, error) {
	res, err := pb.NewCatalogClient(c).GetTable(ctx, &pb.GetTableRequest{Consistency: consistency(opts), Table: path})
	if err != nil {
		return nil, Meta{}, err
	}
	t, err := api.TableFromProto(res.GetTable())
	return t, metaOf(res.GetHeader()), err
}

// Tables reads the tables of a database in path order, from one state. An empty database means all
// tables.
func (c *Client) Tables(ctx context.Context, database string, opts ...ReadOption) ([]*catalog.Table, Meta, error) {
	return listRows(ctx, c, pb.Catalog_ListTables_FullMethodName, &pb.ListTablesRequest{Consistency: consistency(opts), Database: database},
		(*pb.ListTablesResponse).GetTables, api.TableFromProto)
}

// PartitionRow is a partition with its table, from one state.
type PartitionRow struct {
	Table     *catalog.Table
	Partition *catalog.Partition
}

// Buckets returns the effective bucket count, see catalog.EffectiveCount.
func (r PartitionRow) Buckets() (int32, error) { return catalog.EffectiveCount(r.Table, r.Partition) }

// Partition reads one partition by the path of its table and its name: the
// values in partition key order, joined by "$". Errors:
// catalog.ErrTableNotExist, catalog.ErrPartitionNotExists.
func (c *Client) Partition(ctx context.Context, table, name string, opts ...ReadOption) (PartitionRow, Meta, error) {
	res, err := pb.NewCatalogClient(c).GetPartition(ctx, &pb.GetPartitionRequest{Consistency: consistency(opts), Table: table, Name: name})
	if err != nil {
		return PartitionRow{}, Meta{}, err
	}
	t, err := api.TableFromProto(res.GetTable())
	if err != nil {
		return PartitionRow{}, Meta{}, err
	}
	return PartitionRow{t, api.PartitionFromProto(res.GetPartition())}, metaOf(res.GetHeader()), nil
}

// TablePartitions is a table and its partitions, from one state.
type TablePartitions struct {
	Table      *catalog.Table
	Partitions []*catalog.Partition
}

// Partitions reads a table and its partitions in name order, from one state.
// Errors: catalog.ErrTableNotExist.
func (c *Client) Partitions(ctx context.Context, table string, opts ...ReadOption) (TablePartitions, Meta, error) {
	pages, meta, err := list[pb.ListPartitionsResponse](ctx, c, pb.Catalog_ListPartitions_FullMethodName,
		&pb.ListPartitionsRequest{Consistency: consistency(opts), Table: table, Compact: true})
	if err != nil {
		return TablePartitions{}, Meta{}, err
	}
	var out TablePartitions
	for _, m := range pages {
		if m.GetTable() != nil {
			if out.Table, err = api.TableFromProto(m.GetTable()); err != nil {
				return TablePartitions{}, Meta{}, err
			}
		}
		for _, p := range m.GetPartitions() {
			out.Partitions = append(out.Partitions, api.PartitionFromProto(p))
		}
	}
	return out, meta, nil
}

// KeyValue reads one key. Errors: catalog.ErrKeyNotExist.
func (c *Client) KeyValue(ctx context.Context, key string, opts ...ReadOption) (*catalog.KeyValue, Meta, error) {
	res, err := pb.NewKVClient(c).Get(ctx, &pb.GetRequest{Consistency: consistency(opts), Key: key})
	if err != nil {
		return nil, Meta{}, err
	}
	return api.KeyValueFromProto(res.GetKeyValue()), metaOf(res.GetHeader()), nil
}

// KeyValues reads the keys with a prefix in byte order, from one state.
func (c *Client) KeyValues(ctx context.Context, prefix string, opts ...ReadOption) ([]*catalog.KeyValue, Meta, error) {
	return listRows(ctx, c, pb.KV_List_FullMethodName, &pb.ListRequest{Consistency: consistency(opts), Prefix: prefix},
		(*pb.ListResponse).GetKeyValues, infallible(api.KeyValueFromProto))
}

// Servers reads the records of all tablet servers in id order, from one state. A server whose lease
// is over is not Live.
func (c *Client) Servers(ctx context.Context, opts ...ReadOption) ([]*catalog.Server, Meta, error) {
	return listRows(ctx, c, pb.Placement_ListServers_FullMethodName, &pb.ListServersRequest{Consistency: consistency(opts)},
		(*pb.ListServersResponse).GetServers, api.ServerFromProto)
}

// TableLayout is what a router needs: a table, partitions, and the servers that lead their buckets,
// from one state.
type TableLayout struct {
	Table      *catalog.Table
	Partitions []*catalog.Partition
	Servers    []*catalog.Server
	// Past are the requested partitions that were dropped, if the table has a historical partition.
	Past []catalog.PastPartition
}

// Layout reads a table, the partitions with the given names, and the servers
// that lead their buckets, from one state. A partition that does not exist is
// left out. Errors: catalog.ErrTableNotExist.
func (c *Client) Layout(ctx context.Context, table string, names []string, opts ...ReadOption) (TableLayout, Meta, error) {
	res, err := pb.NewCatalogClient(c).GetLayout(ctx, &pb.GetLayoutRequest{Consistency: consistency(opts), Table: table, Names: names})
	if err != nil {
		return TableLayout{}, Meta{}, err
	}
	var out TableLayout
	if out.Table, err = api.TableFromProto(res.GetTable()); err != nil {
		return TableLayout{}, Meta{}, err
	}
	for _, p := range res.GetPartitions() {
		out.Partitions = append(out.Partitions, api.PartitionFromProto(p))
	}
	for _, p := range res.GetServers() {
		s, err := api.ServerFromProto(p)
		if err != nil {
			return TableLayout{}, Meta{}, err
		}
		out.Servers = append(out.Servers, s)
	}
	for _, p := range res.GetPastPartitions() {
		out.Past = append(out.Past, api.PastPartitionFromProto(p))
	}
	return out, metaOf(res.GetHeader()), nil
}

// message is the pointer type of a generated message M.
type message[M any] interface {
	*M
	hasHeader
}

// listRows reads a list whose messages hold rows R, and converts the rows to T.
func listRows[M any, P message[M], R, T any](
	ctx context.Context, c *Client, method string, req proto.Message, rows func(P) []R, from func(R) (T, error),
) (out []T, meta Meta, err error) {
	pages, meta, err := list[M, P](ctx, c, method, req)
	for _, m := range pages {
		for _, r := range rows(m) {
			row, err := from(r)
			if err != nil {
				return nil, Meta{}, err
			}
			out = append(out, row)
		}
	}
	return out, meta, err
}

// infallible adapts a conversion that cannot fail.
func infallible[R, T any](from func(R) T) func(R) (T, error) {
	return func(r R) (T, error) { return from(r), nil }
}

// Collect makes a call that answers with a list in several messages, and returns all of them.
// method is the full name in the generated code. All messages are from one state: if the stream
// breaks, the list is read again from its beginning, on another node.
func Collect[M any, P message[M]](ctx context.Context, c *Client, method string, req proto.Message) ([]P, error) {
	pages, _, err := list[M, P](ctx, c, method, req)
	return pages, err
}

func list[M any, P message[M]](ctx context.Context, c *Client, method string, req proto.Message) (pages []P, meta Meta, err error) {
	if _, err := sendable(req); err != nil {
		return nil, Meta{}, err
	}
	ctx, cancel := c.withDefaultTimeout(ctx)
	defer cancel()
	err = c.newCall(method, kindIdempotent, false).run(ctx, func(ctx context.Context, l *link) (err error) {
		pages, meta, err = listOnce[M, P](ctx, c, l, method, req)
		return err
	})
	return pages, meta, err
}

// errMixedList says that the messages of one list are from different states. Reading again may
// help.
var errMixedList = &catalog.Error{Code: catalog.ErrUnavailable, Message: "the chunks of a list are of different states"}

func listOnce[M any, P message[M]](ctx context.Context, c *Client, l *link, method string, req any) (pages []P, meta Meta, err error) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	s, err := l.request(ctx, method, req)
	if err != nil {
		return nil, Meta{}, err
	}
	for {
		m := P(new(M))
		if err := s.RecvMsg(m); errors.Is(err, io.EOF) {
			return pages, meta, nil
		} else if err != nil {
			return nil, Meta{}, errorOf(err)
		}
		c.pool.learnLeader(m.GetHeader().GetLeader())
		if got := metaOf(m.GetHeader()); len(pages) == 0 {
			meta = got
		} else if got.Incarnation != meta.Incarnation || got.Revision != meta.Revision {
			return nil, Meta{}, errMixedList
		}
		pages = append(pages, m)
	}
}

// CompleteLayout reads all partitions of a table, each with its own bucket count and its leaders.
// Use it to process all buckets: scans, splits, offsets, statistics, tiering, recovery. See
// routing.Layout.Enumerate and TableBuckets. All partitions are from one state; the addresses of
// servers may be newer. Errors: catalog.ErrTableNotExist, those of routing.NewLayout, and those of
// a read.
func (c *Client) CompleteLayout(ctx context.Context, table string, opts ...ReadOption) (*routing.Layout, error) {
	ctx, cancel := c.withDefaultTimeout(ctx)
	defer cancel()
	got, meta, err := c.Partitions(ctx, table, opts...)
	if errors.Is(err, catalog.ErrTableNotPartitioned) {
		l, meta, err := c.Layout(ctx, table, nil, opts...)
		if err != nil {
			return nil, err
		}
		return routing.NewCompleteLayout(meta.Incarnation, meta.Revision, l.Table, nil, l.Servers)
	} else if err != nil {
		return nil, err
	}
	servers, _, err := c.Servers(ctx, In(meta.Incarnation), AtLeast(meta.Revision))
	if err != nil {
		return nil, err
	}
	return routing.NewCompleteLayout(meta.Incarnation, meta.Revision, got.Table, got.Partitions, servers)
}
