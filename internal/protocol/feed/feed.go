// Package feed computes the updates that a tablet server needs: the state and bucket count of each
// of its buckets (an Activation), the layout epoch of each table that it hosts, and the replicas
// that it must delete. The package performs no I/O. It derives the updates from catalog states and
// events.
//
//	f := feed.New(server)
//	parts := f.Snapshot(state)         // the server's full state
//	step, ok := f.Event(event, state)  // the changes made by one command
//	err := guard.Apply(step.GuardUpdate(server))
//
// # Guarantees
//
// A step contains everything that one command changed for the server. It includes a table's epoch
// whenever it activates one of the table's buckets. A rescale sends the new epoch to all servers,
// including those without a replica.
//
// Applying the steps up to a revision is equivalent to applying a snapshot at that revision. A Feed
// is stateless, so Event can resume after any revision that the server has received.
package feed

import (
	"iter"
	"slices"
	"sync"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/internal/base/knob"
	"github.com/stavedb/stave/internal/syscmd"
)

// Activation is the state of a bucket that has a replica on the server.
type Activation struct {
	Bucket    catalog.BucketRef
	Table     string // the table's path
	Partition string // the partition's name, or "" for an unpartitioned table
	// Count is the effective bucket count. It lets a leader validate requests as soon as it is
	// activated.
	Count    int32
	State    catalog.BucketState
	Replicas []catalog.ServerID
	Lifecycle
	// Creation is an opaque fingerprint that distinguishes two tables or partitions with the same ID, which a cluster can
	// issue after its state went back. It is never 0, and a restore does not change it. Compare it only for equality.
	Creation uint64
}

// Lifecycle is what an expiry or a reshard requires of all buckets of a table or partition.
type Lifecycle struct {
	// Seal is the revision at which the buckets were sealed, or 0. The reason is a reshard if Successor is set, and the
	// partition's expiry otherwise; see catalog.Reshard and catalog.Expiry.
	Seal catalog.Revision
	// Successor is set while the leaders must copy their rows to it.
	Successor catalog.Opt[catalog.ObjectRef]
	// Pending is true for the buckets of such a successor.
	Pending bool
	// Kept is not NotKept if the buckets only stay replicated until their deletion. The other fields are then zero.
	Kept Kept
}

// Kept is why the rows of a bucket wait for their deletion. Its values are those of stavev1.Kept.
type Kept uint8

// Values of Kept.
const (
	NotKept       Kept = iota
	KeptTable          // its table was dropped
	KeptPartition      // its partition was dropped
	KeptSource         // a reshard has replaced it
)

func keptOf(d *catalog.DroppedObject) Kept {
	switch d.Kind() {
	case catalog.DroppedSource:
		return KeptSource
	case catalog.DroppedPartition:
		return KeptPartition
	default:
		return KeptTable
	}
}

// replicatedPlacement returns the placement of a replicated drop record, or nil. The record may be nil.
func replicatedPlacement(d *catalog.DroppedObject) *catalog.Placement {
	if d == nil || !d.IsReplicated {
		return nil
	}
	return d.Rows.Placement()
}

// IsPaused reports whether a reshard requires the leaders to reject both reads and writes.
func (l *Lifecycle) IsPaused() bool {
	isSwitching := l.Seal != 0 && l.Successor.Set
	return isSwitching || l.Pending
}

// lifecycleOf returns the Lifecycle of partition p, or of table t if p is nil. Both may be nil.
func lifecycleOf(t *catalog.Table, p *catalog.Partition) Lifecycle {
	var reshard *catalog.Reshard
	var origin *catalog.Origin
	switch {
	case t != nil && t.Dropped:
		return Lifecycle{Kept: KeptTable}
	case p != nil:
		reshard = p.Reshard
		origin = p.Origin
	case t != nil:
		reshard = t.Reshard
		origin = t.Origin
	}

	if reshard != nil {
		return Lifecycle{Seal: reshard.Seal, Successor: reshard.Successor}
	}
	return Lifecycle{Seal: p.Seal(), Pending: origin.IsPending()}
}

// TableEpoch is the layout epoch of a table.
type TableEpoch struct {
	Table catalog.TableID
	Epoch catalog.Epoch
	// Keyless is true if the table has no bucket key. The rows of such a table may be in any
	// bucket, so the server does not check bucket counts in requests.
	Keyless bool
}

