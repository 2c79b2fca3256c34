package state

import (
	"maps"
	"slices"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/catalog/internal/tablerules"
	"github.com/stavedb/stave/catalog/internal/tree"
	"github.com/stavedb/stave/internal/base/bytesize"
	"github.com/stavedb/stave/internal/base/plural"
)

// docs/internals/reshard.md has the design. This file starts and commits a reshard, and reshard_step.go has the
// transitions in between.

// reshardTable starts, cancels or decides a reshard.
func (tx *Txn) reshardTable(c catalog.ReshardTable) (catalog.Result, *catalog.Error) {
	source, err := tx.findSource(c)
	if err != nil {
		return catalog.Result{}, err
	}

	r := catalog.Result{Table: catalog.Some(source.table.ID), BucketCount: source.count()}
	if source.partition != nil {
		addID(&r, uint64(source.partition.ID))
	}

	switch {
	case c.Adopt:
		err = tx.adoptSuccessor(source, c)
	case c.Cancel:
		err = tx.cancelReshardOnRequest(source, c)
	default:
		err = tx.startReshard(source, c)
	}
	if err != nil {
		return catalog.Result{}, err
	}

	r.Changed = len(tx.changes) > 0
	return r, nil
}

// findSource returns the table or partition that a command names.
func (tx *Txn) findSource(c catalog.ReshardTable) (bucketOwner, *catalog.Error) {
	t, err := tx.findTable(c.Table, c.TableID)
	if err != nil {
		return bucketOwner{}, err
	}
	if len(c.Partition) == 0 && !t.Partitioned() {
		return bucketOwner{table: t}, tablerules.CheckMutable(t)
	}

	if err := tx.checkMutablePartitioned(t); err != nil {
		return bucketOwner{}, err
	}
	if len(c.Partition) == 0 {
		return bucketOwner{}, reject(catalog.ErrPartitionSpecInvalid,
			"table %s is partitioned: name the partition to reshard, or rescale the table for its future partitions", t.Path)
	}

	p, err := tx.findPartition(t, catalog.DropPartitions{Specs: []catalog.PartitionSpec{c.Partition}}, 0)
	return bucketOwner{table: t, partition: p}, err
}

func (tx *Txn) cancelReshardOnRequest(source bucketOwner, c catalog.ReshardTable) *catalog.Error {
	// An ordinary cancellation loses no rows. Its sender may not know that the cluster has gone back.
	switch {
	case source.isUndecided() && c.Buckets == source.count():
		tx.discardSuccessor(source)
	case source.isUndecided():
		return undecidedError(source)
	case c.Buckets != 0:
		return reject(catalog.ErrInvalidArgument, "a cancellation has the bucket count %d, want none", c.Buckets)
	default:
		tx.cancelReshard(source)
	}
	return nil
}

// cancelReshard deletes the successor and unseals the source, if it is being resharded.
func (tx *Txn) cancelReshard(source bucketOwner) {
	if r := source.reshard(); r != nil {
		tx.dropSuccessor(r)
		tx.putReshard(source.ref(), nil)
	}
}

func (tx *Txn) startReshard(source bucketOwner, c catalog.ReshardTable) *catalog.Error {
	buckets := c.Buckets
	if c.Bytes < 0 {
		return reject(catalog.ErrInvalidArgument, "the size of the rows is %d bytes, want 0 or more", c.Bytes)
	}
	if buckets < 1 {
		return reject(catalog.ErrInvalidAlterTable, "bucket count %d must be at least 1", buckets)
	}

	running := source.reshard()
	if running != nil && running.HasFailed {
		running = nil
	}

	switch {
	case source.isUndecided():
		return undecidedError(source)
	case running != nil && running.Buckets != buckets:
		return reject(catalog.ErrInvalidAlterTable,
			"%s is being resharded to %s; wait for that, or cancel it", source, plural.Count(running.Buckets, "bucket"))
	case running != nil && running.SamplesOnly && c.KeysConfirmed:
		confirmed := *running
		confirmed.SamplesOnly = false
		tx.putReshard(source.ref(), &confirmed)
		return nil
	case running != nil, buckets == source.count():
		return nil
	}

	if err := tx.state.checkReshardable(source); err != nil {
		return err
	}

	now := tx.state.cluster.Wall
	hasUncheckedKeys := source.count() == 1 && len(source.table.BucketKeys) > 0
	r := catalog.Reshard{
		Buckets: buckets, StartRevision: tx.rev, StartTime: now, ProgressTime: now, Actor: tx.author,
		SamplesOnly: hasUncheckedKeys && !c.KeysConfirmed,
	}
	return tx.createSuccessor(source, r, c.Bytes)
}

