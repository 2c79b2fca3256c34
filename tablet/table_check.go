package tablet

import (
	"errors"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/internal/protocol/feed"
	"github.com/stavedb/stave/routing"
)

// checkWrite implements Server.CheckEpoch.
func (t *bucketTable) checkWrite(req routing.Request) (catalog.LeaderEpoch, error) {
	t.mu.RLock()
	defer t.mu.RUnlock()

	epoch, err := t.check(req)
	if err != nil {
		t.countRejection(err)
		return 0, err
	}
	if t.buckets.get(req.Bucket).latest.Seal != 0 {
		t.countRejection(ErrSealed)
		return 0, ErrSealed
	}
	return epoch, nil
}

// checkRead implements Server.CheckRead.
func (t *bucketTable) checkRead(req routing.Request) (catalog.LeaderEpoch, error) {
	t.mu.RLock()
	defer t.mu.RUnlock()
	epoch, err := t.check(req)
	if err != nil {
		t.countRejection(err)
	}
	return epoch, err
}

// checkHistorical implements Server.CheckHistorical.
func (t *bucketTable) checkHistorical(req routing.Request, past routing.PastBucket) error {
	t.mu.RLock()
	defer t.mu.RUnlock()
	if _, err := t.check(req); err != nil {
		t.countRejection(err)
		return err
	}
	if code := t.reg.guard.CheckHistorical(req, past); code != catalog.Done {
		t.countRejection(code)
		return code
	}
	return nil
}

// checkPending checks a request for the successor of a reshard.
func (t *bucketTable) checkPending(req routing.Request) (catalog.LeaderEpoch, error) {
	t.mu.RLock()
	defer t.mu.RUnlock()

	epoch, err := t.checkLeader(req)
	if err != nil {
		return 0, err
	}
	if !t.buckets.get(req.Bucket).latest.Pending {
		return 0, notPendingError(req.Bucket)
	}
	return epoch, nil
}

// checkDropped is the check of a read in a dropped table or partition.
func (t *bucketTable) checkDropped(req routing.Request) (catalog.LeaderEpoch, error) {
	t.mu.RLock()
	defer t.mu.RUnlock()
	return t.checkRole(req)
}

func (t *bucketTable) countRejection(err error) {
	t.core.counters.rejectedRoutes.Add(1)
	if errors.Is(err, catalog.ErrStaleMetadata) {
		t.core.counters.staleRoutes.Add(1)
	}
}

// check implements the checks that Check and its variants share. The caller must hold t.mu.
func (t *bucketTable) check(req routing.Request) (catalog.LeaderEpoch, error) {
	epoch, err := t.checkLeader(req)
	if err != nil {
		return 0, err
	}
	if t.buckets.get(req.Bucket).latest.IsPaused() {
		return 0, errResharding
	}
	return epoch, nil
}

// checkLeader is like checkRole, but rejects a kept bucket as if it were gone. The caller must hold t.mu.
func (t *bucketTable) checkLeader(req routing.Request) (catalog.LeaderEpoch, error) {
	if b := t.buckets.get(req.Bucket); b != nil && b.assigned && b.isKept() && t.hasValidLease() {
		return 0, keptError(b.latest.Kept)
	}
	return t.checkRole(req)
}

func keptError(kept feed.Kept) error {
	switch kept {
	case feed.KeptTable:
		return guardErrors[catalog.ErrTableNotExist]
	case feed.KeptPartition:
		return guardErrors[catalog.ErrPartitionNotExists]
	case feed.KeptSource, feed.NotKept:
	}
	return guardErrors[catalog.ErrUnknownTableOrBucket]
}

// checkRole checks the lease, the route and the server's role. The caller must hold t.mu.
func (t *bucketTable) checkRole(req routing.Request) (catalog.LeaderEpoch, error) {
	if t.phase == closing {
		return 0, errClosing
	}
	if !t.hasValidLease() {
		return 0, ErrLeaseExpired
	}

	g := t.reg.guard
	if code := g.Check(req); code != catalog.Done {
		if err := guardErrors[code]; err != nil {
			return 0, err
		}
		return 0, g.CheckWhole([]routing.Request{req})
	}

	b := t.buckets.get(req.Bucket)
	if b == nil || !b.isServing() {
		return 0, errNotReady
	}
	if r := b.replica; r != nil && !r.holds(r.isServing) {
		return 0, errNotReady
	}
	return b.have.epoch, nil
}