// Deletion identifies replicas that the server must delete. The server must also acknowledge the
// deletion. If Bucket is set, the deletion covers a single reassigned replica. If only Partition is
// set, it covers that partition. If neither is set, it covers the whole table. A later activation
// of the bucket cancels the deletion.
type Deletion struct {
	Table     catalog.TableID
	Partition catalog.Opt[catalog.PartitionID]
	Bucket    catalog.Opt[catalog.BucketID]
}

// Step contains the changes made by one command, or part of a snapshot.
type Step struct {
	Snapshot    bool
	Incarnation catalog.Incarnation
	Revision    catalog.Revision
	Epochs      []TableEpoch
	Activations []Activation
	Deletions   []Deletion
	// KeptTables lists dropped tables whose partitions stay replicated. Each bucket that is not kept yet becomes
	// KeptTable, because the activations that say so may only follow in later steps.
	KeptTables []catalog.TableID
	// Drops lists frozen tables and partitions whose replicas the server must stop, but keep until a deletion follows.
	// An activation in a later step brings them back.
	Drops []catalog.ObjectRef
	// Replacements lists the committed reshards of which the server has the source or the successor.
	Replacements []catalog.Replacement
	// Removed lists buckets that no longer have a replica on the server, although it must not delete
	// them yet. They were moved, or belong to the source of a committed reshard.
	Removed []catalog.BucketRef
	// Past lists dropped partitions. A table's dropped partitions are listed only if the server
	// hosts a replica of the table's historical partition. The server needs the bucket counts of
	// the dropped partitions to serve lookups for them.
	Past []catalog.PastPartition
}

// Rows returns the number of elements in the step's lists.
func (s *Step) Rows() int {
	n := len(s.Epochs) + len(s.Activations) + len(s.Deletions) + len(s.Drops) + len(s.Removed) + len(s.Past)
	n += len(s.KeptTables)
	for _, r := range s.Replacements {
		n += len(r.Replicas)
	}
	return n
}

// Empty reports whether the step has no changes.
func (s *Step) Empty() bool { return !s.Snapshot && s.Rows() == 0 }

// spareLists has the activations of released steps, as *[]Activation. They are most of what a failover would allocate.
var spareLists sync.Pool

// Release lets later steps reuse the step's list of activations. Calling it is optional.
func (s *Step) Release() {
	if cap(s.Activations) > 0 {
		spareLists.Put(new(s.Activations[:0]))
	}
	s.Activations = nil
}

func (s *Step) activate(a *Activation) {
	if s.Activations == nil {
		if spare, ok := spareLists.Get().(*[]Activation); ok {
			s.Activations = *spare
		}
	}
	s.Activations = append(s.Activations, *a)
}

// Feed computes the steps of one server.
type Feed struct{ server catalog.ServerID }

// New returns the feed of a server.
func New(server catalog.ServerID) *Feed { return &Feed{server} }

// partRows is the target number of rows in each part of a snapshot. A partition's buckets are never
// split across parts.
var partRows = knob.New("feed.partRows", 512, 1)

// State is the part of *state.State that a feed reads.
type State interface {
	Incarnation() catalog.Incarnation
	Revision() catalog.Revision
	Server(id catalog.ServerID) (*catalog.Server, bool)
	TableByID(id catalog.TableID) (*catalog.Table, bool)
	TablesByID() iter.Seq[*catalog.Table]
	Partition(table catalog.TableID, name string) (*catalog.Partition, bool)
	PartitionsAndSuccessors(table catalog.TableID) iter.Seq[*catalog.Partition]
	PastCount(table catalog.TableID, name string) (int32, bool)
	PastPartitions(table catalog.TableID) iter.Seq[catalog.PastPartition]
	DroppedTables() iter.Seq[*catalog.DroppedObject]
	DroppedPartitions(from catalog.PartitionID) iter.Seq[*catalog.DroppedObject]
	DroppedBuckets() iter.Seq[*catalog.DroppedObject]
	ReplicatedDrops() iter.Seq[*catalog.DroppedObject]
}

