package tablet

import (
	"fmt"
	"sync/atomic"

	"github.com/stavedb/stave/internal/base/workpool"
	"github.com/stavedb/stave/routing"
)

// These constants limit how many logs are opened or start a leader epoch, and how many copy state, at a time.
const (
	maxConcurrentSteps  = 32
	maxConcurrentResets = 8
)

// replicaHost is what a replica needs from its server. It does not include the table, whose lock must not be acquired after
// replica.mu.
type replicaHost struct {
	*core
	dir   *directory
	disk  *diskMonitor
	space *spaceMonitor
	peers *peers

	changed        *bucketSet // for Server.Changes
	pending        *bucketSet // workQueues.pending
	pendingReports *bucketSet // workQueues.pendingReports

	// rebuildOrReopen is the method of the table. The caller must not hold replica.mu.
	rebuildOrReopen func(*replica)

	// isDraining is set once Close has stopped admitting appends.
	isDraining atomic.Bool
	// These pools run the disk operations that no caller waits for.
	opens, steps, syncs, resets workpool.Pool
}

// publish queues a replica for Server.Changes.
func (h *replicaHost) publish(id routing.TableBucket) { h.changed.addUrgent(id) }

// warnAbout reports a problem with a replica until it has recovered or is deleted.
func (h *replicaHost) warnAbout(id routing.TableBucket, problem string) {
	h.warn(id, fmt.Sprintf("replica %s: %s", id, problem))
}

// isOffline reports whether a replica in the given phase cannot be expected to take records soon.
func (h *replicaHost) isOffline(id routing.TableBucket, p phase) bool {
	isUsable := p == online || p == unopened
	return !isUsable || h.disk.isHung(id)
}

// checkResponsive is the check for callers that serve other buckets too, and must not wait for a hung one.
func (h *replicaHost) checkResponsive(id routing.TableBucket) error {
	if h.disk.isHung(id) {
		return errOffline
	}
	return nil
}

// closePools discards the operations that have not started, and waits for the others.
func (h *replicaHost) closePools() {
	h.opens.Close()
	h.steps.Close()
	h.syncs.Close()
	h.resets.Close()
}
