package state

import (
	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/catalog/znode"
	"github.com/stavedb/stave/internal/syscmd"
)

// The quotas, the watch history, the znode event backlog and the work of a command are all measured
// with the sizes in this file.
//
// The size of a row is an estimate of the heap memory that the row occupies, including its index
// entries. The size depends only on the row's content, so that all nodes agree on it. The constants
// were measured on a 64-bit platform, and size_test.go compares them with the heap. They determine which
// commands are rejected, so they are part of feature level 1 and must not change.
const (
	stringBytes = 16
	sliceBytes  = 24
	// A packed bucket with three replicas takes only 15 to 50 bytes, but it is counted at a
	// higher size. Planning a rebalance unpacks every bucket at once, and only the quota limits its
	// memory and CPU time.
	bucketBytes      = 100
	replicaBytes     = 6
	positionBytes    = 16
	layoutEntryBytes = 80
	// These are the sizes of a stored result and of a znode.Result, excluding their lists and strings.
	resultBytes      = 288
	znodeResultBytes = 96
	// eventBytes includes the event's record in the watch history.
	eventBytes      = 320
	changeBytes     = 40
	znodeEventBytes = 64
)

// sizeOf returns the size of a row. A client's stored results are separate; see resultSize.
func sizeOf(o catalog.Object) int64 { return rowKinds[o.Object()].size(o) }

// EventSize returns an estimate of the memory, in bytes, that the event retains while all later events
// are also retained. It is the same on every node.
func EventSize(e *catalog.Event) int64 {
	n := int64(eventBytes + len(e.Actor))
	for _, c := range e.Changes {
		// Each version of a row is shared with the state or with the row's next change, so only one
		// of the two versions needs to be counted.
		var size int64
		if c.Before != nil {
			size = sizeOf(c.Before)
		}
		if c.After != nil {
			size = max(size, sizeOf(c.After))
		}
		n += changeBytes + size
	}

	var seen map[*znode.Access]bool
	var last *znode.Access
	for _, z := range e.Znodes {
		n += int64(znodeEventBytes + len(z.Path))
		if z.Access == nil || z.Access == last {
			continue
		}
		last = z.Access
		if !seen[z.Access] {
			if seen == nil {
				seen = map[*znode.Access]bool{}
			}
			seen[z.Access] = true
			n += z.Access.Size()
		}
	}
	return n
}

func clusterSize(r *catalog.Cluster) int64 {
	names := len(r.ID) + len(r.Group) + len(r.PreviousGroup) + len(r.Leader) + len(r.Rollback.Reporter)
	for _, k := range removedKeysOf(r) {
		names += 16 + 2*stringBytes + len(k.NodeID) + len(k.Key)
	}
	return int64(320 + names + len(r.Import.Source))
}

func memberSize(r *catalog.Member) int64 {
	return int64(192 + len(r.NodeID) + len(r.DirectoryID) + len(r.RaftAddr) + len(r.APIAddr) + len(r.HTTPAddr) +
		len(r.ZooKeeperAddr) + len(r.Build) + len(r.Key))
}

func databaseSize(r *catalog.Database) int64 {
	return int64(240 + len(r.Name) + len(r.Comment) + propertiesSize(r.Properties))
}

func serverSize(r *catalog.Server) int64 {
	lists := stringsSize(r.Listeners) + stringsSize(r.Warnings) + 32*len(r.Orphans)
	return int64(344 + len(r.DirectoryID) + len(r.Rack) + len(r.Node) + len(r.Owner) + lists + diskSize(r.Disk))
}

// diskSize does not depend on the numbers of a disk, so that an exhausted quota never rejects their report.
func diskSize(d catalog.Disk) int {
	if d.Dir == "" {
		return 0
	}
	return 48 + len(d.Dir)
}

func keyValueSize(r *catalog.KeyValue) int64  { return pairSize(r.Key, r.Value) }
func counterSize(r *catalog.Counter) int64    { return int64(104 + len(r.Name)) }
func importSize(r *catalog.Import) int64      { return int64(176 + 8*len(r.Tables)) }
func pastSize(r *catalog.PastPartition) int64 { return int64(56 + len(r.Name)) }

