package catalog

// Lease identifies the lease of a tablet server incarnation.
type Lease struct {
	ID          ServerID
	Incarnation ServerIncarnation
}
