package znode

import (
	"encoding/binary"
	"hash/crc32"
	"math"
	"strings"
)

// ImportPhase is the progress of an import of a whole ZooKeeper ensemble.
type ImportPhase uint8

// Import phases. The zero value means that no import has started.
const (
	// Mirroring means that the tree follows the source, and may be incomplete.
	Mirroring ImportPhase = 1 + iota
	// Stopped means that the source accepts no more writes, and that the tree has all of them.
	Stopped
	// Finished means that clients are served, and may have changed znodes.
	Finished
	// Revocable is between Stopped and Finished. Clients are served, but znodes have only been deleted because they
	// expired or their sessions ended, so the source still has every write.
	Revocable
)

// Import is the replicated state of an import.
type Import struct {
	Phase ImportPhase
	// Token is the value that the next step must present.
	Token uint64
	// Source describes the source, in a format that the importer chooses.
	Source string
	// Zxid is the highest zxid that the importer has reported.
	Zxid Zxid
	// Digest is the sum of Digest over the znodes outside /zookeeper. It is not maintained once Finished.
	Digest uint64
	// StopTime is the Unix time, in milliseconds, at which the source was found to be stopped. FinishTime
	// is the time on the lease clock at which the import finished.
	StopTime, FinishTime int64
}

// Active reports whether an import is in progress. Only the importer can then change znodes and sessions,
// and none of them expire.
func (i Import) Active() bool { return i.Phase == Mirroring || i.Phase == Stopped }

// ImportStep selects what a MirrorZnodes command does.
type ImportStep uint8

// Import steps.
const (
	// StepClaim starts an import in a cluster without znodes and sessions, or takes over an active one.
	StepClaim ImportStep = 1 + iota
	// StepWrite changes znodes and sessions, and sets the phase to Mirroring.
	StepWrite
	// StepStop verifies the digest, and sets the phase to Stopped.
	StepStop
	// StepFinish changes the phase from Stopped to Revocable. Session timeouts start at that moment.
	StepFinish
	// StepAbort ends an import after its znodes and sessions have been deleted.
	StepAbort
	// StepRevoke changes the phase from Revocable back to Stopped.
	StepRevoke
	// StepDescribe only replaces the source. It also works after the import has finished.
	StepDescribe
)

// ImportedSession is a session from ZooKeeper.
type ImportedSession struct {
	ID uint64
	// TTL is the time without a request after which the session expires, in milliseconds.
	TTL int64
	// PasswordHash is the SHA-256 hash of the password.
	PasswordHash []byte
}

// StoredOwner returns the value that ZooKeeper stores as a znode's owner. At most one argument is set.
func StoredOwner(session int64, container bool, ttlMs int64) int64 {
	switch {
	case container:
		return math.MinInt64
	case ttlMs != 0:
		return -1<<56 | ttlMs&MaxTTL
	}
	return session
}

// Digest returns a znode's term in the digest of a tree, as DigestCalculator in ZooKeeper 3.6 and later
// defines it. The Stat must be in ZooKeeper's stored form: ChildVersion counts only creations, and Owner is
// from StoredOwner. The digest does not cover the ACL, and is 0 below /zookeeper.
func Digest(path string, data []byte, s Stat) uint64 {
	if strings.HasPrefix(path, "/zookeeper/") {
		return 0
	}

	b := append(make([]byte, 0, len(path)+60), strings.TrimSuffix(path, "/")...)
	sum := crc32.Update(crc32.ChecksumIEEE(b), crc32.IEEETable, data)
	b = b[:0]
	for _, v := range [...]int64{int64(s.Czxid), int64(s.Mzxid), int64(s.Pzxid), s.CreateTime, s.UpdateTime} {
		b = binary.BigEndian.AppendUint64(b, uint64(v))
	}

	for _, v := range [...]int32{s.Version, s.ChildVersion, s.ACLVersion} {
		b = binary.BigEndian.AppendUint32(b, uint32(v))
	}
	return uint64(crc32.Update(sum, crc32.IEEETable, binary.BigEndian.AppendUint64(b, s.Owner)))
}
