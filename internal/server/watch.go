package server

import (
	"context"
	"errors"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/mem"

	pb "github.com/stavedb/stave/api/stave/v1"
	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/catalog/state"
	"github.com/stavedb/stave/fsm/watch"
	"github.com/stavedb/stave/internal/base/knob"
	"github.com/stavedb/stave/internal/protocol/wire"
)

// Watch implements pb.WatchServer.
func (s *service) Watch(r *pb.WatchRequest, out grpc.ServerStreamingServer[pb.WatchResponse]) error {
	filter, err := newWatchFilter(r)
	if err != nil {
		return err
	}
	c := CallOf(out.Context())
	w := &watcher{
		server: s.Server, requested: filter, before: r.GetBeforeValues(), until: r.UntilRevision, grouped: r.GetGrouped(),
		pacer: watchPacer{Meter: c.Meter, ctx: out.Context()}, heartbeats: c.HTTP,
	}
	if r.GetProgress() {
		w.progress = &watchProgress{started: time.Now()}
	}
	return s.follow(out, &w.sender, func() error { return w.start(out.Context(), r) }, w.run)
}

// watcher serves one watch stream.
type watcher struct {
	sender
	server *Server
	pacer  watchPacer

	requested watchFilter // the client's filter
	filter    watchFilter // the client's filter, restricted to what the caller may see
	before    bool        // events include the previous versions of updated rows
	until     *uint64     // the last revision to send, or nil

	grouped   bool  // the client accepts several responses combined into one message
	group     Frame // the combined message that has not been sent yet
	groupSize int   // the size of group in bytes
	private   bool  // group contains bytes that are not shared with other watches

	// snap, if set, is the state to send as an initial snapshot, before any events.
	snap     *state.State
	from     catalog.Revision // the revision at which the watch starts
	reported catalog.Revision // the last revision sent to the client
	synced   bool             // the history has emitted its first bookmark

	heartbeats    bool      // the watch sends periodic heartbeats, as HTTP clients require
	heartbeatTime time.Time // when the next heartbeat is due

	progress *watchProgress // nil unless the client has requested it
}

// heartbeatInterval is the longest time that an HTTP watch stays silent. Reverse proxies close a
// silent response, typically after 30 or 60 seconds.
const heartbeatInterval = 20 * time.Second

// send sends a message and postpones the next heartbeat.
func (w *watcher) send(m any) error {
	if w.heartbeats {
		w.heartbeatTime = time.Now().Add(heartbeatInterval)
	}
	return w.sender.send(m)
}

// start subscribes from the requested revision, or from the current state.
func (w *watcher) start(ctx context.Context, r *pb.WatchRequest) error {
	if r.FromRevision != nil {
		// A node that has just started may have no state yet, and so may not know its incarnation.
		anyState := &pb.Consistency{Level: pb.ConsistencyLevel_CONSISTENCY_LEVEL_AT_LEAST, MinRevision: 1}
		if _, err := w.server.readForStream(ctx, anyState); err != nil {
			return err
		}

		o := watch.Options{From: catalog.Revision(r.GetFromRevision())}
		if r.Incarnation != nil {
			o.Incarnation = catalog.Some(wire.IncarnationFromProto(r.Incarnation))
		}

		err := w.subscribe(o)
		fallBackToSnapshot := r.GetSnapshot() && errors.Is(err, catalog.ErrCompacted)
		if !fallBackToSnapshot {
			return err
		}
	}

	st, err := w.server.subscribeToState(ctx, w.subscribe)
	if r.GetSnapshot() {
		w.snap = st
	}
	return err
}

// subscribe subscribes to the history. It restricts the filter using the caller's permissions in
// the most recently read state. An older state is not safe to use, because it might lack a
// revocation. Only revocations after the subscription cancel the watch.
func (w *watcher) subscribe(o watch.Options) error {
	w.filter = w.requested
	if err := w.filter.restrict(CallerPermissions(w.out.Context())); err != nil {
		return err
	}

	o.Filter = w.filter.history
	o.Pacer = w.pacer
	o.Before = true // otherwise an update would look like a creation
	o.BookmarkEvery = watch.DefaultBookmarkEvery
	if w.until != nil {
		o.BookmarkEvery = 1 // report the end revision as soon as it is reached
	}

	sub, err := w.server.node.Watch(o)
	if err != nil {
		return err
	}

	w.sub = sub
	w.from = o.From
	w.reported = o.From
	return nil
}