// Snapshot yields the server's full state at st, split into parts. Only the first part has
// Step.Snapshot set. Each part is yielded with a boolean that is true if more parts follow.
func (f *Feed) Snapshot(st State) iter.Seq2[Step, bool] {
	return func(yield func(part Step, more bool) bool) {
		step := Step{Snapshot: true, Incarnation: st.Incarnation(), Revision: st.Revision()}
		flush := func() bool {
			if step.Rows()-len(step.Epochs) < partRows.Get() {
				return true
			}
			part := step
			step = Step{Incarnation: part.Incarnation, Revision: part.Revision}
			return yield(part, true)
		}

		var registered catalog.Revision
		if v, ok := st.Server(f.server); ok {
			registered = v.Failover.Registered
		}

		add := func(t *catalog.Table, p *catalog.Partition, placement *catalog.Placement, written catalog.Revision) {
			first := len(step.Activations)
			f.addObject(&step, t, p, nil, placement, false)
			if written < registered {
				f.disown(step.Activations[first:])
			}
		}

		for t := range st.TablesByID() {
			if t.Dropped {
				continue
			}

			add(t, nil, t.Placement, t.Revision)
			for p := range st.PartitionsAndSuccessors(t.ID) {
				add(t, p, p.Placement, p.Revision)
				if !flush() {
					return
				}
			}

			if f.hostsHistorical(st, t.ID) {
				addPast(&step, st, t.ID)
			}
			if !flush() {
				return
			}
		}

		for d := range st.ReplicatedDrops() {
			first := len(step.Activations)
			f.addKept(&step, nil, d)
			if d.Rows.Revision() < registered {
				f.disown(step.Activations[first:])
			}
			if !flush() {
				return
			}
		}

		for _, dropped := range []iter.Seq[*catalog.DroppedObject]{
			st.DroppedTables(), st.DroppedPartitions(0), st.DroppedBuckets(),
		} {
			for d := range dropped {
				f.addRemoval(&step, d)
				f.addDeletion(&step, d)
				if !flush() {
					return
				}
			}
		}
		yield(step, false)
	}
}

// disown hides the server's leadership of buckets that have not changed since it registered. Their
// leader is an earlier incarnation, whose data may be lost. A failover step will update them.
func (f *Feed) disown(list []Activation) {
	for i := range list {
		if s := &list[i].State; s.Leader == f.server {
			s.Leader = catalog.NoServer
		}
	}
}

// Event returns the changes in e that affect the server. The boolean result is false if there are
// no such changes. Event looks up tables in st, which must be a state at or after the event's
// revision.
func (f *Feed) Event(e *catalog.Event, st State) (Step, bool) {
	step := Step{Incarnation: st.Incarnation(), Revision: e.Revision}
	tables := map[catalog.TableID]*catalog.Table{}
	isReplicated := map[catalog.ObjectRef]bool{}
	for _, c := range e.Changes {
		switch after := c.After.(type) {
		case *catalog.Table:
			tables[after.ID] = after
		case *catalog.DroppedObject:
			if after.IsReplicated {
				isReplicated[catalog.ObjectRef{Table: after.Table, Partition: after.Partition}] = true
			}
		}
	}

	for _, c := range e.Changes {
		switch after := c.After.(type) {
		case *catalog.Table:
			before, _ := c.Before.(*catalog.Table)
			f.addTableChange(&step, before, after)
		case *catalog.Partition:
			before, _ := c.Before.(*catalog.Partition)
			if !f.hostsPartition(after) && !f.hostsPartition(before) {
				continue
			}
			t, ok := tables[after.Table]
			if !ok {
				t, ok = st.TableByID(after.Table)
			}
			if ok { // a missing table was dropped after this event, and its drop record will follow
				f.addPartitionChange(&step, st, t, before, after)
			}
		case *catalog.DroppedObject:
			before, _ := c.Before.(*catalog.DroppedObject)
			f.addDropChange(&step, st, before, after)
		case nil:
			f.addReshardedSource(&step, c.Before, isReplicated)
		}
	}
	return step, !step.Empty()
}

