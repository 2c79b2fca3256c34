package raftnode

import (
	"fmt"

	"github.com/stavedb/stave/catalog"
)

const (
	// defaultQuota applies if the memory of the node is unknown. It is etcd's default.
	defaultQuota = 2 << 30
	minQuota     = 16 << 20
	// fixedMemory is needed regardless of the state size: 64 MiB for the watch history, and 32 MiB
	// each for the log cache and for commands in flight.
	fixedMemory = 128 << 20
	// Requests get a quarter of the memory, or defaultRequestBytes if that is unknown.
	minRequestBytes, defaultRequestBytes = 64 << 20, 1 << 30
	// memoryPerQuota is the memory per byte of quota. Client records add a quarter, a restore or a
	// snapshot installation holds two states, and the heap may be 1.5 times the accounted size.
	memoryPerQuota = 4
)

// QuotaFor returns the largest quota that fits a node with the given memory, both in bytes. It
// returns 2 GiB for 0, which means unknown, and never less than 16 MiB.
func QuotaFor(memory int64) int64 {
	if memory == 0 {
		return defaultQuota
	}
	return max(minQuota, (memory-fixedMemory-requestBytesFor(memory))/memoryPerQuota)
}

func requestBytesFor(memory int64) int64 {
	if memory == 0 {
		return defaultRequestBytes
	}
	return max(minRequestBytes, memory/4)
}

// RequestBytes returns the memory in bytes that the default quota leaves for connections, requests and
// responses: a quarter of Config.MemoryBytes and at least 64 MiB, or 1 GiB if that is not set.
func (n *Node) RequestBytes() int64 { return requestBytesFor(n.cfg.MemoryBytes) }

// ReplacedBytes returns the total size of all rows that were replaced or deleted since the node was
// opened. A state that a caller keeps holds at most the increase since it was read, in addition to
// the current state.
func (n *Node) ReplacedBytes() int64 { return n.fsm.Replaced() }

// nearlyFull reports whether commands of ordinary size are about to be rejected.
func nearlyFull(used, quota int64) bool { return quota > 0 && used >= quota-quota/10 }

// quotaHealth returns the conditions that concern the quota.
func (n *Node) quotaHealth(st *catalog.State) (out []HealthIssue) {
	if used, quota := st.Usage().Data, st.Quota(); nearlyFull(used, quota) {
		out = append(out, HealthIssue{Code: "QUOTA_LOW", Message: fmt.Sprintf(
			"the cluster uses %d bytes of its quota of %d; writes that exceed it fail with NO_SPACE", used, quota)})
	}
	if n.tooSmallFor(st.Quota()) {
		out = append(out, HealthIssue{Code: "MEMORY_TOO_SMALL", Message: fmt.Sprintf(
			"node %s may use %d MiB of memory, enough for a quota of %d MiB, but the quota is %d MiB; add memory or lower the quota",
			n.cfg.ID, n.cfg.MemoryBytes>>20, QuotaFor(n.cfg.MemoryBytes)>>20, st.Quota()>>20)})
	}
	return out
}

func (n *Node) tooSmallFor(quota int64) bool {
	return n.cfg.MemoryBytes > 0 && quota > QuotaFor(n.cfg.MemoryBytes)
}

// reclaimDropped removes the records of dropped objects before dropRetention if they use an eighth
// of the cluster's quota, or if that quota or a database's is more than half used. Otherwise
// dropping partitions would free little space for a week.
func reclaimDropped(st *catalog.State, now catalog.Clocks) (catalog.Command, bool) {
	usage, quota := st.Usage(), st.Quota()
	if usage.Dropped == 0 {
		return nil, false
	}
	needed := quota > 0 && (usage.Dropped >= quota/8 || usage.Data > quota/2)
	for d := range st.DatabaseUsages() {
		needed = needed || d.Quota > 0 && d.Used > d.Quota/2
	}
	if !needed || !st.Forgettable(now.Wall) {
		return nil, false
	}
	return catalog.PurgeDropped{Max: purgeStep, Before: now.Wall}, true
}
