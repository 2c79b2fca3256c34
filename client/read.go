package client

import (
	"context"
	"errors"
	"io"
	"time"

	"google.golang.org/protobuf/proto"

	pb "github.com/stavedb/stave/api/stave/v1"
	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/client/internal/call"
	"github.com/stavedb/stave/internal/protocol/wire"
	"github.com/stavedb/stave/routing"
)

// Meta identifies the catalog state that a response was read from. All rows in a response come from
// the same state.
type Meta struct {
	Incarnation catalog.Incarnation
	Revision    catalog.Revision
	// Age is an upper bound for the staleness of the state: the state contains every write that was
	// acknowledged at least that long before the node served the read. On a healthy node, it varies
	// between 0 and about 500 ms. It is -1 if the read was not a stale read, or if the age is unknown.
	Age time.Duration
	// Next is the position at which a list continues after it has reached its Limit. Otherwise, it is empty.
	Next string
}

// ReadOption sets the consistency of a read, or selects a part of a list. By default, reads are linearizable
// and lists are complete.
type ReadOption func(*readOptions)

type readOptions struct {
	wire.Consistency
	from     string
	limit    uint64
	keysOnly bool
}

// Limit makes Databases, Tables, Partitions, KeyValues and Servers return at most n rows. Zero means no limit. To
// get the next page, pass Meta.Next to From. Each page is consistent, but pages can have different revisions.
// Other methods ignore this option.
func Limit(n uint64) ReadOption {
	return func(c *readOptions) { c.limit = n }
}

// From starts one of the lists that accept Limit at a position from Meta.Next. For KeyValues, any key is a
// position.
func From(position string) ReadOption {
	return func(c *readOptions) { c.from = position }
}

// KeysOnly makes KeyValues omit the values. Other methods ignore it.
func KeysOnly() ReadOption {
	return func(c *readOptions) { c.keysOnly = true }
}

// AtLeast allows any node to serve the read once it has applied revision rev. The node waits for
// the revision if necessary.
func AtLeast(rev catalog.Revision) ReadOption {
	return func(c *readOptions) {
		c.Level = wire.AtLeast
		c.Revision = rev
	}
}

// Stale allows any node to serve the read from its local state. Meta.Age reports the staleness.
func Stale() ReadOption {
	return func(c *readOptions) {
		c.Level = wire.Stale
		c.Revision = 0
	}
}

// MaxAge is like Stale, but skips nodes whose state may be older than d; see Meta.Age. The read
// fails with catalog.ErrUnavailable if no node qualifies. The minimum for d is 1 ms.
func MaxAge(d time.Duration) ReadOption {
	return func(c *readOptions) {
		c.Level = wire.Stale
		c.Revision = 0
		c.MaxAge = max(d, time.Millisecond)
	}
}

// In returns an option that requires the read to be served from incarnation i. If the cluster is in
// any other incarnation, the read fails with a *catalog.RestoredError.
func In(i catalog.Incarnation) ReadOption {
	return func(c *readOptions) { c.Incarnation = i }
}

func consistency(opts []ReadOption) *pb.Consistency {
	if len(opts) == 0 {
		return nil // the default
	}
	return wire.ConsistencyToProto(combineOptions(opts).Consistency)
}

func combineOptions(opts []ReadOption) (c readOptions) {
	for _, o := range opts {
		o(&c)
	}
	return c
}

func metaOf(h *pb.ResponseHeader) Meta {
	m := Meta{
		Incarnation: wire.IncarnationFromProto(h.GetIncarnation()), Revision: catalog.Revision(h.GetRevision()), Age: -1,
	}
	if h != nil && h.AgeMs != nil {
		m.Age = time.Duration(h.GetAgeMs()) * time.Millisecond
	}
	return m
}

// Database returns the named database, or catalog.ErrDatabaseNotExist.
func (c *Client) Database(ctx context.Context, name string, opts ...ReadOption) (*catalog.Database, Meta, error) {
	res, err := pb.NewCatalogClient(c).GetDatabase(ctx, &pb.GetDatabaseRequest{Consistency: consistency(opts), Name: name})
	if err != nil {
		return nil, Meta{}, err
	}
	return wire.DatabaseFromProto(res.GetDatabase()), metaOf(res.GetHeader()), nil
}

// Databases returns a consistent list of all databases, ordered by name.
func (c *Client) Databases(ctx context.Context, opts ...ReadOption) ([]*catalog.Database, Meta, error) {
	o := combineOptions(opts)
	req := &pb.ListDatabasesRequest{Consistency: consistency(opts), From: o.from, Limit: o.limit}
	return listRows(ctx, c, pb.Catalog_ListDatabases_FullMethodName, req,
		(*pb.ListDatabasesResponse).GetDatabases, infallible(wire.DatabaseFromProto))
}

