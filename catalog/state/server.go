package state

import (
	"strconv"
	"strings"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/catalog/internal/tree"
	"github.com/stavedb/stave/internal/base/plural"
	"github.com/stavedb/stave/internal/syscmd"
)

// sharedStorage reports whether the cluster's tablet servers use shared storage.
func (s *State) sharedStorage() bool {
	_, v, ok := tree.First(&s.servers)
	return ok && v.Storage == catalog.StorageShared
}

// Limits of a tablet server registration.
const minServerTTL catalog.Millis = 1_000

const (
	maxListeners = 16
	// maxServers limits the number of records. Assignments and failover steps examine all of them.
	maxServers = 20_000
	// ordinaryServerBytes is a record size that is exempt from the quota when a known server
	// registers again. The record may grow up to this size even if the quota is exhausted.
	ordinaryServerBytes = 1024
)

func (tx *Txn) registerServer(c syscmd.RegisterServer) (catalog.Result, *catalog.Error) {
	if err := checkServer(c); err != nil {
		return catalog.Result{}, err
	}

	if err := tx.state.checkOrigin(&c); err != nil {
		return catalog.Result{}, err
	}
	if err := tx.state.checkSeen(c.ID, c.Seen); err != nil {
		return catalog.Result{}, err
	}

	cl := &tx.state.cluster
	if err := checkGrace(&cl.ServerGrace, cl.Lease, "tablet server leases"); err != nil {
		return catalog.Result{}, err
	}

	old, _ := tree.Get(&tx.state.servers, c.ID)
	if n := tree.Len(&tx.state.servers); old == nil && n >= maxServers {
		return catalog.Result{}, rejectLimit(catalog.ErrTooLarge, maxServers, uint64(n+1),
			"the cluster has reached its limit of %d tablet servers; unregister those that are gone", maxServers)
	}
	if old == nil && tx.actor != "" { // without authentication, there is nobody to share with
		if err := tx.state.checkShare(catalog.ErrTooLarge, serverCountPool, tx.actor, 1); err != nil {
			return catalog.Result{}, err
		}
	}
	if err := tx.checkStorage(c, old); err != nil {
		return catalog.Result{}, err
	}

	// Two processes that start at the same moment have both found the ID unused.
	mayBeServing := old != nil && old.Live && old.Resigns && old.Incarnation != c.Replaces
	if mayBeServing && c.Resigns {
		return catalog.Result{}, replacedBy(old, c.Replaces)
	}

	v := &catalog.Server{
		ID:            c.ID,
		Incarnation:   serverIncarnationAt(cl.Incarnation, tx.rev),
		DirectoryID:   c.DirectoryID,
		Listeners:     c.Listeners,
		Rack:          c.Rack,
		TTL:           c.TTL,
		Storage:       c.Storage,
		RenewTime:     cl.Lease,
		RenewRevision: tx.rev,
		Live:          true,
		RegisterTime:  cl.Wall,
		Owner:         tx.actor,
		Revision:      tx.rev,
		Seen:          tx.state.seenBy(c.ID),
		Resigns:       c.Resigns,
		Copies:        c.Copies,
		Disk:          c.Disk,
		Node:          c.Node,
	}
	growth := sizeOf(v)
	if old != nil {
		v.Tag = old.Tag
		v.Failover = old.Failover
		growth -= max(sizeOf(old), ordinaryServerBytes)
	}
	if old != nil && old.DirectoryID == c.DirectoryID {
		v.Checkpoint = old.Checkpoint // this process may exit before it reports one
	}

	if err := tx.state.orReserve(tx.state.checkQuota("", growth), serverReserve, v.Owner, growth); err != nil {
		return catalog.Result{}, err
	}

	if old != nil {
		tx.recordRestart(&v.Failover, old, &c)
	} else {
		v.Failover.Joined = tx.rev
	}
	if tx.joinsEmpty(old, &c) {
		v.Failover.Joined = tx.rev
		v.Failover.Wiped = tx.rev
	}
	if tx.endsOutage(v) {
		v.Failover.VisitsAll = true
	}
	v.Failover.Registered = tx.rev
	restartFailover(&v.Failover)

	tx.putServer(old, v, false)
	recordGrant(&cl.ServerGrace, v.TTL)
	tx.failOver(v.ID)
	return catalog.Result{Changed: true, ServerIncarnation: v.Incarnation}, nil
}