// run sends all messages of the watch. It returns nil when it reaches the end revision, w.until.
func (w *watcher) run(ctx context.Context) error {
	if err := w.sendHello(); err != nil {
		return err
	}
	if w.snap != nil {
		if err := scan(ctx, w.sendSnapshot); err != nil {
			return err
		}
	}

	CallOf(ctx).Meter.Pin(nil)
	if w.until != nil && catalog.Revision(*w.until) <= w.from {
		return w.sendBookmark(catalog.Revision(*w.until))
	}

	for {
		b, err := w.next(ctx)
		if err != nil {
			return err
		}
		if w.until != nil && b.Revision > catalog.Revision(*w.until) {
			return w.sendBookmark(catalog.Revision(*w.until))
		}
		if err := w.sendBatch(b); err != nil {
			return err
		}
		if w.until != nil && b.Revision == catalog.Revision(*w.until) {
			return w.sendBookmark(b.Revision)
		}
	}
}

// next returns the next batch. It flushes the current group before it blocks or returns an error.
func (w *watcher) next(ctx context.Context) (watch.Batch, error) {
	for {
		w.prepareProgress(ctx)
		if err := w.sendProgress(); err != nil {
			return watch.Batch{}, err
		}

		b, ok, err := w.sub.TryNext()
		if ok {
			return b, nil
		}
		if err := w.flush(); err != nil {
			return watch.Batch{}, err
		}
		if err != nil {
			return watch.Batch{}, err
		}
		if err := w.sendProgress(); err != nil { // TryNext has skipped the revisions without events
			return watch.Batch{}, err
		}

		b, ok, err = w.await(ctx)
		if ok || err != nil {
			return b, err
		}
	}
}

// await waits for a batch. It returns false if a progress report is due first, or it has sent a heartbeat.
func (w *watcher) await(ctx context.Context) (watch.Batch, bool, error) {
	var due time.Time
	switch {
	case w.progress != nil:
		due = w.progress.due
	case w.heartbeats:
		due = w.heartbeatTime
	default:
		b, err := w.sub.Next(ctx)
		return b, true, err
	}

	quiet, cancel := context.WithDeadline(ctx, due)
	defer cancel()
	b, err := w.sub.Next(quiet)
	isDue := errors.Is(err, context.DeadlineExceeded) && ctx.Err() == nil
	switch {
	case !isDue:
		return b, true, err
	case w.progress != nil:
		return watch.Batch{}, false, nil
	default:
		return watch.Batch{}, false, w.sendBookmark(w.reported)
	}
}

func (w *watcher) sendHello() error {
	h := w.sub.Hello()
	inc := h.Incarnation
	if inc.IsZero() { // the watch starts from a state whose incarnation is not published yet
		inc = w.server.node.State().Incarnation()
	}
	return w.send(&pb.WatchResponse{Message: &pb.WatchResponse_Hello{Hello: &pb.WatchHello{
		Incarnation: wire.IncarnationToProto(inc), OldestRevision: uint64(lowestStart(h.Oldest)),
		CurrentRevision: uint64(h.Current),
	}}})
}

// sendBatch sends an event, or a bookmark if one is due.
func (w *watcher) sendBatch(b watch.Batch) error {
	if !b.Bookmark() {
		sent, err := w.sendEvent(b)
		if err != nil {
			return err
		}
		if sent {
			w.reported = b.Revision
			w.server.metrics.events.Inc()
			return nil
		}
	}

	firstBookmark := b.Bookmark() && !w.synced
	if firstBookmark {
		w.synced = true
	}
	if b.Revision <= w.reported {
		return nil
	}

	// The history emits bookmarks at the requested interval, but it does not know about events that
	// w.filter drops. Send a bookmark for those too, once the client is far enough behind.
	if firstBookmark || b.Revision-w.reported >= watch.DefaultBookmarkEvery {
		return w.sendBookmark(b.Revision)
	}
	return nil
}

