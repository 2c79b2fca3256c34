package zkmigrate

import (
	"context"
	"errors"
	"fmt"
	"math"
	"slices"
	"strings"

	"github.com/go-zookeeper/zk"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/catalog/znode"
)

// ZooKeeper has no request that sets a version or a sequence counter, so the copy repeats writes
// until each counter reaches its value in the source. Setting the data increments the version, and
// setting the ACL increments the ACL version. Creating and deleting a child in one transaction
// increments the sequence counter.

const (
	// placeholder is the temporary data that is written to raise a znode's version. The real data
	// may be large, so only the last write contains it.
	placeholder = "(incomplete copy)"
	// multiBytes limits the estimated size of a transaction. opBytes is an upper bound on the size
	// of one operation, not counting its path.
	multiBytes, opBytes = 64 << 10, 64
)

// goal returns the target value for a counter: its value in the source, capped at MaxReplay. A
// negative source value has overflowed, so it is treated as unsigned.
func (j *job) goal(source int32) int32 { return int32(min(uint32(source), uint32(j.MaxReplay))) }

func (k *ZooKeeper) prepare(_ context.Context, j *job) error {
	superuser, err := k.probe(0)
	if err != nil {
		return explain("write", probePath, err)
	}

	var largest *record
	for _, z := range slices.Concat(j.ancestors, j.source.list) {
		if missing := k.missingPermission(z); missing != "" && !superuser {
			return rejectf(catalog.ErrAuthorization,
				"cannot copy znode %s, because its ACL does not give this client the %s permission; use credentials "+
					"that it accepts, or those of ZooKeeper's superuser (nothing was written)", z.path, missing)
		}
		if largest == nil || requestBytes(z) > requestBytes(largest) {
			largest = z
		}
	}

	if _, err := k.probe(requestBytes(largest)); err != nil {
		return rejectf(catalog.ErrTooLarge,
			"znode %s needs a request of %d bytes, and ZooKeeper closed the connection after a request of that size; "+
				"raise jute.maxbuffer on its servers and clients (nothing was written)", largest.path, requestBytes(largest))
	}
	return nil
}

// probePath is a znode that only the superuser may write.
const probePath = "/zookeeper/config"

// probe sends a write of at least the given size to probePath. The write always fails, because its
// expected version never matches. If the request exceeds jute.maxbuffer, ZooKeeper closes the
// connection and probe returns an error. If the request fits, the error code reveals whether the
// session belongs to the superuser, because ZooKeeper checks the ACL before the version.
func (k *ZooKeeper) probe(size int) (superuser bool, err error) {
	const overhead = 20 + len(probePath) // the header, two lengths and the version
	_, err = k.conn.Set(probePath, make([]byte, max(0, size-overhead)), math.MinInt32)
	if probeWasRejected(err) {
		return errors.Is(err, zk.ErrBadVersion), nil
	}
	return false, err
}

// probeWasRejected reports whether err is an expected response to a write to probePath.
func probeWasRejected(err error) bool {
	return errors.Is(err, zk.ErrBadVersion) || errors.Is(err, zk.ErrNoAuth) || errors.Is(err, zk.ErrNoNode) ||
		errors.Is(err, zk.ErrBadArguments)
}

// requestBytes returns the size of the largest request that is needed to write z.
func requestBytes(z *record) int {
	acl := 4
	for _, entry := range z.acl {
		acl += 12 + len(entry.Identity.Scheme) + len(entry.Identity.ID)
	}
	if z.stat.Version != 0 { // the data and the ACL are in different requests
		return 20 + len(z.path) + max(len(z.data), len(placeholder)+acl)
	}
	return 20 + len(z.path) + len(z.data) + acl
}

