package raftnode

import (
	"context"
	"maps"
	"slices"
	"sync"

	"github.com/stavedb/stave/catalog"
)

// maxUrgent limits the tables and partitions that a node remembers for the next failover.
const maxUrgent = 1 << 16

// urgentElections settles the tables and partitions that are in use ahead of the steps of a failover, so that their
// outage does not depend on the size of the cluster.
//
// A client whose bucket has no working leader looks it up again and again, starting long before that leader's lease
// expires. Each node settles what it was asked for, and the leader adds the newest partitions. All of this is only a
// hint: the steps settle whatever is lost or rejected here.
type urgentElections struct {
	*core
	role       *role
	dispatcher *dispatcher
	wake       chan struct{} // has a capacity of one

	mu       sync.Mutex
	lookedUp map[catalog.ObjectRef]struct{}
}

// SettleFirst requests that the running or the next tablet server failover start with a table or partition. It does not
// block.
func (n *Node) SettleFirst(object catalog.ObjectRef) {
	u := n.urgentElections
	u.mu.Lock()
	if u.lookedUp == nil || len(u.lookedUp) >= maxUrgent { // clients that still wait will ask again
		u.lookedUp = map[catalog.ObjectRef]struct{}{}
	}
	u.lookedUp[object] = struct{}{}
	u.mu.Unlock()

	u.wakeIfFailingOver()
}

// wakeIfFailingOver must be called for each published state.
func (u *urgentElections) wakeIfFailingOver() {
	if !u.fsm.State().FailingOver() {
		return
	}
	select {
	case u.wake <- struct{}{}:
	default:
	}
}

// run proposes the elections, one command at a time, until the node stops.
func (u *urgentElections) run() {
	var handled catalog.Revision // the latest failover for which the newest partitions were queued
	for {
		select {
		case <-u.wake:
		case <-u.replica.Done():
			return
		}

		var queue []catalog.ObjectRef
		for {
			st := u.fsm.State()
			if start := st.LatestFailover(); start > handled && u.role.isLeading() {
				handled = start
				queue = append(queue, st.NewestPartitions()...)
			}

			queue = slices.Insert(queue, 0, u.takeLookedUp()...)
			if len(queue) == 0 {
				break
			}
			queue = u.settleNext(queue)
		}
	}
}

func (u *urgentElections) takeLookedUp() []catalog.ObjectRef {
	u.mu.Lock()
	objects := u.lookedUp
	u.lookedUp = nil
	u.mu.Unlock()
	return slices.Collect(maps.Keys(objects))
}

// settleNext proposes one command for the first unsettled objects of a queue, and returns those that are left.
func (u *urgentElections) settleNext(queue []catalog.ObjectRef) []catalog.ObjectRef {
	st := u.fsm.State()
	elect := catalog.ElectLeaders{Reason: catalog.ElectDefault}
	for len(queue) > 0 && len(elect.Buckets) < catalog.MaxBucketChanges {
		if st.IsUnsettled(queue[0]) {
			elect.Buckets = append(elect.Buckets, queue[0].Bucket(0)) // one bucket settles the whole row
		}
		queue = queue[1:]
	}
	if len(elect.Buckets) == 0 {
		return nil
	}

	ctx, cancel := context.WithTimeout(u.replica.Context(), renewTimeout)
	defer cancel()
	res, err := u.dispatcher.submitInternal(ctx, elect)
	if err != nil {
		return nil
	}

	var postponed []catalog.ObjectRef
	for i, code := range res.Buckets {
		if code == catalog.ErrBusy { // the first bucket of a command never is
			postponed = append(postponed, elect.Buckets[i].Object())
		}
	}
	return slices.Insert(queue, 0, postponed...)
}
