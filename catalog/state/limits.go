package state

import (
	"cmp"
	"slices"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/catalog/internal/tablerules"
	"github.com/stavedb/stave/catalog/internal/tree"
)

// Limits returns the effective limits of a database. Each limit comes from the database, the
// cluster or DefaultLimits, in that order. For an unknown or empty name, it returns the cluster's
// limits.
func (s *State) Limits(database string) catalog.Limits {
	l := mergeLimits(catalog.DefaultLimits(), s.cluster.Limits)
	if d, ok := tree.Get(&s.databases, database); ok {
		l = mergeLimits(l, d.Limits)
	}
	return l
}

func mergeLimits(base, over catalog.Limits) catalog.Limits {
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
	if over.ReshardRate != 0 {
		base.ReshardRate = over.ReshardRate
	}
	return base
}

func (tx *Txn) setLimits(c catalog.SetLimits) (catalog.Result, *catalog.Error) {
	if err := checkLimits(c.Limits); err != nil {
		return catalog.Result{}, err
	}
	if c.Database != "" {
		return tx.setDatabaseLimits(c)
	}

	l, err := changeLimits(tx.state.cluster.Limits, c)
	if err != nil {
		return catalog.Result{}, err
	}

	quota := cmp.Or(l.Bytes, tx.state.defaultQuota(), catalog.MaxLimits().Bytes)
	if n := c.Limits.ZnodeBytes; n >= quota {
		return catalog.Result{}, rejectLimit(catalog.ErrInvalidArgument, quota, n,
			"znode quota of %d bytes must be below the cluster's quota of %d", n, quota)
	}
	if l == tx.state.cluster.Limits {
		return catalog.Result{}, nil
	}

	before := tx.clusterRow()
	tx.state.cluster.Limits = l
	tx.forgetViolations()
	tx.recordChange(before, tx.clusterRow())
	return catalog.Result{Changed: true}, nil
}

// changeLimits returns l with the changes of a command.
func changeLimits(l catalog.Limits, c catalog.SetLimits) (catalog.Limits, *catalog.Error) {
	for i, name := range c.Reset {
		if slices.Contains(c.Reset[:i], name) {
			return l, reject(catalog.ErrInvalidArgument, "limit %q is reset twice; list it once", name)
		}

		switch name {
		case "buckets":
			l.Buckets = 0
		case "partitions":
			l.Partitions = 0
		case "replicas":
			l.Replicas = 0
		case "bytes":
			l.Bytes = 0
		case "znode_bytes":
			l.ZnodeBytes = 0
		case "reshard_rate":
			l.ReshardRate = 0
		default:
			return l, reject(catalog.ErrInvalidArgument,
				"cannot reset unknown limit %.64q: want buckets, partitions, replicas, bytes, znode_bytes or reshard_rate", name)
		}
	}
	return mergeLimits(l, c.Limits), nil
}

func (tx *Txn) setDatabaseLimits(c catalog.SetLimits) (catalog.Result, *catalog.Error) {
	if c.Limits.ZnodeBytes != 0 {
		return catalog.Result{}, reject(catalog.ErrInvalidArgument, "a znode quota cannot be set for database %s",
			c.Database)
	}
	if c.Limits.ReshardRate != 0 {
		return catalog.Result{}, reject(catalog.ErrInvalidArgument,
			"a reshard rate cannot be set for database %s, because it applies to whole tablet servers", c.Database)
	}

	d, ok := tree.Get(&tx.state.databases, c.Database)
	if !ok {
		return catalog.Result{}, reject(catalog.ErrDatabaseNotExist, "database %s does not exist", c.Database)
	}

	l, err := changeLimits(d.Limits, c)
	if err != nil {
		return catalog.Result{}, err
	}
	if l == d.Limits {
		return catalog.Result{}, nil
	}

	n := *d
	n.Limits = l
	tx.forgetViolations()
	n.Revision = tx.rev
	n.UpdateTime = tx.state.cluster.Wall
	tx.putDatabase(d, &n)
	return catalog.Result{Changed: true}, nil
}

// minReshardRate keeps the wait after one batch short, so that a higher limit takes effect soon.
const minReshardRate = 64 << 10

func checkLimits(l catalog.Limits) *catalog.Error {
	if l.Bytes > catalog.MaxLimits().Bytes {
		return rejectLimit(catalog.ErrTooLarge, catalog.MaxLimits().Bytes, l.Bytes,
			"quota of %d bytes exceeds the maximum of %d", l.Bytes, catalog.MaxLimits().Bytes)
	}

	rate := l.ReshardRate
	if limit := catalog.MaxLimits().ReshardRate; rate != 0 && (rate < minReshardRate || rate > limit) {
		return reject(catalog.ErrInvalidArgument, "the reshard rate is %d bytes per second, want %d to %d",
			rate, minReshardRate, limit)
	}

	for _, f := range []struct {
		name       string
		value, max uint32
	}{
		{"buckets", l.Buckets, catalog.MaxLimits().Buckets},
		{"partitions", l.Partitions, catalog.MaxLimits().Partitions},
		{"replicas", l.Replicas, catalog.MaxLimits().Replicas},
	} {
		if f.value > f.max {
			return rejectLimit(catalog.ErrTooLarge, uint64(f.max), uint64(f.value), "%s limit %d exceeds the maximum of %d",
				f.name, f.value, f.max)
		}
	}
	return nil
}

// Names and comments have the same limits in all rows.
const (
	maxNameBytes = tablerules.MaxNameBytes
	maxComment   = tablerules.MaxCommentBytes
)

func checkString(field, v string, limit int) *catalog.Error {
	return tablerules.CheckString(field, v, limit)
}