// Table returns the table at path, which has the form "database.table", or
// catalog.ErrTableNotExist.
func (c *Client) Table(ctx context.Context, path string, opts ...ReadOption) (*catalog.Table, Meta, error) {
	res, err := pb.NewCatalogClient(c).GetTable(ctx, &pb.GetTableRequest{
		Consistency: consistency(opts), Table: path, CompactSchemas: true,
	})
	if err != nil {
		return nil, Meta{}, err
	}
	t, err := wire.TableFromProto(res.GetTable())
	return t, metaOf(res.GetHeader()), err
}

// Tables returns a consistent list of the tables in a database, ordered by path. If database is
// empty, it returns the tables of all databases.
func (c *Client) Tables(ctx context.Context, database string, opts ...ReadOption) ([]*catalog.Table, Meta, error) {
	o := combineOptions(opts)
	req := &pb.ListTablesRequest{Consistency: consistency(opts), Database: database, From: o.from, Limit: o.limit}
	return listRows(ctx, c, pb.Catalog_ListTables_FullMethodName, req,
		(*pb.ListTablesResponse).GetTables, wire.TableFromProto)
}

// PartitionRow is a partition and its table, read at the same revision.
type PartitionRow struct {
	Table     *catalog.Table
	Partition *catalog.Partition
}

// Buckets returns the partition's effective bucket count. See catalog.EffectiveCount.
func (r PartitionRow) Buckets() (int32, error) { return catalog.EffectiveCount(r.Table, r.Partition) }

// Partition returns one partition of the table at the given path. The partition name consists of
// the partition values in partition key order, joined by "$". Partition returns
// catalog.ErrTableNotExist or catalog.ErrPartitionNotExists if the table or partition does not
// exist.
func (c *Client) Partition(ctx context.Context, table, name string, opts ...ReadOption) (PartitionRow, Meta, error) {
	res, err := pb.NewCatalogClient(c).GetPartition(ctx, &pb.GetPartitionRequest{
		Consistency: consistency(opts), Table: table, Name: name, CompactSchemas: true,
	})
	if err != nil {
		return PartitionRow{}, Meta{}, err
	}
	t, err := wire.TableFromProto(res.GetTable())
	if err != nil {
		return PartitionRow{}, Meta{}, err
	}
	return PartitionRow{t, wire.PartitionFromProto(res.GetPartition())}, metaOf(res.GetHeader()), nil
}

// TablePartitions is a table and its partitions, read at the same revision.
type TablePartitions struct {
	Table      *catalog.Table
	Partitions []*catalog.Partition
}

// Partitions returns a table and a consistent list of its partitions, ordered by name. It returns
// catalog.ErrTableNotExist if the table does not exist. The list of an unpartitioned table is empty.
func (c *Client) Partitions(ctx context.Context, table string, opts ...ReadOption) (TablePartitions, Meta, error) {
	o := combineOptions(opts)
	req := &pb.ListPartitionsRequest{
		Consistency: consistency(opts), Table: table, Compact: true, CompactSchemas: true, From: o.from, Limit: o.limit,
	}
	pages, meta, err := list[pb.ListPartitionsResponse](ctx, c, pb.Catalog_ListPartitions_FullMethodName, req)
	if err != nil {
		return TablePartitions{}, Meta{}, err
	}

	out, err := joinPartitions(pages)
	return out, meta, err
}

func joinPartitions(pages []*pb.ListPartitionsResponse) (out TablePartitions, err error) {
	for _, m := range pages {
		if m.GetTable() != nil {
			out.Table, err = wire.TableFromProto(m.GetTable())
			if err != nil {
				return TablePartitions{}, err
			}
		}
		for _, p := range m.GetPartitions() {
			out.Partitions = append(out.Partitions, wire.PartitionFromProto(p))
		}
	}
	return out, nil
}

// KeyValue returns the entry for key, or catalog.ErrKeyNotExist.
func (c *Client) KeyValue(ctx context.Context, key string, opts ...ReadOption) (*catalog.KeyValue, Meta, error) {
	res, err := pb.NewKVClient(c).Get(ctx, &pb.GetRequest{Consistency: consistency(opts), Key: key})
	if err != nil {
		return nil, Meta{}, err
	}
	return wire.KeyValueFromProto(res.GetKeyValue()), metaOf(res.GetHeader()), nil
}