// sendEvent sends those changes of an event that pass the filter. It reports whether any change
// passed.
func (w *watcher) sendEvent(b watch.Batch) (bool, error) {
	ev := w.filter.keep(b.Event)
	if len(ev.Changes) == 0 {
		return false, nil
	}

	// The history caches one encoding for all watches: the whole event, without previous versions.
	shareable := b.Entry != nil && ev == b.Event && !w.before
	if shareable {
		block := b.Entry.Encoded(func() []byte { return w.server.encodeEvent(ev) })
		err := w.addBlock(ev, block, false)
		return true, err
	}

	if err := w.pace(encodingWork(ev)); err != nil {
		return false, err
	}

	for block := range w.server.fragments(ev, w.before) {
		if err := w.addBlock(ev, block, true); err != nil {
			return false, err
		}
	}
	return true, nil
}

func (w *watcher) pace(work int) error { return w.pacer.Pace(w.pacer.ctx, work) }

func (w *watcher) addBlock(ev *catalog.Event, block []byte, private bool) error {
	if len(block) == 0 {
		return Reject(catalog.ErrUnknownServerError,
			"cannot encode the event at revision %d; see the node's log for details", ev.Revision)
	}

	for e, err := range elements(block) {
		if err != nil {
			return err
		}
		if private { // set for each element, because add may flush the group
			w.private = true
		}
		if err := w.add(e); err != nil {
			return err
		}
	}
	return nil
}

// groupBytes is the approximate size of a combined message.
var groupBytes = knob.New("server.groupBytes", 32<<10, 1)

// add sends a message, or appends it to the current group if the client accepts groups. Grouping
// reduces the cost per event, which helps a lagging watch catch up.
func (w *watcher) add(e element) error {
	piece := e.field
	if len(w.group) == 0 {
		piece = e.message()
	}
	w.group = append(w.group, mem.SliceBuffer(piece))
	w.groupSize += len(piece)
	if !w.grouped || w.groupSize >= groupBytes.Get() {
		return w.flush()
	}
	return nil
}

func (w *watcher) flush() error {
	f := w.group
	if len(f) == 0 {
		return nil
	}
	private := w.private
	w.group = nil
	w.groupSize = 0
	w.private = false
	if private {
		return w.send(f)
	}
	return w.send(SharedFrame(f))
}

func (w *watcher) sendBookmark(rev catalog.Revision) error {
	if err := w.flush(); err != nil {
		return err
	}
	w.reported = max(w.reported, rev)
	return w.send(&pb.WatchResponse{
		Message: &pb.WatchResponse_Bookmark{Bookmark: &pb.WatchBookmark{Revision: uint64(rev)}},
	})
}

// sendSnapshot sends the rows of the watch's initial state.
func (w *watcher) sendSnapshot() error {
	st := w.snap
	w.snap = nil // do not retain the state for the lifetime of the watch
	part := func(rows []*pb.Object, more bool) error {
		return w.send(&pb.WatchResponse{Message: &pb.WatchResponse_Snapshot{
			Snapshot: &pb.WatchSnapshot{Revision: uint64(st.Revision()), Rows: rows, More: more},
		}})
	}

	list := chunker[*pb.Object]{send: func(rows []*pb.Object, _ string) error { return part(rows, true) }}
	tables := func(id catalog.TableID) *catalog.Table {
		t, _ := st.TableByID(id)
		return t
	}
	for o := range st.Rows() {
		if err := w.pace(1); err != nil {
			return err
		}
		if !w.filter.matchesRow(o, st) {
			continue
		}

		row, err := wire.ObjectToProto(o, tables)
		if err != nil {
			return err
		}
		if !list.add("", row) {
			break
		}
	}

	if list.err != nil {
		return list.err
	}
	return part(list.rows, false)
}
