package rpc

import (
	"cmp"
	"slices"

	"github.com/stavedb/stave/catalog/state"
	"github.com/stavedb/stave/internal/server"
)

// pin describes a state that a stream is sending. The stream keeps the state's rows in memory even
// after later writes have replaced them. Replaced rows no longer count toward the quota.
type pin struct {
	size int64 // size of the state in bytes
	// The replaced field is the value of raftnode.Node.ReplacedBytes when the state was read.
	replaced int64
}

// Pin implements server.Meter.
func (c *Call) Pin(st *state.State) {
	var p *pin
	if st != nil {
		p = &pin{size: st.Usage().Data, replaced: c.server.node.ReplacedBytes()}
	}
	c.pinned.Store(p)
}

// limitPinned limits the memory used by replaced rows that slow streams still reference. The limit
// is the quota, because a node keeps that much memory in reserve. While the limit is exceeded,
// limitPinned closes the oldest streams of the principal that retains the most memory. A single
// stream never exceeds the limit by itself.
func (s *Server) limitPinned(calls []*Call) {
	type holder struct {
		*Call
		pin
	}

	var holders []holder
	limit := s.node.State().Quota()
	for _, c := range calls {
		if p := c.pinned.Load(); p != nil {
			holders = append(holders, holder{c, *p})
			limit = max(limit, p.size)
		}
	}

	slices.SortFunc(holders, func(a, b holder) int { return cmp.Compare(a.replaced, b.replaced) })
	for {
		// To avoid double counting, charge each state only for the rows that were replaced before
		// the next pinned state was read.
		kept := map[string]int64{}
		total := int64(0)
		next := s.node.ReplacedBytes()
		for _, h := range slices.Backward(holders) {
			n := min(h.size, next-h.replaced)
			kept[h.Account()] += n
			total = total + n
			next = h.replaced
		}

		if total <= limit {
			return
		}

		victim := slices.MaxFunc(holders, func(a, b holder) int { return cmp.Compare(kept[a.Account()], kept[b.Account()]) })
		holders = slices.DeleteFunc(holders, func(h holder) bool {
			oldest := h.Account() == victim.Account() && h.replaced == victim.replaced
			if oldest &&
				h.Abort(server.Busy(int(limit),
					"slow streams are keeping %d bytes of old rows in memory, above the limit of %d: "+
						"retry, and read faster or use pagination", total, limit)) {
				s.metrics.abortedStreams.Inc()
			}
			return oldest
		})
	}
}
