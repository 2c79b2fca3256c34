package client

import (
	"google.golang.org/protobuf/proto"

	pb "github.com/stavedb/stave/api/stave/v1"
	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/catalog/state"
	"github.com/stavedb/stave/internal/protocol/wire"
)

// Watch streams the fake's events, with one change per message.
func (n *fakeWatch) Watch(r *pb.WatchRequest, s pb.Watch_WatchServer) error {
	w := fakeWatching{n: n.fakeNode, s: s, left: -1, grouped: r.GetGrouped()}
	f := n.f
	f.mu.Lock()
	if f.cutAfter != nil {
		w.left = f.cutAfter()
	}

	st := f.state
	inc := st.Incarnation()
	oldest := catalog.Revision(0)
	if n.id == "n1" {
		oldest = f.oldest
	}
	rejection := n.watchErr
	f.mu.Unlock()
	if rejection != nil {
		return wireError(rejection)
	}
	if r.Incarnation != nil && wire.IncarnationFromProto(r.Incarnation) != inc {
		return wireError(&catalog.RestoredError{Incarnation: inc})
	}

	if err := w.send(&pb.WatchResponse{Message: &pb.WatchResponse_Hello{Hello: &pb.WatchHello{
		Incarnation: wire.IncarnationToProto(inc), OldestRevision: uint64(oldest), CurrentRevision: uint64(st.Revision()),
	}}}); err != nil {
		return err
	}

	from := st.Revision()
	if r.FromRevision != nil {
		from = catalog.Revision(r.GetFromRevision())
	}
	if from < oldest && !r.GetSnapshot() {
		return wireError(&catalog.CompactedError{Oldest: oldest})
	}
	if r.GetSnapshot() && (r.FromRevision == nil || from < oldest) {
		from = st.Revision()
		if err := w.snapshot(st); err != nil {
			return err
		}
	}
	return w.follow(r, from, inc)
}

type fakeWatching struct {
	n    *fakeNode
	s    pb.Watch_WatchServer
	left int
	// held buffers the messages that will be sent together.
	grouped bool
	held    *pb.WatchResponse
}

func (w *fakeWatching) send(m *pb.WatchResponse) error {
	if w.left == 0 {
		return errLost
	}

	w.left--
	m = proto.CloneOf(m)
	switch {
	case !w.grouped:
		return w.s.Send(m)
	case w.held == nil:
		w.held = m
	default:
		w.held.More = append(w.held.More, m)
	}
	return nil
}

func (w *fakeWatching) flush() error {
	m := w.held
	if m == nil {
		return nil
	}
	w.held = nil
	return w.s.Send(m)
}

func (w *fakeWatching) snapshot(st *state.State) error {
	var rows []*pb.Object
	for v := range st.KeyValues("") {
		o, _ := wire.ObjectToProto(v, nil)
		rows = append(rows, o)
	}

	for i := 0; i == 0 || i < len(rows); i++ {
		m := &pb.WatchSnapshot{Revision: uint64(st.Revision()), More: i+1 < len(rows)}
		if i < len(rows) {
			m.Rows = rows[i : i+1]
		}
		if err := w.send(&pb.WatchResponse{Message: &pb.WatchResponse_Snapshot{Snapshot: m}}); err != nil {
			return err
		}
	}
	return nil
}

func (w *fakeWatching) follow(r *pb.WatchRequest, from catalog.Revision, inc catalog.Incarnation) error {
	f := w.n.f
	for {
		f.mu.Lock()
		events := f.events
		changed := f.changed
		cur := f.state
		rejection := w.n.watchErr
		f.mu.Unlock()
		if rejection != nil {
			return wireError(rejection)
		}
		if cur.Incarnation() != inc {
			return wireError(&catalog.RestoredError{Incarnation: cur.Incarnation()})
		}

		for _, e := range events {
			pastEnd := r.UntilRevision != nil && uint64(e.Revision) > r.GetUntilRevision()
			if e.Revision <= from || pastEnd {
				continue
			}

			p, err := wire.EventToProto(e, r.GetBeforeValues(), nil)
			if err != nil {
				return err
			}

			changes := p.Changes
			for i := range changes {
				p.Changes = changes[i : i+1]
				p.More = i+1 < len(changes)
				if err := w.send(&pb.WatchResponse{Message: &pb.WatchResponse_Batch{Batch: p}}); err != nil {
					return err
				}
			}
			from = e.Revision
		}

		if r.UntilRevision != nil && uint64(cur.Revision()) >= r.GetUntilRevision() {
			if err := w.send(&pb.WatchResponse{
				Message: &pb.WatchResponse_Bookmark{Bookmark: &pb.WatchBookmark{Revision: r.GetUntilRevision()}},
			}); err != nil {
				return err
			}
			return w.flush()
		}

		if err := w.flush(); err != nil {
			return err
		}

		select {
		case <-changed:
		case <-w.s.Context().Done():
			return w.s.Context().Err()
		}
	}
}
