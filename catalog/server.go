package catalog

import (
	"strconv"
	"strings"
)

// Server is the record of a tablet server. It remains after the lease expires, until
// UnregisterServer deletes it.
type Server struct {
	ID          ServerID
	Incarnation ServerIncarnation
	// DirectoryID identifies the server's data directory. If a server registers again under the
	// same server ID but presents a different directory ID, it has lost its replicas.
	DirectoryID string
	// Listeners are "NAME://host:port" or "host:port".
	Listeners []string
	Rack      string
	TTL       Millis
	// RenewTime and RenewRevision are the lease clock time and the revision of the last renewal.
	RenewTime     Millis
	RenewRevision Revision
	// Live is false once the lease has expired.
	Live bool
	// ShuttingDown is set during a controlled shutdown. Such a server is not elected as a leader.
	ShuttingDown bool
	Tag          ServerTag
	RegisterTime Millis // Unix time at which this incarnation registered
	// Owner is the principal that registered the server. It is empty if authentication is disabled.
	Owner    string
	Revision Revision
	Storage  Storage
	Failover Failover
	hashed
}

// Storage describes where a tablet server keeps its replicas. Either all servers of a cluster use
// StorageShared, or none does.
type Storage uint8

// Kinds of storage.
const (
	// StorageLocal is a local disk on which acknowledged writes may not be synced yet.
	StorageLocal Storage = iota
	// StorageSynced is a local disk on which every write is synced before it is acknowledged.
	StorageSynced
	// StorageShared is storage that all servers access, so that every replica is always complete.
	StorageShared
	// StorageUnreplicated is a local disk whose data the server does not copy to other servers. Its
	// buckets cannot be moved.
	StorageUnreplicated
)

// sharedStorage reports whether the cluster's tablet servers use shared storage.
func (s *State) sharedStorage() bool {
	_, v, ok := s.servers.first()
	return ok && v.Storage == StorageShared
}

// ServerTag keeps new replicas away from a server. A TemporaryOffline server still gets replicas of
// new buckets if there are not enough live servers.
type ServerTag uint8

// Tablet server tags.
const (
	NoTag ServerTag = iota
	PermanentOffline
	TemporaryOffline
)

// String returns the name of the tag, such as "permanent-offline".
func (t ServerTag) String() string {
	switch t {
	case NoTag:
		return "none"
	case PermanentOffline:
		return "permanent-offline"
	case TemporaryOffline:
		return "temporary-offline"
	default:
		return itoa(int64(t))
	}
}

// assignable reports whether a server may be the target of a move, or in the ISR of a new bucket.
func (v *Server) assignable() bool { return v.Live && !v.ShuttingDown && v.Tag == NoTag }

// Limits of a tablet server registration.
const (
	minServerTTL Millis = 1_000
	MaxServerTTL Millis = 600_000
	maxListeners        = 16
	// maxServers limits the number of records. Assignments and failover steps examine all of them.
	maxServers = 20_000
	// ordinaryServerBytes is a record size that is exempt from the quota when a known server
	// registers again. The record may grow up to this size even if the quota is exhausted.
	ordinaryServerBytes = 1024
)

// RegisterServer creates or replaces the record of a tablet server. Result.IDs holds the server's
// new incarnation.
//
// If the directory ID matches the existing record, the record is replaced immediately. A different
// directory ID means that the server has lost its data, so the server is removed from every ISR.
// Such a registration is rejected while the old lease is valid, or if the old directory has the
// only copy of a bucket.
//
// The zero values of Storage, Previous and Clean make the cluster assume that the server may have
// lost acknowledged writes.
type RegisterServer struct {
	ID          ServerID
	DirectoryID string
	Listeners   []string
	Rack        string
	TTL         Millis
	Storage     Storage
	// Previous is the last incarnation that used the directory, or 0. Clean is true if no write of
	// that incarnation was lost: it is still running, or it synced all data before it exited.
	//
	// A lower value than the cluster expects identifies an old copy of the directory. A server must
	// store its incarnation and then renew its lease before it serves. An incarnation that never
	// renewed is not expected, because it may have exited before it could be stored.
	Previous ServerIncarnation
	Clean    bool
}