// missingPermission checks that z's ACL grants this session the permissions needed to write and
// verify z. It returns the name of the first missing permission, or "" if none is missing. The copy
// cannot use a temporary ACL instead, because that would change the ACL version and could expose
// the data.
func (k *ZooKeeper) missingPermission(z *record) string {
	identities := k.dialer.identities()
	has := func(p znode.Permissions) bool { return znode.Allows(z.acl, p, identities) }
	digests := slices.ContainsFunc(z.acl, func(entry znode.ACL) bool {
		return entry.Identity.Scheme == znode.SchemeDigest
	})
	return firstFailed(check{"read", has(znode.PermRead)}, check{"write", has(znode.PermWrite) || z.stat.Version == 0},
		check{"create", has(znode.PermCreate) || z.sequence() == 0},
		check{"delete", has(znode.PermDelete) || z.sequence() == z.stat.Children},
		check{"admin", has(znode.PermAdmin) || z.stat.ACLVersion == 0 && !digests})
}

func (*ZooKeeper) resumable(want, have *record) string {
	w := want.stat
	h := have.stat
	root := have.path == "/"
	raising := string(have.data) == placeholder && h.Version != w.Version
	return firstFailed(check{"data", want.sameData(have) || raising || root && h.Version == 0},
		check{"ACL", want.sameACL(have) || root && h.ACLVersion == 0},
		check{"version", uint32(h.Version) <= uint32(w.Version) && uint32(h.ACLVersion) <= uint32(w.ACLVersion)},
		check{"mode", h.Owner == 0})
}

func (k *ZooKeeper) difference(j *job, want, have *record) string {
	w := want.stat
	h := have.stat
	return firstFailed(check{"data", want.sameData(have)}, check{"ACL", want.sameACL(have)},
		check{"number of children", h.Children == w.Children},
		check{"version", h.Version >= j.goal(w.Version) && h.ACLVersion >= j.goal(w.ACLVersion)},
		check{"sequence counter", have.sequence() >= j.goal(want.sequence())},
		check{"version", k.resumable(want, have) == ""})
}

func (k *ZooKeeper) write(ctx context.Context, j *job) (written int, err error) {
	for _, z := range j.ancestors {
		if _, err := k.conn.Create(z.path, z.data, zk.FlagPersistent, aclOf(z)); err != nil {
			return 0, explain("create", z.path, err)
		}
	}

	var pending []*record
	for _, z := range j.source.list {
		if have := j.existing.byPath[z.path]; have == nil || k.difference(j, z, have) != "" {
			pending = append(pending, z)
		}
	}

	p := j.step("write", len(pending))
	for rest := pending; len(rest) > 0; {
		level := firstLevel(rest)
		if err := forEach(ctx, len(level), func(i int) error {
			if err := k.writeZnode(ctx, j, level[i]); err != nil {
				return err
			}
			p.add(1, 0)
			return nil
		}); err != nil {
			return 0, err
		}
		rest = rest[len(level):]
	}

	// Raise the sequence counters last, because creating a child also increments its parent's
	// counter.
	p = j.step("raise sequence counters", len(pending))
	return len(j.ancestors) + len(pending), forEach(ctx, len(pending), func(i int) error {
		if err := k.raiseSequence(ctx, j, pending[i]); err != nil {
			return err
		}
		p.add(1, 0)
		return nil
	})
}

// firstLevel returns the longest prefix of list in which all znodes have the same depth.
func firstLevel(list []*record) []*record {
	depth := func(z *record) int { return strings.Count(strings.TrimSuffix(z.path, "/"), "/") }
	if i := slices.IndexFunc(list, func(z *record) bool { return depth(z) != depth(list[0]) }); i >= 0 {
		return list[:i]
	}
	return list
}

func aclOf(z *record) (acl []zk.ACL) {
	for _, e := range z.acl {
		acl = append(acl, zk.ACL{Perms: int32(e.Permissions), Scheme: e.Identity.Scheme, ID: e.Identity.ID})
	}
	return acl
}

