package server

import (
	"sync/atomic"
	"time"

	pb "github.com/stavedb/stave/api/stave/v1"
	"github.com/stavedb/stave/catalog"
)

// accessFloor is the lowest revision that was the cluster's latest at some time since this server
// started. Older states must not authorize clients: a node restarts from its snapshot, which may
// predate a revocation or the first grant.
type accessFloor struct {
	revision atomic.Pointer[catalog.Revision] // nil until the node has caught up
}

func (f *accessFloor) reached(st *catalog.State) bool {
	floor := f.revision.Load()
	return floor != nil && st.Revision() >= *floor
}

// record lowers the floor to a state that was just read as the latest.
func (f *accessFloor) record(st *catalog.State) {
	for {
		old := f.revision.Load()
		if old != nil && *old <= st.Revision() || f.revision.CompareAndSwap(old, new(st.Revision())) {
			return
		}
	}
}

const accessFloorRetry = 50 * time.Millisecond

// findAccessFloor sets the floor without waiting for a request, so that a node that loses its quorum
// later can serve stale reads.
func (s *Server) findAccessFloor() {
	for {
		if _, err := s.newest(s.closing); err == nil {
			return
		}
		select {
		case <-s.closing.Done():
			return
		case <-time.After(accessFloorRetry):
		}
	}
}

var errUndetermined = refuse(catalog.ErrUnavailable,
	"this node cannot check permissions because it has not caught up with a leader since it started: use another node, or this node's certificate")

// allowedUndetermined reports whether a request is served below the floor.
func allowedUndetermined(req any) bool {
	switch req.(type) {
	case nil, *pb.StatusRequest, *pb.ActivityRequest:
		return true
	case *pb.CommandsRequest: // each command is checked against the latest state
		return true
	}
	return false
}
