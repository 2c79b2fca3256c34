package state

import (
	"fmt"
	"slices"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/catalog/internal/tree"
	"github.com/stavedb/stave/catalog/znode"
)

// maxRepairPasses limits the passes of Repair. A pass removes the rows that depend on those that the
// previous pass removed, and such chains are short.
const maxRepairPasses = 8

// Repair returns a state that passes Check and has as many rows of s as possible, with a description of
// each change. It recreates missing parents, corrects what other rows imply, and removes the rows that
// are still invalid. Like a restore, it silently omits clients, session keys and ephemeral znodes.
//
// The state s must come from a Loader, and must not be used afterward.
func (s *State) Repair() (repaired *State, changes []string, err error) {
	for range maxRepairPasses {
		r := repairer{tx: s.Begin()}
		r.raiseCounters()
		r.cancelReshards()
		r.correctTables()
		r.correctPartitions()
		r.correctZnodes()
		r.ensureOperator()
		s = r.copyValidRows()
		changes = append(changes, r.changes...)

		err = s.Check()
		if err == nil {
			return s, changes, nil
		}
	}
	return nil, changes, fmt.Errorf("violations remain after the repair: %w", err)
}

// repairer runs one pass of Repair. Its loops iterate over a published state while they write to tx.
type repairer struct {
	tx      *Txn
	changes []string
}

func (r *repairer) notef(format string, args ...any) {
	r.changes = append(r.changes, fmt.Sprintf(format, args...))
}

// raiseCounters moves the cluster's counters above all IDs that have been used.
func (r *repairer) raiseCounters() {
	c := &r.tx.state.cluster
	before := *c
	c.Coordinator = max(c.Coordinator, noCoordinator)
	c.NextClient = max(c.NextClient, 1)
	c.Lease = max(c.Lease, 0)
	c.Wall = max(c.Wall, 0)
	c.HeldUntil = min(c.HeldUntil, c.Lease+AgeHold)

	for o := range r.tx.state.Rows() {
		switch row := o.(type) {
		case *catalog.Table:
			c.NextTable = max(c.NextTable, row.ID+1)
		case *catalog.Partition:
			c.NextPartition = max(c.NextPartition, row.ID+1)
		case *catalog.DroppedObject:
			c.NextTable = max(c.NextTable, row.Table+1)
			if row.Partition.Set {
				c.NextPartition = max(c.NextPartition, row.Partition.V+1)
			}
		}
	}

	if r.tx.hash.row(c) != r.tx.hash.row(&before) {
		r.notef("corrected the cluster's counters and clocks")
	}
}

// cancelReshards keeps an inconsistent reshard from being committed.
func (r *repairer) cancelReshards() {
	if n := tree.Len(&r.tx.state.reshards); n > 0 {
		r.notef("canceled the reshards of %d tables or partitions", n)
	}
	r.tx.abandonReshards()
}

func (r *repairer) correctTables() {
	tx := r.tx
	for t := range tree.Values(&tx.Publish().tableIDs) {
		if t.Dropped {
			continue
		}

		if !tree.Has(&tx.state.databases, t.Database()) {
			r.notef("recreated database %s without its comment, properties and limits", t.Database())
			tx.putDatabase(nil, &catalog.Database{
				Name: t.Database(), CreateTime: t.CreateTime, UpdateTime: t.CreateTime,
				CreateRevision: t.CreateRevision, Revision: t.CreateRevision,
			})
		}
		if d, ok := tree.Get(&tx.state.droppedTables, t.ID); ok {
			r.notef("removed the drop record of table %s, which exists", t.Path)
			tx.deleteDropped(d)
		}

		row := *t
		row.Placement = r.correctBuckets(catalog.BucketRef{Table: t.ID}, t.Placement)
		if row.Placement != t.Placement {
			tx.putTable(t, &row)
		}
	}
}

func (r *repairer) correctPartitions() {
	tx := r.tx
	for p := range tree.Values(&tx.Publish().partIDs) {
		if d, ok := tree.Get(&tx.state.droppedParts, p.ID); ok {
			r.notef("removed the drop record of partition %d, which exists", p.ID)
			tx.deleteDropped(d)
		}
		if !tree.Has(&tx.state.tableIDs, p.Table) {
			r.notef("removed partition '%s': its table %d does not exist", p.Name, p.Table)
			continue // State.Rows omits it
		}

		row := *p
		row.Placement = r.correctBuckets(catalog.BucketRef{Table: p.Table, Partition: catalog.Some(p.ID)}, p.Placement)
		if row.Placement != p.Placement {
			tx.putPartition(p, &row)
		}
	}
}

