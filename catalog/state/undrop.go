package state

import (
	"cmp"
	"fmt"
	"slices"
	"strings"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/catalog/internal/election"
	"github.com/stavedb/stave/catalog/internal/tablerules"
	"github.com/stavedb/stave/catalog/internal/tree"
	"github.com/stavedb/stave/internal/base/plural"
)

func (tx *Txn) undrop(c catalog.Undrop) (catalog.Result, *catalog.Error) {
	sel := Selection{Database: c.Database, Table: c.Table, Partition: c.Partition}
	if err := sel.Check(); err != nil {
		return catalog.Result{}, err
	}

	switch {
	case c.Database != "":
		return tx.undropDatabase(c)
	case c.Partition != "":
		return tx.undropPartition(c)
	}
	return tx.undropTable(c)
}

// UndropObstacles reports why a plain Undrop of a dropped object would fail.
func (s *State) UndropObstacles(w *Waiting) (isNameTaken, lacksParent bool) {
	database, _, isInDatabase := strings.Cut(w.Path, ".")
	hasDatabase := tree.Has(&s.databases, database)
	table, hasTable := tree.Get(&s.tables, w.Path)
	switch {
	case !isInDatabase:
		return hasDatabase, false
	case w.Partition == "":
		return hasTable, !hasDatabase
	case !hasTable || table.ID != w.Table:
		return false, true
	}

	_, isNameTaken = s.Partition(table.ID, w.Partition)
	return isNameTaken, false
}

// undropTarget describes the object that an Undrop names, for its errors.
type undropTarget struct {
	what     string
	notFound catalog.Code
	// table, if set, is the table that a partition must belong to. Earlier tables had the same path.
	table catalog.Opt[catalog.TableID]
}

// maxCandidates limits the IDs in an error message.
const maxCandidates = 8

// findDropped returns the record that an Undrop names.
func (tx *Txn) findDropped(c catalog.Undrop, target undropTarget) (*catalog.DroppedObject, *catalog.Error) {
	path := cmp.Or(c.Database, c.Table)
	prefix := namePrefix(path, c.Partition)
	if c.ID.Set {
		prefix = waitingKey(path, c.Partition, c.ID.V)
		target.what += " with ID " + utoa(c.ID.V)
	}

	var candidates []*catalog.DroppedObject
	hasSource := false
	for d := range tx.state.keptWithPrefix(prefix) {
		tx.addWork(readRowWork)
		switch {
		case target.table.Set && d.Table != target.table.V:
		case tx.excludesActor(d.Path, d.DropTime):
		case !d.Kind().CanReturn():
			hasSource = true
		default:
			candidates = append(candidates, d)
		}
		if len(candidates) > maxCandidates {
			break
		}
	}

	switch {
	case len(candidates) == 1:
		return candidates[0], nil
	case len(candidates) > 1:
		return nil, reject(catalog.ErrInvalidArgument,
			"%s was dropped several times, with the IDs %s; choose one by its ID", target.what, candidateList(candidates))
	case hasSource:
		return nil, reject(target.notFound,
			"%s was resharded, not dropped, and its successor has its rows; to change the count again, reshard that",
			target.what)
	}
	return nil, reject(target.notFound,
		"there is no dropped %s: it was not dropped, was purged, or its grace period has ended; "+
			"'stave undrop' lists what can return", target.what)
}

func candidateList(records []*catalog.DroppedObject) string {
	var ids []string
	for _, d := range records[:min(len(records), maxCandidates)] {
		ids = append(ids, utoa(droppedID(d)))
	}
	if len(records) > maxCandidates {
		ids = append(ids, "and more")
	}
	return strings.Join(ids, ", ")
}

func nameTaken(code catalog.Code, what string, holder uint64) *catalog.Error {
	return rejectExisting(code, holder,
		"%s exists again, with ID %d, and the two cannot be merged; drop or replace the new one, "+
			"whose rows are then hidden, and deleted after the grace period", what, holder)
}

