package catalog

import "cmp"

// Limits restrict what commands can create. A zero field means that the limit is inherited.
type Limits struct {
	// Buckets is the maximum bucket count of a partition or an unpartitioned table.
	Buckets uint32
	// Partitions is the maximum number of partitions per table.
	Partitions uint32
	// Replicas is the maximum number of bucket replicas that one command can create.
	Replicas uint32
	// Bytes is the storage quota of the cluster or of one database; see [State.Quota]. A command
	// must fit in both the cluster's quota and its database's quota.
	Bytes uint64
	// ZnodeBytes is the part of the cluster's quota that is set aside for znodes; see
	// [State.ZnodeQuota]. It cannot be set for a database.
	ZnodeBytes uint64
}

// DefaultLimits apply when neither the cluster nor the database sets a limit. MaxLimits are the
// highest values that SetLimits accepts.
var (
	DefaultLimits = Limits{Buckets: 4096, Partitions: 100_000, Replicas: 65_536}
	MaxLimits     = Limits{Buckets: 65_536, Partitions: 10_000_000, Replicas: 1_048_576, Bytes: 1 << 40}
)

// Limits returns the effective limits of a database. Each limit comes from the database, the
// cluster or DefaultLimits, in that order. For an unknown or empty name, it returns the cluster's
// limits.
func (s *State) Limits(database string) Limits {
	l := mergeLimits(DefaultLimits, s.cluster.Limits)
	if d, ok := s.databases.get(database); ok {
		l = mergeLimits(l, d.Limits)
	}
	return l
}

func mergeLimits(base, over Limits) Limits {
	if over.Buckets != 0 {
		base.Buckets = over.Buckets
	}
	if over.Partitions != 0 {
		base.Partitions = over.Partitions
	}
	if over.Replicas != 0 {
		base.Replicas = over.Replicas
	}
	if over.Bytes != 0 {
		base.Bytes = over.Bytes
	}
	if over.ZnodeBytes != 0 {
		base.ZnodeBytes = over.ZnodeBytes
	}
	return base
}

// SetLimits changes the limits of the cluster or of one database. Zero fields are left unchanged.
type SetLimits struct {
	// Database is the database whose limits are set. If it is empty, the cluster's limits are set.
	Database string
	Limits   Limits
}

func (tx *Txn) setLimits(c SetLimits) (Result, *Error) {
	if err := checkLimits(c.Limits); err != nil {
		return Result{}, err
	}
	if n, quota := c.Limits.ZnodeBytes, cmp.Or(c.Limits.Bytes, uint64(tx.s.Quota()), MaxLimits.Bytes); n >= quota {
		return Result{}, rejectLimit(ErrInvalidArgument, quota, n,
			"znode quota of %d bytes must be below the cluster's quota of %d", n, quota)
	}
	if c.Database != "" {
		if c.Limits.ZnodeBytes != 0 {
			return Result{}, reject(ErrInvalidArgument, "a znode quota cannot be set for database %s", c.Database)
		}
		d, ok := tx.s.databases.get(c.Database)
		if !ok {
			return Result{}, reject(ErrDatabaseNotExist, "database %s does not exist", c.Database)
		}
		l := mergeLimits(d.Limits, c.Limits)
		if l == d.Limits {
			return Result{}, nil
		}
		n := *d
		n.Limits, n.Revision, n.UpdateTime = l, tx.rev, tx.s.cluster.Wall
		tx.putDatabase(d, &n)
		return Result{Changed: true}, nil
	}
	l := mergeLimits(tx.s.cluster.Limits, c.Limits)
	if l == tx.s.cluster.Limits {
		return Result{}, nil
	}
	before := tx.clusterRow()
	tx.s.cluster.Limits = l
	tx.change(before, tx.clusterRow())
	return Result{Changed: true}, nil
}

func checkLimits(l Limits) *Error {
	if l.Bytes > MaxLimits.Bytes {
		return rejectLimit(ErrTooLarge, MaxLimits.Bytes, l.Bytes,
			"quota of %d bytes exceeds the maximum of %d", l.Bytes, MaxLimits.Bytes)
	}
	for _, f := range []struct {
		name       string
		value, max uint32
	}{
		{"buckets", l.Buckets, MaxLimits.Buckets},
		{"partitions", l.Partitions, MaxLimits.Partitions},
		{"replicas", l.Replicas, MaxLimits.Replicas},
	} {
		if f.value > f.max {
			return rejectLimit(ErrTooLarge, uint64(f.max), uint64(f.value), "%s limit %d exceeds the maximum of %d",
				f.name, f.value, f.max)
		}
	}
	return nil
}
