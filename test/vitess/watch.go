package stavetopo

import (
	"context"
	"iter"
	"slices"

	"vitess.io/vitess/go/vt/topo"

	"github.com/stavedb/stave/catalog"
)

// change is a file's new contents, its deletion (topo.NoNode), or the error that stopped a watch.
type change = topo.WatchDataRecursive

// watch returns the files that have a prefix, and a sequence of their later changes. The last change
// has the error that stopped the watch. The caller must either iterate over the changes or call stop.
func (c *conn) watch(
	ctx context.Context, prefix string,
) (now []*change, later iter.Seq[*change], stop func(), err error) {
	ctx, cancel := c.bind(ctx)
	pull, release := iter.Pull2(c.client.WatchKeys(ctx, prefix))
	stop = func() {
		cancel()
		release()
	}
	next := func() (list []*change, err error) {
		event, err, ok := pull()
		if !ok {
			err = ctx.Err()
		}
		for _, kv := range event.Put {
			list = append(list,
				&change{Path: kv.Key, WatchData: topo.WatchData{Contents: kv.Value, Version: version(kv.Revision)}})
		}
		for _, key := range event.Deleted {
			list = append(list, &change{Path: key, WatchData: topo.WatchData{Err: topo.NewError(topo.NoNode, key)}})
		}
		return list, topoError(err, prefix)
	}

	now, err = next()
	if err != nil {
		stop()
		return nil, nil, nil, err
	}

	later = func(yield func(*change) bool) {
		defer stop()
		for {
			list, err := next()
			if err != nil {
				yield(&change{Path: prefix, WatchData: topo.WatchData{Err: err}})
				return
			}
			for _, ch := range list {
				if !yield(ch) {
					return
				}
			}
		}
	}
	return now, later, stop, nil
}

func (c *conn) Watch(ctx context.Context, file string) (*topo.WatchData, <-chan *topo.WatchData, error) {
	key := c.key(file)
	now, later, stop, err := c.watch(ctx, key)
	if err != nil {
		return nil, nil, err
	}

	i := slices.IndexFunc(now, func(ch *change) bool { return ch.Path == key })
	if i < 0 {
		stop()
		return nil, nil, topoError(catalog.ErrKeyNotExist, file)
	}

	out := make(chan *topo.WatchData, 1)
	go func() {
		defer close(out)
		for ch := range later {
			if ch.Path != key { // a longer name
				continue
			}
			out <- &ch.WatchData
			if ch.Err != nil {
				return
			}
		}
	}()
	return &now[i].WatchData, out, nil
}

func (c *conn) WatchRecursive(ctx context.Context, dir string) ([]*change, <-chan *change, error) {
	now, later, _, err := c.watch(ctx, c.dirPrefix(dir))
	if err != nil {
		return nil, nil, err
	}
	out := make(chan *change, 1)
	go func() {
		defer close(out)
		for ch := range later {
			out <- ch
		}
	}()
	return now, out, nil
}
