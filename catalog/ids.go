package catalog

import (
	"cmp"
	"fmt"
)

// Identifiers and counters are named types so that they cannot be swapped.
type (
	// Revision counts the commands that led to a state: each command of the log
	// raises it by one, also a refused or repeated command. After a restore it
	// continues above the revisions of both states. It never goes back.
	Revision uint64
	// TableID numbers tables from 0; an id is never reused.
	TableID uint64
	// PartitionID numbers partitions of all tables from 0; an id is never reused.
	PartitionID uint64
	// SchemaID numbers the schema versions of one table from 1.
	SchemaID uint32
	// ColumnID numbers the columns of one table from 0, dropped ones included.
	ColumnID uint32
	// ServerID is the configured id of a tablet server, >= 0.
	ServerID int32
	// BucketID is the place of a bucket in its table or partition, from 0.
	BucketID int32
	// ClientID identifies a registered client or session; 0 means not deduplicated. Each
	// cluster counts from a random start, so an ID is unknown to every other cluster.
	ClientID uint64
	// Epoch is a table's layout epoch: 0 at creation, + 1 per effective rescale.
	// Fluss 1.0 calls it bucket_count_epoch.
	Epoch uint64
	// CoordinatorEpoch counts the terms that had a leader, from 0, and skips ahead at a restore;
	// NoCoordinator before the first.
	CoordinatorEpoch int64
	// LeaderEpoch counts the leader changes of one bucket, from Cluster.EpochFloor.
	LeaderEpoch int32
	// BucketEpoch counts the changes of one bucket's state, from Cluster.EpochFloor.
	BucketEpoch int32
	// SnapshotID numbers the snapshots of one bucket, or the lake snapshots of one
	// table; it only grows.
	SnapshotID uint64
	// LogOffset is a place in the log of one bucket, from 0.
	LogOffset int64
	// ServerIncarnation identifies one registration of a tablet server. A later registration
	// has a higher value, even after a restore. Values differ between clusters.
	ServerIncarnation uint64
	// Millis is a duration or a point in time in milliseconds. Wall times are
	// Unix milliseconds.
	Millis int64
	// FeatureLevel gates command kinds, versions and the snapshot format.
	FeatureLevel uint32
)

// NoCoordinator is the coordinator epoch before any term led.
const NoCoordinator CoordinatorEpoch = -1

// NoServer is the leader of a bucket that has none.
const NoServer ServerID = -1

// Incarnation names a history of the cluster: a bootstrap, a restore and a
// recovery each begin a new one. States are ordered by (Number, revision).
type Incarnation struct {
	// Number is max(previous + 1, wall milliseconds) at the beginning.
	Number uint64
	// Random distinguishes histories whose numbers collide.
	Random uint64
}

// firstClient returns the first client ID of a cluster that starts with this incarnation. It has
// 52 random bits, so that IDs stay exact in JavaScript.
func (i Incarnation) firstClient() ClientID { return ClientID(1 + i.Random>>12) }

// serverAt returns the incarnation of a tablet server that registers at a revision. The revision
// alone would repeat in a new cluster, which would then renew the leases of its predecessor.
func (i Incarnation) serverAt(rev Revision) ServerIncarnation {
	return ServerIncarnation(i.Number*idsPerMilli + uint64(rev))
}

// IsZero reports whether no history has begun.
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

// Some returns a set Opt.
func Some[T any](v T) Opt[T] { return Opt[T]{V: v, Set: true} }

// Or returns the value, or def if unset.
func (o Opt[T]) Or(def T) T {
	if o.Set {
		return o.V
	}
	return def
}

// Property is one key with its value. Lists of properties are sorted by key and
// contain each key once.
type Property struct{ Key, Value string }
