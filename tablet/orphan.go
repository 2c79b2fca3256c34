package tablet

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/internal/base/platform"
	"github.com/stavedb/stave/internal/protocol/feed"
	"github.com/stavedb/stave/internal/syscmd"
	"github.com/stavedb/stave/routing"
)

// orphanPoll is how often DeleteOrphans checks whether its deletions have finished.
const orphanPoll = 50 * time.Millisecond

// DeleteOrphans permanently deletes this server's local data of the tables and partitions that the cluster does not
// know; see catalog.Server.Orphans. That includes those whose ID the cluster has issued again after it went back. Call
// it only on an operator's request, because restoring a newer snapshot would make their rows readable again. It has no
// effect on shared storage.
func (s *Server) DeleteOrphans(ctx context.Context) error { return s.deleter.deleteOrphans(ctx) }

// storedReplica is a bucket that has data on the server's storage.
type storedReplica struct {
	id routing.TableBucket
	// creation is the feed.Activation.Creation that the data belongs to, or 0 if that is unknown.
	creation uint64
}

func (r storedReplica) ref() catalog.BucketRef {
	d := bucketDeletion(r.id)
	return catalog.BucketRef{Table: d.Table, Partition: d.Partition, Bucket: d.Bucket.V}
}

func (dl *deleter) deleteOrphans(ctx context.Context) error {
	reg, isActive := dl.table.registration()
	if !isActive {
		return ErrLeaseExpired
	}
	if dl.dir == nil {
		return nil
	}

	for {
		orphans, err := dl.confirmOrphans(ctx, reg)
		if err != nil {
			return fmt.Errorf("list orphans: %w", err)
		}
		if len(orphans) == 0 {
			return nil
		}
		if err := dl.deleteAndWait(ctx, reg, orphans); err != nil {
			return fmt.Errorf("delete orphans: %w", err)
		}
	}
}

// confirmOrphans returns one replica each of some tables and partitions that the cluster confirms to be unknown.
func (dl *deleter) confirmOrphans(ctx context.Context, reg *registration) (orphans []storedReplica, err error) {
	if err := dl.lockInventory(ctx); err != nil {
		return nil, err
	}
	defer dl.unlockInventory()

	sent, err := dl.sendInventory(ctx, reg, func([]storedReplica) bool { return true })
	if err != nil && !errors.Is(err, errSuccessorWithheld) {
		return nil, err
	}
	record, err := dl.readRegistration(ctx)
	if err != nil {
		return nil, err
	}
	if !record.Live || record.Incarnation != reg.lease.Incarnation {
		return nil, ErrLeaseExpired
	}

	for _, ref := range record.Orphans {
		orphan := storedReplica{id: feed.TableBucket(ref)}
		if i := slices.IndexFunc(sent, func(r storedReplica) bool { return r.id == orphan.id }); i >= 0 {
			orphan = sent[i]
		}
		orphans = append(orphans, orphan)
	}
	return orphans, nil
}

// deleteAndWait deletes the tables and partitions of the given replicas.
func (dl *deleter) deleteAndWait(ctx context.Context, reg *registration, orphans []storedReplica) error {
	stored, err := dl.listStored()
	if err != nil {
		return err
	}

	started, err := dl.table.deleteOrphans(reg, orphans, stored)
	if err != nil {
		return err
	}

	for slices.ContainsFunc(started, dl.table.isRunning) {
		if err := platform.Sleep(ctx, orphanPoll); err != nil {
			return err
		}
	}
	return nil
}

func (r storedReplica) mayBelongTo(creation uint64) bool {
	return r.creation == 0 || r.creation == creation
}

// reportOrphans keeps the cluster informed of the data that the feed does not account for. The cluster keeps or deletes
// all that the feed removes, so a registered server only gets orphans by finding foreign data in an assigned bucket.
func (dl *deleter) reportOrphans(ctx context.Context, reg *registration) {
	var reported []storedReplica
	var failed bool // the last report may or may not have taken effect
	isNews := func(list []storedReplica) bool { return failed || !slices.Equal(list, reported) }

	due := time.NewTimer(dl.cfg.TTL / 10)
	defer due.Stop()
	for {
		select {
		case <-due.C:
		case <-dl.foundForeignData:
			_ = platform.Sleep(ctx, minISRPoll) // other buckets may follow
		case <-ctx.Done():
			return
		}

		current, isActive := dl.table.registration()
		knowsBuckets := current == reg && isActive
		if !knowsBuckets {
			due.Reset(dl.cfg.TTL / 10)
			continue
		}

		if dl.lockInventory(ctx) != nil {
			return
		}
		list, err := dl.sendInventory(ctx, reg, isNews)
		dl.unlockInventory()

		failed = err != nil
		if failed && ctx.Err() == nil {
			dl.cfg.Logger.Warn("reporting unassigned replicas failed, retrying", "error", err)
		}
		reported = list
		if failed || len(list) > 0 {
			due.Reset(dl.cfg.TTL)
		}
	}
}

// lockInventory waits until no other inventory is being sent, because each report replaces the result of the last one.
func (dl *deleter) lockInventory(ctx context.Context) error {
	select {
	case dl.inventoryLock <- struct{}{}:
		return nil
	case <-ctx.Done():
		return ctx.Err()
	}
}

func (dl *deleter) unlockInventory() { <-dl.inventoryLock }