// checkReshardable rejects the sources that the protocol does not serve.
func (s *State) checkReshardable(source bucketOwner) *catalog.Error {
	t := source.table
	p := source.partition
	stored, _ := s.stored(t.ID, catalog.Opt[catalog.PartitionID]{})
	hasLake := t.LakeEnabled() || stored.head.Lake != (catalog.LakeSnapshot{})

	var reason string
	switch {
	case hasLake:
		reason = "its table is or was tiered to a lake, whose files Stave does not rewrite"
	case p != nil && p.Name == catalog.HistoricalPartition:
		reason = "it serves the lookups of dropped partitions, and has no rows of its own"
	case p.Seal() != 0:
		reason = "it has expired; raise '" + catalog.PropAutoRetention + "' first"
	case source.placement() == nil:
		reason = "it has no replicas, because no tablet server has registered"
	case s.sharedStorage():
		reason = "the tablet servers use shared storage, and only replicated logs can be copied"
	default:
		return nil
	}
	return reject(catalog.ErrInvalidAlterTable, "%s cannot be resharded: %s", source, reason)
}

func (s *State) checkServersCopy(source bucketOwner) *catalog.Error {
	for v := range s.Servers() {
		if v.Live && !v.Copies {
			return reject(catalog.ErrInvalidAlterTable,
				"%s cannot be resharded: tablet server %d cannot copy rows; its store must implement tablet.Resharder",
				source, v.ID)
		}
	}
	return nil
}

// CheckReshard returns why an existing table or partition cannot be resharded to any count, or nil.
func (s *State) CheckReshard(ref catalog.ObjectRef) *catalog.Error {
	source, _ := s.owner(ref)
	if err := s.checkReshardable(source); err != nil {
		return err
	}
	return s.checkServersCopy(source)
}

// createSuccessor starts the copy of a reshard. It changes nothing if it returns an error. The argument rowBytes is the
// size of the rows, as far as it is known.
func (tx *Txn) createSuccessor(source bucketOwner, r catalog.Reshard, rowBytes int64) *catalog.Error {
	t := source.table
	limits := tx.state.Limits(t.Database())
	if uint32(r.Buckets) > limits.Buckets {
		return tablerules.TooManyBuckets(r.Buckets, limits)
	}

	if err := tx.state.checkServersCopy(source); err != nil {
		return err
	}

	place := tx.placer(limits)
	bytes, err := place.reserve(t, r.Buckets)
	if err != nil {
		return err
	}

	r.Copies = make([]catalog.BucketCopy, source.count())
	r.SuccessorEnds = make([]catalog.LogOffset, r.Buckets)
	r.Obstacle = ""
	successor := tx.newSuccessor(source, r.Buckets)
	bytes += successor.size() + reshardSize(&r) - reshardSize(source.reshard())
	if err := tx.state.checkQuota(t.Database(), bytes); err != nil {
		return err
	}

	id := uint64(successor.ref().Table)
	if successor.partition != nil {
		id = uint64(successor.partition.ID)
	}
	placement := place.build(new(catalog.Placement), id, t, r.Buckets)
	if err := tx.state.checkDiskSpace(source, placement, rowBytes); err != nil {
		return err
	}

	tx.settleObject(source.ref().Bucket(0))
	tx.putSuccessor(successor, placement)
	r.Successor = catalog.Some(successor.ref())
	r.LossEpochs = sumLossEpochs(tx.state.Placement(source.ref()), successor.placement())
	tx.putReshard(source.ref(), &r)
	return nil
}