// correctBuckets distrusts the replicas of each inconsistent bucket, so that its next leader is chosen
// by comparing their logs. It returns p if there is no such bucket.
func (r *repairer) correctBuckets(ref catalog.BucketRef, p *catalog.Placement) *catalog.Placement {
	var edits []catalog.BucketEdit
	for i, b := range p.Buckets() {
		if bucketProblem(&b) == "" && !hasDuplicates(b.Replicas) {
			continue
		}

		ref.Bucket = catalog.BucketID(i)
		r.notef("reset the leader and the ISR of %s", ref)
		if hasDuplicates(b.Replicas) {
			b.Replicas = slices.Compact(slices.Sorted(slices.Values(b.Replicas)))
		}
		b.Leader = catalog.NoServer
		b.ISR = nil
		b.Eligible = nil
		b.Logs = nil
		b.Suspect = b.Replicas
		b.Ready = true
		b.MinISR = max(b.MinISR, 1)
		b.Recovery = catalog.RecoverRestored
		edits = append(edits, catalog.BucketEdit{ID: ref.Bucket, Bucket: b})
	}

	if len(edits) == 0 {
		return p
	}
	return p.With(edits)
}

// correctZnodes removes ephemeral and invalid znodes, recreates missing parents, and recounts children.
func (r *repairer) correctZnodes() {
	tx := r.tx
	for z := range tx.Publish().Znodes() {
		switch {
		case !znode.ValidPath(z.Path):
			r.notef("removed znode %q: its path is invalid", z.Path)
			tx.putZnode(z, nil)
		case z.Owner != 0:
			tx.putZnode(z, nil)
		default:
			r.recreateParents(z)
		}
	}

	s := tx.Publish()
	for z := range s.Znodes() {
		row := *z
		row.Children = 0
		for range s.ZnodeChildren(z.Path, "") {
			row.Children++
		}
		if row.Children == z.Children {
			continue
		}

		row.Sequence = max(row.Sequence, row.Children)
		if row.Container && row.Children == 0 {
			row.EmptyTime = max(s.cluster.Wall, 1)
		}
		tx.putZnode(z, &row)
	}

	if tx.state.cluster.Import.Active() {
		tx.state.cluster.Import.Digest = tx.state.scanDigest()
	}
}

func (r *repairer) recreateParents(z *Znode) {
	for path, ok := znode.Parent(z.Path); ok; path, ok = znode.Parent(path) {
		if _, exists := r.tx.state.Znode(path); exists {
			return
		}
		r.notef("recreated znode %s without its data, and with the ACL of %s", path, z.Path)
		r.tx.loadZnode(&Znode{Path: path, ACL: z.ACL, Czxid: z.Czxid, Mzxid: z.Czxid, Pzxid: z.Czxid})
	}
}

// placeholderOperator keeps the access control list valid if it has lost its operators. Nobody has its
// certificate unless the CA issues one.
const placeholderOperator = "stave-repair"

func (r *repairer) ensureOperator() {
	s := r.tx.Publish()
	if !s.HasPrincipals() {
		return
	}
	for p := range s.Principals() {
		c := checker{state: s}
		c.principal(p)
		if isOperator(p) && len(c.errs) == 0 {
			return
		}
	}

	r.notef("added the operator %s, because no valid one is left; use a node's certificate to grant the role again",
		placeholderOperator)
	r.tx.putPrincipal(&catalog.Principal{
		Name:        placeholderOperator,
		Permissions: []catalog.Permission{{Role: catalog.Operator, Database: catalog.AllDatabases}},
		Revision:    s.revision,
	})
}

// copyValidRows builds a new state, and thereby new indexes, totals and hashes.
func (r *repairer) copyValidRows() *State {
	s := r.tx.Publish()
	loader := NewLoader()
	for o := range s.Rows() {
		if belongsToSession(o) {
			continue
		}

		c := checker{state: s}
		c.removableRow(o)
		if len(c.errs) > 0 {
			r.notef("removed a %s row: %v", o.Object(), c.errs[0])
			continue
		}
		loader.Add(o)
	}
	return loader.FinishUnverified(s.revision)
}

func belongsToSession(o catalog.Object) bool {
	switch row := o.(type) {
	case *Client:
		return true
	case *catalog.KeyValue:
		return row.Session != 0
	}
	return false
}

// removableRow reports the violations that end when the row is removed.
func (c *checker) removableRow(o catalog.Object) {
	s := c.state
	switch row := o.(type) {
	case *catalog.Table:
		c.table(row.ID, row)
	case *catalog.Partition:
		c.partition(row.ID, row)
		if owner, _ := tree.Get(&s.partIDs, row.ID); owner != row {
			c.failf("I6: partition '%s' of table %d shares its ID %d", row.Name, row.Table, row.ID)
		}
	case *catalog.PastPartition:
		_, hasHistorical := s.Partition(row.Table, catalog.HistoricalPartition)
		hasHistorical = hasHistorical || s.firstMember(row.Table) != nil || s.canReturn(row.Table) // it may return
		if !hasHistorical || row.Buckets < 0 || row.Name == catalog.HistoricalPartition {
			c.failf("I15: table %d cannot have the past partition '%s'", row.Table, row.Name)
		}
	case *catalog.DroppedObject:
		if row.Bucket.Set {
			c.movedRecord(row)
		}
		c.keptRows(row)
	case *catalog.Rebalance:
		c.plan(row)
	case *catalog.Import:
		c.importRecord(row)
	case *catalog.RemoteStorage:
		c.storedRow(newStoredRow(row))
	case *catalog.Principal:
		c.principal(row)
	}
}