func (tx *Txn) undropDatabase(c catalog.Undrop) (catalog.Result, *catalog.Error) {
	what := "database " + c.Database
	if c.Replace {
		return catalog.Result{}, reject(catalog.ErrInvalidArgument,
			"only a table or a partition can be replaced; if %s exists again, drop it first", what)
	}

	current, exists := tree.Get(&tx.state.databases, c.Database)
	isNamed := exists && c.ID.Or(uint64(current.CreateRevision)) == uint64(current.CreateRevision)
	if isNamed && tx.hasTablesLeft(current) {
		return tx.returnTables(current) // an earlier command has started this
	}

	d, err := tx.findDropped(c, undropTarget{what: what, notFound: catalog.ErrDatabaseNotExist})
	if err != nil {
		return catalog.Result{}, err
	}
	if exists {
		return catalog.Result{}, reject(catalog.ErrDatabaseAlreadyExist,
			"%s exists again; drop it first, which keeps its own rows, or undrop the old tables into it one by one", what)
	}

	database := *d.Rows.Database
	database.Revision = tx.rev
	if err := tx.addDatabase(&database); err != nil {
		return catalog.Result{}, err
	}
	tx.deleteDropped(d)
	return tx.returnTables(&database)
}

// returnsWith reports whether a record is that of a table that can return with a database now.
func (s *State) returnsWith(d *catalog.DroppedObject, database *catalog.Database) bool {
	wasDroppedWith := d.Kind() == catalog.DroppedTable && d.Rows.Parent == database.CreateRevision
	return wasDroppedWith && !tree.Has(&s.tables, d.Path)
}

func (tx *Txn) hasTablesLeft(database *catalog.Database) bool {
	for d := range tx.state.keptWithPrefix(database.Name + ".") {
		tx.addWork(readRowWork)
		if tx.state.returnsWith(d, database) {
			return true
		}
	}
	return false
}

// returnTables puts back one step of the tables that were dropped with a database.
func (tx *Txn) returnTables(database *catalog.Database) (catalog.Result, *catalog.Error) {
	// Iterate over a copy, because the loop deletes records.
	before := tx.state
	tx.state.gen++

	var r catalog.Result
	step := tx.startStep(stepBytes.Get())
	for d := range before.keptWithPrefix(database.Name + ".") {
		tx.addWork(readRowWork)
		if !tx.state.returnsWith(d, database) {
			continue
		}

		d = tx.lastDroppedWith(database, d)
		isBeingDropped := tree.Has(&tx.state.dropping, d.Table)
		if isBeingDropped || step.done() {
			r.More = true
			break
		}
		tx.returnTable(d, step)
	}

	r.Changed = len(tx.changes) > 0
	return r, nil
}

// lastDroppedWith returns the latest of the tables that have the path of d, and can return with a database.
func (tx *Txn) lastDroppedWith(database *catalog.Database, d *catalog.DroppedObject) *catalog.DroppedObject {
	last := d
	for other := range tx.state.keptWithPrefix(namePrefix(d.Path, "")) {
		tx.addWork(readRowWork)
		if tx.state.returnsWith(other, database) && other.DropTime >= last.DropTime {
			last = other
		}
	}
	return last
}

func (tx *Txn) undropTable(c catalog.Undrop) (catalog.Result, *catalog.Error) {
	what := "table " + c.Table
	d, err := tx.findDropped(c, undropTarget{what: what, notFound: catalog.ErrTableNotExist})
	if err != nil {
		return catalog.Result{}, err
	}

	database := d.Rows.Table.Database()
	holder, isTaken := tree.Get(&tx.state.tables, c.Table)
	switch {
	case !tree.Has(&tx.state.databases, database):
		return catalog.Result{}, reject(catalog.ErrDatabaseNotExist,
			"database %s of %s does not exist; undrop or create the database first", database, what)
	case isTaken && !c.Replace:
		return catalog.Result{}, nameTaken(catalog.ErrTableAlreadyExist, what, uint64(holder.ID))
	case tree.Has(&tx.state.dropping, d.Table):
		return catalog.Result{}, reject(catalog.ErrBusy, "%s is still being dropped; retry in a few seconds", what)
	}

	var replaced removal
	if isTaken {
		if err := checkReplaceable(holder, what); err != nil {
			return catalog.Result{}, err
		}
		replaced = tx.removeTable(holder, 0)
	}
	tx.returnTable(d, tx.startStep(stepBytes.Get()))
	return catalog.Result{Changed: true, Table: catalog.Some(d.Table), KeepUntil: replaced.keepUntil()}, nil
}

