package catalog

// PutKV writes a value. Result: Version.
type PutKV struct {
	Key   string
	Value []byte
	// ExpectedVersion: 0 means the key must not exist.
	ExpectedVersion Opt[uint64]
	// Session, if not 0, is the client whose end deletes the key. The command fails with
	// ErrSessionExpired if that client's record is gone, and with ErrTooLarge above
	// MaxSessions sessions or maxSessionKeys keys in one session. After a restore it fails with
	// ErrGracePeriod until earlier sessions are guaranteed to have expired.
	Session ClientID
}

// DeleteKV removes a key. If the key is absent it fails with ErrKeyNotExist, unless
// IfExists is set.
type DeleteKV struct {
	Key             string
	ExpectedVersion Opt[uint64]
	IfExists        bool
}

// CompareKV is met when the key has the version; 0 means absent.
type CompareKV struct {
	Key     string
	Version uint64
}

// OpKV is one write of a TxnKV.
type OpKV struct {
	Key    string
	Value  []byte
	Delete bool
	// Session is as in PutKV.
	Session ClientID
}

// TxnKV executes all operations if all compares are met, else none: it then fails with
// ErrVersionConflict.
type TxnKV struct {
	Compares []CompareKV
	Ops      []OpKV
}

// AllocateIDs takes Count ids from a named counter. Result: IDs.
type AllocateIDs struct {
	Counter string
	Count   uint64
}
