package catalog

// Limits of the key-value store.
const (
	// MaxKeyBytes and MaxValueBytes are the maximum sizes of a key and a value.
	MaxKeyBytes   = 1024
	MaxValueBytes = 512 << 10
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

// SessionExpired returns the error for a command that refers to an expired or closed session.
func SessionExpired(id ClientID) *Error {
	return reject(ErrSessionExpired, "session %d has expired or was closed", id)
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

// DeleteKV removes a key. If the key is absent it fails with ErrKeyNotExist, unless
// IfExists is set.
type DeleteKV struct {
	Key             string
	ExpectedVersion Opt[uint64]
	IfExists        bool
	// If Prefix is set, the command deletes the first MaxPrefixDeletes keys that start with Key.
	// Result.Deleted is the number of deleted keys, which may be 0. Result.More reports that matching keys
	// remain. ExpectedVersion must not be set.
	Prefix bool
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
