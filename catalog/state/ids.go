package state

import "github.com/stavedb/stave/catalog"

// firstClient returns the first client ID for a cluster that starts with this incarnation. The ID
// has 52 random bits, so that JavaScript numbers can represent client IDs exactly.
func firstClient(i catalog.Incarnation) catalog.ClientID { return catalog.ClientID(1 + i.Random>>12) }

// serverIncarnationAt returns the server incarnation for a tablet server that registers at the given revision.
// The revision alone is not unique enough: a new cluster repeats the old cluster's revisions, so it
// would renew leases that the old cluster granted.
func serverIncarnationAt(i catalog.Incarnation, rev catalog.Revision) catalog.ServerIncarnation {
	return catalog.ServerIncarnation(i.Number*idsPerMilli + uint64(rev))
}
