package catalog

import (
	"cmp"
	"strings"
)

// Limits of the key-value store.
const (
	// MaxKeyBytes and MaxValueBytes are the maximum sizes of a key and a value.
	MaxKeyBytes   = 1024
	MaxValueBytes = 512 << 10
	// maxTxn limits both the number of comparisons and the number of operations in one TxnKV.
	maxTxn = 128
	// MaxPrefixDeletes is the maximum number of keys that one DeleteKV command deletes.
	MaxPrefixDeletes = 4096
)

// KeyValue is a key-value pair.
type KeyValue struct {
	Key   string
	Value []byte
	// Version starts at 1 and increases with each write. In comparisons, 0 means that the key does
	// not exist.
	Version uint64
	// CreateRevision and Revision are the revisions of the key's creation and last change.
	CreateRevision, Revision Revision
	UpdateTime               Millis
	// Session is the client that owns the key, or 0. The key is deleted when that client expires or
	// is closed.
	Session ClientID
	hashed
}

func checkKey(key string) *Error {
	if key == "" {
		return reject(ErrInvalidArgument, "key is empty, want 1 to %d bytes", MaxKeyBytes)
	}
	return checkString("key", key, MaxKeyBytes)
}

func checkValue(v []byte) *Error {
	if len(v) > MaxValueBytes {
		return rejectLimit(ErrTooLarge, MaxValueBytes, uint64(len(v)), "value has %d bytes, limit %d", len(v), MaxValueBytes)
	}
	return nil
}

// expectVersion checks the version of a key. Its row is nil if the key does not exist.
func expectVersion(key string, row *KeyValue, want Opt[uint64]) *Error {
	var have uint64
	if row != nil {
		have = row.Version
	}
	if want.Set && want.V != have {
		return conflict(have, "key %q has version %d, expected %d", key, have, want.V)
	}
	return nil
}

// writeKV replaces the old row of a key, which is nil if the key does not exist.
func (tx *Txn) writeKV(old *KeyValue, key string, value []byte, session ClientID) uint64 {
	v := &KeyValue{
		Key: key, Value: value, Version: 1, CreateRevision: tx.rev, Revision: tx.rev,
		UpdateTime: tx.s.cluster.Wall, Session: session,
	}
	if old != nil {
		v.Key, v.Version, v.CreateRevision = old.Key, old.Version+1, old.CreateRevision
	}
	tx.putKeyValue(old, v)
	if session != 0 {
		c, _ := tx.s.clients.get(session)
		tx.s.cluster.SessionGrace.granted(c.TTL)
	}
	return v.Version
}

// checkSessions rejects writes for a session that has expired or already owns the maximum number of
// keys. During a grace period it rejects every session key, because any of them may be a lock.
func (tx *Txn) checkSessions(ops []OpKV) *Error {
	more := map[ClientID]int{}
	var sessions int64 // that get their first key
	for _, o := range ops {
		if o.Delete || o.Session == 0 {
			continue
		}
		if _, ok := tx.ownClient(o.Session); !ok {
			return SessionExpired(o.Session)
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
			return rejectLimit(ErrTooLarge, maxSessionKeys, uint64(n),
				"session %d would have %d keys, at most %d are allowed", o.Session, n, maxSessionKeys)
		} else if n > 1 {
			continue
		}
		sessions++
		if err := tx.s.checkShare(ErrTooLarge, sessionPool, tx.s.accountOf(o.Session), sessions); err != nil {
			return err
		}
	}
	return nil
}

// SessionExpired returns the error for a command that refers to an expired or closed session. The
// error's Current field is never 0; see [ClientGone].
func SessionExpired(id ClientID) *Error {
	return &Error{
		Code: ErrSessionExpired, Current: uint64(id), Message: "session " + utoa(uint64(id)) + " has expired or was closed",
	}
}

// SessionError returns the outcome of a session renewal. The revision argument identifies the
// RenewLeases command that contained the renewal. SessionError returns nil if the session was
// renewed at that revision or later, and ErrSessionExpired otherwise.
func (s *State) SessionError(id ClientID, at Revision) error {
	if c, ok := s.clients.get(id); ok && c.ActiveRevision >= at {
		return nil
	}
	return SessionExpired(id)
}

// checkKeyQuota checks that writes to distinct keys fit in the quota. Only session keys may use the
// reserve.
func (s *State) checkKeyQuota(ops []OpKV) *Error {
	var bytes, ordinary int64
	var session ClientID
	count := func(size int64, owner ClientID) {
		if bytes += size; owner == 0 {
			ordinary += size
		}
	}
	for _, o := range ops {
		if old, ok := s.kv.get(o.Key); ok {
			count(-sizeOf(old), old.Session)
		}
		if !o.Delete {
			count(pairSize(o.Key, o.Value), o.Session)
			session = max(session, o.Session)
		}
	}
	switch {
	case ordinary > 0 && bytes > s.room(): // even if a session key that used the reserve is replaced
		return s.clusterFull(ordinary)
	case session == 0:
		return nil
	}
	return s.orReserve(s.checkQuota("", bytes), lockReserve, s.accountOf(session), bytes)
}

