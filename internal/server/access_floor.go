package server

import (
	"sync/atomic"
	"time"

	pb "github.com/stavedb/stave/api/stave/v1"
	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/catalog/state"
	"github.com/stavedb/stave/internal/base/platform"
)

// accessFloor is the minimum revision at which this server may use its state to authorize clients.
// It is the lowest revision that the server has confirmed to be up to date since it started. Older
// states are unsafe, because a node restarts from its snapshot, which may predate a revocation or
// the first grant.
type accessFloor struct {
	revision atomic.Pointer[catalog.Revision] // nil until the node has caught up
}

func (f *accessFloor) isReached(st *state.State) bool {
	floor := f.revision.Load()
	return floor != nil && st.Revision() >= *floor
}

// record sets the floor to the revision of st, unless the floor is already lower. The caller must
// have just confirmed that st is the cluster's latest state.
func (f *accessFloor) record(st *state.State) {
	for {
		old := f.revision.Load()
		if old != nil && *old <= st.Revision() {
			return
		}
		if f.revision.CompareAndSwap(old, new(st.Revision())) {
			return
		}
	}
}

const accessFloorRetry = 50 * time.Millisecond

// findAccessFloor establishes the access floor before any request needs it, so that the node can
// still serve stale reads if it later loses its quorum.
func (s *Server) findAccessFloor() {
	for {
		if _, err := s.latestAccessState(s.closing); err == nil {
			return
		}
		if err := platform.Sleep(s.closing, accessFloorRetry); err != nil {
			return
		}
	}
}

var errUndetermined = Reject(catalog.ErrUnavailable,
	"this node cannot check permissions because it has not caught up with a leader since it started: "+
		"use another node, or this node's certificate")

// isAllowedBelowFloor reports whether req may be served while the state is below the access floor.
func isAllowedBelowFloor(req any) bool {
	switch req.(type) {
	case nil, *pb.StatusRequest, *pb.ActivityRequest:
		return true
	case *pb.CommandsRequest: // each command is checked against the latest state
		return true
	}
	return false
}
