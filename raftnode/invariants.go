package raftnode

import (
	"time"

	"github.com/stavedb/stave/catalog"
)

// repairAdvice tells an operator how to get the data out of a state that violates an invariant.
const repairAdvice = "save an unverified snapshot, run 'stave snapshot repair' on it, and restore the result"

// The time between two audits is auditInterval, and as much again for every auditBytes of state and for every
// auditReplicas bucket replicas, which are small but slow to check. Audits then take about 1% of a CPU.
const (
	auditInterval = time.Second
	auditBytes    = 4 << 20
	auditReplicas = 40_000
)

// A node that gets a fraction of a CPU cannot spare 1% of a whole one, so it also waits for auditRest times the
// duration of the last audit. That duration may include a suspension, so the wait is limited.
const (
	auditRest    = 20
	maxAuditRest = time.Minute
)

// auditState checks the invariants of the whole state in the background until the node stops.
func (h *healthMonitor) auditState() {
	var audited catalog.Revision
	var waited int64 // intervals since the last audit
	var restUntil time.Time
	logged := false
	for h.replica.Sleep(auditInterval) {
		waited++
		st := h.fsm.State()
		size := st.Usage().Data + st.Usage().Clients
		isDue := waited > size/auditBytes+int64(st.ReplicaCount()/auditReplicas)
		inDoubt := st.Revision() != audited || h.fsm.Violation() != nil
		start := time.Now()
		if inDoubt && isDue && !start.Before(restUntil) {
			h.fsm.Audit()
			restUntil = time.Now().Add(min(auditRest*time.Since(start), maxAuditRest))
			audited = st.Revision()
			waited = 0
		}

		violation := h.fsm.Violation()
		if violation != nil && !logged {
			h.log.Error("state violates an invariant", "revision", violation.Revision, "error", violation.Cause)
		}
		logged = violation != nil
	}
}