func (tx *Txn) registerServer(c RegisterServer) (Result, *Error) {
	if err := checkServer(c); err != nil {
		return Result{}, err
	}
	cl := &tx.s.cluster
	if err := cl.ServerGrace.check(cl.Lease, "tablet server leases"); err != nil {
		return Result{}, err
	}
	old, _ := tx.s.servers.get(c.ID)
	if n := tx.s.servers.len(); old == nil && n >= maxServers {
		return Result{}, rejectLimit(ErrTooLarge, maxServers, uint64(n+1),
			"the cluster has reached its limit of %d tablet servers; unregister those that are gone", maxServers)
	}
	if err := tx.checkStorage(c, old); err != nil {
		return Result{}, err
	}
	v := &Server{
		ID: c.ID, Incarnation: cl.Incarnation.serverAt(tx.rev), DirectoryID: c.DirectoryID, Listeners: c.Listeners,
		Rack: c.Rack, TTL: c.TTL, Storage: c.Storage,
		RenewTime: cl.Lease, RenewRevision: tx.rev, Live: true, RegisterTime: cl.Wall, Owner: tx.actor, Revision: tx.rev,
	}
	growth := sizeOf(v)
	if old != nil {
		v.Tag, v.Failover = old.Tag, old.Failover
		growth -= max(sizeOf(old), ordinaryServerBytes)
	}
	if err := tx.s.orReserve(tx.s.checkQuota("", growth), serverReserve, v.Owner, growth); err != nil {
		return Result{}, err
	}
	f := &v.Failover
	if old != nil && old.RenewRevision > f.Registered {
		f.Served = old.Incarnation
	}
	switch f.Registered = tx.rev; {
	case old == nil:
	case old.DirectoryID != c.DirectoryID:
		f.Wiped = tx.rev
	case c.Previous < f.Served || !c.Clean && old.Storage != StorageSynced:
		f.Damaged = tx.rev
	case !c.Clean:
		f.Crashed = tx.rev
	}
	f.restart()
	tx.putServer(old, v, false)
	cl.ServerGrace.granted(v.TTL)
	tx.failOver(v.ID)
	return Result{Changed: true, IDs: []IDRange{{uint64(v.Incarnation), 1}}}, nil
}

// checkStorage rejects a registration whose storage could endanger data. The old argument is the
// server's current record, or nil.
func (tx *Txn) checkStorage(c RegisterServer, old *Server) *Error {
	s := &tx.s
	cl, shared, hosts := &s.cluster, c.Storage == StorageShared, s.hostedBy(c.ID).replicas > 0
	if shared != s.sharedStorage() && (s.servers.len() > 1 || s.servers.len() == 1 && (old == nil || hosts)) {
		names := map[bool]string{false: "local", true: "shared"}
		return reject(ErrInvalidArgument,
			"tablet server %d has %s storage, but the registered servers have %s storage; "+
				"unregister them first, or use another cluster", c.ID, names[shared], names[!shared])
	}
	// Only a restore lets a cluster inherit directories. Another cluster uses the same table IDs for
	// different tables.
	if first := cl.Incarnation.serverAt(0); c.Previous != 0 && !cl.Restored() &&
		(c.Previous < first || c.Previous > cl.Incarnation.serverAt(s.revision)) {
		return reject(ErrInvalidArgument,
			"directory %s of tablet server %d belongs to another cluster; "+
				"restore that cluster's snapshot, or use an empty directory", c.DirectoryID, c.ID)
	}
	if old == nil || old.DirectoryID == c.DirectoryID {
		return nil
	}
	if left := old.TTL - (cl.Lease - old.RenewTime); old.Live && left > 0 {
		return reject(ErrServerIDInUse, "tablet server %d is registered with directory ID %s for another %d ms",
			c.ID, old.DirectoryID, left)
	}
	if err := tx.checkCopiesKnown(c.ID); err != nil {
		return err
	}
	if n := s.soleCopies(c.ID); n > 0 {
		return rejectLimit(ErrServerIDInUse, 0, uint64(n),
			"directory %s of tablet server %d has the only copy of %d buckets: "+
				"start the server with that directory, or unregister it and abandon the data", old.DirectoryID, c.ID,
			n).because(ReasonAbandonRequired)
	}
	return nil
}

