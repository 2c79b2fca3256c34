// Package stavetopo stores the topology of a Vitess cluster in Stave. It implements Vitess's
// topo.Conn with Stave's stable packages only.
//
// A file is a key, and its version is the revision of its last change. Directories exist only as
// prefixes of keys. Locks and elections are Stave's own, so they never appear in a directory.
//
// This package is unstable: it exists to run Vitess's conformance suite against Stave.
package stavetopo

import (
	"context"
	"errors"
	"fmt"
	"path"
	"slices"
	"strconv"
	"strings"

	"vitess.io/vitess/go/vt/topo"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/client"
)

// Factory creates connections. Pass it to topo.NewWithFactory or topo.RegisterFactory.
type Factory struct {
	// Client, if set, is used for all cells, and is not closed with them. It is typically the client
	// of an embedded node. Otherwise, a cell's address is a comma-separated list of API addresses.
	Client *client.Client
	// Options configure the clients that the factory creates, for example with certificates.
	Options []client.Option
}

// HasGlobalReadOnlyCell implements topo.Factory. Every node serves reads, so no second connection
// is needed.
func (Factory) HasGlobalReadOnlyCell(_, _ string) bool { return false }

// Create implements topo.Factory.
func (f Factory) Create(_, addresses, root string) (topo.Conn, error) {
	c := &conn{client: f.Client, root: path.Join("/", root)}
	if c.client == nil {
		var err error
		c.client, err = client.New(strings.Split(addresses, ","), f.Options...)
		if err != nil {
			return nil, err
		}
		c.ownsClient = true
	}
	c.life, c.cancel = context.WithCancel(context.Background())
	return c, nil
}

// conn is a connection to one cell. It implements topo.Conn.
type conn struct {
	client     *client.Client
	ownsClient bool
	root       string
	life       context.Context // canceled by Close
	cancel     context.CancelFunc
}

// Close stops the connection's watches. Its locks are released, or expire.
func (c *conn) Close() {
	c.cancel()
	if c.ownsClient {
		_ = c.client.Close()
	}
}

// bind returns a context that is also canceled when the connection is closed.
func (c *conn) bind(ctx context.Context) (context.Context, context.CancelFunc) {
	ctx, cancel := context.WithCancel(ctx)
	stop := context.AfterFunc(c.life, cancel)
	return ctx, func() {
		stop()
		cancel()
	}
}

func (c *conn) key(file string) string { return path.Join(c.root, file) }

func (c *conn) dirPrefix(dir string) string { return strings.TrimSuffix(c.key(dir), "/") + "/" }

// version is a revision. Unlike a key's version number, it never repeats after a key is recreated.
type version catalog.Revision

func (v version) String() string { return strconv.FormatUint(uint64(v), 10) }

// topoError converts an error about a file to one that Vitess recognizes.
func topoError(err error, file string) error {
	switch {
	case errors.Is(err, catalog.ErrKeyNotExist):
		return topo.NewError(topo.NoNode, file)
	case errors.Is(err, client.ErrLocked):
		return topo.NewError(topo.NodeExists, fmt.Sprintf("%s (%v)", file, err))
	case errors.Is(err, context.DeadlineExceeded):
		return topo.NewError(topo.Timeout, fmt.Sprintf("%s (%v)", file, err))
	case errors.Is(err, context.Canceled), errors.Is(err, client.ErrClosed):
		return topo.NewError(topo.Interrupted, file)
	}
	return err
}

func (c *conn) Get(ctx context.Context, file string) ([]byte, topo.Version, error) {
	kv, _, err := c.client.KeyValue(ctx, c.key(file))
	if err != nil {
		return nil, nil, topoError(err, file)
	}
	return kv.Value, version(kv.Revision), nil
}

// GetVersion is optional in Vitess. Stave does not keep old values.
func (c *conn) GetVersion(_ context.Context, file string, _ int64) ([]byte, error) {
	return nil, topo.NewError(topo.NoImplementation, file)
}

func (c *conn) Create(ctx context.Context, file string, contents []byte) (topo.Version, error) {
	res, err := c.client.Do(ctx,
		catalog.PutKV{Key: c.key(file), Value: contents, ExpectedVersion: catalog.Some[uint64](0)})
	if errors.Is(err, catalog.ErrVersionConflict) {
		return nil, topo.NewError(topo.NodeExists, file)
	} else if err != nil {
		return nil, topoError(err, file)
	}
	return version(res.Revision), nil
}

func (c *conn) Update(ctx context.Context, file string, contents []byte, v topo.Version) (topo.Version, error) {
	return c.write(ctx, file, v, catalog.Op{Key: c.key(file), Value: contents})
}

func (c *conn) Delete(ctx context.Context, file string, v topo.Version) (err error) {
	if v == nil {
		_, err = c.client.Do(ctx, catalog.DeleteKV{Key: c.key(file)})
		return topoError(err, file)
	}
	_, err = c.write(ctx, file, v, catalog.Op{Key: c.key(file), Delete: true})
	return err
}

// write executes op if the file has version v, or if v is nil.
func (c *conn) write(ctx context.Context, file string, v topo.Version, op catalog.Op) (topo.Version, error) {
	txn := catalog.Txn{Ops: []catalog.Op{op}}
	if rev, ok := v.(version); ok {
		txn.Compares = []catalog.Compare{{Key: op.Key, Revision: catalog.Some(catalog.Revision(rev))}}
	} else if v != nil {
		return nil, fmt.Errorf("version %v of %s has type %T, want a version from this connection", v, file, v)
	}

	res, err := c.client.Do(ctx, txn)
	if errors.Is(err, catalog.ErrVersionConflict) {
		if _, _, err := c.Get(ctx, file); topo.IsErrType(err, topo.NoNode) {
			return nil, err
		}
		return nil, topo.NewError(topo.BadVersion, file)
	} else if err != nil {
		return nil, topoError(err, file)
	}
	return version(res.Revision), nil
}

// scan returns the keys that have a prefix, or topo.NoNode if there are none.
func (c *conn) scan(ctx context.Context, prefix string) ([]*catalog.KeyValue, error) {
	rows, _, err := c.client.KeyValues(ctx, prefix)
	if err == nil && len(rows) == 0 {
		err = catalog.ErrKeyNotExist
	}
	return rows, topoError(err, prefix)
}

func (c *conn) List(ctx context.Context, prefix string) (files []topo.KVInfo, err error) {
	key := c.key(prefix)
	if key == c.root || strings.HasSuffix(prefix, "/") { // must not match a sibling with a longer name
		key = c.dirPrefix(prefix)
	}
	rows, err := c.scan(ctx, key)
	for _, kv := range rows {
		files = append(files, topo.KVInfo{Key: []byte(kv.Key), Value: kv.Value, Version: version(kv.Revision)})
	}
	return files, err
}

func (c *conn) ListDir(ctx context.Context, dir string, full bool) (entries []topo.DirEntry, err error) {
	prefix := c.dirPrefix(dir)
	rows, err := c.scan(ctx, prefix)
	for _, kv := range rows {
		name, _, nested := strings.Cut(kv.Key[len(prefix):], "/")
		entry := topo.DirEntry{Name: name}
		if full && !nested {
			entry.Type = topo.TypeFile
		}
		entries = append(entries, entry)
	}
	topo.DirEntriesSortByName(entries) // "a-b/x" precedes "a/x" in key order
	return slices.Compact(entries), err
}
