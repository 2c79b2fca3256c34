package catalog

import (
	"cmp"
	"fmt"
	"strconv"
)

// Identifiers and counters are named types, so that they cannot be mixed up.
type (
	// Revision is the version of a state. Every command in the log increments it, including
	// rejected commands and retries. After a restore, it is higher than the revisions of both the
	// snapshot and the replaced state. It never decreases.
	Revision uint64
	// TableID identifies a table. IDs start at 0 and are never reused.
	TableID uint64
	// PartitionID identifies a partition across all tables. IDs start at 0 and are never reused.
	PartitionID uint64
	// SchemaID identifies a schema version within a table, starting at 1.
	SchemaID uint32
	// ColumnID identifies a column within a table, starting at 0.
	ColumnID uint32
	// ServerID is the configured, non-negative ID of a tablet server.
	ServerID int32
	// BucketID is the index of a bucket in its table or partition, starting at 0.
	BucketID int32
	// ClientID identifies a registered client or session. Commands with client ID 0 are not
	// deduplicated. Each cluster allocates IDs from a random starting point, so an ID from one
	// cluster is unknown to every other cluster.
	ClientID uint64
	// Epoch is a table's layout epoch. It starts at 0, and each rescale that changes the bucket
	// count increments it. So do the commit of a reshard and the creation of partitions with their own count, so an
	// epoch does not imply a count. Fluss 1.0 calls it bucket_count_epoch.
	Epoch uint64
	// CoordinatorEpoch counts the Raft terms that had a leader, starting at 0. A restore advances
	// it by more than 1. It is -1 before the first leader is elected.
	CoordinatorEpoch int64
	// LeaderEpoch counts the leader changes of one bucket, starting at Cluster.EpochFloor.
	LeaderEpoch int32
	// BucketEpoch counts the changes to one bucket's state, starting at Cluster.EpochFloor.
	BucketEpoch int32
	// SnapshotID identifies a snapshot of a bucket, or a lake snapshot of a table. Later snapshots
	// have higher IDs.
	SnapshotID uint64
	// LogOffset is a position in a bucket's log, starting at 0.
	LogOffset int64
	// ServerIncarnation identifies one registration of a tablet server. A later registration
	// has a higher value, even after a restore. Values differ between clusters.
	ServerIncarnation uint64
	// Millis is a duration or a point in time, in milliseconds. Wall clock times count from the
	// Unix epoch.
	Millis int64
	// FeatureLevel determines which commands, fields and snapshot formats a cluster may use.
	FeatureLevel uint32
)

// NoServer is the value of BucketState.Leader when a bucket has no leader.
const NoServer ServerID = -1

// Incarnation identifies one continuous history of the cluster. Bootstrap, restore and recovery
// each start a new incarnation. States are ordered by Number, then by revision.
type Incarnation struct {
	// Number is the Unix time in milliseconds when the incarnation started. If necessary, it is
	// raised to one more than the previous incarnation's Number.
	Number uint64
	// Random distinguishes histories whose numbers collide.
	Random uint64
}

// IsZero reports whether i is the zero value, which precedes the first incarnation.
func (i Incarnation) IsZero() bool { return i == Incarnation{} }

// Compare orders by Number, then by Random.
func (i Incarnation) Compare(o Incarnation) int {
	if c := cmp.Compare(i.Number, o.Number); c != 0 {
		return c
	}
	return cmp.Compare(i.Random, o.Random)
}

// String returns "number-random" with the random part in hex.
func (i Incarnation) String() string { return fmt.Sprintf("%d-%016x", i.Number, i.Random) }

// Opt is an optional value of a command or row. The zero Opt is unset.
type Opt[T any] struct {
	V   T
	Set bool `presence:""`
}

// Some returns an Opt that is set to v.
func Some[T any](v T) Opt[T] { return Opt[T]{V: v, Set: true} }

// Or returns the value of o, or def if o is unset.
func (o Opt[T]) Or(def T) T {
	if o.Set {
		return o.V
	}
	return def
}

func utoa(v uint64) string { return strconv.FormatUint(v, 10) }
func itoa(v int64) string  { return strconv.FormatInt(v, 10) }
