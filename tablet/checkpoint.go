package tablet

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync/atomic"

	bolt "go.etcd.io/bbolt"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/internal/base/platform"
	"github.com/stavedb/stave/internal/base/plural"
	"github.com/stavedb/stave/routing"
)

// checkpointer records in the directory how far the logs reach, so that a restarted server can detect lost rows.
type checkpointer struct {
	*core
	dir      *directory // nil on shared storage
	table    *bucketTable
	replicas *replicaSet

	// last is the number of the directory's latest checkpoint.
	last atomic.Uint64
}

// recoverLogs opens the logs that have checkpoints. If one is shorter than its checkpoint, the
// server registers as one that may have lost acknowledged writes.
func (c *checkpointer) recoverLogs(ctx context.Context) error {
	checkpoints, err := c.dir.offsets()
	if err != nil || c.cfg.Logs == nil {
		return err
	}

	var short []routing.TableBucket
	for id, o := range checkpoints {
		if ctx.Err() != nil {
			return context.Cause(ctx)
		}
		hasLostRecords := c.table.replicaOf(id).recover(o, c.dir.Clean)
		if hasLostRecords {
			short = append(short, id)
		}
	}
	if len(short) == 0 {
		return nil
	}

	isExpected := c.cfg.NoSync && !c.dir.Clean // a power failure does that
	if !isExpected {
		c.warn(topicLostData, fmt.Sprintf("%s, such as that of %s, had lost records when the server started. %s",
			plural.Count(len(short), "log"), short[0], lostDataAdvice))
	}
	return c.distrustDirectory()
}

const lostDataAdvice = "They are copied from other replicas, if there are any. Check the disk, then restart the server"

// recover loads a log, and reports whether it is shorter than its checkpoint.
func (r *replica) recover(o offsets, clean bool) (isShort bool) {
	unlock := r.log.lockExclusive()
	defer unlock()

	r.update(func() {
		r.state.committed = o.Committed
		r.saved = o.Committed
		r.state.hasConflict = o.HasConflict
	})
	if r.load(0) != nil {
		return false // the cluster is told that this replica is damaged
	}
	if !clean {
		return r.log.end < o.Committed
	}

	if r.log.end == o.End {
		r.log.setSynced(o.End)
	}
	return r.log.end < max(o.End, o.Committed)
}

// checkDirectoryAge compares the directory with the cluster's record of its last use.
func (c *checkpointer) checkDirectoryAge(record *catalog.Server) error {
	if c.dir == nil || record.DirectoryID != c.dir.DirectoryID || record.Checkpoint <= c.last.Load() {
		return nil
	}
	c.warn(topicLostData, fmt.Sprintf("directory %s is an old copy, and may lack rows. %s", c.cfg.Dir, lostDataAdvice))
	if err := c.distrustDirectory(); err != nil {
		return err
	}
	c.last.Store(record.Checkpoint)
	return nil
}

// keepCheckpointing stores the high watermarks that have changed, once per TTL until the server stops.
func (c *checkpointer) keepCheckpointing() {
	select {
	case <-c.table.ready: // an old copy must not catch up with the checkpoint numbers before it is recognized
	case <-c.ctx.Done():
	}

	var err error
	for platform.Sleep(c.ctx, c.cfg.TTL) == nil {
		logs := c.replicas.all()
		if err == nil {
			logs = slices.DeleteFunc(logs, func(r *replica) bool {
				return r.holds(func() bool { return r.state.committed == r.saved })
			})
		}
		if err == nil && len(logs) == 0 {
			continue
		}

		finish := c.warnIfLate(topicCheckpoint, c.cfg.TTL, "writing a checkpoint")
		err = c.checkpoint(logs)
		finish()
		c.warnOf(topicCheckpoint, "a loss of rows may go undetected; check the disk: failed to write a checkpoint", err)
	}
}