// emptyJoinLevel is the feature level from which a restored cluster records that a server has joined without data.
const emptyJoinLevel catalog.FeatureLevel = 2

// joinsEmpty reports whether a server brings an unused directory to a restored cluster. That cluster may yet learn of
// replicas that the server got after the snapshot, and must not take their empty logs for complete.
func (tx *Txn) joinsEmpty(old *catalog.Server, c *syscmd.RegisterServer) bool {
	cl := &tx.state.cluster
	hasNewDirectory := old == nil || old.DirectoryID != c.DirectoryID
	return cl.Level >= emptyJoinLevel && cl.Restored() && hasNewDirectory && c.Previous == 0
}

// recordRestart records in f what a known server may have lost since its previous registration.
func (tx *Txn) recordRestart(f *catalog.Failover, old *catalog.Server, c *syscmd.RegisterServer) {
	// An incarnation only writes after it has renewed its lease.
	if old.RenewRevision > old.Failover.Registered {
		f.Served = old.Incarnation
	}

	isOldCopy := c.Previous < f.Served
	crashedUnsynced := !c.Clean && old.Storage != catalog.StorageSynced
	switch {
	case old.DirectoryID != c.DirectoryID:
		f.Wiped = tx.rev
	case isOldCopy || crashedUnsynced:
		f.Damaged = tx.rev
	case !c.Clean:
		f.Crashed = tx.rev
	}
}

// checkOrigin rejects a server whose data may belong to another cluster, which uses the same table IDs for
// different tables.
func (s *State) checkOrigin(c *syscmd.RegisterServer) *catalog.Error {
	cl := &s.cluster
	if c.ClusterID != "" && c.ClusterID != cl.ID {
		return reject(catalog.ErrInvalidArgument,
			"the data of tablet server %d belongs to cluster %.64q, but this is cluster %s; correct the endpoints",
			c.ID, c.ClusterID, cl.ID)
	}

	if c.ClusterID != "" { // checkSeen detects data from a later state
		return nil
	}

	issuedHere := c.Previous >= serverIncarnationAt(cl.Incarnation, 0) &&
		c.Previous <= serverIncarnationAt(cl.Incarnation, s.revision)
	if c.Previous == 0 || issuedHere {
		return nil
	}

	// Only a restore lets a cluster inherit directories.
	old, ok := tree.Get(&s.servers, c.ID)
	knowsDirectory := ok && old.DirectoryID == c.DirectoryID
	if cl.Restored() && knowsDirectory {
		return nil
	}
	return reject(catalog.ErrInvalidArgument,
		"directory %s of tablet server %d belongs to another cluster; "+
			"restore that cluster's snapshot, or use an empty directory", c.DirectoryID, c.ID)
}

// checkStorage rejects a registration whose storage could endanger data. The old argument is the
// server's current record, or nil.
func (tx *Txn) checkStorage(c syscmd.RegisterServer, old *catalog.Server) *catalog.Error {
	s := &tx.state
	cl := &s.cluster
	shared := c.Storage == catalog.StorageShared
	isOnlyServer := old != nil && tree.Len(&s.servers) == 1
	hasKeptRows := tree.Len(&s.keptDrops) > 0
	aloneAndEmpty := isOnlyServer && s.hostedBy(c.ID).replicas == 0 && !hasKeptRows
	mayChooseStorage := tree.Len(&s.servers) == 0 || aloneAndEmpty
	if shared != s.sharedStorage() && !mayChooseStorage {
		names := map[bool]string{false: "local", true: "shared"}
		return reject(catalog.ErrInvalidArgument,
			"tablet server %d has %s storage, but the registered servers have %s storage; "+
				"purge what was dropped and unregister them first, or use another cluster", c.ID, names[shared], names[!shared])
	}

	if old == nil || old.DirectoryID == c.DirectoryID {
		return nil
	}

	if left := old.TTL - (cl.Lease - old.RenewTime); old.Live && left > 0 {
		return reject(catalog.ErrServerIDInUse, "tablet server %d is registered with directory ID %s for another %d ms",
			c.ID, old.DirectoryID, left)
	}
	if err := tx.checkCopiesKnown(c.ID); err != nil {
		return err
	}
	if n := s.soleCopies(c.ID); n > 0 {
		return withReason(rejectLimit(catalog.ErrServerIDInUse, 0, uint64(n),
			"directory %s of tablet server %d has the only copy of %s: "+
				"start the server with that directory, or run 'stave recover'", old.DirectoryID, c.ID,
			plural.Count(n, "bucket")), catalog.ReasonAbandonRequired)
	}
	return nil
}

