package server

import (
	"cmp"
	"context"
	"slices"

	"github.com/stavedb/stave/catalog/state"
)

// pin describes a state that a stream is sending. The stream keeps the state's rows in memory even
// after later writes have replaced them. Replaced rows no longer count toward the quota.
type pin struct {
	size int64 // size of the state in bytes
	// The replaced field is the value of raftnode.Node.ReplacedBytes when the state was read.
	replaced int64
}

// pin records that the stream in ctx is using state st. The record remains until the stream is
// closed or calls unpin.
func (s *Server) pin(ctx context.Context, st *state.State) {
	callOf(ctx).pinned.Store(&pin{size: st.Usage().Data, replaced: s.node.ReplacedBytes()})
}

func unpin(ctx context.Context) { callOf(ctx).pinned.Store(nil) }

// limitPinned limits the memory used by replaced rows that slow streams still reference. The limit
// is the quota, because a node keeps that much memory in reserve. While the limit is exceeded,
// limitPinned closes the oldest streams of the principal that retains the most memory. A single
// stream never exceeds the limit by itself.
func (s *Server) limitPinned(calls []*call) {
	type holder struct {
		*call
		pin
	}
	var holders []holder
	limit := s.node.State().Quota()
	for _, c := range calls {
		if p := c.pinned.Load(); p != nil {
			holders, limit = append(holders, holder{c, *p}), max(limit, p.size)
		}
	}
	slices.SortFunc(holders, func(a, b holder) int { return cmp.Compare(a.replaced, b.replaced) })
	for {
		// To avoid double counting, charge each state only for the rows that were replaced before
		// the next pinned state was read.
		kept, total, next := map[string]int64{}, int64(0), s.node.ReplacedBytes()
		for _, h := range slices.Backward(holders) {
			n := min(h.size, next-h.replaced)
			kept[h.account()] += n
			total, next = total+n, h.replaced
		}
		if total <= limit {
			return
		}
		victim := slices.MaxFunc(holders, func(a, b holder) int { return cmp.Compare(kept[a.account()], kept[b.account()]) })
		holders = slices.DeleteFunc(holders, func(h holder) bool {
			oldest := h.account() == victim.account() && h.replaced == victim.replaced
			if oldest &&
				h.abort(busy(int(limit),
					"slow streams are keeping %d bytes of old rows in memory, above the limit of %d: "+
						"retry, and read faster or use pagination", total, limit)) {
				s.metrics.abortedStreams.Inc()
			}
			return oldest
		})
	}
}
