package catalog

// RollbackEvidence shows that the cluster's state went back, for example because all nodes were reverted to disk
// images: a tablet server has stored a revision that the cluster does not remember. Seen is 0 if there is none.
//
// Such a cluster may issue IDs and epochs again. Until a snapshot is restored, it renews no tablet server lease, and
// rejects changes to databases, tables, tablet servers and counters with ReasonRolledBack.
type RollbackEvidence struct {
	Server ServerID
	Seen   Revision
	// Reporter is the principal that sent the evidence, or "" if TLS is off. The cluster cannot verify a report, so any
	// principal with the Tablet role can send one for any server.
	Reporter string `since:"1"`
}
