package catalog

// Failover records what has happened to a tablet server, and how far its buckets have been updated.
// A table or partition whose revision is lower than that of an event is unsettled: its placement
// does not reflect the event yet. It is not part of the API, and changes to it produce no event.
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
}
