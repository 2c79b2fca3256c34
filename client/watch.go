package client

import (
	"context"
	"errors"
	"io"
	"time"

	pb "github.com/stavedb/stave/api/stave/v1"
	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/client/internal/call"
	"github.com/stavedb/stave/internal/base/knob"
	"github.com/stavedb/stave/internal/protocol/wire"
)

// WatchFilter selects the events of a watch. The zero value selects all events.
type WatchFilter struct {
	// Database selects the objects in one database. Table ("database.table") selects one table and
	// its partitions. At most one of them may be set.
	Database, Table string
	Kinds           []catalog.ObjectKind
	// KeyPrefix selects the keys in the key-value store that have this prefix.
	KeyPrefix string
}

// WatchOptions configures a watch.
type WatchOptions struct {
	// From is the exclusive start revision. If From is unset, the watch starts after the current
	// revision. In that case, Watch blocks until a node has reported the current revision, unless
	// Snapshot is set.
	From catalog.Opt[catalog.Revision]
	// Incarnation, if not zero, is the cluster incarnation in which the From revision was observed.
	Incarnation catalog.Incarnation
	// Until is the inclusive end revision. Once the watch has reached it, Next returns io.EOF.
	Until  catalog.Opt[catalog.Revision]
	Filter WatchFilter
	// If Snapshot is true, the watch starts with a consistent snapshot of the state. If From is
	// also set, a snapshot is delivered only when the watch cannot resume, because the client's node has
	// compacted its history or the cluster was restored. If Snapshot is false, the watch looks for a node
	// with a longer history, and otherwise fails with a *catalog.CompactedError or a *catalog.RestoredError.
	Snapshot bool
	// If Before is true, events include the previous value of each updated row.
	Before bool
}

// Batch is one item of a watch: the changes made by one command, a snapshot or a bookmark. The
// caller owns the batch, but must not modify its rows.
type Batch struct {
	Incarnation catalog.Incarnation
	// Revision is the revision to resume from once the batch is processed.
	Revision catalog.Revision
	// Event is nil for bookmarks and snapshots. Unless WatchOptions.Before is set, Event does not
	// distinguish updates from creations. The Wire field always distinguishes them.
	Event *catalog.Event
	// Snapshot reports whether Rows contains the full state at Revision. A snapshot replaces
	// everything that was delivered before it.
	Snapshot bool
	Rows     []catalog.Object
	// Wire and Objects are the protobuf forms of Event and Rows. They include derived values, such
	// as effective bucket counts.
	Wire    *pb.EventBatch
	Objects []*pb.Object

	// currentAt, if not zero, is a time before which all acknowledged writes have been delivered.
	currentAt time.Time
}

// Bookmark reports whether the batch is a bookmark. A bookmark guarantees that all changes up to
// its revision have been delivered.
func (b *Batch) Bookmark() bool { return b.Event == nil && !b.Snapshot }

// watchBuffer is how many batches are read ahead of the caller.
var watchBuffer = knob.New("client.watchBuffer", 16, 1)

// Watcher delivers batches in order. Event revisions strictly increase, and each event is delivered
// exactly once, even across reconnects and node failures.
type Watcher struct {
	cancel context.CancelCauseFunc
	out    chan Batch // closed when the watch stops
	err    error      // terminal error; valid once the channel above is closed
}

// Watch starts a watch. By default, it delivers every change that is made after Watch returns. The
// watch runs until ctx is done, Close is called or it fails. Watch returns an error if the options
// are invalid.
//
// Each watch has its own stream, so a watch that is not read does not delay the others. It buffers 16
// batches and up to 2 MiB. It continues without a gap when it is read again, provided that a node
// still has the events.
//
// Streams take turns of 16 KiB on a connection. If hundreds of watches replay history over a slow link,
// the client's other calls wait for a turn of each, so use another client for those watches.
func (c *Client) Watch(ctx context.Context, o WatchOptions) (*Watcher, error) {
	return c.watch(ctx, o, false)
}

// watch implements Watch. If progress is true, it also delivers bookmarks that have Batch.currentAt.
func (c *Client) watch(ctx context.Context, o WatchOptions, progress bool) (*Watcher, error) {
	if !o.Incarnation.IsZero() && !o.From.Set {
		return nil, &catalog.Error{
			Code: catalog.ErrInvalidArgument, Message: "WatchOptions.Incarnation requires WatchOptions.From",
		}
	}

	cursor := &watchCursor{
		client:   c,
		options:  o,
		progress: progress,
		out:      make(chan Batch, watchBuffer.Get()),
		inc:      o.Incarnation,
		begun:    make(chan struct{}),
	}
	cursor.last = o.From.V
	cursor.hasPosition = o.From.Set
	req := cursor.Request()
	if err := call.CheckSendable(req); err != nil {
		return nil, err
	}

	if err := wire.ValidateWatchRequest(req); err != nil {
		return nil, err
	}

	ctx, cancel := context.WithCancelCause(ctx)
	w := &Watcher{cancel: cancel, out: cursor.out}
	started := c.calls.Go(func(life context.Context) {
		stop := context.AfterFunc(life, func() { cancel(c.calls.CloseReason()) })
		defer stop()
		defer cancel(nil)
		defer close(w.out)
		w.err = c.calls.Watch(ctx, cursor)
		if w.err == nil {
			w.err = io.EOF
		}
	})
	if !started {
		cancel(c.calls.CloseReason())
		return nil, c.calls.Fail(call.Failure{Method: pb.Watch_Watch_FullMethodName}, c.calls.CloseReason())
	}
	if !o.From.Set && !o.Snapshot {
		select {
		case <-cursor.begun:
		case <-ctx.Done():
		}
	}
	return w, nil
}

