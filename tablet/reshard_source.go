package tablet

import (
	"context"
	"fmt"

	bolt "go.etcd.io/bbolt"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/internal/protocol/feed"
	"github.com/stavedb/stave/routing"
)

// ReadSource is like [Server.Read] for a bucket that no longer has a name, until the table's grace period ends:
//
//   - Every server that has the complete log serves a bucket that a reshard has replaced, up to that bucket's end.
//     [routing.Layout.Source] lists those servers.
//   - Only its leader serves a bucket of a dropped table or partition, with the errors of Read. A frozen one has no
//     leader; see catalog.DroppedObject.IsReplicated.
//
// The log lacks the rows that were written under its name since. Call ReadSource only for a client that asks for such a
// bucket, and never because Read has failed: an outdated route would then get outdated rows.
//
// It requires Config.Logs. It returns catalog.ErrUnknownTableOrBucket unless the server has learned of the drop or the
// reshard, and has the complete log. The other errors are those of Read for a position, of ctx and of read, and
// catalog.ErrStorage. After any error, a client should try the next server, which may also have trimmed fewer records.
func (s *Server) ReadSource(
	ctx context.Context, id routing.TableBucket, from catalog.LogPosition, read ReadFunc,
) error {
	if s.cfg.Logs == nil {
		return errNoLogs
	}

	if req, isDropped := s.droppedRequest(id); isDropped {
		r, epoch, err := s.findLeader(req, s.table.checkDropped)
		if err != nil {
			return err
		}
		return r.readAsLeader(ctx, epoch, from, read)
	}

	end, err := s.dir.sourceEnd(id)
	if err != nil {
		return err
	}

	// If the source is frozen, a server that has restarted since the commit gets no activation that would create this
	// state, or open the log.
	r := s.table.replicaOf(id)

	release, err := r.log.lockExclusiveContext(ctx)
	if err != nil {
		return err
	}
	defer release()

	finish := r.log.begin(scanAccess)
	defer finish()

	if err := r.loadSource(); err != nil {
		return err
	}
	if err := r.log.checkComplete(end); err != nil {
		return err
	}
	return r.log.scan(from, end.Offset, read)
}

// droppedRequest returns a request for a bucket, and whether the bucket belongs to a dropped table or partition.
func (s *Server) droppedRequest(id routing.TableBucket) (routing.Request, bool) {
	b, isAssigned := s.table.lookup(id)
	if !isAssigned {
		return routing.Request{}, false
	}
	isDropped := b.isKept() && b.latest.Kept != feed.KeptSource
	return routing.Request{Bucket: id, Count: b.latest.Count}, isDropped
}

// sourceEnd returns the end of a bucket if the directory has its log, and the record of its reshard.
func (d *directory) sourceEnd(id routing.TableBucket) (catalog.LogPosition, error) {
	key := bucketKey(id)
	var r catalog.Replacement
	var hasLog bool
	err := d.db.View(func(tx *bolt.Tx) error {
		hasLog = tx.Bucket(creationsTable).Get(key) != nil
		return get(tx, replacedTable, key[:partitionKeyBytes], &r)
	})

	switch {
	case err != nil:
		return catalog.LogPosition{}, fmt.Errorf("read the reshard of %s: %w: %w", id, catalog.ErrStorage, err)
	case !hasLog:
		return catalog.LogPosition{}, noSourceError(id, "it does not have the log")
	case int(id.Bucket) >= len(r.SourceEnds):
		return catalog.LogPosition{}, noSourceError(id, "it knows of no reshard that has ended the log")
	}
	return r.SourceEnds[id.Bucket], nil
}

func noSourceError(id routing.TableBucket, reason string) error {
	return &catalog.Error{Code: catalog.ErrUnknownTableOrBucket, Message: fmt.Sprintf(
		"this server cannot serve %s as the source of a reshard, because %s; try another one", id, reason)}
}

// loadSource opens the log of a source, unless it is open. It does not bring it online, because it may have no role. The
// caller must have exclusive access.
func (r *replica) loadSource() error {
	if !r.holds(func() bool { return r.state.phase == unopened || r.state.phase == online }) {
		return noSourceError(r.id, "the log is damaged or is being deleted")
	}
	if r.log.isOpen() {
		return nil
	}

	// A deletion may have finished before r was created, and opening the log would create it again.
	if _, err := r.host.dir.sourceEnd(r.id); err != nil {
		return err
	}
	return r.load(0)
}

// checkComplete returns an error unless the log has a position. Two logs with the same position have the same records
// before it, whatever this replica knows to be committed. The caller must have read access.
func (l *localLog) checkComplete(end catalog.LogPosition) error {
	isComplete := end.Offset >= l.start && end.Offset <= l.end
	if isComplete && end.Offset > l.start {
		epoch, err := l.epochAt(end.Offset - 1)
		if err != nil {
			return err
		}
		isComplete = epoch == end.Epoch
	}

	if !isComplete {
		return noSourceError(l.id, fmt.Sprintf("its log does not reach the end at %s", end))
	}
	return nil
}