func checkServer(c syscmd.RegisterServer) *catalog.Error {
	switch {
	case c.ID < 0:
		return reject(catalog.ErrInvalidArgument, "tablet server ID %d must not be negative", c.ID)
	case c.TTL < minServerTTL || c.TTL > syscmd.MaxServerTTL:
		return reject(catalog.ErrInvalidArgument, "TTL %d ms is out of range %d..%d ms", c.TTL, minServerTTL,
			syscmd.MaxServerTTL)
	case c.Storage > catalog.StorageShared:
		return reject(catalog.ErrInvalidArgument, "unknown storage %d, want 0..%d", c.Storage, catalog.StorageShared)
	case c.DirectoryID == "":
		return reject(catalog.ErrInvalidArgument, "directory ID of tablet server %d is empty", c.ID)
	case len(c.Listeners) < 1 || len(c.Listeners) > maxListeners:
		return reject(catalog.ErrInvalidArgument,
			"tablet server %d has %d listeners, want 1..%d", c.ID, len(c.Listeners), maxListeners)
	}

	for _, l := range c.Listeners {
		if err := checkListener(l); err != nil {
			return err
		}
	}

	if err := checkDisk(c.Disk); err != nil {
		return err
	}
	if err := checkString("rack", c.Rack, maxNameBytes); err != nil {
		return err
	}
	if err := checkString("node ID", c.Node, maxNameBytes); err != nil {
		return err
	}
	return checkString("directory ID", c.DirectoryID, maxNameBytes)
}

// checkListener requires the form "host:port" or "NAME://host:port".
func checkListener(l string) *catalog.Error {
	if err := checkString("listener", l, maxNameBytes); err != nil {
		return err
	}

	addr := l
	if _, rest, ok := strings.Cut(l, "://"); ok {
		addr = rest
	}

	i := strings.LastIndexByte(addr, ':')
	host := addr[:max(i, 0)]
	port := addr[i+1:]
	bracketed := strings.HasPrefix(host, "[") && strings.HasSuffix(host, "]")
	bareIPv6 := strings.Contains(host, ":") && !bracketed
	validHost := host != "" && !bareIPv6 && !strings.ContainsAny(host, " /")

	n, err := strconv.Atoi(port)
	validPort := err == nil && n >= 1 && n <= 65535
	if !validHost || !validPort {
		return reject(catalog.ErrInvalidArgument,
			"listener %q is not host:port or NAME://host:port with a port in 1..65535", l)
	}
	return nil
}

func (tx *Txn) unregisterServer(c catalog.UnregisterServer) (catalog.Result, *catalog.Error) {
	old, ok := tree.Get(&tx.state.servers, c.ID)
	v := old
	if !ok {
		// After a restore, a bucket can wait for a server that joined after the snapshot.
		awaited := tx.state.hostedBy(c.ID).replicas > 0
		_, other, hasOther := tree.First(&tx.state.servers)
		if !c.Abandon || !awaited || !hasOther {
			return catalog.Result{}, reject(catalog.ErrServerNotExist, "tablet server %d is not registered", c.ID)
		}
		v = &catalog.Server{ID: c.ID, Storage: other.Storage, Revision: tx.rev, Seen: tx.state.seenBy(c.ID)}
	}
	if c.Incarnation.Set && c.Incarnation.V != v.Incarnation {
		return catalog.Result{}, replacedBy(v, c.Incarnation.V)
	}

	n := tx.state.hostedBy(c.ID).replicas
	mayAbandon := c.Abandon && !v.Live
	if n > 0 && !mayAbandon {
		err := rejectLimit(catalog.ErrInvalidArgument, 0, uint64(n),
			"tablet server %d still hosts %s; %s", c.ID, plural.Count(n, "bucket replica"), tx.state.removalAdvice(v))
		if !v.Live {
			err.Reason = catalog.ReasonAbandonRequired
		}
		return catalog.Result{}, err
	}

	if kept := tx.state.keptBy(c.ID); kept.replicas > kept.lost && !mayAbandon {
		return catalog.Result{}, keptRowsError(v, kept.replicas-kept.lost, "tag it permanent-offline and rebalance first")
	}
	if err := tx.checkCopiesKnown(c.ID); err != nil {
		return catalog.Result{}, err
	}

	lost := tx.state.soleCopies(c.ID)
	row := *v
	row.Failover.Abandoned = tx.rev
	restartFailover(&row.Failover)
	tx.putServer(old, &row, ok)
	tx.failOver(c.ID)
	return catalog.Result{Changed: true, LostBuckets: int32(lost), More: tree.Has(&tx.state.failing, c.ID)}, nil
}

