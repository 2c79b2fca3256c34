package catalog

// Server is the record of a tablet server. It remains after the lease expires, until
// UnregisterServer deletes it.
type Server struct {
	ID          ServerID
	Incarnation ServerIncarnation
	// DirectoryID identifies the server's data directory. If a server registers again under the
	// same server ID but presents a different directory ID, it has lost its replicas.
	DirectoryID string
	// Listeners are "NAME://host:port" or "host:port".
	Listeners []string
	Rack      string
	TTL       Millis
	// RenewTime and RenewRevision are the lease clock time and the revision of the last renewal.
	RenewTime     Millis
	RenewRevision Revision
	// Live is false once the lease has expired.
	Live bool
	// ShuttingDown is set during a controlled shutdown. Such a server is not elected as a leader.
	ShuttingDown bool
	Tag          ServerTag
	RegisterTime Millis // Unix time at which this incarnation registered
	// Owner is the principal that registered the server. It is empty if authentication is disabled.
	Owner    string
	Revision Revision
	Storage  Storage
	Failover Failover
	// Orphans has one replica of each table or partition that the server stores, but that the cluster does not know,
	// for example after the restore of an older snapshot. It lists at most 16.
	Orphans []BucketRef `since:"1"`
	// Warnings describes the problems that this incarnation has reported, with the steps to take.
	Warnings []string `since:"1"`
	// Checkpoint is the last checkpoint number that this incarnation has reported. A directory with a lower number
	// is an old copy.
	Checkpoint uint64 `since:"1"`
	// Stalls counts the recent periods in which the server could not commit, and StallTime is the lease clock time
	// of the last one. Each period doubles the time until leadership returns to the server.
	Stalls    uint32 `since:"1"`
	StallTime Millis `since:"1"`
	// Seen is the highest revision that the server's storage may have recorded. It is kept across
	// registrations, also with another directory. Changes to it produce no event.
	Seen Revision `since:"1"`
	// Resigns is true if the server follows BucketState.Yield, so the cluster does not replace it as a leader
	// while its lease is valid. It is cleared once the server has confirmed that it stopped; see ElectLeaders.Stopped.
	Resigns bool `since:"1"`
	// Copies is true if the server can copy rows for a reshard.
	Copies bool `since:"1"`
	// Disk is what the server last reported. Only a change of its level produces an event.
	Disk Disk `since:"1"`
	// Node is the node in whose process the server runs. It is empty unless the server uses that node's client, and has
	// registered at feature level 2.
	Node string `since:"2"`
	hashed
}

// Storage describes where a tablet server keeps its replicas. Either all servers of a cluster use
// StorageShared, or none does. A record from an old snapshot may have a higher value, which means StorageLocal.
type Storage uint8

// Kinds of storage.
const (
	// StorageLocal is a local disk on which acknowledged writes may not be synced yet.
	StorageLocal Storage = iota
	// StorageSynced is a local disk on which every write is synced before it is acknowledged.
	StorageSynced
	// StorageShared is storage that all servers access, so that every replica is always complete.
	StorageShared
)

// ServerTag keeps new replicas away from a server. A TemporaryOffline server still gets replicas of
// new buckets if there are not enough live servers.
type ServerTag uint8

// Tablet server tags.
const (
	NoTag ServerTag = iota
	PermanentOffline
	TemporaryOffline
)

// String returns the name of the tag, such as "permanent-offline".
func (t ServerTag) String() string {
	switch t {
	case NoTag:
		return "none"
	case PermanentOffline:
		return "permanent-offline"
	case TemporaryOffline:
		return "temporary-offline"
	default:
		return itoa(int64(t))
	}
}

// UnregisterServer deletes the record of a tablet server. It is rejected while the server has
// replicas, unless the server is down and Abandon is true. Abandoning a server's replicas may leave
// a bucket without a complete or suspect replica. Such a bucket restarts from the most recent log
// among its other replicas, which can lose data. Result.LostBuckets is the number of such buckets.
// Abandoning fails with ErrGracePeriod while the loss of another server's data is being applied.
//
// Result.More is true if the record remains until later failover steps have updated all of the
// server's buckets.
type UnregisterServer struct {
	ID          ServerID
	Incarnation Opt[ServerIncarnation]
	Abandon     bool
}

// TagServer sets a tag on tablet servers, or clears the tag if Remove is true.
type TagServer struct {
	IDs    []ServerID
	Tag    ServerTag
	Remove bool
}

// Lease identifies the lease of a tablet server incarnation.
type Lease struct {
	ID          ServerID
	Incarnation ServerIncarnation
}

// Failover records what has happened to a tablet server, and how far its buckets have been updated.
// A table or partition whose revision is lower than that of an event is unsettled: its placement
// does not reflect the event yet. Changes to it produce no event.
//
// Unstable: only Stave's own packages may use this type.
type Failover struct {
	// These fields are the revisions of the server's latest events of each kind, or 0.
	Registered Revision // any registration
	Crashed    Revision // a registration after an unclean shutdown
	Damaged    Revision // a registration after a possible loss of acknowledged writes
	Wiped      Revision // a registration with another directory
	Abandoned  Revision // an UnregisterServer command

	// Served is the latest earlier incarnation that renewed its lease, and so may have written data.
	Served ServerIncarnation
	// Passes is the number of remaining passes over the server's tables and partitions. The first
	// of two passes visits only those that need a leader.
	Passes uint8
	// Start is the position at which a pass starts and ends.
	Start uint64
	// Next is the current position of the pass.
	Next uint64
	// Wrapped is set once the pass has continued from the last position to the first.
	Wrapped bool
	// VisitsAll extends the first pass to all tables and partitions. On shared storage, it is set for the first server
	// that registers after all were down, because that server can lead any bucket.
	VisitsAll bool `since:"1"`
	// Joined is the revision at which the record was created, or at which the server brought an unused directory to a
	// restored cluster. An earlier server with this ID may have had another directory.
	Joined Revision `since:"1"`
}
