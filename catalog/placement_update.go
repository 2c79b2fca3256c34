package catalog

import "slices"

// bucketChange returns the new state of a bucket, or false if the state stays the same. It must
// have no side effects, because one call may stand for many equal buckets.
type bucketChange func(standby bool, s BucketState, replicas []ServerID) (BucketState, bool)

// bucketTally counts the buckets that eachPlaced changed, and the unchanged buckets that one of the
// selected servers leads.
type bucketTally struct{ changed, stillLed int32 }

// eachPlaced applies f to every bucket that has a replica on one of the selected servers, and writes
// the rows that f changed. It visits tables first, then partitions, in ID order.
func (tx *Txn) eachPlaced(on aliveFunc, f bucketChange) bucketTally {
	u := placementUpdater{tx: tx, on: on, change: f, known: map[placementInput]placementUpdate{}}
	var tables []*Table
	for _, t := range tx.s.tableIDs.all {
		if p := t.Placement; p != nil {
			if q := u.update(t.standby(), p); q != nil {
				n := *t
				n.Placement, n.Revision = q, tx.rev
				tables = append(tables, t, &n)
			}
		}
	}
	for i := 0; i < len(tables); i += 2 {
		tx.putTable(tables[i], tables[i+1])
	}
	var parts []*Partition
	var table *Table
	standby := false
	for _, p := range tx.s.partIDs.all {
		if p.Placement == nil {
			continue
		}
		if table == nil || table.ID != p.Table {
			table, _ = tx.s.tableIDs.get(p.Table)
			standby = table.standby()
		}
		if q := u.update(standby, p.Placement); q != nil {
			n := *p
			n.Placement, n.Revision = q, tx.rev
			parts = append(parts, p, &n)
		}
	}
	for i := 0; i < len(parts); i += 2 {
		tx.putPartition(parts[i], parts[i+1])
	}
	return u.total
}

// placementUpdater applies a bucketChange to placements. Replicas are assigned round-robin, so many
// partitions have equal placements. Their update is computed once, and they share the result.
type placementUpdater struct {
	tx     *Txn
	on     aliveFunc
	change bucketChange
	known  map[placementInput]placementUpdate
	total  bucketTally
}

// maxKnownUpdates limits the size of placementUpdater.known.
const maxKnownUpdates = 16_384

type placementInput struct {
	Placement
	standby bool
}

type placementUpdate struct {
	next *Placement // nil if no bucket changed
	bucketTally
}

// update returns the new value of a placement, or nil if no bucket changed.
func (u *placementUpdater) update(standby bool, p *Placement) *Placement {
	in := placementInput{*p, standby}
	out, ok := u.known[in]
	if !ok {
		if len(u.known) == maxKnownUpdates {
			clear(u.known)
		}
		out = u.compute(standby, p)
		u.known[in] = out
	}
	u.total.changed += out.changed
	u.total.stillLed += out.stillLed
	return out.next
}

func (u *placementUpdater) compute(standby bool, p *Placement) (out placementUpdate) {
	edits := u.tx.touched[:0]
	var space [stackServers]ServerID
	for i := range p.Len() {
		if !slices.ContainsFunc(p.unpack(i, space[:0]).Replicas, u.on) {
			continue
		}
		b := p.Bucket(i)
		if s, ok := u.change(standby, b.BucketState, b.Replicas); ok {
			s.CoordinatorEpoch = u.tx.s.cluster.Coordinator
			edits = append(edits, bucketEdit{BucketID(i), Bucket{s, b.Replicas}})
		} else if b.Leader != NoServer && u.on(b.Leader) {
			out.stillLed++
		}
	}
	if u.tx.touched = edits; len(edits) > 0 {
		out.next, out.changed = p.with(edits), int32(len(edits))
	}
	return out
}