// addReshardedSource removes the buckets of a deleted row if it was being resharded, unless they stay replicated. No
// drop stops them after a commit.
func (f *Feed) addReshardedSource(step *Step, deleted catalog.Object, isReplicated map[catalog.ObjectRef]bool) {
	var source catalog.ObjectRef
	var placement *catalog.Placement
	if t, ok := deleted.(*catalog.Table); ok && t.Reshard != nil {
		source = catalog.ObjectRef{Table: t.ID}
		placement = t.Placement
	}
	if p, ok := deleted.(*catalog.Partition); ok && p.Reshard != nil {
		source = catalog.ObjectRef{Table: p.Table, Partition: catalog.Some(p.ID)}
		placement = p.Placement
	}
	if isReplicated[source] {
		return
	}

	for b := range placement.Len() {
		if f.hostsBucket(placement, b) {
			step.Removed = append(step.Removed, source.Bucket(catalog.BucketID(b)))
		}
	}
}

func (f *Feed) addTableChange(step *Step, before, after *catalog.Table) {
	if after.Dropped { // the drop record lists the servers that must delete replicas
		return
	}
	var old *catalog.Placement
	if before != nil {
		old = before.Placement
		if before.Epoch != after.Epoch {
			addEpoch(step, after)
		}
	}
	lifecycleChanged := lifecycleOf(before, nil) != lifecycleOf(after, nil)
	f.addObject(step, after, nil, old, after.Placement, lifecycleChanged)
}

// addPartitionChange adds a partition change to the step. When the server gets its first replica of
// the historical partition, it also adds all dropped partitions of the table.
func (f *Feed) addPartitionChange(step *Step, st State, t *catalog.Table, before, after *catalog.Partition) {
	var old *catalog.Placement
	if before != nil {
		old = before.Placement
	}
	lifecycleChanged := lifecycleOf(nil, before) != lifecycleOf(nil, after)
	f.addObject(step, t, after, old, after.Placement, lifecycleChanged)
	if after.Name == catalog.HistoricalPartition && after.Placement.HostsAny(f.server) && !old.HostsAny(f.server) {
		addPast(step, st, t.ID)
	}
}

func (f *Feed) addDropChange(step *Step, st State, before, after *catalog.DroppedObject) {
	if replicatedPlacement(after) != nil {
		f.addKept(step, before, after)
	}
	if before == nil {
		f.addRemoval(step, after)
	}
	if before == nil && isReplicatedParent(after) && f.hasReplicas(after) {
		step.KeptTables = append(step.KeptTables, after.Table)
	}
	if !f.mustDelete(before) {
		f.addDeletion(step, after)
	}

	if !dropsPartition(before, after) {
		return
	}
	if n, kept := st.PastCount(after.Table, after.Name); kept && f.hostsHistorical(st, after.Table) {
		step.Past = append(step.Past, catalog.PastPartition{Table: after.Table, Name: after.Name, Buckets: n})
	}
}

// isReplicatedParent reports whether d is the record of a table whose partitions stay replicated.
func isReplicatedParent(d *catalog.DroppedObject) bool {
	return d.IsReplicated && d.Rows.Placement() == nil
}

// dropsPartition reports whether a change creates the drop record of a partition whose table remains.
func dropsPartition(before, after *catalog.DroppedObject) bool {
	return before == nil && after.Partition.Set && !after.Bucket.Set && after.Kind() != catalog.DroppedMember
}

func addPast(step *Step, st State, id catalog.TableID) {
	for p := range st.PastPartitions(id) {
		step.Past = append(step.Past, p)
	}
}

func addEpoch(step *Step, t *catalog.Table) {
	if n := len(step.Epochs); n == 0 || step.Epochs[n-1].Table != t.ID {
		step.Epochs = append(step.Epochs, TableEpoch{Table: t.ID, Epoch: t.Epoch, Keyless: len(t.BucketKeys) == 0})
	}
}

// hostsPartition reports whether the server has a replica of any bucket of p, which may be nil.
func (f *Feed) hostsPartition(p *catalog.Partition) bool {
	return p != nil && p.Placement.HostsAny(f.server)
}

func (f *Feed) hostsHistorical(st State, id catalog.TableID) bool {
	p, ok := st.Partition(id, catalog.HistoricalPartition)
	return ok && p.Placement.HostsAny(f.server)
}

