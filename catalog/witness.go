package catalog

// AckFeed raises Server.Seen. A tablet server acknowledges the revision of a feed update, then stores that revision with
// its data, and only then acts on the update.
//
// AckFeed fails with ErrInvalidCoordinator and ReasonRolledBack if Previous exceeds Server.Seen, whether or not the
// server has a lease. The server must then send [ReportRollback].
type AckFeed struct {
	Server      ServerID
	Incarnation ServerIncarnation
	// Previous is the revision that the server's storage has recorded, or 0.
	Previous Revision
	// Seen is the revision of the update. It must not exceed the cluster's revision.
	Seen Revision
}

// ReportRollback sets Cluster.Rollback if Seen exceeds Server.Seen, and ClusterID is this cluster's. Otherwise, it
// changes nothing. It needs no lease, and any server may report what shared storage has recorded for another one. It
// fails with ErrInvalidArgument if Seen is ahead by more than a restore adds for ten years.
type ReportRollback struct {
	Server ServerID
	// ClusterID is the cluster that the server's data belongs to.
	ClusterID string
	// Seen is the revision that the server's storage has recorded.
	Seen Revision
}

// RollbackEvidence shows that the cluster's state went back, for example because all nodes were reverted to disk
// images: a tablet server has stored a revision that the cluster does not remember. Seen is 0 if there is none.
//
// Such a cluster may issue IDs and epochs again. Until a snapshot is restored, it renews no tablet server lease, and
// rejects changes to databases, tables, tablet servers and counters with ReasonRolledBack.
type RollbackEvidence struct {
	Server ServerID
	Seen   Revision
}
