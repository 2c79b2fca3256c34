package raftnode

import (
	"github.com/stavedb/stave/catalog/state"
	"github.com/stavedb/stave/fsm"
	"github.com/stavedb/stave/internal/base/knob"
	"github.com/stavedb/stave/internal/consensus"
)

// The default snapshot threshold is minSnapshotWork, or one unit of work for every byte of state,
// whichever is larger. At that ratio, replaying the log takes about as long as loading the snapshot, and
// the cost of snapshots per write does not grow with the state. The minimum is about 65,000 small writes.
var minSnapshotWork = knob.New[int64]("raftnode.minSnapshotWork", 128<<20, 128<<10)

// failoverWorkPerByte limits the work of a failover relative to the size of the state. Each of its two
// passes settles a row, replaces the old version with a new one, and reports the change.
const failoverWorkPerByte = 2 * 4

func (n *Node) snapshotPolicy() consensus.SnapshotPolicy {
	policy := consensus.SnapshotPolicy{
		Threshold: n.cfg.SnapshotThreshold, Bytes: n.cfg.SnapshotBytes, Interval: n.cfg.SnapshotInterval,
	}
	if policy.Threshold > 0 {
		policy.Weigh = fsm.CountCommands
	} else {
		policy.Work = func() (total, threshold uint64) { return n.fsm.Work(), postponedThreshold(n.fsm.State()) }
	}
	return policy
}

func snapshotThreshold(u state.Usage) uint64 {
	return uint64(max(minSnapshotWork.Get(), u.Data+u.Clients))
}

// postponedThreshold postpones a snapshot until a tablet server failover has finished. The snapshot
// would soon be out of date, and would compete with the failover and with writes for CPU time. The
// delay is limited to the work of one failover.
func postponedThreshold(st *state.State) uint64 {
	threshold := snapshotThreshold(st.Usage())
	if st.FailingOver() {
		threshold += failoverWorkPerByte * uint64(st.Usage().Data)
	}
	return threshold
}