// addObject adds the changes to the placement of a table or partition, and the table's epoch if there is an activation.
func (f *Feed) addObject(
	step *Step, t *catalog.Table, p *catalog.Partition, before, after *catalog.Placement, lifecycleChanged bool,
) {
	object := Activation{Bucket: catalog.BucketRef{Table: t.ID}, Table: t.Path, Count: t.Buckets}
	object.Lifecycle = lifecycleOf(t, p)
	object.Creation = syscmd.CreationOf(t, p)
	if p != nil {
		count, err := catalog.EffectiveCount(t, p)
		if err != nil {
			return // a partition without a count is never activated
		}
		object.Count = count
		object.Partition = p.Name
		object.Bucket.Partition = catalog.Some(p.ID)
	}

	if f.addBuckets(step, &object, before, after, lifecycleChanged) {
		addEpoch(step, t)
	}
}

// addKept adds the changes to the placement of a replicated record. The earlier record may be nil.
func (f *Feed) addKept(step *Step, before, d *catalog.DroppedObject) {
	object := Activation{
		Bucket: catalog.BucketRef{Table: d.Table, Partition: d.Partition}, Table: d.Path, Partition: d.Name, Count: d.Buckets,
		Lifecycle: Lifecycle{Kept: keptOf(d)}, Creation: syscmd.CreationOf(d.Rows.Table, d.Rows.Partition),
	}
	isActivated := f.addBuckets(step, &object, replicatedPlacement(before), d.Rows.Placement(), false)

	// A server forgets the reshard of an object whose activation has a leader.
	if isActivated && d.Replacement != nil {
		step.Replacements = append(step.Replacements, *d.Replacement)
	}
}

// addBuckets compares the old and new placement of an object, whose Activation lacks only what differs between its
// buckets. It adds an activation for each new or changed bucket that the server hosts, and reports whether there is one.
// It adds a removal for each bucket that the server no longer hosts. A change of the Lifecycle changes every bucket.
func (f *Feed) addBuckets(
	step *Step, object *Activation, before, after *catalog.Placement, lifecycleChanged bool,
) (isActivated bool) {
	for b := range max(before.Len(), after.Len()) {
		object.Bucket.Bucket = catalog.BucketID(b)
		switch {
		case !lifecycleChanged && after.SameBucket(before, b):
		case f.hostsBucket(after, b):
			now := after.Bucket(b)
			object.State = now.BucketState
			object.Replicas = now.Replicas
			step.activate(object)
			isActivated = true
		case f.hostsBucket(before, b):
			step.Removed = append(step.Removed, object.Bucket)
		}
	}
	return isActivated
}

func (f *Feed) addDeletion(step *Step, d *catalog.DroppedObject) {
	if f.mustDelete(d) {
		step.Deletions = append(step.Deletions, Deletion{Table: d.Table, Partition: d.Partition, Bucket: d.Bucket})
	}
}

// addRemoval adds what the server must know about a removed object, other than that it must delete it.
func (f *Feed) addRemoval(step *Step, d *catalog.DroppedObject) {
	hasRows := f.hasReplicas(d)
	hasSuccessor := d.Replacement != nil && f.hostsSuccessor(d.Replacement)
	switch {
	case replicatedPlacement(d).HostsAny(f.server): // addKept covers it
	case !hasRows && !hasSuccessor:
	case d.Replacement != nil:
		step.Replacements = append(step.Replacements, *d.Replacement)
	case d.IsKept() && !d.IsReplicated:
		step.Drops = append(step.Drops, catalog.ObjectRef{Table: d.Table, Partition: d.Partition})
	}
}

func (f *Feed) hostsSuccessor(r *catalog.Replacement) bool {
	return slices.ContainsFunc(r.Replicas, func(ids []catalog.ServerID) bool { return slices.Contains(ids, f.server) })
}

// mustDelete reports whether the server must delete replicas of the dropped object, which may be nil.
func (f *Feed) mustDelete(d *catalog.DroppedObject) bool {
	return d != nil && !d.IsKept() && f.hasReplicas(d)
}

func (f *Feed) hasReplicas(d *catalog.DroppedObject) bool {
	if d.Kind() == catalog.DroppedMember { // it has no deletions of its own
		return d.Rows.Placement().HostsAny(f.server)
	}
	return slices.ContainsFunc(d.Pending, func(p catalog.PendingDeletion) bool { return p.Server == f.server })
}

// hostsBucket reports whether the placement, which may be nil, has a bucket b with a replica on the server.
func (f *Feed) hostsBucket(p *catalog.Placement, b int) bool {
	return b < p.Len() && p.Hosts(b, f.server)
}
