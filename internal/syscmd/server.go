package syscmd

import (
	"github.com/stavedb/stave/catalog"
)

// MaxServerTTL is the longest TTL of a tablet server's lease.
const MaxServerTTL catalog.Millis = 600_000

// RegisterServer creates or replaces the record of a tablet server. Result.ServerIncarnation holds the server's
// new incarnation.
//
// If the directory ID matches the existing record, the record is replaced immediately. A different
// directory ID means that the server has lost its data, so the server is removed from every ISR.
// Such a registration is rejected while the old lease is valid, or if the old directory has the
// only copy of a bucket.
//
// The zero values of Storage, Previous and Clean make the cluster assume that the server may have
// lost acknowledged writes.
type RegisterServer struct {
	ID          catalog.ServerID
	DirectoryID string
	Listeners   []string
	Rack        string
	TTL         catalog.Millis
	Storage     catalog.Storage
	// Previous is the last incarnation that used the directory, or 0. Clean is true if no write of
	// that incarnation was lost: it is still running, or it synced all data before it exited.
	//
	// A lower value than the cluster expects identifies an old copy of the directory. A server must
	// store its incarnation and then renew its lease before it serves. An incarnation that never
	// renewed is not expected, because it may have exited before it could be stored.
	Previous catalog.ServerIncarnation
	Clean    bool
	// ClusterID is the cluster that the data belongs to. Any other cluster rejects the registration. If it is
	// empty, the cluster must have issued Previous, or restored a record with this DirectoryID.
	ClusterID string `since:"1"`
	// Seen is the revision that the server's storage has recorded, or 0. It is checked like AckFeed.Previous.
	Seen catalog.Revision `since:"1"`
	// Resigns is true if the server follows BucketState.Yield, so the cluster does not replace it as a leader
	// while its lease is valid. Without it, a planned change of leaders takes effect at once, and the server itself must
	// keep the old leader from serving stale reads. Package tablet always sets it.
	Resigns bool `since:"1"`
	// Replaces is the earlier incarnation that the caller knows to have stopped serving. If both registrations have
	// Resigns, and another incarnation has a valid lease, the command fails with ErrFenced.
	Replaces catalog.ServerIncarnation `since:"1"`
	// Copies is true if the server can copy rows for a reshard; see [ReportCopies].
	Copies bool `since:"1"`
	// Disk is the first value of Server.Disk.
	Disk catalog.Disk `since:"1"`
	// Node is the node in whose process the server runs, if any.
	Node string `since:"2"`
}

// Limits of Server.Orphans, Server.Warnings and Server.Disk.
const (
	MaxOrphans      = 16
	MaxWarnings     = 8
	MaxWarningBytes = 512
	MaxDirBytes     = 200
)

// ReportServer replaces Server.Warnings and Server.Disk, and raises Server.Checkpoint.
type ReportServer struct {
	Server      catalog.ServerID
	Incarnation catalog.ServerIncarnation
	Warnings    []string
	Checkpoint  uint64
	Disk        catalog.Disk `since:"1"`
}

// ReportUnassigned replaces Server.Orphans with those of the replicas whose table or partition does not exist.
// One that has the same ID, but another creation, is not the replica's. The command fails with ReasonReshardUndecided while
// a reshard is undecided, because any of the replicas may then be the only copy of current rows.
type ReportUnassigned struct {
	Server      catalog.ServerID
	Incarnation catalog.ServerIncarnation
	// Replicas has one replica of each table or partition that the server stores without an assignment, up to
	// MaxBucketChanges. A server that has more sends several commands, until one of them finds an orphan.
	Replicas []catalog.BucketRef
	// Creations has, for each replica, the result of CreationOf that is stored with its data. An element that is missing
	// or 0 matches any creation.
	Creations []uint64 `since:"1"`
}

// ReportRemovals reports what a server's directory has recorded about tables and partitions that the cluster may have
// restored from an older state. A server sends it before it reports their logs, or reports a successor as unassigned.
// The cluster ignores what it knows already.
//
// Each list has at most MaxBucketChanges elements. Result.Buckets has a code for each element of Replaced, and then for
// each of Deleted. Those with ErrBusy must be sent again; they are the last ones, and never include the first.
type ReportRemovals struct {
	Server      catalog.ServerID
	Incarnation catalog.ServerIncarnation
	// Deleted lists objects whose rows the server has deleted. Their recovering buckets get catalog.RecoverManual.
	Deleted []catalog.ObjectRef
	// Replaced lists committed reshards. Their sources enter the phase catalog.ReshardUndecided.
	Replaced []catalog.Replacement
}

// AckFeed raises Server.Seen. A tablet server acknowledges the revision of a feed update, then stores that revision with
// its data, and only then acts on the update.
//
// AckFeed fails with ErrInvalidCoordinator and ReasonRolledBack if Previous exceeds Server.Seen, whether or not the
// server has a lease. The server must then send [ReportRollback].
type AckFeed struct {
	Server      catalog.ServerID
	Incarnation catalog.ServerIncarnation
	// Previous is the revision that the server's storage has recorded, or 0.
	Previous catalog.Revision
	// Seen is the revision of the update. It must not exceed the cluster's revision.
	Seen catalog.Revision
}

// ReportRollback sets Cluster.Rollback if Seen exceeds Server.Seen, and ClusterID is this cluster's. Otherwise, it
// changes nothing. It needs no lease, and any server may report what shared storage has recorded for another one. It
// fails with ErrInvalidArgument if Seen is ahead by more than a restore adds for ten years.
type ReportRollback struct {
	Server catalog.ServerID
	// ClusterID is the cluster that the server's data belongs to.
	ClusterID string
	// Seen is the revision that the server's storage has recorded.
	Seen catalog.Revision
}

// AckDeletion reports that a server deleted, or failed to delete, its replicas. It fails with
// ErrTooLarge if the drop records list too many servers to be updated at once. Error.Limit is then
// the number of leading objects that one command can take.
type AckDeletion struct {
	Server      catalog.ServerID
	Incarnation catalog.ServerIncarnation
	Objects     []DeletionAck
}

// DeletionAck identifies a dropped table or partition. If Bucket is set, it instead identifies a
// replica that was moved to another server.
type DeletionAck struct {
	Table     catalog.TableID
	Partition catalog.Opt[catalog.PartitionID]
	Bucket    catalog.Opt[catalog.BucketID]
	Failed    bool
}

// MaxReportedSizes limits the bucket sizes in one keepalive.
const MaxReportedSizes = 4096
