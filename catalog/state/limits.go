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
	if over == (catalog.Limits{}) {
		return base // the usual case allocates nothing
	}

	merged := base
	changes := over
	for _, limit := range limitTable {
		limit.set(&merged, cmp.Or(limit.Get(&changes), limit.Get(&merged)))
	}
	return merged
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

		at := slices.IndexFunc(limitTable, func(limit Limit) bool { return limit.Name == name })
		if at < 0 {
			return l, reject(catalog.ErrInvalidArgument,
				"cannot reset unknown limit %.64q: want buckets, partitions, replicas, bytes, znode_bytes or reshard_rate", name)
		}
		limitTable[at].set(&l, 0)
	}
	return mergeLimits(l, c.Limits), nil
}

func (tx *Txn) setDatabaseLimits(c catalog.SetLimits) (catalog.Result, *catalog.Error) {
	for _, limit := range limitTable {
		if limit.notForDatabase != "" && limit.Get(&c.Limits) != 0 {
			return catalog.Result{}, reject(catalog.ErrInvalidArgument, limit.notForDatabase, c.Database)
		}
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

func checkLimits(l catalog.Limits) *catalog.Error {
	for _, limit := range limitTable {
		if limit.check == nil || limit.Get(&l) == 0 {
			continue
		}
		if err := limit.check(limit.Name, limit.Get(&l), limit.Get(new(catalog.MaxLimits()))); err != nil {
			return err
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