// checkReplaceable rejects a replacement that would delete rows at once. The argument what names the object.
func checkReplaceable(t *catalog.Table, what string) *catalog.Error {
	if gracePeriod(t) > 0 {
		return nil
	}
	return reject(catalog.ErrInvalidArgument,
		"%s cannot be replaced, because '%s' is 0 and its rows would be deleted; raise that, or drop it first",
		what, catalog.PropGracePeriod)
}

// returnTable puts back a table, and as many of its partitions as the step allows. SweepDropped continues with the rest.
func (tx *Txn) returnTable(d *catalog.DroppedObject, step step) {
	tx.addWork(16 * readRowWork) // the rows are small, but they are in many indexes
	t := *d.Rows.Table
	t.Placement = tx.reopenPlacement(&t, d)
	t.Origin = tx.withCurrentSources(t.Origin)
	t.Returning = tx.state.firstMember(t.ID) != nil
	t.Revision = tx.rev

	if tx.state.cluster.Level >= readersLevel {
		tx.state.cluster.LastUndrop = tx.rev
	}

	tx.deleteDropped(d)
	if token := tx.state.droppedToken(t.Path); token > t.LastRescaleToken {
		tx.inheritToken(&t, token) // another table has had the path meanwhile
	}
	tx.putTable(nil, &t)
	tx.returnStored(d)

	if t.Returning {
		tx.sweepMembers(t.ID, maxSpecs, step)
	}
}

// finishReturn makes a table usable once it has all of its partitions again.
func (tx *Txn) finishReturn(id catalog.TableID) {
	old, _ := tree.Get(&tx.state.tableIDs, id)
	t := *old
	t.Returning = false
	t.Revision = tx.rev
	tx.putTable(old, &t)
}

func (tx *Txn) undropPartition(c catalog.Undrop) (catalog.Result, *catalog.Error) {
	t, ok := tree.Get(&tx.state.tables, c.Table)
	if !ok {
		return catalog.Result{}, reject(catalog.ErrTableNotExist,
			"table %s does not exist; if it was dropped, undrop it before its partitions", c.Table)
	}
	if err := tx.checkMutablePartitioned(t); err != nil {
		return catalog.Result{}, err
	}

	what := fmt.Sprintf("partition '%s' of table %s", qualifiedName(t.PartitionKeys, c.Partition), t.Path)
	d, err := tx.findDropped(
		c,
		undropTarget{what: what, notFound: catalog.ErrPartitionNotExists, table: catalog.Some(t.ID)},
	)
	if err != nil {
		return catalog.Result{}, err
	}

	holder, _ := tx.state.Partition(t.ID, c.Partition)
	if err := tx.state.checkRoomFor(t, holder, c, what); err != nil {
		return catalog.Result{}, err
	}
	if d.Buckets != t.Buckets && tablerules.LakeFixesCount(t) {
		return catalog.Result{}, reject(catalog.ErrInvalidAlterTable,
			"%s has %s, but the table is tiered to %s, which requires %d", what, plural.Count(d.Buckets, "bucket"),
			t.LakeFormat(), t.Buckets)
	}

	var replaced removal
	if holder != nil {
		replaced = tx.keepRows(t)
		tx.dropPartition(t, holder, replaced)
	}
	p := tx.returnPartition(d)

	r := catalog.Result{Changed: true, Table: catalog.Some(t.ID), BucketCount: d.Buckets, LayoutEpoch: p.Epoch}
	r.KeepUntil = replaced.keepUntil()
	addID(&r, uint64(p.ID))
	return r, nil
}

