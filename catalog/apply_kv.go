package catalog

import "math"

func checkKey(key string) *Error {
	if key == "" {
		return refuse(ErrInvalidArgument, "key is empty, want 1 to %d bytes", MaxKeyBytes)
	}
	return checkText("key", key, MaxKeyBytes)
}

func checkValue(v []byte) *Error {
	if len(v) > MaxValueBytes {
		return refuseLimit(ErrTooLarge, MaxValueBytes, uint64(len(v)), "value of %d bytes is above %d", len(v), MaxValueBytes)
	}
	return nil
}

func (tx *Txn) version(key string) uint64 {
	if v, ok := tx.s.kv.get(key); ok {
		return v.Version
	}
	return 0
}

func (tx *Txn) expectVersion(key string, want Opt[uint64]) *Error {
	if have := tx.version(key); want.Set && want.V != have {
		return conflict(have, "key %q has version %d, expected %d", key, have, want.V)
	}
	return nil
}

func (tx *Txn) writeKV(key string, value []byte, session ClientID) uint64 {
	old, _ := tx.s.kv.get(key)
	v := &KeyValue{Key: key, Value: value, Version: 1, CreatedAt: tx.rev, Revision: tx.rev, Wall: tx.s.cluster.Wall, Session: session}
	if old != nil {
		v.Version, v.CreatedAt = old.Version+1, old.CreatedAt
	}
	tx.putKeyValue(old, v)
	if session != 0 {
		c, _ := tx.s.clients.get(session)
		tx.s.cluster.SessionGrace.granted(c.TTL)
	}
	return v.Version
}

// checkSessions refuses writes that name a session that has ended, or that already has the
// maximum number of keys. During a grace period it rejects every session key: any may be a lock.
func (tx *Txn) checkSessions(ops []OpKV) *Error {
	more := map[ClientID]int{}
	sessions := tx.s.sessions.len()
	for _, o := range ops {
		if o.Delete || o.Session == 0 {
			continue
		}
		if _, ok := tx.ownClient(o.Session); !ok {
			return SessionEnded(o.Session)
		}
		if err := tx.s.cluster.SessionGrace.check(tx.s.cluster.Lease, "locks and other session keys"); err != nil {
			return err
		}
		if old, ok := tx.s.kv.get(o.Key); ok && old.Session == o.Session {
			continue
		}
		more[o.Session]++
		keys, _ := tx.s.sessions.get(o.Session)
		if n := len(keys) + more[o.Session]; n > maxSessionKeys {
			return refuseLimit(ErrTooLarge, maxSessionKeys, uint64(n), "session %d would have %d keys, at most %d are allowed", o.Session, n, maxSessionKeys)
		} else if n > 1 {
			continue
		}
		if sessions++; sessions > MaxSessions {
			return refuseLimit(ErrTooLarge, MaxSessions, uint64(sessions), "%d sessions would have keys, at most %d are allowed", sessions, MaxSessions)
		}
	}
	return nil
}

// SessionEnded returns the refusal of a command that names a session that has ended. Its
// Current is never 0: see ClientGone.
func SessionEnded(id ClientID) *Error {
	return &Error{Code: ErrSessionExpired, Current: uint64(id), Message: "session " + utoa(uint64(id)) + " has ended: it was closed or expired"}
}

// SessionError returns the answer to a session renewal that was part of the RenewLeases
// command at a revision: nil if the session was renewed then or later, else
// ErrSessionExpired.
func (s *State) SessionError(id ClientID, at Revision) error {
	if c, ok := s.clients.get(id); ok && c.ActiveAt >= at {
		return nil
	}
	return SessionEnded(id)
}

// roomForKeys checks operations on distinct keys against the quota.
func (tx *Txn) roomForKeys(ops ...OpKV) *Error {
	var bytes int64
	for _, o := range ops {
		if old, ok := tx.s.kv.get(o.Key); ok {
			bytes -= sizeOf(old)
		}
		if !o.Delete {
			bytes += keyValueSize(o.Key, o.Value)
		}
	}
	return tx.s.roomFor("", bytes)
}

