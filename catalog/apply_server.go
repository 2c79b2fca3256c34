package catalog

import (
	"slices"
	"strconv"
	"strings"
)

// Bounds of a tablet server's registration.
const (
	minServerTTL Millis = 1_000
	MaxServerTTL Millis = 600_000
	maxListeners        = 16
	// ordinaryServerBytes is the size up to which a known server can register again at the quota,
	// even if its new address is longer.
	ordinaryServerBytes = 1024
)

func (tx *Txn) registerServer(c RegisterServer) (Result, *Error) {
	if err := checkServer(c); err != nil {
		return Result{}, err
	}
	cl := &tx.s.cluster
	if err := cl.ServerGrace.check(cl.Lease, "tablet server leases"); err != nil {
		return Result{}, err
	}
	old, _ := tx.s.servers.get(c.ID)
	if old != nil && old.Live && old.DirectoryID != c.DirectoryID && cl.Lease-old.Renewed < old.TTL {
		return Result{}, refuse(ErrServerIDInUse, "tablet server %d is registered with directory id %s for another %d ms",
			c.ID, old.DirectoryID, old.TTL-(cl.Lease-old.Renewed))
	}
	other := old != nil && old.DirectoryID != c.DirectoryID
	if other {
		if n := tx.s.onlyWith(c.ID); n > 0 {
			return Result{}, refuseLimit(ErrServerIDInUse, 0, uint64(n), "only directory id %s, with which tablet server %d was registered, has the data of %d buckets: "+
				"start the server with that directory, or unregister it and abandon the data", old.DirectoryID, c.ID, n).because(ReasonAbandonRequired)
		}
	}
	v := &Server{
		ID: c.ID, Incarnation: cl.Incarnation.serverAt(tx.rev), DirectoryID: c.DirectoryID, Listeners: c.Listeners, Rack: c.Rack, TTL: c.TTL,
		Renewed: cl.Lease, RenewedAt: tx.rev, Live: true, Registered: cl.Wall, Owner: tx.actor, Revision: tx.rev,
	}
	growth := sizeOf(v)
	if old != nil {
		v.Tag = old.Tag
		growth -= max(sizeOf(old), ordinaryServerBytes)
	}
	if err := tx.s.roomFor("", growth); err != nil {
		return Result{}, err
	}
	tx.putServer(old, v, false)
	cl.ServerGrace.granted(v.TTL)
	if other { // the ISRs refer to the data in the old directory
		tx.leaveISRs(func(id ServerID) bool { return id == v.ID })
	}
	if old != nil && old.Live { // the process that held the old incarnation is gone, whatever its lease says
		tx.serversReplaced(v.ID)
	}
	tx.serverBack(v.ID)
	return Result{Changed: true, IDs: []IDRange{{uint64(v.Incarnation), 1}}}, nil
}

// onlyWith counts the buckets whose data only this server has.
func (s *State) onlyWith(id ServerID) (n int) {
	s.eachBucket(func(_ BucketRef, b BucketState, _ []ServerID) {
		if len(b.ISR) == 1 && b.ISR[0] == id {
			n++
		}
	})
	return n
}

// leaveISRs removes servers that lost their data from every ISR that has another member,
// alive or not.
func (tx *Txn) leaveISRs(lost aliveFunc) {
	tx.eachPlaced(lost, func(_ bool, s BucketState, _ []ServerID) (BucketState, bool) {
		isr := keep(s.ISR, func(id ServerID) bool { return !lost(id) })
		if len(isr) == 0 || len(isr) == len(s.ISR) {
			return s, false
		}
		s.ISR = isr
		s.BucketEpoch++
		return s, true
	})
}

// serversReplaced moves leadership away from a server that was restarted: to another
// replica in sync, or else to the same server under a new leader epoch, so that
// requests of its old incarnation are refused.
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
		return refuse(ErrInvalidArgument, "tablet server id %d is below 0", c.ID)
	case c.TTL < minServerTTL || c.TTL > MaxServerTTL:
		return refuse(ErrInvalidArgument, "ttl %d ms is not in %d..%d ms", c.TTL, minServerTTL, MaxServerTTL)
	case c.DirectoryID == "":
		return refuse(ErrInvalidArgument, "directory id of tablet server %d is empty", c.ID)
	case len(c.Listeners) < 1 || len(c.Listeners) > maxListeners:
		return refuse(ErrInvalidArgument, "tablet server %d has %d listeners, want 1..%d", c.ID, len(c.Listeners), maxListeners)
	}
	for _, l := range c.Listeners {
		if err := checkListener(l); err != nil {
			return err
		}
	}
	if err := checkText("rack", c.Rack, maxNameBytes); err != nil {
		return err
	}
	return checkText("directory id", c.DirectoryID, maxNameBytes)
}

// checkListener wants "host:port" or "NAME://host:port".
func checkListener(l string) *Error {
	if err := checkText("listener", l, maxNameBytes); err != nil {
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
		return refuse(ErrInvalidArgument, "listener %q is not host:port or NAME://host:port with a port in 1..65535", l)
	}
	return nil
}

func (tx *Txn) unregisterServer(c UnregisterServer) (Result, *Error) {
	v, ok := tx.s.servers.get(c.ID)
	if !ok {
		return Result{}, refuse(ErrServerNotExist, "tablet server %d is not registered", c.ID)
	}
	if c.Incarnation.Set && c.Incarnation.V != v.Incarnation {
		return Result{}, replacedBy(v, c.Incarnation.V)
	}
	n := tx.s.replicasOn(c.ID)
	if n > 0 && (v.Live || !c.Abandon) {
		err := refuseLimit(ErrInvalidArgument, 0, uint64(n), "tablet server %d still holds %d bucket replicas; %s", c.ID, n, tx.s.removalAdvice(v))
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
	return "no live server has the data of " + itoa(int64(last)) + " of them: restart it, or abandon its replicas and lose that data"
}

// abandonReplicas gives up the data of buckets that only unregistered servers had, and
// returns the number of those buckets. n is how many replicas the server held that was
// just unregistered.
func (tx *Txn) abandonReplicas(n int) (count int32) {
	if n == 0 {
		return 0
	}
	alive := tx.aliveSet()
	unknown := func(id ServerID) bool { return !tx.s.servers.has(id) }
	tx.leaveISRs(unknown)
	tx.eachPlaced(unknown, func(standby bool, s BucketState, replicas []ServerID) (BucketState, bool) {
		if !s.Ready || slices.ContainsFunc(s.ISR, tx.s.servers.has) {
			return s, false
		}
		count++
		return abandoned(s, replicas, standby, alive), true
	})
	return count
}

// replicasOn counts the bucket replicas assigned to a server. It scans all
// placements.
func (s *State) replicasOn(id ServerID) int {
	n := 0
	count := func(p *Placement) {
		if p == nil {
			return
		}
		for _, list := range p.Replicas {
			for _, r := range list {
				if r == id {
					n++
				}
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