// PutKV writes a value. Result.Version is the new version of the key.
type PutKV struct {
	Key   string
	Value []byte
	// If ExpectedVersion is set and differs from the key's current version, the command fails with
	// ErrVersionConflict. Version 0 means that the key must not exist.
	ExpectedVersion Opt[uint64]
	// Session, if not 0, attaches the key to a client, so that the key is deleted when the client
	// expires or is closed. The command fails with ErrSessionExpired if the client does not exist.
	// It fails with ErrTooLarge if the client's account would exceed its share of MaxSessions, or if
	// the session would own more than 128 keys. After a restore, it fails with ErrGracePeriod until
	// all earlier sessions are certain to have expired. When the quota is full, session keys can use
	// a reserve.
	Session ClientID
}

func (tx *Txn) putKV(c PutKV) (Result, *Error) {
	if err := checkKey(c.Key); err != nil {
		return Result{}, err
	}
	if err := checkValue(c.Value); err != nil {
		return Result{}, err
	}
	old, _ := tx.s.kv.get(c.Key)
	if err := expectVersion(c.Key, old, c.ExpectedVersion); err != nil {
		return Result{}, err
	}
	ops := []OpKV{{Key: c.Key, Value: c.Value, Session: c.Session}}
	if err := cmp.Or(tx.checkSessions(ops), tx.s.checkKeyQuota(ops)); err != nil {
		return Result{}, err
	}
	return Result{Changed: true, Version: tx.writeKV(old, c.Key, c.Value, c.Session)}, nil
}

// DeleteKV removes a key. If the key is absent it fails with ErrKeyNotExist, unless
// IfExists is set.
type DeleteKV struct {
	Key             string
	ExpectedVersion Opt[uint64]
	IfExists        bool
	// If Prefix is set, the command deletes the first MaxPrefixDeletes keys that start with Key.
	// Result.Size is the number of deleted keys, which may be 0. Result.More reports that matching keys
	// remain. ExpectedVersion must not be set.
	Prefix bool
}

func (tx *Txn) deleteKV(c DeleteKV) (Result, *Error) {
	if err := checkKey(c.Key); err != nil {
		return Result{}, err
	}
	if c.Prefix {
		return tx.deletePrefix(c)
	}
	v, ok := tx.s.kv.get(c.Key)
	if err := expectVersion(c.Key, v, c.ExpectedVersion); err != nil {
		return Result{}, err
	}
	switch {
	case ok:
		tx.deleteKeyValue(v)
		return Result{Changed: true}, nil
	case c.IfExists:
		return Result{}, nil
	default:
		return Result{}, reject(ErrKeyNotExist, "key %q does not exist", c.Key)
	}
}

func (tx *Txn) deletePrefix(c DeleteKV) (res Result, _ *Error) {
	if c.ExpectedVersion.Set {
		return Result{}, reject(ErrInvalidArgument, "an expected version cannot be combined with a prefix")
	}
	var rows []*KeyValue
	for row := range tx.s.KeyValues(c.Key) {
		if !strings.HasPrefix(row.Key, c.Key) {
			break
		}
		if res.More = len(rows) == MaxPrefixDeletes; res.More {
			break
		}
		rows = append(rows, row)
	}
	for _, row := range rows {
		tx.deleteKeyValue(row)
	}
	res.Changed, res.Size = len(rows) > 0, uint64(len(rows))
	return res, nil
}

// CompareKV succeeds if the key has the given version. Version 0 means that the key does not exist.
type CompareKV struct {
	Key     string
	Version uint64
}

// OpKV is one write of a TxnKV.
type OpKV struct {
	Key    string
	Value  []byte
	Delete bool
	// Session has the same meaning as in PutKV.
	Session ClientID
}

// TxnKV atomically executes all operations if all comparisons succeed. Otherwise it fails with
// ErrVersionConflict and changes nothing.
type TxnKV struct {
	Compares []CompareKV
	Ops      []OpKV
}

func (tx *Txn) txnKV(c TxnKV) (Result, *Error) {
	if n := max(len(c.Compares), len(c.Ops)); n > maxTxn {
		return Result{}, rejectLimit(ErrTooLarge, maxTxn, uint64(n),
			"transaction has %d compares and %d operations, at most %d each are allowed",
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
			return Result{}, reject(ErrInvalidArgument, "key %q is written twice in one transaction", o.Key)
		}
		seen[o.Key] = true
	}
	for _, p := range c.Compares {
		row, _ := tx.s.kv.get(p.Key)
		if err := expectVersion(p.Key, row, Some(p.Version)); err != nil {
			return Result{}, err
		}
	}
	if err := cmp.Or(tx.checkSessions(c.Ops), tx.s.checkKeyQuota(c.Ops)); err != nil {
		return Result{}, err
	}
	var r Result
	for _, o := range c.Ops {
		if old, ok := tx.s.kv.get(o.Key); !o.Delete {
			r.Version, r.Changed = tx.writeKV(old, o.Key, o.Value, o.Session), true
		} else if ok {
			tx.deleteKeyValue(old)
			r.Changed = true
		}
	}
	return r, nil
}