func (tx *Txn) putKV(c PutKV) (Result, *Error) {
	if err := checkKey(c.Key); err != nil {
		return Result{}, err
	}
	if err := checkValue(c.Value); err != nil {
		return Result{}, err
	}
	if err := tx.expectVersion(c.Key, c.ExpectedVersion); err != nil {
		return Result{}, err
	}
	if err := tx.checkSessions([]OpKV{{Key: c.Key, Session: c.Session}}); err != nil {
		return Result{}, err
	}
	if err := tx.roomForKeys(OpKV{Key: c.Key, Value: c.Value}); err != nil {
		return Result{}, err
	}
	return Result{Changed: true, Version: tx.writeKV(c.Key, c.Value, c.Session)}, nil
}

func (tx *Txn) deleteKV(c DeleteKV) (Result, *Error) {
	if err := checkKey(c.Key); err != nil {
		return Result{}, err
	}
	if err := tx.expectVersion(c.Key, c.ExpectedVersion); err != nil {
		return Result{}, err
	}
	v, ok := tx.s.kv.get(c.Key)
	switch {
	case ok:
		tx.deleteKeyValue(v)
		return Result{Changed: true}, nil
	case c.IfExists:
		return Result{}, nil
	default:
		return Result{}, refuse(ErrKeyNotExist, "key %q does not exist", c.Key)
	}
}

func (tx *Txn) txnKV(c TxnKV) (Result, *Error) {
	if n := max(len(c.Compares), len(c.Ops)); n > maxTxn {
		return Result{}, refuseLimit(ErrTooLarge, maxTxn, uint64(n), "transaction has %d compares and %d operations, at most %d each are allowed",
			len(c.Compares), len(c.Ops), maxTxn)
	}
	seen := make(map[string]bool, len(c.Ops))
	for _, o := range c.Ops {
		if err := checkKey(o.Key); err != nil {
			return Result{}, err
		}
		if err := checkValue(o.Value); err != nil {
			return Result{}, err
		}
		if seen[o.Key] {
			return Result{}, refuse(ErrInvalidArgument, "key %q is written twice in one transaction", o.Key)
		}
		seen[o.Key] = true
	}
	for _, p := range c.Compares {
		if err := tx.expectVersion(p.Key, Some(p.Version)); err != nil {
			return Result{}, err
		}
	}
	if err := tx.checkSessions(c.Ops); err != nil {
		return Result{}, err
	}
	if err := tx.roomForKeys(c.Ops...); err != nil {
		return Result{}, err
	}
	var r Result
	for _, o := range c.Ops {
		if !o.Delete {
			r.Version, r.Changed = tx.writeKV(o.Key, o.Value, o.Session), true
		} else if v, ok := tx.s.kv.get(o.Key); ok {
			tx.deleteKeyValue(v)
			r.Changed = true
		}
	}
	return r, nil
}

func (tx *Txn) allocateIDs(c AllocateIDs) (Result, *Error) {
	if c.Counter == "" {
		return Result{}, refuse(ErrInvalidArgument, "counter name is empty")
	}
	if err := checkText("counter name", c.Counter, maxNameBytes); err != nil {
		return Result{}, err
	}
	if c.Count < 1 || c.Count > maxAllocate {
		return Result{}, refuseLimit(ErrInvalidArgument, maxAllocate, c.Count, "count %d is not in 1..%d", c.Count, uint64(maxAllocate))
	}
	old, _ := tx.s.counters.get(c.Counter)
	n := &Counter{Name: c.Counter, Next: tx.s.cluster.CounterFloor, Revision: tx.rev}
	if old != nil {
		n.Next = old.Next
	}
	if n.Next > math.MaxInt64-c.Count {
		return Result{}, refuseLimit(ErrTooLarge, math.MaxInt64, n.Next, "counter %s is at %d and has no %d ids left", c.Counter, n.Next, c.Count)
	}
	r := Result{Changed: true, IDs: []IDRange{{n.Next, c.Count}}}
	n.Next += c.Count
	tx.putCounter(old, n)
	return r, nil
}