func pairSize(key string, value []byte) int64 {
	return int64(152 + len(key) + len(value) + queueEntrySize(key))
}

func placedTableSize(r *catalog.Table) int64 {
	return tableSize(r) + placementBytes(r.Placement) + reshardSize(r.Reshard) + originSize(r.Origin)
}

func placedPartitionSize(r *catalog.Partition) int64 {
	optional := expirySize(r.Expiry) + reshardSize(r.Reshard) + originSize(r.Origin)
	return partitionSize(r.Name) + placementBytes(r.Placement) + optional
}

// reshardSize includes room for an obstacle, so that only the cursors and samples of a report change the size.
func reshardSize(r *catalog.Reshard) int64 {
	if r == nil {
		return 0
	}

	size := 304 + syscmd.MaxObstacleBytes + len(r.SampleKeys) + len(r.Actor) + 64*len(r.Copies) + 8*len(r.SuccessorEnds)
	for i := range r.Copies {
		size += len(r.Copies[i].Cursor)
	}
	return int64(size) + replacementSize(r.Forgotten)
}

func originSize(o *catalog.Origin) int64 {
	if o == nil {
		return 0
	}

	size := int64(48)
	for i := range o.Handovers {
		size += handoverSize(&o.Handovers[i])
	}
	return size
}

func handoverSize(h *catalog.Handover) int64 {
	n := 128 + positionBytes*len(h.Ends) + 8*len(h.Starts)
	for _, servers := range h.Servers {
		n += sliceBytes + 4*len(servers)
	}
	return int64(n)
}

func expirySize(e *catalog.Expiry) int64 {
	if e == nil {
		return 0
	}
	return int64(64 + positionBytes*len(e.Ends))
}

// droppedSize is never less than the size of the rows that can return, so that an Undrop needs no quota.
func droppedSize(r *catalog.DroppedObject) int64 {
	n := int64(208+len(r.Path)+len(r.Name)+len(r.Actor)+8*len(r.Pending)) + replacementSize(r.Replacement)
	if r.LastRescaleToken != 0 {
		n += int64(64 + len(r.Path)) // its entry in State.droppedTokens
	}
	if r.IsKept() && r.Kind() != catalog.DroppedMember {
		n += int64(64 + len(r.Path) + len(r.Name)) // its entry in State.keptDrops
	}
	if r.Rows == nil {
		return n
	}

	if r.Rows.Stored != nil {
		n += storedSize(r.Rows.Stored)
	}
	switch rows := r.Rows; {
	case rows.Database != nil:
		return n + databaseSize(rows.Database)
	case rows.Table != nil:
		return n + placedTableSize(rows.Table)
	case rows.Partition != nil:
		// A live partition is counted with its indexes and with unpacked buckets, which makes up for part of its record.
		return n + placedPartitionSize(rows.Partition) - min(placementBytes(rows.Partition.Placement), 96)
	}
	return n
}

func replacementSize(r *catalog.Replacement) int64 {
	if r == nil {
		return 0
	}

	n := 112 + positionBytes*len(r.SourceEnds)
	for _, replicas := range r.Replicas {
		n += sliceBytes + 4*len(replicas)
	}
	return int64(n)
}

func clientSize(r *Client) int64 {
	return int64(240+len(r.Name)+len(r.Owner)+len(r.Account)+len(r.PasswordHash)+len(r.Replacements)) + r.bulkSize()
}

// bulkSize returns the size of a session's incomplete write, including the parts that are still to
// come.
func (c *Client) bulkSize() int64 { return max(int64(c.Reserved), partsSize(c.Parts)) }

func znodeSize(r *Znode) int64 {
	n := 240 + len(r.Path) + len(r.Data)
	if r.Owner != 0 || r.TTL != 0 || r.Container {
		n += 48 + len(r.Path) // the entry in a secondary index
	}
	return int64(n) + r.aclSize()
}

// aclSize returns the size of a znode's ACL in both of its forms.
func (z *Znode) aclSize() int64 {
	if z.access == nil {
		return 0
	}
	return z.access.ListSize() + z.access.Size()
}

