package election

import (
	"github.com/stavedb/stave/catalog"
)

// A leader serves reads without consulting anyone for as long as its lease is valid. One rule therefore covers every
// change that the cluster plans, whether for a preferred leader, a move or a drain:
//
//	A leader whose lease is valid keeps its bucket until it has confirmed that it stopped serving.
//
// Such a change only sets Yield, and takes place when the leader resigns. A leader also confirms that it stopped by
// reporting a stall or a damaged replica, or by shutting down. The exceptions are explicit: an operator elects a named
// replica, or the server has registered without syscmd.RegisterServer.Resigns.

// MustAwait reports whether a bucket's leader, which may be NoServer, could still be serving it.
func (e *Elector) MustAwait(leader catalog.ServerID) bool {
	v, ok := e.Servers.Server(leader)
	return ok && v.Live && v.Resigns && !e.HasResigned
}

// PassLeadership makes an ISR member the leader, or requests that the current leader resign first. The caller
// increments the epochs.
func (e *Elector) PassLeadership(b *catalog.BucketState, to catalog.ServerID) {
	switch {
	case to == b.Leader:
	case e.MustAwait(b.Leader):
		b.Yield = true
	default:
		Promote(b, to)
	}
}
