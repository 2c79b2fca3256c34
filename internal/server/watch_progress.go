package server

import (
	"context"
	"time"

	pb "github.com/stavedb/stave/api/stave/v1"
	"github.com/stavedb/stave/catalog"
)

// progressInterval is the time between the reports that a watch can request.
const progressInterval = 500 * time.Millisecond

// watchProgress passes the age of the node's state on to a watch's client.
type watchProgress struct {
	started time.Time // when the request arrived
	due     time.Time // of the next report

	// If currentAt is not zero, revision contains every write that was acknowledged before that time.
	// The report waits until the watch has sent that revision.
	currentAt time.Time
	revision  catalog.Revision
}

// prepareProgress starts a report if one is due.
func (w *watcher) prepareProgress(ctx context.Context) {
	p := w.progress
	if p == nil || time.Now().Before(p.due) {
		return
	}
	now := time.Now()
	p.due = now.Add(progressInterval)
	if !p.currentAt.IsZero() {
		return
	}

	// The limit matters if the heartbeat timeout is long.
	if age, known := w.server.node.Age(ctx, 2*progressInterval); known {
		p.currentAt = now.Add(-age)
		p.revision = w.server.node.State().Revision()
	}
}

// sendProgress sends the prepared report if the watch has caught up with it. Every batch that the
// subscription has returned must have been passed to sendBatch.
func (w *watcher) sendProgress() error {
	p := w.progress
	if p == nil || p.currentAt.IsZero() || w.sub.Last() < p.revision {
		return nil
	}
	if err := w.flush(); err != nil {
		return err
	}

	report := &pb.WatchBookmark{Revision: uint64(w.reported), CurrentAtMs: new(p.currentAt.Sub(p.started).Milliseconds())}
	p.currentAt = time.Time{}
	return w.send(&pb.WatchResponse{Message: &pb.WatchResponse_Bookmark{Bookmark: report}})
}