// newSuccessor returns the row of a successor, without a placement. It does not modify the state.
func (tx *Txn) newSuccessor(source bucketOwner, buckets int32) bucketOwner {
	cl := &tx.state.cluster
	origin := &catalog.Origin{Source: source.ref(), Buckets: source.count()}
	if source.partition != nil {
		return bucketOwner{table: source.table, partition: &catalog.Partition{
			ID: cl.NextPartition, Table: source.table.ID, Name: source.partition.Name, Buckets: buckets,
			Epoch: source.table.Epoch, CreateTime: cl.Wall, CreateRevision: tx.rev, Revision: tx.rev, Origin: origin,
		}}
	}

	t := *source.table
	t.ID = cl.NextTable
	t.Buckets = buckets
	t.History = []catalog.LayoutEntry{{Epoch: t.Epoch, Buckets: buckets, Revision: tx.rev, UpdateTime: cl.Wall}}
	t.CreateTime = cl.Wall
	t.UpdateTime = cl.Wall
	t.CreateRevision = tx.rev
	t.Revision = tx.rev
	t.Placement = nil
	t.LastRescaleToken = 0 // it belongs to the table that has the path
	t.Reshard = nil
	t.Origin = origin
	return bucketOwner{table: &t}
}

// checkDiskSpace returns an error unless each live server has room for its share of a successor's rows.
func (s *State) checkDiskSpace(source bucketOwner, successor *catalog.Placement, rowBytes int64) *catalog.Error {
	replicas := map[catalog.ServerID]int64{}
	for id := range successor.Servers {
		replicas[id]++
	}

	for _, id := range slices.Sorted(maps.Keys(replicas)) {
		v, _ := s.Server(id)
		share := rowBytes / int64(successor.Len()) * replicas[id]
		after := v.Disk
		after.Free -= share
		if !v.Live || after.Size == 0 || after.HasRoomForReshard() {
			continue
		}

		need := "room"
		if share > 0 {
			need = bytesize.Format(share)
		}
		return reject(catalog.ErrDiskWriteLocked,
			"%s cannot be resharded: tablet server %d needs %s for the copy, and must stay well above its reserve of %s, "+
				"but has %s free; free space with 'stave purge', or add disks or servers",
			source, id, need, bytesize.Format(v.Disk.Reserve), bytesize.Format(v.Disk.Free))
	}
	return nil
}

// putSuccessor writes the result of newSuccessor.
func (tx *Txn) putSuccessor(successor bucketOwner, placement *catalog.Placement) {
	if p := successor.partition; p != nil {
		p.Placement = placement
		tx.state.cluster.NextPartition++
		tx.putPartition(nil, p)
		return
	}

	successor.table.Placement = placement
	tx.state.cluster.NextTable++
	tx.putTable(nil, successor.table)
}

// dropSuccessor deletes the successor of a reshard, if it has one. The reshard may be nil.
func (tx *Txn) dropSuccessor(r *catalog.Reshard) {
	if r == nil || !r.Successor.Set {
		return
	}
	if successor, ok := tx.state.owner(r.Successor.V); ok {
		tx.dropOwner(successor, removal{})
	}
}

// commitReshard replaces a source with its successor. To watchers, the source is dropped and the successor is created.
func (tx *Txn) commitReshard(source bucketOwner) {
	successor, _ := tx.state.owner(source.reshard().Successor.V)

	sender := tx.author // it may be the tablet server that has reported last
	tx.author = source.reshard().Actor
	tx.replaceSource(source, successor, handoversAfterCommit(source))
	tx.author = sender
}

