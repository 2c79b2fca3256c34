package tablet

import (
	"errors"
	"fmt"
	"slices"
	"sync/atomic"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/internal/base/workpool"
	"github.com/stavedb/stave/routing"
)

// These constants limit how many logs are opened or start a leader epoch, and how many copy state, at a time.
const (
	maxConcurrentSteps  = 32
	maxConcurrentResets = 8
)

// logHost is what a replica needs from its server. It does not include Server.mu, which must not be acquired after
// replica.mu.
type logHost struct {
	*core
	dir   *directory
	disk  *diskMonitor
	space *spaceMonitor
	peers *peers

	changed        *bucketSet // for Server.Changes
	pending        *bucketSet // maintainer.pending
	pendingReports *bucketSet // maintainer.pendingReports

	// rebuildOrReopen is the method of the deleter. It acquires Server.mu.
	rebuildOrReopen func(*replica)

	// isDraining is set once Close has stopped admitting appends.
	isDraining atomic.Bool
	// These pools run the disk operations that no caller waits for.
	opens, steps, syncs, resets workpool.Pool
}

// publish queues a replica for Server.Changes.
func (h *logHost) publish(id routing.TableBucket) { h.changed.addUrgent(id) }

// warnAbout reports a problem with a replica until it has recovered or is deleted.
func (h *logHost) warnAbout(id routing.TableBucket, problem string) {
	h.warn(id, fmt.Sprintf("replica %s: %s", id, problem))
}

// isOffline reports whether a replica in the given phase cannot be expected to take records soon.
func (h *logHost) isOffline(id routing.TableBucket, p phase) bool {
	isUsable := p == online || p == unopened
	return !isUsable || h.disk.isHung(id)
}

// checkResponsive is the check for callers that serve other buckets too, and must not wait for a hung one.
func (h *logHost) checkResponsive(id routing.TableBucket) error {
	if h.disk.isHung(id) {
		return errOffline
	}
	return nil
}

// closePools discards the operations that have not started, and waits for the others.
func (h *logHost) closePools() {
	h.opens.Close()
	h.steps.Close()
	h.syncs.Close()
	h.resets.Close()
}

// logSet creates and finds the entries of Server.mu.logs.
type logSet struct {
	*core
	mu   *lockedState
	host *logHost
}

// ensure returns the state of a bucket's log, and creates it if necessary. The caller must hold Server.mu.
func (ls *logSet) ensure(id routing.TableBucket) *replica {
	l := ls.mu.logs.get(id)
	if l == nil {
		l = newReplica(ls.host, id)
		if ls.mu.isDeleting(id) {
			l.state.phase = deleting
		}
		ls.mu.logs.put(id, l)
	}
	return l
}

var errNoLogs = errors.New("tablet: the server has no logs, because Config.Logs is nil")

// find returns the state of a bucket's log, or an error if the server has no such replica.
func (ls *logSet) find(id routing.TableBucket) (*replica, error) {
	if ls.cfg.Logs == nil {
		return nil, errNoLogs
	}
	ls.mu.RLock()
	defer ls.mu.RUnlock()
	if l := ls.mu.logs.get(id); l != nil {
		return l, nil
	}
	return nil, guardErrors[catalog.ErrUnknownTableOrBucket]
}

func (ls *logSet) all() []*replica {
	ls.mu.RLock()
	defer ls.mu.RUnlock()
	return slices.Collect(ls.mu.logs.all())
}
