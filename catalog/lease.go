package catalog

// Lease identifies the lease of a tablet server incarnation.
type Lease struct {
	ID          ServerID
	Incarnation ServerIncarnation
}

// RenewLeases renews tablet server leases and client sessions at the envelope's lease clock time.
// It produces no event.
type RenewLeases struct {
	Leases  []Lease
	Clients []ClientID
}

// renewLeases applies a RenewLeases command. It skips servers that have expired or registered
// again. The lease holder learns about a skipped renewal through RenewalError.
func (tx *Txn) renewLeases(c RenewLeases) (Result, *Error) {
	var r Result
	for _, l := range c.Leases {
		old, ok := tx.s.servers.get(l.ID)
		if !ok || !old.Live || old.Incarnation != l.Incarnation {
			continue
		}
		v := *old
		v.RenewTime, v.RenewRevision = tx.s.cluster.Lease, tx.rev
		known := tx.poolKnown
		tx.putServer(old, &v, true)
		tx.poolKnown = known // a renewal does not change which servers are eligible
		r.Changed = true
	}
	for _, id := range c.Clients {
		if row, ok := tx.s.clients.get(id); ok {
			tx.touch(row, Envelope{})
			r.Changed = true
		}
	}
	return r, nil
}

// RenewalError returns the outcome of a lease renewal. The revision argument identifies the
// RenewLeases command that contained the renewal. RenewalError returns nil if the lease was renewed
// at that revision or later, ErrFenced if the server has registered again, and ErrSessionExpired
// otherwise.
func (s *State) RenewalError(l Lease, at Revision) error {
	v, ok := s.servers.get(l.ID)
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
func replacedBy(v *Server, other ServerIncarnation) *Error {
	return &Error{
		Code: ErrFenced, Current: uint64(v.Incarnation),
		Message: "tablet server " + itoa(int64(v.ID)) + " has incarnation " + utoa(uint64(v.Incarnation)) + ", not " +
			utoa(uint64(other)),
	}
}

// noLease returns the error for a request from a tablet server that has no lease. The error's
// Current field is never 0; see ClientGone.
func noLease(id ServerID, incarnation ServerIncarnation, why string) *Error {
	return &Error{
		Code: ErrSessionExpired, Current: max(1, uint64(incarnation)),
		Message: "tablet server " + itoa(int64(id)) + " " + why,
	}
}

// Expiry identifies a tablet server and its last renewal as seen by the proposer.
type Expiry struct {
	ID            ServerID
	Incarnation   ServerIncarnation
	RenewRevision Revision
}

// ExpireServers marks servers as not live and elects new leaders for the buckets that they led. It
// skips a server that has renewed since the given revision, or whose TTL has not elapsed.
type ExpireServers struct{ Servers []Expiry }

func (tx *Txn) expireServers(c ExpireServers) (Result, *Error) {
	var r Result
	var gone []ServerID
	for _, e := range c.Servers {
		old, ok := tx.s.servers.get(e.ID)
		if !ok || !old.Live || old.Incarnation != e.Incarnation || old.RenewRevision != e.RenewRevision ||
			tx.s.cluster.Lease-old.RenewTime < old.TTL {
			continue
		}
		v := *old
		v.Live, v.ShuttingDown, v.Revision = false, false, tx.rev
		tx.putServer(old, &v, false)
		gone = append(gone, e.ID)
		r.addID(uint64(uint32(e.ID)))
	}
	if len(gone) > 0 {
		tx.serversGone(gone)
		r.Changed = true
	}
	return r, nil
}

// alive reports whether a server can be a leader or an ISR member.
func (s *State) alive(id ServerID) bool {
	v, ok := s.servers.get(id)
	return ok && v.Live && !v.ShuttingDown
}

func (tx *Txn) alive(id ServerID) bool { return tx.s.alive(id) }

// aliveSet returns an aliveFunc that looks servers up in a precomputed set. It is faster than
// Txn.alive for commands that visit every bucket.
func (tx *Txn) aliveSet() aliveFunc {
	set := make(map[ServerID]bool, tx.s.servers.len())
	for id, v := range tx.s.servers.all {
		set[id] = v.Live && !v.ShuttingDown
	}
	return func(id ServerID) bool { return set[id] }
}

// serversGone removes the given servers from every ISR, and elects new leaders for the buckets that
// they led.
func (tx *Txn) serversGone(ids []ServerID) {
	gone := serverSet(ids)
	alive := tx.aliveSet()
	tx.eachPlaced(gone, func(standby bool, s BucketState, replicas []ServerID) (BucketState, bool) {
		return withoutServers(s, replicas, standby, gone, alive)
	})
}

// serverSet returns a function that reports whether a server is in ids. It is optimized for the
// common case of a single server.
func serverSet(ids []ServerID) aliveFunc {
	if len(ids) == 1 {
		only := ids[0]
		return func(id ServerID) bool { return id == only }
	}
	set := make(map[ServerID]bool, len(ids))
	for _, id := range ids {
		set[id] = true
	}
	return func(id ServerID) bool { return set[id] }
}

// serverReturned elects leaders for the buckets that were waiting for the given server to become
// live. These are new buckets that never had a live replica, and leaderless buckets whose ISR
// contains the server.
func (tx *Txn) serverReturned(id ServerID) {
	alive := tx.aliveSet()
	tx.eachPlaced(serverSet([]ServerID{id}), func(standby bool, s BucketState, replicas []ServerID) (BucketState, bool) {
		switch {
		case s.Leader != NoServer:
			return s, false
		case !s.Ready:
			return startBucket(s, replicas, standby, alive)
		}
		return elected(s, replicas, standby, alive)
	})
}

// ExpiredServers returns tablet servers that are still marked live although their leases have
// expired at the given lease clock time. The limit argument caps the number of results. Each Expiry
// records the server's last renewal, so a later renewal invalidates the Expiry.
func (s *State) ExpiredServers(now Millis, limit int) (due []Expiry) {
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