// replaceSource retires the source of a reshard, and gives its name to a pending successor. The last of the
// handovers, if there are any, is that of the source.
func (tx *Txn) replaceSource(source, successor bucketOwner, handovers []catalog.Handover) {
	how := tx.keepRows(source.table)
	how.replacement = describeReplacement(source, successor)
	if len(handovers) > 0 {
		how.replacement.SourceEnds = handovers[len(handovers)-1].Ends
	}
	tx.dropOwner(source, how)

	origin := tx.withCurrentSources(&catalog.Origin{
		Source: source.ref(), Buckets: source.count(), Revision: tx.rev, FirstRevision: source.firstRevision(),
		Handovers: handovers,
	})
	if source.partition != nil {
		tx.publishPartition(source.table, successor.partition, origin)
	} else {
		tx.publishTable(source.table, successor.table, origin)
	}
}

func describeReplacement(source, successor bucketOwner) *catalog.Replacement {
	r := &catalog.Replacement{
		Source: source.ref(), SourceCreation: source.creation(),
		Successor: successor.ref(), SuccessorCreation: successor.creation(),
	}
	for i := range successor.placement().Len() {
		r.Replicas = append(r.Replicas, slices.Clone(successor.placement().Bucket(i).Replicas))
	}
	return r
}

// fenceFollowers returns a placement with new leader epochs. A replica of a successor records the commit before it
// follows those, so that record is on as many disks as any later row.
func (tx *Txn) fenceFollowers(p *catalog.Placement) *catalog.Placement {
	tx.addWork(settleWork * int64(p.ReplicaCount()))

	q := new(catalog.Placement)
	q.Pack(p.Len(), func(i int) catalog.Bucket {
		b := p.Bucket(i)
		b.LeaderEpoch++
		b.BucketEpoch++
		b.CoordinatorEpoch = tx.state.cluster.Coordinator
		return b
	})
	return q
}

// publishPartition gives a successor its name.
func (tx *Txn) publishPartition(t *catalog.Table, successor *catalog.Partition, origin *catalog.Origin) {
	p := *successor
	p.Epoch = tx.startEpochForPartitions(t, p.Buckets).Epoch
	p.Placement = tx.fenceFollowers(successor.Placement)
	p.Origin = origin
	p.Revision = tx.rev
	tx.deletePartition(successor)
	tx.putPartition(nil, &p)
}

// publishTable gives a successor its path, and the definition that its source has now.
func (tx *Txn) publishTable(source, successor *catalog.Table, origin *catalog.Origin) {
	t := *source
	tx.changeLayout(&t, catalog.LayoutEntry{Buckets: successor.Buckets})
	t.ID = successor.ID
	t.CreateTime = successor.CreateTime
	t.CreateRevision = successor.CreateRevision
	t.Revision = tx.rev
	t.Placement = tx.fenceFollowers(successor.Placement)
	t.Reshard = nil
	t.Origin = origin

	tx.deleteTable(successor)
	tx.putTable(nil, &t)
	tx.propagateMinISR(successor, &t)
}

// checkLakeWithoutReshard rejects a change that tiers a table while it or one of its partitions is being resharded.
func (tx *Txn) checkLakeWithoutReshard(altered *catalog.Table) *catalog.Error {
	if !altered.LakeEnabled() {
		return nil
	}

	if source, ok := tx.reshardOfTable(altered.ID); ok {
		return reject(catalog.ErrInvalidAlterTable,
			"table %s cannot be tiered while %s is being resharded; wait for that, or cancel it", altered.Path, source)
	}
	return nil
}

// reshardOfTable returns the source of one of a table's reshards.
func (tx *Txn) reshardOfTable(id catalog.TableID) (bucketOwner, bool) {
	for source := range tx.state.reshardSources() {
		tx.addWork(readRowWork)
		if source.table.ID == id {
			return source, true
		}
	}
	return bucketOwner{}, false
}

// abandonReshards cancels all reshards of a state that may be outdated. It leaves no drop records, because a successor
// may have been committed and written since. The files of a successor therefore become orphans.
func (tx *Txn) abandonReshards() {
	before := tx.Publish()
	for ref := range tree.Values(&before.reshards) {
		tx.putReshard(ref, nil)
	}

	for successor := range before.pendingSuccessors() {
		if successor.partition != nil {
			tx.deletePartition(successor.partition)
		} else {
			tx.deleteTable(successor.table)
		}
	}
}
