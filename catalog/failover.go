package catalog

// Failover records what has happened to a tablet server, and how far its buckets have been updated.
// A table or partition whose revision is lower than that of an event is unsettled: its placement
// does not reflect the event yet. It is not part of the API, and changes to it produce no event.
type Failover struct {
	// These fields are the revisions of the server's latest events of each kind, or 0. Crashed,
	// Damaged and Wiped are registrations after an unclean shutdown, after a possible loss of
	// acknowledged writes, and with another directory.
	Registered, Crashed, Damaged, Wiped, Abandoned Revision
	// Served is the latest earlier incarnation that renewed its lease, and so may have written data.
	Served ServerIncarnation
	// Passes is the number of remaining passes over the server's tables and partitions. The first
	// of two passes visits only those that need a leader.
	Passes uint8
	// A pass starts at the position Start, and wraps around. Next is its current position.
	Start, Next uint64
	Wrapped     bool
}
