package catalog

// Counter is a named ID allocator. Next is the first ID that has not been allocated.
type Counter struct {
	Name     string
	Next     uint64
	Revision Revision
	hashed
}

// AllocateIDs allocates Count consecutive IDs from a named counter and returns the first in Result.FirstID.
type AllocateIDs struct {
	Counter string
	Count   uint64
}
