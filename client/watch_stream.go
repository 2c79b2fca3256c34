package client

import (
	"context"
	"errors"
	"fmt"
	"io"
	"time"

	pb "github.com/stavedb/stave/api/stave/v1"
	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/client/internal/call"
	"github.com/stavedb/stave/internal/protocol/wire"
)

// errWatchOrder means that a node sent messages out of order. The watch retries on another node.
var errWatchOrder = &catalog.Error{Code: catalog.ErrUnavailable, Message: "the node's watch stream is out of order"}

// Consume implements call.Cursor. It delivers the batches of one stream.
func (f *watchCursor) Consume(ctx context.Context, s *call.WatchStream) error {
	a := &assembly{cursor: f, stream: s, ctx: ctx, opened: s.Opened}
	for {
		m, err := s.Receive()
		if errors.Is(err, io.EOF) && f.hasReachedEnd() {
			return nil
		}
		if err != nil {
			return err
		}
		if err := a.deliver(m); err != nil {
			return err
		}
	}
}

// advance moves the cursor past a delivered batch.
func (f *watchCursor) advance(b *Batch) {
	f.inc = b.Incarnation
	f.last = b.Revision
	f.hasPosition = true
	f.compacted = nil
}

// assembly reassembles the messages of one stream into batches. If the stream breaks, the partial
// batch is discarded, and the next stream sends it again.
type assembly struct {
	cursor   *watchCursor
	stream   *call.WatchStream
	ctx      context.Context // an assembly lives as long as its stream
	inc      catalog.Incarnation
	opened   time.Time // before the request was sent
	sawHello bool
	batch    *pb.EventBatch
	snap     *pb.WatchSnapshot
}

// deliver processes a response and its nested responses.
func (a *assembly) deliver(m *pb.WatchResponse) error {
	if err := a.deliverOne(m); err != nil {
		return err
	}
	for _, nested := range m.GetMore() {
		if err := a.deliverOne(nested); err != nil {
			return err
		}
	}
	return nil
}

// deliverOne processes one message. If the message completes a batch, it sends the batch to the
// caller.
func (a *assembly) deliverOne(m *pb.WatchResponse) error {
	b, err := a.add(m)
	if b == nil || err != nil {
		return err
	}

	select {
	case a.cursor.out <- *b: // this is much cheaper than a select that can block
	default:
		select {
		case a.cursor.out <- *b:
		case <-a.ctx.Done():
			return a.ctx.Err()
		}
	}

	a.cursor.advance(b)
	a.stream.RecordProgress()
	return nil
}

func (a *assembly) add(m *pb.WatchResponse) (*Batch, error) {
	if h := m.GetHello(); h != nil {
		return nil, a.addHello(h)
	}
	if !a.sawHello {
		return nil, errWatchOrder
	}

	switch {
	case m.GetSnapshot() != nil:
		return a.addSnapshot(m.GetSnapshot())
	case m.GetBatch() != nil:
		return a.addEvent(m.GetBatch())
	case m.GetBookmark() != nil:
		return a.addBookmark(m.GetBookmark())
	}
	return nil, nil // ignore unknown messages from a newer server
}

func (a *assembly) addHello(h *pb.WatchHello) error {
	if a.sawHello {
		return errWatchOrder
	}

	a.sawHello = true
	a.inc = wire.IncarnationFromProto(h.GetIncarnation())
	f := a.cursor
	if f.hasPosition && !f.inc.IsZero() && a.inc != f.inc {
		return &catalog.RestoredError{Incarnation: a.inc}
	}
	if !f.hasPosition && !f.options.Snapshot { // pin the start revision, so that it survives a reconnect
		f.inc = a.inc
		f.last = catalog.Revision(h.GetCurrentRevision())
		f.hasPosition = true
		close(f.begun)
	} else if f.hasPosition {
		f.inc = a.inc
	}

	a.stream.RecordAccepted()
	return nil
}

func (a *assembly) addSnapshot(p *pb.WatchSnapshot) (*Batch, error) {
	withinOtherSnapshot := a.snap != nil && a.snap.GetRevision() != p.GetRevision()
	if a.batch != nil || withinOtherSnapshot {
		return nil, errWatchOrder
	}

	f := a.cursor
	mayReplacePosition := f.options.Snapshot && catalog.Revision(p.GetRevision()) >= f.last
	if f.hasPosition && !mayReplacePosition {
		return nil, errWatchOrder
	}
	if a.snap == nil {
		a.snap = &pb.WatchSnapshot{Revision: p.GetRevision()}
	}

	a.snap.Rows = append(a.snap.Rows, p.GetRows()...)
	if p.GetMore() {
		return nil, nil
	}

	b := &Batch{Incarnation: a.inc, Revision: catalog.Revision(p.GetRevision()), Snapshot: true, Objects: a.snap.Rows}
	a.snap = nil
	b.Rows = make([]catalog.Object, len(b.Objects))
	for i, o := range b.Objects {
		row, err := wire.ObjectFromProto(o)
		if err != nil {
			return nil, fmt.Errorf("row %d of a snapshot: %w", i, err)
		}
		b.Rows[i] = row
	}
	return b, nil
}

func (a *assembly) addEvent(p *pb.EventBatch) (*Batch, error) {
	awaitsFirstSnapshot := a.cursor.options.Snapshot && !a.cursor.hasPosition
	if a.snap != nil || awaitsFirstSnapshot {
		return nil, errWatchOrder
	}
	if a.batch == nil {
		a.batch = p
	} else if _, err := wire.JoinFragments(a.batch, p); err != nil {
		return nil, errWatchOrder
	}
	if a.batch.GetMore() {
		return nil, nil
	}

	whole := a.batch
	a.batch = nil
	if rev := catalog.Revision(whole.GetRevision()); rev <= a.cursor.last {
		return nil, errWatchOrder
	}

	e, err := wire.EventFromProto(whole)
	if err != nil {
		return nil, fmt.Errorf("event at revision %d: %w", whole.GetRevision(), err)
	}
	return &Batch{Incarnation: a.inc, Revision: e.Revision, Event: e, Wire: whole}, nil
}

var errWatchLags = &catalog.Error{Code: catalog.ErrUnavailable, Message: "the watch lags behind the cluster"}

// addProgress handles a report that the watch was current at the given time after it was opened.
func (a *assembly) addProgress(elapsed time.Duration) (*Batch, error) {
	lag := time.Since(a.opened) - elapsed
	if lag < 0 { // the node's clock is faster
		a.opened = a.opened.Add(lag)
	}
	// A delayed request or a slower clock inflates every report of this stream, so start a new one.
	if lag > maxCacheAge*3/5 && time.Since(a.opened) > maxCacheAge {
		return nil, errWatchLags
	}
	return &Batch{Incarnation: a.inc, Revision: a.cursor.last, currentAt: a.opened.Add(elapsed)}, nil
}

func (a *assembly) addBookmark(p *pb.WatchBookmark) (*Batch, error) {
	if a.batch != nil || a.snap != nil {
		return nil, errWatchOrder
	}
	if p.CurrentAtMs != nil && a.cursor.hasPosition {
		return a.addProgress(time.Duration(p.GetCurrentAtMs()) * time.Millisecond)
	}

	rev := catalog.Revision(p.GetRevision())
	if !a.cursor.hasPosition || rev <= a.cursor.last { // a node that is behind may send an old bookmark
		return nil, nil
	}
	return &Batch{Incarnation: a.inc, Revision: rev}, nil
}
