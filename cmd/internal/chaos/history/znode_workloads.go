package history

import (
	"bytes"
	"context"
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/stavedb/stave/catalog/znode"
	"github.com/stavedb/stave/cmd/internal/chaos/cluster"
	zk "github.com/stavedb/stave/internal/testing/testzk"
)

// runPipelines creates sequential znodes under a parent that only this session uses. If the requests
// are executed exactly once and in order, the sequence number of each znode is predictable.
func (z *znodeClient) runPipelines(ctx context.Context) {
	for z.next(ctx) {
		parent := "/queue" + z.unique()
		if !z.expectSuccess(zk.Create(parent, nil, zk.Persistent)) {
			continue
		}

		var children []string
		for range 4 {
			var ok bool
			children, ok = z.pipeline(ctx, parent, children)
			if !ok || !z.next(ctx) {
				return
			}
		}

		var deletes []zk.Request
		for _, name := range children {
			deletes = append(deletes, zk.Delete(parent+"/"+name, zk.Any))
		}
		z.do(zk.Multi(append(deletes, zk.Delete(parent, zk.Any))...))
	}
}

// pipeline sends several create requests without waiting for responses, and returns all children in
// creation order. It returns false if the session is no longer usable.
//
// If some responses are lost, the requests that took effect must form a prefix of the pipeline. The
// remaining requests must not take effect after the session has been resumed.
func (z *znodeClient) pipeline(ctx context.Context, parent string, children []string) ([]string, bool) {
	acked := len(children)
	var requests []zk.Request
	for range 1 + z.rand.IntN(6) {
		prefix := z.unique() + "-"
		requests = append(requests, zk.Create(parent+"/"+prefix, nil, zk.Sequential))
		children = append(children, fmt.Sprintf("%s%010d", prefix, len(children)))
	}

	sent := z.send(requests...)
	if sent && z.rand.IntN(4) == 0 { // make the pending requests race with the resumption of the session
		z.abandoned = z.conn
		z.conn = nil
	}

	for ; acked < len(children); acked++ {
		f, ok := z.receive()
		if !ok {
			break
		}
		if want := parent + "/" + children[acked]; !bytes.Equal(f.Body, zk.Encode(want)) {
			z.failf("session order: a create returned code %d and %q, want %s", f.Code, f.Body, want)
			return nil, false
		}
	}

	var got []string
	for !z.expectSuccess(zk.GetChildren(parent, false), &got) {
		if z.conn != nil {
			return nil, false // the node rejected the request
		}
		if !z.connect(ctx) {
			return nil, false
		}
	}

	n := min(max(len(got), acked), len(children))
	slices.Sort(got)
	if !slices.Equal(got, slices.Sorted(slices.Values(children[:n]))) {
		z.failf("session order: children of %s = %v, want a prefix with at least %d elements of %v", parent, got,
			acked, children)
		return nil, false
	}
	if n < len(children) {
		z.load.History.countEffect("znode-unexecuted")
	}

	z.load.History.countEffect("znode-ordered")
	return children[:n], true
}

// watchedZnode holds a session's view of a shared znode that the session watches.
type watchedZnode struct {
	path string
	// event is the type of event that the watch delivers.
	event      int32
	persistent bool
	// known is true if version and events are valid.
	known bool
	// version is the data version or child version that the last read returned.
	version int32
	// events counts the events received since that read.
	events int32
	// silent is the zxid of the last response that the session received before any event for this
	// znode.
	silent int64
}

// isArmed reports whether a change causes an event. A read sets a one-shot watch, and an event clears it.
func (w *watchedZnode) isArmed() bool {
	if w.persistent {
		return true
	}
	return w.known && w.events == 0
}