// checkpoint stores the offsets of logs under a new checkpoint number, which the server then reports to the cluster.
func (c *checkpointer) checkpoint(logs []*replica) error {
	var number uint64
	err := c.dir.db.Update(func(tx *bolt.Tx) error {
		table := tx.Bucket(identityTable)
		number = max(table.Sequence(), c.last.Load()) + 1
		if err := table.SetSequence(number); err != nil {
			return err
		}
		return putOffsets(tx, logs)
	})
	if err != nil {
		return err
	}

	c.last.Store(number)
	platform.Notify(c.warnings.wake)
	return nil
}

// lowerCheckpoint stores a high watermark that has moved back. After a crash, the old one would make new records look
// committed. The caller must have exclusive access.
func (r *replica) lowerCheckpoint() error {
	r.mu.Lock()
	saved := r.saved
	isLower := r.state.committed < saved
	r.mu.Unlock()
	if !isLower {
		return nil
	}

	if err := r.saveCheckpoint(); err != nil {
		r.update(func() { r.saved = saved })
		return r.fail("write a checkpoint of", err)
	}
	return nil
}

func (r *replica) saveCheckpoint() error {
	return r.host.dir.db.Batch(func(tx *bolt.Tx) error { return putOffsets(tx, []*replica{r}) })
}

// takeCheckpoint returns the offsets to store, and counts them as saved.
func (r *replica) takeCheckpoint() (o offsets, isDeleted bool) {
	r.mu.Lock()
	defer r.mu.Unlock()

	state := &r.state
	r.saved = state.committed
	o = offsets{Committed: state.committed, End: max(state.synced, 0), HasConflict: state.hasConflict}
	return o, state.phase == deleting
}

// putOffsets writes the checkpoints of logs. It checks inside the transaction that a log is not
// being deleted, so that it cannot undo directory.putTombstone.
func putOffsets(tx *bolt.Tx, logs []*replica) error {
	byKey := func(a, b *replica) int { return compareKeys(a.id, b.id) }
	for _, r := range slices.SortedFunc(slices.Values(logs), byKey) {
		o, isDeleted := r.takeCheckpoint()
		key := bucketKey(r.id)
		isUnused := o == offsets{} && tx.Bucket(offsetsTable).Get(key) == nil
		if isDeleted || isUnused {
			continue
		}
		if err := put(tx, offsetsTable, key, &o); err != nil {
			return err
		}
	}
	return nil
}

// closeDirectory syncs and closes the logs. If the server has lost nothing since it registered, it
// then writes the clean-shutdown marker. No other goroutine may use the directory.
func (c *checkpointer) closeDirectory() (err error) {
	d := c.dir
	if d == nil {
		return nil
	}

	logs := c.replicas.all()
	isClean := d.Clean
	for _, r := range logs {
		intact, closeErr := r.close()
		err = errors.Join(err, closeErr)
		isClean = isClean && intact
	}

	if err == nil && isClean {
		err = d.db.Update(func(tx *bolt.Tx) error {
			if err := putOffsets(tx, logs); err != nil {
				return err
			}
			return d.putIdentity(tx, true)
		})
	}
	return errors.Join(err, d.db.Close())
}

// distrustDirectory records that data has disappeared, so that the next registration reports it.
func (c *checkpointer) distrustDirectory() error {
	d := c.dir
	d.Incarnation = 0
	d.Clean = false
	return d.db.Update(func(tx *bolt.Tx) error { return d.putIdentity(tx, false) })
}

// setIncarnation records a registration.
func (c *checkpointer) setIncarnation(incarnation catalog.ServerIncarnation) error {
	d := c.dir
	if d == nil {
		return nil
	}
	d.Incarnation = incarnation
	d.Clean = true
	d.Holder = incarnation
	d.Lock = d.lock
	return d.db.Update(func(tx *bolt.Tx) error {
		table := tx.Bucket(identityTable)
		if err := table.SetSequence(max(table.Sequence(), c.last.Load())); err != nil {
			return err
		}
		if err := put(tx, identityTable, originKey, &d.origin); err != nil {
			return err
		}
		return d.putIdentity(tx, false)
	})
}