// checkRoomFor returns an error unless a partition can return to a table. The holder has its name now, or is nil.
func (s *State) checkRoomFor(
	t *catalog.Table,
	holder *catalog.Partition,
	c catalog.Undrop,
	what string,
) *catalog.Error {
	switch {
	case holder == nil:
		limits := s.Limits(t.Database())
		limits.Buckets = uint32(t.Buckets) // the buckets exist already
		return checkPartitionLimits(t, s.UnsealedCount(t.ID)+1, limits)
	case !c.Replace:
		return nameTaken(catalog.ErrPartitionAlreadyExists, what, uint64(holder.ID))
	case holder.Name == catalog.HistoricalPartition:
		return reject(catalog.ErrPartitionSpecInvalid, "%s cannot be replaced, because it has no rows of its own", what)
	}
	return checkReplaceable(t, what)
}

// returnPartition puts back a partition of a table that exists, and returns its row.
func (tx *Txn) returnPartition(d *catalog.DroppedObject) *catalog.Partition {
	t, _ := tree.Get(&tx.state.tableIDs, d.Table)
	p := *d.Rows.Partition
	p.Placement = tx.reopenPlacement(t, d)
	p.Origin = tx.withCurrentSources(p.Origin)
	p.Revision = tx.rev
	if !p.Imported && !inHistory(t, &p) { // a long history is pruned of the epochs that have no partitions
		p.Epoch = tx.startEpochForPartitions(t, p.Buckets).Epoch
	}

	tx.deleteDropped(d)
	tx.putPartition(nil, &p)
	tx.returnStored(d)
	return &p
}

func (tx *Txn) returnStored(d *catalog.DroppedObject) {
	if d.Rows.Stored != nil {
		tx.loadStored(d.Rows.Stored)
	}
}

// reopenPlacement returns the placement with which the table or partition of a record returns.
func (tx *Txn) reopenPlacement(t *catalog.Table, d *catalog.DroppedObject) *catalog.Placement {
	p := d.Rows.Placement()
	if p == nil {
		return nil
	}
	if d.IsReplicated {
		return tx.resumePlacement(d)
	}

	// No failover has visited a frozen placement since it was last written.
	ref := droppedBucket(d)
	since := d.Rows.Revision()
	e := tx.state.elector(t.ID)
	e.Table = t
	cl := &tx.state.cluster
	tx.addWork(settleWork * int64(p.ReplicaCount()))

	q := new(catalog.Placement)
	q.Pack(p.Len(), func(i int) catalog.Bucket {
		b := p.Bucket(i)
		b.LeaderEpoch = max(b.LeaderEpoch+1, catalog.LeaderEpoch(cl.EpochFloor))
		b.BucketEpoch = max(b.BucketEpoch+1, catalog.BucketEpoch(cl.EpochFloor))
		b.CoordinatorEpoch = cl.Coordinator
		if !e.Shared {
			e.suspectAll(&b, since)
		}
		return b
	})

	if e.Shared { // there are no logs, so a leader that has not failed stays
		return tx.settlePlacement(&e, ref, q, since)
	}
	return tx.settlePlacement(&e, ref, q, tx.rev)
}

// suspectAll makes a bucket that was dropped elect its leader from log reports. Its holders become suspects, except
// for those that have lost their directories since the given revision.
func (e *elector) suspectAll(b *catalog.Bucket, since catalog.Revision) {
	if !b.Ready {
		return
	}

	holders := slices.Concat(b.ISR, b.Eligible, b.Suspect)
	if b.Recovery == catalog.RecoverQuorum {
		b.Recovery = catalog.RecoverUndropped
	}
	b.Yield = false

	election.Demote(&b.BucketState, b.Replicas, func(id catalog.ServerID) election.Status {
		status := e.statusWhileDropped(id, since)
		if status >= election.Damaged {
			b.Degraded = true // the replica may have had the only other copy of a committed record
		}
		return max(status, election.Crashed)
	})

	if len(b.Suspect) == 0 {
		e.state.leaveToOperator(b, holders)
	}
}

// statusWhileDropped is like StatusSince. A server can be unregistered while it has a frozen bucket, so a server
// without a record has lost its replica, and so has one whose record is new.
func (e *elector) statusWhileDropped(id catalog.ServerID, since catalog.Revision) election.Status {
	v, ok := e.state.Server(id)
	if !ok || v.Failover.Joined > since {
		return election.Wiped
	}
	return e.StatusSince(id, since)
}