func principalSize(r *catalog.Principal) int64 {
	n := 144 + len(r.Name)
	for _, t := range r.Tokens {
		n += 48 + len(t.Hash)
	}
	for _, p := range r.Permissions {
		n += 16 + 2*stringBytes + len(p.Database) + len(p.KeyPrefix.V)
	}
	for _, l := range r.Leftovers {
		n += 32 + 2*stringBytes + len(l.Permission.Database)
	}
	for _, e := range r.Exclusions {
		n += 8 + stringBytes + len(e.Database)
	}
	return int64(n)
}

func rebalanceSize(r *catalog.Rebalance) int64 {
	n := 96 + len(r.ID)
	for i := range r.Moves {
		n += 96 + 4*(len(r.Moves[i].From)+len(r.Moves[i].To))
	}
	return int64(n)
}

// partitionSize returns the size of a partition row, excluding its placement.
func partitionSize(name string) int64 { return int64(232 + len(name)) }

func placementSize(buckets int, replicas uint64) int64 {
	return bucketBytes*int64(buckets) + replicaBytes*int64(replicas)
}

func placementBytes(p *catalog.Placement) int64 {
	if p == nil {
		return 0
	}
	return max(placementSize(p.Len(), uint64(p.ReplicaCount())), int64(len(p.Packed())))
}

// tableSize returns the size of a table row, excluding its placement.
func tableSize(t *catalog.Table) int64 {
	n := 512 + len(t.Path) + len(t.Comment) + layoutEntryBytes*len(t.History) +
		propertiesSize(t.Properties) + propertiesSize(t.CustomProperties) +
		stringsSize(t.PrimaryKey) + stringsSize(t.PartitionKeys) + stringsSize(t.BucketKeys) +
		periodSizesSize(t.PeriodSizes) + deletedSize(&t.Deleted)
	if t.Partitioned() {
		n += 256 // size of the table's partitionSet
	}

	for i := range t.History {
		n += len(t.History[i].Actor)
	}
	for _, s := range t.Schemas {
		n += 32
		for _, c := range s.Columns {
			n += 64 + len(c.Name) + len(c.Type) + len(c.Comment)
		}
	}
	return int64(n)
}

func periodSizesSize(list []catalog.PeriodSize) (n int) {
	for _, p := range list {
		n += 48 + len(p.Period)
	}
	return n
}

// snapshotsSize returns the size of the snapshots of one bucket.
func snapshotsSize(list []catalog.BucketSnapshot) (n int64) {
	for _, s := range list {
		n += int64(48 + len(s.Location))
	}
	return n
}

// storedListsSize returns the size of a RemoteStorage row whose lists have the given lengths, excluding
// its snapshots.
func storedListsSize(offsets, snapshots int) int64 {
	return int64(176 + positionBytes*offsets + sliceBytes*snapshots)
}

func storedSize(r *catalog.RemoteStorage) int64 {
	n := storedListsSize(len(r.Offsets), len(r.Snapshots))
	for _, list := range r.Snapshots {
		n += snapshotsSize(list)
	}
	return n
}

// resultSize returns the size of a stored result. The message counts as its maximum size, because
// different builds may word it differently.
func resultSize(r *catalog.Result) int64 {
	n := resultBytes + 16*len(r.Partitions) + 4*len(r.Buckets) + len(r.Rejection.Reason)
	for i := range r.Znodes {
		n += znodeResultBytes + len(r.Znodes[i].Path)
	}
	if r.Rejection.Code != catalog.Done {
		n += maxMessage
	}
	return int64(n)
}

func partsSize(parts [][]byte) (n int64) {
	for _, p := range parts {
		n += int64(sliceBytes + len(p))
	}
	return n
}

func propertiesSize(list []catalog.Property) (n int) {
	for _, p := range list {
		n += 2*stringBytes + 8 + len(p.Key) + len(p.Value)
	}
	return n
}

func stringsSize(list []string) (n int) {
	for _, s := range list {
		n += stringBytes + len(s)
	}
	return n
}