// sendInventory returns the result of listUnassigned, and reports it to the cluster if isNews accepts it. The caller
// must have called lockInventory.
func (dl *deleter) sendInventory(
	ctx context.Context, reg *registration, isNews func([]storedReplica) bool,
) ([]storedReplica, error) {
	list, err := dl.listUnassigned()
	if err != nil || !isNews(list) {
		return list, err
	}

	withheld, err := dl.reportReshardsInto(ctx, reg, list)
	if err != nil {
		return list, err
	}
	isWithheld := func(r storedReplica) bool { return withheld[r.ref().Object()] != nil }
	if err := dl.reportUntilOrphan(ctx, reg, slices.DeleteFunc(slices.Clone(list), isWithheld)); err != nil {
		return list, err
	}

	if i := slices.IndexFunc(list, isWithheld); i >= 0 {
		return list, fmt.Errorf("%w: %w", errSuccessorWithheld, withheld[list[i].ref().Object()])
	}
	return list, nil
}

// errSuccessorWithheld means that an inventory was reported in part, and must be repeated.
var errSuccessorWithheld = errors.New("a successor was left out")

// reportReshardsInto reports the reshards whose successors have the given replicas. The cluster rejects one whose source
// is dropped. Its successor has the rows that an undrop needs, and so do the later ones, so none of them may become an
// orphan. The result has the rejection for each.
func (dl *deleter) reportReshardsInto(
	ctx context.Context, reg *registration, replicas []storedReplica,
) (withheld map[catalog.ObjectRef]error, err error) {
	reshards, err := dl.dir.reshardsInto(replicas)
	if err != nil {
		return nil, err
	}

	withheld = map[catalog.ObjectRef]error{}
	for _, r := range reshards.Replaced { // by the ID of the source, which is lower than its successor's
		err := reportRemovals(ctx, dl.client, reg, syscmd.ReportRemovals{Replaced: []catalog.Replacement{r}})
		if err != nil && !errors.Is(err, catalog.ErrInvalidAlterTable) {
			return nil, err
		}
		withheld[r.Successor] = cmp.Or(err, withheld[r.Source])
	}
	return withheld, nil
}

// reportUntilOrphan reports replicas in batches, and stops after the first batch that has an orphan. Only the cluster
// can distinguish orphans from the rows that it keeps after a drop, of which there can be any number.
func (dl *deleter) reportUntilOrphan(ctx context.Context, reg *registration, list []storedReplica) error {
	for {
		n := min(len(list), catalog.MaxBucketChanges)
		if _, err := dl.client.Do(ctx, unassignedReport(reg, list[:n])); err != nil {
			return err
		}

		list = list[n:]
		if len(list) == 0 {
			return nil
		}

		record, err := dl.readRegistration(ctx)
		if err != nil {
			return err
		}
		if len(record.Orphans) > 0 {
			return nil
		}
	}
}

func unassignedReport(reg *registration, list []storedReplica) syscmd.ReportUnassigned {
	report := syscmd.ReportUnassigned{Server: reg.lease.ID, Incarnation: reg.lease.Incarnation}
	for _, r := range list {
		report.Replicas = append(report.Replicas, r.ref())
		report.Creations = append(report.Creations, r.creation)
	}
	return report
}

// listUnassigned returns one stored replica of each table or partition that the feed does not account for. An assigned
// one with the same ID, but another creation, does not account for it.
func (dl *deleter) listUnassigned() ([]storedReplica, error) {
	// Read the deletions before the data. Otherwise, one that finishes in between would look like an orphan.
	known := dl.table.accountedData()

	stored, err := dl.listStored()
	if err != nil {
		return nil, err
	}
	stored = slices.DeleteFunc(stored, func(r storedReplica) bool {
		creation, isAssigned := known.creations[partitionDeletion(r.id)]
		isCurrent := isAssigned && r.mayBelongTo(creation)
		return isCurrent || known.deleted[partitionDeletion(r.id)] || known.deleted[tableDeletion(r.id)]
	})
	return chooseInventory(stored, known.assigned), nil
}

// chooseInventory returns one replica of each table or partition. Those that keep an assigned bucket offline come
// first, and then the highest IDs, which an old snapshot is most likely to lack.
func chooseInventory(stored []storedReplica, assigned map[routing.TableBucket]bool) (list []storedReplica) {
	rank := func(r storedReplica) int {
		if assigned[r.id] {
			return 0
		}
		return 1
	}
	slices.SortFunc(stored, func(a, b storedReplica) int { return cmp.Or(rank(a)-rank(b), compareKeys(b.id, a.id)) })

	type object struct {
		id       Deletion
		creation uint64
	}
	listed := map[object]bool{}
	for _, r := range stored {
		key := object{id: partitionDeletion(r.id), creation: r.creation}
		if !listed[key] {
			listed[key] = true
			list = append(list, r)
		}
	}
	return list
}

// listStored returns the buckets that are known to have data.
func (dl *deleter) listStored() (stored []storedReplica, err error) {
	if dl.dir == nil {
		return dl.listClaimed(), nil
	}

	withData, err := dl.dir.offsets()
	if err != nil {
		return nil, err
	}
	for _, r := range dl.replicas.all() {
		if r.holds(func() bool { return r.state.end > 0 }) {
			withData[r.id] = offsets{}
		}
	}

	ids := slices.Collect(maps.Keys(withData))
	creations, err := dl.dir.creations(ids)
	if err != nil {
		return nil, err
	}
	for i, id := range ids {
		stored = append(stored, storedReplica{id: id, creation: creations[i]})
	}
	return stored, nil
}

// listClaimed returns what the server knows of shared storage, which is the owners of the buckets that it is to lead.
func (dl *deleter) listClaimed() (stored []storedReplica) {
	for b := range dl.table.all {
		if b.want.kind == leading && b.storedCreation != 0 {
			stored = append(stored, storedReplica{id: b.id, creation: b.storedCreation})
		}
	}
	return stored
}