func checkServer(c RegisterServer) *Error {
	switch {
	case c.ID < 0:
		return reject(ErrInvalidArgument, "tablet server ID %d must not be negative", c.ID)
	case c.TTL < minServerTTL || c.TTL > MaxServerTTL:
		return reject(ErrInvalidArgument, "TTL %d ms is out of range %d..%d ms", c.TTL, minServerTTL, MaxServerTTL)
	case c.Storage > StorageUnreplicated:
		return reject(ErrInvalidArgument, "unknown storage %d, want 0..%d", c.Storage, StorageUnreplicated)
	case c.DirectoryID == "":
		return reject(ErrInvalidArgument, "directory ID of tablet server %d is empty", c.ID)
	case len(c.Listeners) < 1 || len(c.Listeners) > maxListeners:
		return reject(ErrInvalidArgument,
			"tablet server %d has %d listeners, want 1..%d", c.ID, len(c.Listeners), maxListeners)
	}
	for _, l := range c.Listeners {
		if err := checkListener(l); err != nil {
			return err
		}
	}
	if err := checkString("rack", c.Rack, maxNameBytes); err != nil {
		return err
	}
	return checkString("directory ID", c.DirectoryID, maxNameBytes)
}

// checkListener requires the form "host:port" or "NAME://host:port".
func checkListener(l string) *Error {
	if err := checkString("listener", l, maxNameBytes); err != nil {
		return err
	}
	addr := l
	if _, rest, ok := strings.Cut(l, "://"); ok {
		addr = rest
	}
	i := strings.LastIndexByte(addr, ':')
	host, port := addr[:max(i, 0)], addr[i+1:]
	if strings.Contains(host, ":") && (host[0] != '[' || host[len(host)-1] != ']') {
		host = "" // an IPv6 address needs brackets
	}
	if n, err := strconv.Atoi(port); err != nil || n < 1 || n > 65535 || host == "" || strings.ContainsAny(host, " /") {
		return reject(ErrInvalidArgument, "listener %q is not host:port or NAME://host:port with a port in 1..65535", l)
	}
	return nil
}

// UnregisterServer deletes the record of a tablet server. It is rejected while the server has
// replicas, unless the server is down and Abandon is true. Abandoning a server's replicas may leave
// a bucket without a complete or suspect replica. Such a bucket restarts from the most recent log
// among its other replicas, which can lose data. Result.Count is the number of such buckets.
// Abandoning fails with ErrGracePeriod while the loss of another server's data is being applied.
//
// Result.More is true if the record remains until later failover steps have updated all of the
// server's buckets.
type UnregisterServer struct {
	ID          ServerID
	Incarnation Opt[ServerIncarnation]
	Abandon     bool
}

func (tx *Txn) unregisterServer(c UnregisterServer) (Result, *Error) {
	old, ok := tx.s.servers.get(c.ID)
	v := old
	if _, other, some := tx.s.servers.first(); !ok && some && c.Abandon && tx.s.hostedBy(c.ID).replicas > 0 {
		// After a restore, a bucket can wait for a server that joined after the snapshot.
		v = &Server{ID: c.ID, Storage: other.Storage, Revision: tx.rev}
	} else if !ok {
		return Result{}, reject(ErrServerNotExist, "tablet server %d is not registered", c.ID)
	}
	if c.Incarnation.Set && c.Incarnation.V != v.Incarnation {
		return Result{}, replacedBy(v, c.Incarnation.V)
	}
	n := tx.s.hostedBy(c.ID).replicas
	if n > 0 && (v.Live || !c.Abandon) {
		err := rejectLimit(ErrInvalidArgument, 0, uint64(n),
			"tablet server %d still hosts %d bucket replicas; %s", c.ID, n, tx.s.removalAdvice(v))
		if !v.Live {
			err.Reason = ReasonAbandonRequired
		}
		return Result{}, err
	}
	if err := tx.checkCopiesKnown(c.ID); err != nil {
		return Result{}, err
	}
	lost, row := tx.s.soleCopies(c.ID), *v
	row.Failover.Abandoned = tx.rev
	row.Failover.restart()
	tx.putServer(old, &row, ok)
	tx.failOver(c.ID)
	return Result{Changed: true, Count: int32(lost), More: tx.s.failing.has(c.ID)}, nil
}