// runWatches reads and modifies shared znodes while watching them. It checks these guarantees:
//
//   - An event arrives only if the znode changed.
//   - An event arrives before any response that reflects the change. This also holds for one-shot
//     watches that are restored on a new connection.
//   - A persistent watch delivers one event per change while the client is connected.
func (z *znodeClient) runWatches(ctx context.Context) {
	all := []*watchedZnode{
		{path: "/watched-data", event: zk.DataChanged},
		{path: "/watched-children", event: zk.ChildrenChanged},
		{path: "/watched-always", event: zk.DataChanged, persistent: true},
	}
	z.onEvent = func(e zk.Event) {
		i := slices.IndexFunc(all, func(w *watchedZnode) bool { return e == zk.Event{Type: w.event, Path: w.path} })
		if i < 0 || !all[i].isArmed() {
			z.failf("received event %+v, but no matching watch is set", e)
			return
		}
		all[i].events++
	}
	if !z.ensure(ctx, all[0].path, all[1].path, all[2].path) {
		return
	}

	for restored := 0; z.next(ctx); {
		w := all[z.rand.IntN(len(all))]
		switch {
		case restored != z.connections:
			restored = z.connections
			z.restoreWatches(all)
		case z.rand.IntN(3) == 0:
			z.changeWatched(w)
		default:
			z.readWatched(w)
		}

		for _, w := range all {
			if w.events == 0 {
				w.silent = z.zxid
			}
		}
	}
}

func (z *znodeClient) restoreWatches(all []*watchedZnode) {
	var set zk.Watches
	for _, w := range all {
		if !w.isArmed() {
			continue
		}

		switch {
		case w.persistent:
			w.known = false
			set.Persistent = append(set.Persistent, w.path)
		case w.event == zk.DataChanged:
			set.Data = append(set.Data, w.path)
		default:
			set.Children = append(set.Children, w.path)
		}
	}
	z.expectSuccess(zk.SetWatches(z.zxid, set))
}

func (z *znodeClient) changeWatched(w *watchedZnode) {
	request := zk.SetData(w.path, nil, zk.Any)
	if w.event == zk.ChildrenChanged {
		child := w.path + "/child"
		request = zk.Multi(zk.Create(child, nil, zk.Persistent), zk.Delete(child, zk.Any))
	}
	changed := z.expectSuccess(request)
	if changed && w.known && w.events == 0 {
		z.failf("watch order: the response to a write of %s arrived before its event", w.path)
	}
}

func (z *znodeClient) readWatched(w *watchedZnode) {
	var stat zk.Stat
	request := zk.Exists(w.path, !w.persistent)
	version := &stat.Version
	changed := &stat.Mzxid
	results := []any{&stat}
	if w.event == zk.ChildrenChanged {
		request = zk.GetChildren(w.path, true)
		version = &stat.Cversion
		changed = &stat.Pzxid
		results = []any{new([]string), &stat}
	}
	if !z.expectSuccess(request, results...) {
		return
	}

	want := *version - w.version
	if !w.persistent {
		want = min(want, 1)
	}

	switch {
	case w.known && w.events != want:
		z.failf("watch order: %s went from version %d to %d, but %d events arrived before the response, want %d",
			w.path, w.version, *version, w.events, want)
	case w.known && want > 0 && *changed <= w.silent:
		z.failf("watch order: %s changed at zxid %d, but a response with zxid %d arrived before the event",
			w.path, *changed, w.silent)
	}

	w.known = true
	w.version = *version
	w.events = 0
}

