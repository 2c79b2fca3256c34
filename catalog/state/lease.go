package state

import (
	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/catalog/internal/election"
	"github.com/stavedb/stave/catalog/internal/tree"
)

// RenewLeases renews tablet server leases and client sessions at the envelope's lease clock time.
// It produces no event.
type RenewLeases struct {
	Leases  []catalog.Lease
	Clients []catalog.ClientID
	// ExtendedTTL, unless it is 0, starts or prolongs the cluster's Extension. It covers all clients, because their
	// renewals may be waiting in the node that sends this command.
	ExtendedTTL catalog.Millis `since:"2"`
}

// maxExtendedTTL limits RenewLeases.ExtendedTTL. A cluster that was lost or rolled back does not know of its last
// extensions, so its grace period must cover them all.
const maxExtendedTTL = MinRecoveryGrace

// extensionLevel is the feature level from which sessions can be extended.
const extensionLevel catalog.FeatureLevel = 2

// AllowsExtension reports whether applications are ready for RenewLeases.ExtendedTTL.
func (s *State) AllowsExtension() bool { return s.FinalizedLevel() >= extensionLevel }

// renewLeases applies a RenewLeases command. It skips servers that have expired or registered
// again, and all servers after a rollback. The lease holder learns about a skipped renewal through RenewalError.
func (tx *Txn) renewLeases(c RenewLeases) (catalog.Result, *catalog.Error) {
	var r catalog.Result
	leases := c.Leases
	if tx.state.IsRolledBack() {
		leases = nil
	}

	for _, l := range leases {
		old, ok := tree.Get(&tx.state.servers, l.ID)
		if !ok || !old.Live || old.Incarnation != l.Incarnation {
			continue
		}
		if old.RenewRevision == tx.rev { // the lease is listed twice
			continue
		}

		v := *old
		v.RenewTime = tx.state.cluster.Lease
		v.RenewRevision = tx.rev
		known := tx.poolKnown
		tx.putServer(old, &v, true)
		tx.poolKnown = known // a renewal does not change which servers are assignable
		r.Changed = true
	}

	for _, id := range c.Clients {
		if row, ok := tree.Get(&tx.state.clients, id); ok {
			tx.addWork(4 * readRowWork) // the record is copied and hashed
			tx.touch(row, Envelope{})
			r.Changed = true
		}
	}

	if c.ExtendedTTL > 0 {
		tx.extendClients(min(c.ExtendedTTL, maxExtendedTTL))
		r.Changed = true
	}
	return r, nil
}

// extendClients never shortens the time that a client has been granted, because its holder relies on it.
func (tx *Txn) extendClients(ttl catalog.Millis) {
	cluster := &tx.state.cluster
	if cluster.Extension.Until > cluster.Lease {
		ttl = max(ttl, cluster.Extension.TTL)
	}
	cluster.Extension = catalog.Extension{TTL: ttl, Until: cluster.Lease + ttl}
}

// GrantedTTL returns how long a client lasts after its last activity. That is its TTL, unless the cluster's Extension
// is longer. A ZooKeeper session keeps the timeout that it has negotiated.
func (s *State) GrantedTTL(c *Client) catalog.Millis {
	if c.ZooKeeper() {
		return c.TTL
	}
	extension := s.cluster.Extension
	return max(c.TTL, min(extension.TTL, extension.Until-c.ActiveTime))
}

// RenewalError returns the outcome of a lease renewal. The revision argument identifies the
// RenewLeases command that contained the renewal. RenewalError returns nil if the lease was renewed
// at that revision or later, ErrFenced if the server has registered again, and ErrSessionExpired
// otherwise.
func (s *State) RenewalError(l catalog.Lease, at catalog.Revision) error {
	v, ok := tree.Get(&s.servers, l.ID)
	switch {
	case !ok:
		return noLease(l.ID, l.Incarnation, "is not registered")
	case v.Incarnation != l.Incarnation:
		return replacedBy(v, l.Incarnation)
	case !v.Live || v.RenewRevision < at:
		return noLease(l.ID, l.Incarnation, "has an expired lease")
	}
	return nil
}

// replacedBy returns the error for a request from a superseded server incarnation.
func replacedBy(v *catalog.Server, other catalog.ServerIncarnation) *catalog.Error {
	return &catalog.Error{
		Code: catalog.ErrFenced, Current: uint64(v.Incarnation),
		Message: "tablet server " + itoa(int64(v.ID)) + " has incarnation " + utoa(uint64(v.Incarnation)) + ", not " +
			utoa(uint64(other)),
	}
}

// noLease returns the error for a request from a tablet server that has no lease.
func noLease(id catalog.ServerID, incarnation catalog.ServerIncarnation, why string) *catalog.Error {
	return &catalog.Error{
		Code:    catalog.ErrSessionExpired,
		Message: "tablet server " + itoa(int64(id)) + " " + why,
	}
}

// Expiry identifies a tablet server and its last renewal as seen by the proposer.
type Expiry struct {
	ID            catalog.ServerID
	Incarnation   catalog.ServerIncarnation
	RenewRevision catalog.Revision
}

// ExpireServers marks servers as not live and runs the first step of their failover. It skips a
// server that has renewed since the given revision, or whose TTL has not elapsed. It also skips the
// servers that do not fit in one step.
type ExpireServers struct{ Servers []Expiry }

func (tx *Txn) expireServers(c ExpireServers) (catalog.Result, *catalog.Error) {
	var r catalog.Result
	var gone []catalog.ServerID
	step := tx.startStep(stepBytes.Get())
	for _, e := range c.Servers {
		if step.done() {
			break
		}

		old, ok := tree.Get(&tx.state.servers, e.ID)
		if !ok || !old.Live || old.Incarnation != e.Incarnation {
			continue
		}

		renewed := old.RenewRevision != e.RenewRevision
		elapsed := tx.state.cluster.Lease - old.RenewTime
		if renewed || elapsed < old.TTL {
			continue
		}

		v := *old
		v.Live = false
		v.ShuttingDown = false
		v.Revision = tx.rev
		restartFailover(&v.Failover)
		tx.putServer(old, &v, false)
		gone = append(gone, e.ID)
	}

	tx.failOver(gone...)
	r.Changed = len(gone) > 0
	return r, nil
}

// isAlive reports whether a server can be a leader or an ISR member.
func (s *State) isAlive(id catalog.ServerID) bool {
	v, _ := s.Server(id)
	return election.IsAlive(v)
}

// ExpiredServers returns tablet servers that are still marked live although their leases have
// expired at the given lease clock time. The limit argument caps the number of results. Each Expiry
// records the server's last renewal, so a later renewal invalidates the Expiry. After a rollback, it returns
// nothing, because ExpireServers would be rejected.
func (s *State) ExpiredServers(now catalog.Millis, limit int) (due []Expiry) {
	if s.IsRolledBack() {
		return nil
	}

	for v := range s.Servers() {
		if v.Live && now-v.RenewTime >= v.TTL {
			due = append(due, Expiry{ID: v.ID, Incarnation: v.Incarnation, RenewRevision: v.RenewRevision})
		}
		if len(due) >= limit {
			break
		}
	}
	return due
}