// soleCopies returns the number of buckets whose data only the given server has.
func (s *State) soleCopies(id ServerID) int {
	if s.sharedStorage() {
		return 0
	}
	return s.hostedBy(id).sole
}

// checkCopiesKnown returns an error if soleCopies may be too low for the given server, because
// some buckets still list another server whose data is gone.
func (tx *Txn) checkCopiesKnown(id ServerID) *Error {
	s := &tx.s
	if s.sharedStorage() || s.hostedBy(id).replicas == 0 {
		return nil
	}
	for other := range s.failing.all {
		tx.addWork(readRowWork)
		v, _ := s.servers.get(other)
		if other != id && max(v.Failover.Wiped, v.Failover.Abandoned) > 0 {
			err := reject(ErrGracePeriod,
				"tablet server %d may have the only copy of a bucket, because server %d has lost its data "+
					"and is still failing over; retry in 1s", id, other)
			err.Current = 1000
			return err
		}
	}
	return nil
}

// removalAdvice describes how an operator can remove the replicas of a server.
func (s *State) removalAdvice(v *Server) string {
	const rebalance = "tag it permanent-offline and rebalance first"
	if v.Live {
		return rebalance
	}
	if n := s.soleCopies(v.ID); n > 0 {
		return "no other server has the data of " + itoa(int64(n)) +
			" of them: restart it, or abandon its replicas and lose that data"
	}
	return "start it with an empty directory, " + rebalance + ", or abandon its replicas, which other servers also have"
}

// TagServer sets a tag on tablet servers, or clears the tag if Remove is true.
type TagServer struct {
	IDs    []ServerID
	Tag    ServerTag
	Remove bool
}

// tagServer atomically sets or clears a tag on all listed servers.
func (tx *Txn) tagServer(c TagServer) (Result, *Error) {
	if c.Tag != PermanentOffline && c.Tag != TemporaryOffline {
		return Result{}, reject(ErrInvalidArgument,
			"unknown server tag %d, want permanent-offline (1) or temporary-offline (2)", c.Tag)
	}
	if len(c.IDs) == 0 || len(c.IDs) > maxTxn*8 {
		return Result{}, reject(ErrInvalidArgument, "request tags %d servers, want 1..%d", len(c.IDs), maxTxn*8)
	}
	for _, id := range c.IDs {
		v, ok := tx.s.servers.get(id)
		switch {
		case !ok:
			return Result{}, reject(ErrServerNotExist, "tablet server %d is not registered", id)
		case !c.Remove && v.Tag != NoTag && v.Tag != c.Tag:
			return Result{}, reject(ErrServerTagAlreadyExist, "tablet server %d is already tagged %s", id, v.Tag)
		case c.Remove && v.Tag != c.Tag:
			return Result{}, reject(ErrServerTagNotExist, "tablet server %d is not tagged %s", id, c.Tag)
		}
	}
	var r Result
	for _, id := range c.IDs {
		old, _ := tx.s.servers.get(id)
		v := *old
		if v.Tag = c.Tag; c.Remove {
			v.Tag = NoTag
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
func (tx *Txn) checkCaller(id ServerID, incarnation ServerIncarnation) *Error {
	v, ok := tx.s.servers.get(id)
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
