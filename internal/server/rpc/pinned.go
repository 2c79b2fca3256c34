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
	// replaced is the value of raftnode.Node.ReplacedBytes when the state was read.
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
	var holders []pinHolder
	limit := s.node.State().Quota()
	for _, c := range calls {
		if p := c.pinned.Load(); p != nil {
			holders = append(holders, pinHolder{Call: c, pin: *p})
			limit = max(limit, p.size)
		}
	}
	slices.SortFunc(holders, func(a, b pinHolder) int { return cmp.Compare(a.replaced, b.replaced) })

	for {
		byAccount, total := s.measurePinned(holders)
		if total <= limit {
			return
		}

		// MaxFunc returns the first maximum, which is the account's oldest stream.
		victim := slices.MaxFunc(holders, func(a, b pinHolder) int {
			return cmp.Compare(byAccount[a.Account()], byAccount[b.Account()])
		})
		sharesVictimState := func(h pinHolder) bool {
			return h.Account() == victim.Account() && h.replaced == victim.replaced
		}
		for _, h := range holders {
			if !sharesVictimState(h) {
				continue
			}
			err := server.Busy(int(limit), "slow streams are keeping %d bytes of old rows in memory, above the limit of %d: "+
				"retry, and read faster or use pagination", total, limit)
			if h.Abort(err) {
				s.metrics.abortedStreams.Inc()
			}
		}
		holders = slices.DeleteFunc(holders, sharesVictimState)
	}
}

// pinHolder is a stream and the state that it has pinned.
type pinHolder struct {
	*Call
	pin
}

// measurePinned returns the size of the replaced rows that the holders keep in memory. The holders must
// be ordered from the oldest state to the newest. To avoid double counting, each state is charged only
// for the rows that were replaced before the next pinned state was read.
func (s *Server) measurePinned(holders []pinHolder) (byAccount map[string]int64, total int64) {
	byAccount = map[string]int64{}
	next := s.node.ReplacedBytes()
	for _, h := range slices.Backward(holders) {
		n := min(h.size, next-h.replaced)
		byAccount[h.Account()] += n
		total += n
		next = h.replaced
	}
	return byAccount, total
}