// Next blocks until the next batch is available. It returns io.EOF once WatchOptions.Until is
// reached. An error from ctx does not affect the watch; any other error is terminal. Next must only
// be called by one goroutine at a time.
func (w *Watcher) Next(ctx context.Context) (Batch, error) {
	select {
	case b, ok := <-w.out:
		if !ok {
			return Batch{}, w.err
		}
		return b, nil
	case <-ctx.Done():
		return Batch{}, context.Cause(ctx)
	}
}

// Close stops the watch and waits for its goroutines to exit. Unread batches are discarded.
func (w *Watcher) Close() error {
	w.cancel(ErrClosed)
	for range w.out { // drain the channel until it is closed
	}
	return nil
}

// watchCursor is the position of a watch.
type watchCursor struct {
	client   *Client
	options  WatchOptions
	progress bool // see Client.watch
	out      chan Batch
	// inc and last are the watch's position: the incarnation, and the last revision that was
	// delivered in that incarnation. If hasPosition is true, a new stream continues after this position.
	inc         catalog.Incarnation
	last        catalog.Revision
	hasPosition bool
	begun       chan struct{} // closed once a watch without a start revision learns the current revision
	// compacted is the set of nodes that have compacted revision last+1, or were chosen to be asked for it.
	compacted map[string]bool
}

// Request implements call.Cursor.
func (f *watchCursor) Request() *pb.WatchRequest {
	req := &pb.WatchRequest{
		Snapshot:     f.options.Snapshot,
		BeforeValues: f.options.Before,
		Grouped:      true,
		Progress:     f.progress,
		Filter: &pb.WatchFilter{
			Database:  f.options.Filter.Database,
			Table:     f.options.Filter.Table,
			KeyPrefix: f.options.Filter.KeyPrefix,
		},
	}
	for _, k := range f.options.Filter.Kinds {
		req.Filter.Kinds = append(req.Filter.Kinds, pb.ObjectKind(k))
	}

	if f.options.Until.Set {
		v := uint64(f.options.Until.V)
		req.UntilRevision = &v
	}
	if f.hasPosition {
		v := uint64(f.last)
		req.FromRevision = &v
		req.Incarnation = wire.IncarnationToProto(f.inc)
	}
	return req
}

func (f *watchCursor) hasReachedEnd() bool {
	return f.options.Until.Set && f.hasPosition && f.last >= f.options.Until.V
}

// Judge implements call.Cursor.
func (f *watchCursor) Judge(ctx context.Context, node string, err error) call.Verdict {
	switch {
	case errors.Is(err, catalog.ErrCompacted):
		return f.handleCompacted(ctx, node)
	case errors.Is(err, catalog.ErrRestored):
		return f.handleRestored(err)
	case errors.Is(err, catalog.ErrRequestTimeOut):
		return call.VerdictRetryElsewhere // the node may be unable to reach the leader
	}
	if s := call.VerdictOf(ctx, err); s != call.VerdictAmbiguous {
		return s
	}
	return call.VerdictRetryElsewhere // a watch retries indefinitely
}

// handleCompacted handles a node that has compacted the next revision. A watch that would fail otherwise tries the
// other nodes, because nodes keep histories of different lengths.
func (f *watchCursor) handleCompacted(ctx context.Context, node string) call.Verdict {
	if f.options.Snapshot {
		return call.VerdictRetry // the next stream starts with a snapshot
	}

	if f.compacted == nil {
		f.compacted = map[string]bool{}
	}
	f.compacted[node] = true
	next := f.client.calls.LeaveNodes(ctx, f.compacted)
	if next == "" {
		return call.VerdictFinal
	}

	f.compacted[next] = true // an unhealthy node never says what it has
	return call.VerdictRetry
}

// handleRestored restarts the watch from a snapshot of the new incarnation if WatchOptions.Snapshot
// is set.
func (f *watchCursor) handleRestored(err error) call.Verdict {
	var r *catalog.RestoredError
	if errors.As(err, &r) && !f.inc.IsZero() && r.Incarnation.Compare(f.inc) < 0 {
		return call.VerdictRetryElsewhere // the responding node has not learned of the restore yet
	}
	if !f.options.Snapshot {
		return call.VerdictFinal
	}
	f.inc = catalog.Incarnation{}
	f.last = 0
	f.hasPosition = false
	f.compacted = nil
	return call.VerdictRetry
}
