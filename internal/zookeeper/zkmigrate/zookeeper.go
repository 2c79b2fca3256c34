package zkmigrate

import (
	"context"
	"errors"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/go-zookeeper/zk"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/catalog/znode"
)

const (
	sessionTimeout = 30 * time.Second
	// workers is the maximum number of concurrent ZooKeeper requests.
	workers = 32
	// configPath has the configuration of the ensemble. Only the superuser may write it.
	configPath = "/zookeeper/config"
)

// ZooKeeper is a session with a ZooKeeper ensemble. The ensemble is the source of a copy.
type ZooKeeper struct {
	conn    *zk.Conn
	servers []string
}

// Close closes the session.
func (k *ZooKeeper) Close() { k.conn.Close() }

// explain converts an error from the ZooKeeper client library to an API error. It returns nil if
// err is nil.
func explain(operation, path string, err error) error {
	switch {
	case err == nil:
		return nil
	case errors.Is(err, zk.ErrNoAuth):
		return rejectf(catalog.ErrAuthorization,
			"%s znode %s: permission denied; use credentials that its ACL accepts, or those of ZooKeeper's superuser",
			operation, path)
	case errors.Is(err, zk.ErrNoNode), errors.Is(err, zk.ErrNodeExists), errors.Is(err, zk.ErrBadVersion):
		return rejectf(catalog.ErrZnodeConflict, "%s znode %s: another client has changed it: %s", operation, path, err)
	case errors.Is(err, zk.ErrReconfigDisabled):
		return rejectf(catalog.ErrInvalidArgument, "%s znode %s: ZooKeeper has lost reconfigEnabled, and with it any fence; "+
			"run the command with --abort --assume-restored, and start over", operation, path)
	case errors.Is(err, zk.ErrInvalidACL):
		return rejectf(catalog.ErrInvalidArgument, "%s znode %s: ZooKeeper does not accept its ACL", operation, path)
	}
	return rejectf(catalog.ErrUnavailable, "%s znode %s: %s", operation, path, err)
}

// explainRead is like explain, but a missing znode is not an error.
func explainRead(path string, err error) error {
	if errors.Is(err, zk.ErrNoNode) {
		return nil
	}
	return explain("read", path, err)
}

func statOf(s *zk.Stat) znode.Stat {
	return znode.Stat{
		Czxid: znode.Zxid(s.Czxid), Mzxid: znode.Zxid(s.Mzxid), Pzxid: znode.Zxid(s.Pzxid),
		CreateTime: s.Ctime, UpdateTime: s.Mtime, Version: s.Version,
		ChildVersion: s.Cversion, ACLVersion: s.Aversion, DataLength: s.DataLength, Children: s.NumChildren,
		Owner: uint64(s.EphemeralOwner),
	}
}

// get returns one znode, or nil if it does not exist. If content is false, it omits the data and ACL.
func (k *ZooKeeper) get(path string, content bool) (*record, error) {
	if !content {
		exists, stat, err := k.conn.Exists(path)
		if !exists || err != nil {
			return nil, explain("read", path, err)
		}
		return &record{path: path, stat: statOf(stat)}, nil
	}

	// Keep the Stat from Get rather than from GetACL, so that the next comparison detects any
	// change between the two requests.
	data, stat, err := k.conn.Get(path)
	if err != nil {
		return nil, explainRead(path, err)
	}
	acl, _, err := k.conn.GetACL(path)
	if err != nil {
		return nil, explainRead(path, err)
	}

	z := &record{path: path, data: data, stat: statOf(stat)}
	for _, entry := range acl {
		// ZooKeeper masks password digests unless the client has the admin permission. Copying a
		// masked ACL would lock out the users that it lists.
		if entry.Scheme == znode.SchemeDigest && strings.HasSuffix(entry.ID, ":x") {
			return nil, explain("read the digests in the ACL of", path, zk.ErrNoAuth)
		}
		z.acl = append(z.acl, znode.ACL{
			Permissions: znode.Permissions(entry.Perms),
			Identity:    znode.Identity{Scheme: entry.Scheme, ID: entry.ID},
		})
	}
	return z, nil
}

// read reads the tree one level at a time. It omits znodes that are deleted during the read.
func (k *ZooKeeper) read(ctx context.Context, root string, content bool, p *progress) (*tree, error) {
	if _, err := k.conn.Sync("/"); err != nil { // the server may be a lagging follower
		return nil, explain("sync", "/", err)
	}

	t := newTree()
	for level := []string{root}; len(level) > 0; {
		found := make([]*record, len(level))
		children := make([][]string, len(level))
		if err := forEach(ctx, len(level), func(i int) (err error) {
			found[i], children[i], err = k.readWithChildren(level[i], content)
			if found[i] != nil {
				p.read(level[i], len(children[i]))
			}
			return err
		}); err != nil {
			return nil, err
		}

		for _, z := range found {
			if z != nil {
				t.add(z)
			}
		}
		level = slices.Concat(children...)
	}
	return t, nil
}

// readWithChildren returns a znode and the sorted paths of its children.
func (k *ZooKeeper) readWithChildren(path string, content bool) (*record, []string, error) {
	z, err := k.get(path, content && !znode.IsZooKeeperPath(path))
	if z == nil || z.stat.Children == 0 {
		return z, nil, err
	}

	children, _, err := k.conn.Children(path)
	if err != nil && !errors.Is(err, zk.ErrNoNode) {
		return nil, nil, explain("list", path, err)
	}

	slices.Sort(children)
	for i, name := range children {
		children[i] = childPath(path, name)
	}
	return z, children, nil
}

func childPath(parent, name string) string { return strings.TrimSuffix(parent, "/") + "/" + name }

// forEach calls f(i) concurrently for each i in [0, n). It stops at the first error and returns
// that error.
func forEach(ctx context.Context, n int, f func(i int) error) error {
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)

	var next atomic.Int64
	var group sync.WaitGroup
	for range min(n, workers) {
		group.Go(func() {
			for ctx.Err() == nil {
				i := int(next.Add(1)) - 1
				if i >= n {
					return
				}
				if err := f(i); err != nil {
					cancel(err)
				}
			}
		})
	}

	group.Wait()
	return context.Cause(ctx)
}