// KeyValues returns a consistent list of the entries whose keys have the given prefix, in byte
// order.
func (c *Client) KeyValues(ctx context.Context, prefix string, opts ...ReadOption) ([]*catalog.KeyValue, Meta, error) {
	o := combineOptions(opts)
	req := &pb.ListRequest{
		Consistency: consistency(opts), Prefix: prefix, From: o.from, Limit: o.limit, KeysOnly: o.keysOnly,
	}
	return listRows(ctx, c, pb.KV_List_FullMethodName, req,
		(*pb.ListResponse).GetKeyValues, infallible(wire.KeyValueFromProto))
}

// Servers returns a consistent list of all tablet servers, ordered by ID. Live is false for a
// server whose lease has expired.
func (c *Client) Servers(ctx context.Context, opts ...ReadOption) ([]*catalog.Server, Meta, error) {
	o := combineOptions(opts)
	req := &pb.ListServersRequest{Consistency: consistency(opts), From: o.from, Limit: o.limit}
	return listRows(ctx, c, pb.Placement_ListServers_FullMethodName, req,
		(*pb.ListServersResponse).GetServers, wire.ServerFromProto)
}

// message is the pointer type of a generated message M.
type message[M any] interface {
	*M
	GetHeader() *pb.ResponseHeader
}

// listRows calls a streaming list method, and converts each row from the wire type R to the type T.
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

// Collect calls a server-streaming list method and returns all response messages. method is the
// full method name from the generated code. All messages come from the same state: if the stream
// breaks, Collect restarts the list on another node.
func Collect[M any, P message[M]](ctx context.Context, c *Client, method string, req proto.Message) ([]P, error) {
	pages, _, err := list[M, P](ctx, c, method, req)
	return pages, err
}

func list[M any, P message[M]](
	ctx context.Context, c *Client, method string, req proto.Message,
) (pages []P, meta Meta, err error) {
	err = c.calls.List(ctx, method, req, func(receive func(call.HasHeader) error) (err error) {
		pages, meta, err = receivePages[M, P](receive)
		return err
	})
	return pages, meta, err
}

// errMixedList means that the messages of a list came from different states. It is retryable.
var errMixedList = &catalog.Error{
	Code: catalog.ErrUnavailable, Message: "the chunks of a list were read at different revisions",
}

func receivePages[M any, P message[M]](receive func(call.HasHeader) error) (pages []P, meta Meta, err error) {
	for {
		m := P(new(M))
		err := receive(m)
		if errors.Is(err, io.EOF) {
			return pages, meta, nil
		}
		if err != nil {
			return nil, Meta{}, err
		}

		got := metaOf(m.GetHeader())
		if len(pages) == 0 {
			meta = got
		} else if got.Incarnation != meta.Incarnation || got.Revision != meta.Revision {
			return nil, Meta{}, errMixedList
		}
		if chunk, ok := any(m).(interface{ GetNext() string }); ok {
			meta.Next = chunk.GetNext()
		}
		pages = append(pages, m)
	}
}

// CompleteLayout returns a layout that contains all partitions of a table, with their bucket counts
// and leaders. Use it for operations that cover every bucket, such as scans, split planning,
// statistics, tiering and recovery; see routing.Layout.Partitions and routing.Layout.TableBuckets.
//
// The partitions are read at one revision, but server addresses may be newer. CompleteLayout
// returns catalog.ErrTableNotExist if the table does not exist, and can also return the errors of
// routing.NewLayout.
func (c *Client) CompleteLayout(ctx context.Context, table string, opts ...ReadOption) (*routing.Layout, error) {
	ctx, cancel := c.calls.WithDefaultTimeout(ctx)
	defer cancel()

	req := &pb.ListPartitionsRequest{
		Consistency: consistency(opts), Table: table, Compact: true, CompactSchemas: true, Kept: true,
	}
	pages, meta, err := list[pb.ListPartitionsResponse](ctx, c, pb.Catalog_ListPartitions_FullMethodName, req)
	if err != nil {
		return nil, err
	}
	got, err := joinPartitions(pages)
	if err != nil {
		return nil, err
	}

	servers, _, err := c.Servers(ctx, In(meta.Incarnation), AtLeast(meta.Revision))
	if err != nil {
		return nil, err
	}
	l, err := routing.NewCompleteLayout(meta.Incarnation, meta.Revision, got.Table, got.Partitions, servers)
	if err != nil || pages[0].GetKept() == nil { // a node of the last release omits the list
		return l, err
	}

	var kept []routing.KeptObject
	for _, o := range pages[0].GetKept().GetObjects() {
		kept = append(
			kept,
			routing.KeptObject{Object: wire.ObjectRefFromProto(o.GetObject()), IsSuccessor: o.GetIsSuccessor()},
		)
	}
	return l.WithKept(kept), nil
}
