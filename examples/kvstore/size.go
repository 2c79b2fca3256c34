package main

import "github.com/stavedb/stave/tablet"

var _ tablet.Sizer = (*store)(nil)

// Size implements tablet.Sizer. It counts the keys and values that have been applied, whether or not they are saved. The
// size of the file would be a poor measure: bbolt allocates space in advance and never returns it, so it differs between
// replicas, and is not 0 without rows.
func (s *store) Size(r tablet.Replica) (bytes int64, ok bool) {
	b, err := s.find(r.Bucket)
	if err != nil {
		return 0, false
	}

	b.mu.Lock()
	defer b.mu.Unlock()
	return b.rowBytes, b.applied >= b.loadedEnd
}

// size returns what a row adds to the size of its bucket.
func (r row) size() int64 {
	if r.IsDeleted {
		return 0
	}
	return int64(len(r.Key) + len(r.Value))
}
