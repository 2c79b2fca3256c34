package server

import (
	"context"
	"math/rand/v2"
	"time"

	pb "github.com/stavedb/stave/api/stave/v1"
	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/fsm/watch"
)

const (
	// heartbeatInterval is the longest time that an HTTP watch stays silent. Reverse proxies close a
	// silent response, typically after 30 or 60 seconds. Any other watch checks once in one to two such
	// intervals whether a bookmark is of use.
	heartbeatInterval = 20 * time.Second
	// progressInterval is the time between the reports that a watch can request. A node takes at most half
	// as long again to learn its age.
	progressInterval = time.Second
)

// watchProgress passes the age of the node's state on to a watch's client.
type watchProgress struct {
	started time.Time // when the request arrived
	due     time.Time // of the next report

	// If currentAt is not zero, revision contains every write that was acknowledged before that time.
	// The report waits until the watch has sent that revision.
	currentAt time.Time
	revision  catalog.Revision
}

// scheduleBookmark sets the time of the next periodic bookmark. The jitter spreads the watches that a fleet
// has opened at once.
func (w *watcher) scheduleBookmark() {
	interval := heartbeatInterval
	if !w.heartbeats {
		interval += rand.N(heartbeatInterval)
	}
	w.bookmarkDue = time.Now().Add(interval)
}

// nextReportTime returns when a bookmark or a progress report is due.
func (w *watcher) nextReportTime() time.Time {
	if w.progress != nil && w.progress.due.Before(w.bookmarkDue) {
		return w.progress.due
	}
	return w.bookmarkDue
}

// awaitedRevision returns the lowest revision at which the watch has something to report without an event.
func (w *watcher) awaitedRevision() catalog.Revision {
	if p := w.progress; p != nil && !p.currentAt.IsZero() {
		return min(w.until, p.revision)
	}
	return w.until
}

// sendReports sends the bookmark and the progress report that are due. Every batch that the
// subscription has returned must have been passed to sendBatch.
func (w *watcher) sendReports(ctx context.Context) error {
	now := time.Now()
	if !now.Before(w.bookmarkDue) {
		w.scheduleBookmark()
		if err := w.sendPosition(); err != nil {
			return err
		}
	}

	if w.progress == nil {
		return nil
	}
	if !now.Before(w.progress.due) {
		w.prepareProgress(ctx, now)
	}
	return w.sendProgress()
}

// sendPosition sends a bookmark if there have been events since the last revision sent, or as a heartbeat.
func (w *watcher) sendPosition() error {
	outdated := w.sub.NewestEvent() > w.reported
	if !outdated && !w.heartbeats {
		return nil
	}
	return w.sendBookmark(max(w.reported, min(w.sub.Last(), w.until)))
}

// prepareProgress starts a report, unless the previous one is still waiting.
func (w *watcher) prepareProgress(ctx context.Context, now time.Time) {
	p := w.progress
	p.due = now.Add(progressInterval)
	if !p.currentAt.IsZero() {
		return
	}

	// All watches share the node's last read. The limit matters if the heartbeat timeout is long.
	w.pacer.Idle() // Age may block
	if age, known := w.server.node.Age(ctx, progressInterval/2); known {
		p.currentAt = now.Add(-age)
		p.revision = w.server.node.State().Revision()
	}
}

// sendProgress sends the prepared report if the watch has caught up with it.
func (w *watcher) sendProgress() error {
	p := w.progress
	if p.currentAt.IsZero() || w.sub.Last() < p.revision {
		return nil
	}
	if err := w.flush(); err != nil {
		return err
	}

	report := &pb.WatchBookmark{Revision: uint64(w.reported), CurrentAtMs: new(p.currentAt.Sub(p.started).Milliseconds())}
	p.currentAt = time.Time{}
	return w.send(&pb.WatchResponse{Message: &pb.WatchResponse_Bookmark{Bookmark: report}})
}

// untilOf returns the last revision that a watch reports.
func untilOf(r *pb.WatchRequest) catalog.Revision {
	if r.UntilRevision == nil {
		return watch.Never
	}
	return catalog.Revision(r.GetUntilRevision())
}
