package catalog

import (
	"slices"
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
	hashed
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
type RegisterServer struct {
	ID          ServerID
	DirectoryID string
	Listeners   []string
	Rack        string
	TTL         Millis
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
	if old != nil && old.Live && old.DirectoryID != c.DirectoryID && cl.Lease-old.RenewTime < old.TTL {
		return Result{}, reject(ErrServerIDInUse, "tablet server %d is registered with directory ID %s for another %d ms",
			c.ID, old.DirectoryID, old.TTL-(cl.Lease-old.RenewTime))
	}
	other := old != nil && old.DirectoryID != c.DirectoryID
	if other {
		if n := tx.s.soleCopies(c.ID); n > 0 {
			return Result{}, rejectLimit(ErrServerIDInUse, 0, uint64(n),
				"directory %s of tablet server %d has the only copy of %d buckets: "+
					"start the server with that directory, or unregister it and abandon the data", old.DirectoryID, c.ID,
				n).because(ReasonAbandonRequired)
		}
	}
	v := &Server{
		ID: c.ID, Incarnation: cl.Incarnation.serverAt(tx.rev), DirectoryID: c.DirectoryID, Listeners: c.Listeners,
		Rack: c.Rack, TTL: c.TTL,
		RenewTime: cl.Lease, RenewRevision: tx.rev, Live: true, RegisterTime: cl.Wall, Owner: tx.actor, Revision: tx.rev,
	}
	growth := sizeOf(v)
	if old != nil {
		v.Tag = old.Tag
		growth -= max(sizeOf(old), ordinaryServerBytes)
	}
	if err := tx.s.checkQuota("", growth); err != nil {
		return Result{}, err
	}
	tx.putServer(old, v, false)
	cl.ServerGrace.granted(v.TTL)
	if other { // the server's ISR memberships applied to the data in its old directory
		tx.leaveISRs(func(id ServerID) bool { return id == v.ID })
	}
	if old != nil && old.Live { // the previous process is gone, even if its lease has not expired
		tx.serversReplaced(v.ID)
	}
	tx.serverReturned(v.ID)
	return Result{Changed: true, IDs: []IDRange{{uint64(v.Incarnation), 1}}}, nil
}

// soleCopies counts the buckets for which the server is the only ISR member.
func (s *State) soleCopies(id ServerID) (n int) {
	s.eachBucket(func(_ BucketRef, b BucketState, _ []ServerID) {
		if len(b.ISR) == 1 && b.ISR[0] == id {
			n++
		}
	})
	return n
}

// leaveISRs removes servers that lost their data from every ISR that has another member. The other
// member does not have to be alive.
func (tx *Txn) leaveISRs(lost aliveFunc) {
	tx.eachPlaced(lost, func(_ bool, s BucketState, _ []ServerID) (BucketState, bool) {
		isr := filter(s.ISR, func(id ServerID) bool { return !lost(id) })
		if len(isr) == 0 || len(isr) == len(s.ISR) {
			return s, false
		}
		s.ISR = isr
		s.BucketEpoch++
		return s, true
	})
}

// serversReplaced moves leadership from a restarted server to another in-sync replica. If a bucket
// has no other in-sync replica, the restarted server is elected again. The election increments the
// leader epoch, which fences the server's previous incarnation.
func (tx *Txn) serversReplaced(id ServerID) {
	alive := tx.aliveSet()
	self := serverSet([]ServerID{id})
	tx.eachPlaced(self, func(standby bool, s BucketState, replicas []ServerID) (BucketState, bool) {
		return withoutServers(s, replicas, standby, self, func(s ServerID) bool { return s != id && alive(s) })
	})
}

func checkServer(c RegisterServer) *Error {
	switch {
	case c.ID < 0:
		return reject(ErrInvalidArgument, "tablet server ID %d must not be negative", c.ID)
	case c.TTL < minServerTTL || c.TTL > MaxServerTTL:
		return reject(ErrInvalidArgument, "TTL %d ms is out of range %d..%d ms", c.TTL, minServerTTL, MaxServerTTL)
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
// a bucket that has no in-sync replica on a registered server. Such a bucket restarts from its
// other replicas, which can lose data. Result.Count is the number of such buckets.
type UnregisterServer struct {
	ID          ServerID
	Incarnation Opt[ServerIncarnation]
	Abandon     bool
}

func (tx *Txn) unregisterServer(c UnregisterServer) (Result, *Error) {
	v, ok := tx.s.servers.get(c.ID)
	if !ok {
		return Result{}, reject(ErrServerNotExist, "tablet server %d is not registered", c.ID)
	}
	if c.Incarnation.Set && c.Incarnation.V != v.Incarnation {
		return Result{}, replacedBy(v, c.Incarnation.V)
	}
	n := tx.s.replicasOn(c.ID)
	if n > 0 && (v.Live || !c.Abandon) {
		err := rejectLimit(ErrInvalidArgument, 0, uint64(n),
			"tablet server %d still hosts %d bucket replicas; %s", c.ID, n, tx.s.removalAdvice(v))
		if !v.Live {
			err.Reason = ReasonAbandonRequired
		}
		return Result{}, err
	}
	tx.serverForgotten(c.ID)
	tx.deleteServer(v)
	return Result{Changed: true, Count: tx.abandonReplicas(n)}, nil
}

// removalAdvice describes how an operator can remove the replicas of a server.
func (s *State) removalAdvice(v *Server) string {
	const rebalance = "tag it permanent-offline and rebalance first"
	if v.Live {
		return rebalance
	}
	last := 0
	s.eachBucket(func(_ BucketRef, b BucketState, _ []ServerID) {
		if b.Ready && b.Leader == NoServer && slices.Contains(b.ISR, v.ID) {
			last++
		}
	})
	if last == 0 {
		return rebalance + ", or abandon its replicas, because other servers have all of their data"
	}
	return "no live server has the data of " + itoa(int64(last)) +
		" of them: restart it, or abandon its replicas and lose that data"
}

// abandonReplicas restarts each bucket whose ISR has only unregistered servers, and returns the
// number of restarted buckets. n is the number of replicas on the server that was just
// unregistered.
func (tx *Txn) abandonReplicas(n int) int32 {
	if n == 0 {
		return 0
	}
	alive := tx.aliveSet()
	unknown := func(id ServerID) bool { return !tx.s.servers.has(id) }
	tx.leaveISRs(unknown)
	return tx.eachPlaced(unknown, func(standby bool, s BucketState, replicas []ServerID) (BucketState, bool) {
		if !s.Ready || slices.ContainsFunc(s.ISR, tx.s.servers.has) {
			return s, false
		}
		return abandoned(s, replicas, standby, alive), true
	}).changed
}

// replicasOn counts the bucket replicas assigned to a server. It scans all
// placements.
func (s *State) replicasOn(id ServerID) int {
	n := 0
	count := func(p *Placement) {
		for r := range p.servers {
			if r == id {
				n++
			}
		}
	}
	for _, t := range s.tableIDs.all {
		count(t.Placement)
	}
	for _, p := range s.partIDs.all {
		count(p.Placement)
	}
	return n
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