// soleCopies returns the number of buckets whose data only the given server has.
func (s *State) soleCopies(id catalog.ServerID) int {
	if s.sharedStorage() {
		return 0
	}
	return s.hostedBy(id).sole
}

// checkCopiesKnown returns an error if soleCopies may be too low for the given server, because
// some buckets still list another server whose data is gone.
func (tx *Txn) checkCopiesKnown(id catalog.ServerID) *catalog.Error {
	s := &tx.state
	if s.sharedStorage() || s.hostedBy(id).replicas == 0 {
		return nil
	}

	for other := range tree.All(&s.failing) {
		tx.addWork(readRowWork)
		v, _ := tree.Get(&s.servers, other)
		if other != id && max(v.Failover.Wiped, v.Failover.Abandoned) > 0 {
			err := reject(catalog.ErrGracePeriod,
				"tablet server %d may have the only copy of a bucket, because server %d has lost its data "+
					"and is still failing over; retry in 1s", id, other)
			err.RetryAfter = 1000
			return err
		}
	}
	return nil
}

// removalAdvice describes how an operator can remove the replicas of a server.
func (s *State) removalAdvice(v *catalog.Server) string {
	const rebalance = "tag it permanent-offline and rebalance first"
	if v.Live {
		return rebalance
	}
	if n := s.soleCopies(v.ID); n > 0 {
		return "no other server has the data of " + itoa(int64(n)) +
			" of them: restart it, or recover from its loss"
	}
	return "other servers also have their data, so start it with an empty directory, or " + rebalance
}

// maxTagged limits the servers of one TagServer command.
const maxTagged = 1024

// tagServer atomically sets or clears a tag on all listed servers.
func (tx *Txn) tagServer(c catalog.TagServer) (catalog.Result, *catalog.Error) {
	if c.Tag != catalog.PermanentOffline && c.Tag != catalog.TemporaryOffline {
		return catalog.Result{}, reject(catalog.ErrInvalidArgument,
			"unknown server tag %d, want permanent-offline (1) or temporary-offline (2)", c.Tag)
	}
	if len(c.IDs) == 0 || len(c.IDs) > maxTagged {
		return catalog.Result{}, reject(catalog.ErrInvalidArgument, "request tags %d servers, want 1..%d", len(c.IDs),
			maxTagged)
	}

	for _, id := range c.IDs {
		v, ok := tree.Get(&tx.state.servers, id)
		switch {
		case !ok:
			return catalog.Result{}, reject(catalog.ErrServerNotExist, "tablet server %d is not registered", id)
		case !c.Remove && v.Tag != catalog.NoTag && v.Tag != c.Tag:
			return catalog.Result{}, reject(catalog.ErrServerTagAlreadyExist, "tablet server %d is already tagged %s", id, v.Tag)
		case c.Remove && v.Tag != c.Tag:
			return catalog.Result{}, reject(catalog.ErrServerTagNotExist, "tablet server %d is not tagged %s", id, c.Tag)
		}
	}

	var r catalog.Result
	for _, id := range c.IDs {
		old, _ := tree.Get(&tx.state.servers, id)
		v := *old
		v.Tag = c.Tag
		if c.Remove {
			v.Tag = catalog.NoTag
		}
		if v.Tag != old.Tag {
			v.Revision = tx.rev
			tx.putServer(old, &v, false)
			r.Changed = true
		}
	}
	return r, nil
}

// checkCaller rejects a tablet server that is not registered, or whose lease or incarnation is no
// longer valid.
func (tx *Txn) checkCaller(id catalog.ServerID, incarnation catalog.ServerIncarnation) *catalog.Error {
	v, ok := tree.Get(&tx.state.servers, id)
	switch {
	case !ok:
		return noLease(id, incarnation, "is not registered")
	case !v.Live && v.Incarnation == incarnation:
		return noLease(id, incarnation, "has an expired lease")
	case v.Incarnation != incarnation:
		return replacedBy(v, incarnation)
	}
	return nil
}
