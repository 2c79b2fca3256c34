package state

import (
	"slices"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/catalog/internal/tree"
)

// DueReleases identifies some of the records whose grace period has ended, for SweepDropped. It may scan all kept
// records, so that the command does not have to.
func (s *State) DueReleases(now catalog.Clocks) (due []string) {
	for key, d := range tree.All(&s.keptDrops) {
		if s.isDue(d, now) {
			due = append(due, key)
		}
		if len(due) == maxDue {
			break
		}
	}
	return due
}

func (tx *Txn) releaseDue(keys []string, step step) {
	for _, key := range keys {
		if step.done() {
			return
		}

		tx.addWork(readRowWork)
		d, ok := tree.Get(&tx.state.keptDrops, key)
		if ok && tx.state.isDue(d, tx.state.cluster.Clocks) {
			tx.release(d)
		}
	}
}

// release ends the grace period of a record. The feed then requests the deletion of its rows.
func (tx *Txn) release(old *catalog.DroppedObject) {
	tx.addWork(16 * readRowWork) // the rows are small, but they are in many indexes
	if old.Kind() == catalog.DroppedDatabase {
		tx.deleteDropped(old)
		return
	}

	if old.Kind() == catalog.DroppedPartition && tx.state.tableOf(old.Table) != nil {
		tx.rememberDeletion(old.Rows.Partition, old.Revision)
	}

	d := *old
	d.GraceTime = 0
	d.Rows = nil
	d.IsReplicated = false
	d.IsHeld = false
	d.Pending = tx.deletersOf(old)
	d.Revision = tx.rev
	tx.putDropped(old, &d)
	if d.Replacement != nil {
		tx.updateHandovers(&d)
	}

	isRemovedTable := !d.Partition.Set && !tree.Has(&tx.state.tableIDs, d.Table)
	if isRemovedTable {
		tx.deletePartitionSet(d.Table)
	}
}

// deletersOf returns the servers that must delete the rows of a kept record. Shared rows outlive the servers that had
// them at the drop, so a live one stands in if none of those is left.
func (tx *Txn) deletersOf(d *catalog.DroppedObject) []catalog.PendingDeletion {
	if d.IsReplicated { // the rows may have moved since the drop
		return tx.currentHolders(d)
	}

	s := &tx.state
	isAlive := func(p catalog.PendingDeletion) bool { return s.isAlive(p.Server) }
	if !s.sharedStorage() || len(d.Pending) == 0 || slices.ContainsFunc(d.Pending, isAlive) {
		return d.Pending
	}

	deleters := map[catalog.ServerID]bool{}
	for _, p := range d.Pending {
		deleters[p.Server] = true
	}
	for id := range tree.All(&s.servers) {
		tx.addWork(readRowWork)
		if s.isAlive(id) {
			deleters[id] = true
			break
		}
	}
	return pendingOf(deleters)
}

// currentHolders returns the servers that may have replicas of the rows in a replicated record.
func (tx *Txn) currentHolders(d *catalog.DroppedObject) []catalog.PendingDeletion {
	holders := map[catalog.ServerID]bool{}
	for member := range tx.state.withMembers(d) {
		tx.addWork(readRowWork)
		tx.addHolders(holders, member.Rows.Placement())
		if tx.surveyTooLong() {
			tx.addAllServers(holders)
		}
		if len(holders) == tree.Len(&tx.state.servers) {
			break
		}
	}
	return pendingOf(holders)
}