// runLocks competes with one other caller for an ephemeral znode that acts as a lock.
//
// A real client considers its session valid for two thirds of the timeout after it last received a
// frame. It may not notice that the server closed the connection. This caller therefore considers
// its session valid for the same duration, even if the connection is closed.
//
// The caller measures that duration from when it sent the request, not from when it received the
// response. This avoids false violations caused by a paused process or a delayed message, which the
// server's guarantee does not cover.
func (z *znodeClient) runLocks(ctx context.Context) {
	path := fmt.Sprint("/lock", z.id/2)
	defer func() {
		if z.conn != nil { // the session is about to be closed
			z.load.holders.release(z, path)
		}
	}()

	for held := false; z.next(ctx); cluster.Sleep(ctx, 50*time.Millisecond) {
		sent := z.load.History.now()
		f, ok := z.do(zk.Exists(path, false))
		if !ok {
			continue
		}

		var stat zk.Stat
		if f.Code != zk.NoNode {
			zk.Decode(f.Body, &stat)
		}

		switch {
		case stat.Owner == z.session.ID:
			held = true
			z.load.holders.hold(z, path, stat.Czxid, sent+z.session.Timeout*2/3)
			draw := z.rand.IntN(60)
			if draw == 0 { // let the session expire
				z.disconnect()
				return
			}
			if draw < 3 {
				held = false
				z.load.holders.release(z, path)
				z.expectSuccess(zk.Delete(path, zk.Any))
			}
		case held:
			z.failf("the session's ephemeral znode %s is now owned by session %d", path, stat.Owner)
			return
		case stat.Owner == 0:
			z.do(zk.Create(path, nil, zk.Ephemeral))
		}
	}
}

// znodeHolders tracks the last holder of each lock.
type znodeHolders struct {
	mu     sync.Mutex
	byPath map[string]znodeHolder
}

type znodeHolder struct {
	session int64
	// token is the zxid at which the holder created the znode.
	token        int64
	trustedUntil time.Duration
}

// hold records that session z relies on a lock until the given time. It reports a violation if this
// conflicts with the previous holder.
func (h *znodeHolders) hold(z *znodeClient, path string, token int64, until time.Duration) {
	h.mu.Lock()
	defer h.mu.Unlock()

	now := z.load.History.now()
	if now >= until {
		return // the response arrived too late to be used
	}

	switch last := h.byPath[path]; {
	case token == last.token:
		// The holder only extends its time.
	case now < last.trustedUntil:
		z.failf("this session holds %s, but session %d relies on the same lock until %s", path,
			last.session, last.trustedUntil)
	case token < last.token:
		z.failf("this session holds %s with zxid %d, but session %d previously held it with the higher zxid %d", path,
			token, last.session, last.token)
	default:
		z.load.History.countEffect("znode-locked")
	}

	if h.byPath == nil {
		h.byPath = map[string]znodeHolder{}
	}
	h.byPath[path] = znodeHolder{session: z.session.ID, token: token, trustedUntil: until}
}

func (h *znodeHolders) release(z *znodeClient, path string) {
	h.mu.Lock()
	defer h.mu.Unlock()
	if last := h.byPath[path]; last.session == z.session.ID {
		last.trustedUntil = 0
		h.byPath[path] = last
	}
}

// runLarge writes values that span several log entries, and follows each large write with a small
// write. The first value has the maximum size. Each large write must be atomic and must take effect
// before the small write that follows it.
func (z *znodeClient) runLarge(ctx context.Context) {
	path := fmt.Sprint("/large", z.id)
	var before, after zk.Stat
	if !z.ensure(ctx, path) {
		return
	}

	for size := znode.MaxDataBytes; z.next(ctx); cluster.Sleep(ctx, 2*time.Second) {
		if !z.expectSuccess(zk.Exists(path, false), &before) {
			continue
		}

		word := z.unique()
		value := bytes.Repeat([]byte(word), size/len(word)+1)[:size]
		_, acked := z.do(zk.SetData(path, value, before.Version), zk.SetACL(path, before.Aversion, zk.Open))
		if z.conn == nil {
			if !z.connect(ctx) {
				continue
			}
		}

		var got []byte
		if !z.expectSuccess(zk.GetData(path, false), &got, &after) {
			continue
		}

		large := after.Version - before.Version
		small := after.Aversion - before.Aversion
		sameData := bytes.Equal(got, value)
		repeated := large > 1
		reordered := small > large
		lost := acked && small != 1
		torn := (large == 1) != sameData
		if repeated || reordered || lost || torn {
			z.failf("%s went from %+v to %+v after a write of %d bytes (acknowledged: %t, same data: %t)", path,
				before, after, size, acked, sameData)
		} else if large == 1 {
			z.load.History.countEffect("znode-large")
			size = 600<<10 + z.rand.IntN(1<<20)
		}
	}
}
