package state

import (
	"slices"

	"github.com/stavedb/stave/catalog"
)

// The key of a removed member is revoked once the node has been added again with another key, or has not been added
// again within the default grace period. Until then, a replacement can keep the certificate. A key that the
// node has shared with other members also waits until none of them uses it. A recovery removes all members of its snapshot.
//
// A revocation is never lifted. Otherwise, a replica that has missed that would reject its leader, and never catch up.

// maxRemovedKeys limits the size of the cluster row. Beyond it, the oldest key is forgotten.
const maxRemovedKeys = 256

func removedKeysOf(c *catalog.Cluster) []catalog.RemovedKey {
	if c.RemovedKeys == nil {
		return nil
	}
	return c.RemovedKeys.List
}

// IsKeyRevoked reports whether key is the catalog.Member.Key of a removed member, and may no longer be used.
func (s *State) IsKeyRevoked(key string) bool {
	return slices.ContainsFunc(removedKeysOf(&s.cluster), func(k catalog.RemovedKey) bool {
		return k.IsRevoked && k.Key == key
	})
}

// isKeyInUse reports whether a member has announced the key.
func (s *State) isKeyInUse(key string) bool {
	for m := range s.Members() {
		if m.Key == key {
			return true
		}
	}
	return false
}

// DueKeyRevocation returns the command that revokes a key whose grace period has ended at the given time on the lease
// clock, or nil. It spares the nodes in the Raft configuration that have yet to announce their keys.
func (s *State) DueKeyRevocation(now catalog.Millis, isMember func(id string) bool) catalog.Command {
	for _, k := range removedKeysOf(&s.cluster) {
		if k.IsRevoked || now-k.RemoveTime < millis(defaultGracePeriod) {
			continue
		}

		m, hasRecord := s.Member(k.NodeID)
		isJoining := isMember(k.NodeID) && (!hasRecord || m.Key == "")
		if !isJoining && !s.isKeyInUse(k.Key) {
			return ForgetMember{NodeID: k.NodeID, RevokeKeys: true}
		}
	}
	return nil
}

func (tx *Txn) recordRemovedKey(m *catalog.Member) {
	if m.Key == "" {
		return
	}

	list := removedKeysOf(&tx.state.cluster)
	list = slices.Clip(list[max(0, len(list)+1-maxRemovedKeys):])
	removed := catalog.RemovedKey{NodeID: m.NodeID, Key: m.Key, RemoveTime: tx.state.cluster.Lease}
	tx.state.cluster.RemovedKeys = &catalog.RemovedKeys{List: append(list, removed)}
}

// settleRemovedKeys forgets the removed key that a node uses again, and revokes those that no member uses.
func (tx *Txn) settleRemovedKeys(node, usedAgain string) (changed bool) {
	var list []catalog.RemovedKey
	for _, k := range removedKeysOf(&tx.state.cluster) {
		isPending := k.NodeID == node && !k.IsRevoked
		if isPending && k.Key == usedAgain {
			changed = true
			continue
		}

		if isPending && !tx.state.isKeyInUse(k.Key) {
			changed = true
			k.IsRevoked = true
		}
		list = append(list, k)
	}

	if changed {
		tx.state.cluster.RemovedKeys = &catalog.RemovedKeys{List: list}
	}
	return changed
}

// removeSnapshotKeys prepares the removed keys of a snapshot for a restore into now. The members of another Raft group
// are gone. Within one group, now knows better which removals still count.
func (tx *Txn) removeSnapshotKeys(now, snapshot *State) {
	if snapshot.cluster.GroupID() != now.cluster.GroupID() {
		for m := range snapshot.Members() {
			tx.recordRemovedKey(m)
		}
		return
	}

	if removed := snapshot.cluster.RemovedKeys; removed != nil {
		isPending := func(k catalog.RemovedKey) bool { return !k.IsRevoked }
		tx.state.cluster.RemovedKeys = &catalog.RemovedKeys{List: slices.DeleteFunc(slices.Clone(removed.List), isPending)}
	}
}

// restoreRemovedKeys adds the removed keys of now to those of a restored state, which has the members of now. It spares
// the keys of these members.
func (tx *Txn) restoreRemovedKeys(now *State) {
	var list []catalog.RemovedKey
	for _, k := range removedKeysOf(&tx.state.cluster) {
		isKnown := slices.ContainsFunc(removedKeysOf(&now.cluster), func(current catalog.RemovedKey) bool {
			return current.Key == k.Key && (current.IsRevoked || !k.IsRevoked)
		})
		wouldLockOut := k.IsRevoked && now.isKeyInUse(k.Key)
		if isKnown || wouldLockOut {
			continue
		}

		k.RemoveTime = now.cluster.Lease // the snapshot may have another clock
		list = append(list, k)
	}

	tx.state.cluster.RemovedKeys = now.cluster.RemovedKeys
	if len(list) == 0 {
		return
	}

	list = append(list, removedKeysOf(&now.cluster)...)
	tx.state.cluster.RemovedKeys = &catalog.RemovedKeys{List: list[max(0, len(list)-maxRemovedKeys):]}
	for m := range now.Members() {
		if m.Key != "" {
			tx.settleRemovedKeys(m.NodeID, m.Key)
		}
	}
}