// writeZnode creates a znode if it is missing. It then sets the data and the ACL, and raises the
// data and ACL versions.
func (k *ZooKeeper) writeZnode(ctx context.Context, j *job, want *record) error {
	have := j.existing.byPath[want.path]
	if have == nil {
		have = &record{data: want.data, acl: want.acl}
		if j.goal(want.stat.Version) > 0 {
			have.data = []byte(placeholder)
		}
		if _, err := k.conn.Create(want.path, have.data, zk.FlagPersistent, aclOf(want)); err != nil {
			return explain("create", want.path, err)
		}
	}

	if goal := j.goal(want.stat.Version); have.stat.Version < goal || !want.sameData(have) {
		last := max(have.stat.Version, goal-1)
		if err := k.replay(ctx, want.path, have.stat.Version, last, func(version int32) []any {
			return []any{&zk.SetDataRequest{Path: want.path, Data: []byte(placeholder), Version: version}}
		}); err != nil {
			return err
		}
		if _, err := k.conn.Set(want.path, want.data, last); err != nil {
			return explain("write", want.path, err)
		}
	}

	goal := j.goal(want.stat.ACLVersion)
	if !want.sameACL(have) { // only the root can already exist with a different ACL
		goal = max(goal, 1)
	}

	for version := have.stat.ACLVersion; version < goal && ctx.Err() == nil; version++ {
		if _, err := k.conn.SetACL(want.path, aclOf(want), version); err != nil { // SetACL is not allowed in a transaction
			return explain("set the ACL of", want.path, err)
		}
	}
	return context.Cause(ctx)
}

func (k *ZooKeeper) raiseSequence(ctx context.Context, j *job, want *record) error {
	goal := j.goal(want.sequence())
	if goal <= want.stat.Children && want.path != "/" { // the root's sequence counter does not count /zookeeper
		return nil
	}

	have, err := k.get(ctx, want.path, false)
	if have == nil {
		return err // verification reports a missing znode
	}

	child := childPath(want.path, "copy")
	for j.source.byPath[child] != nil {
		child += "-"
	}

	return k.replay(ctx, child, have.sequence(), goal, func(int32) []any {
		return []any{&zk.CreateRequest{Path: child, Acl: zk.WorldACL(zk.PermAll)}, &zk.DeleteRequest{Path: child}}
	})
}

// replay raises a counter to the given final value in as few transactions as possible. The callback
// receives the counter's current value and returns the operations that increment it.
func (k *ZooKeeper) replay(ctx context.Context, path string, from, to int32, raise func(value int32) []any) error {
	for from < to && ctx.Err() == nil {
		var ops []any
		for ; from < to && len(ops)*(opBytes+len(path)) < multiBytes; from++ {
			ops = append(ops, raise(from)...)
		}
		if _, err := k.conn.Multi(ops...); err != nil {
			return explain("write", path, err)
		}
	}
	return context.Cause(ctx)
}

func (*ZooKeeper) losses(j *job, copied *tree, r *Report) {
	var modes, lower, higher []string
	var newest znode.Zxid
	for _, want := range j.source.list {
		have := copied.byPath[want.path]
		newest = max(newest, have.lastZxid())
		if want.expires {
			modes = append(modes, want.path)
		}

		compare := func(counter string, source, target int32) {
			if target == source {
				return
			}
			list := &higher
			if uint32(target) < uint32(source) {
				list = &lower
			}
			*list = append(*list, fmt.Sprintf("%s: %s %d instead of %d", want.path, counter, target, source))
		}

		compare("version", want.stat.Version, have.stat.Version)
		compare("ACL version", want.stat.ACLVersion, have.stat.ACLVersion)
		compare("sequence counter", want.sequence(), have.sequence())
	}

	r.NotPreserved = append(r.NotPreserved,
		Loss{fmt.Sprintf("all zxids are new: the highest is %#x, and was %#x in the source", newest, j.zxid), []string{}},
		Loss{"creation and modification times were set by the target", []string{}})
	r.lose("container and TTL znodes are now persistent, because ZooKeeper could have deleted them during the copy", modes)
	r.lose(fmt.Sprintf("counters were only raised to the replay limit of %d", j.MaxReplay), lower)
	r.lose("sequence counters were already higher in the target", higher)
}
