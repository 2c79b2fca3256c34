package raftnode

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/stavedb/stave/catalog"
)

const (
	// renewInterval is how long a node gathers keepalives for one command, however many
	// servers there are. It is far below the shortest TTL.
	renewInterval = 250 * time.Millisecond
	// renewTimeout is how long that command may take.
	renewTimeout = 10 * time.Second
	// expireInterval is how often leases are checked.
	expireInterval = 500 * time.Millisecond
	// The lease clock in the log may lag behind that of the leader by 1/clockShare of the
	// shortest lease, plus one expireInterval.
	clockShare = 25
	// clockLag is the most by which any clock in the log may lag.
	clockLag = catalog.Millis(60_000)
	// graceClockLag replaces clockLag during a grace period, which a leader change extends by the lag.
	graceClockLag = catalog.Millis(2_000)
	// maxLeases bounds the leases of one keepalive and of one command.
	maxLeases = 20_000
)

// LostLease is a lease that a keepalive could not renew: ErrSessionExpired when
// it has ended, ErrFenced when the server was registered again.
type LostLease struct {
	Lease catalog.Lease
	Err   error
}

// KeepAlive renews leases of tablet servers. It may be called on any node and returns when
// the renewal is applied, within a fraction of a second. The holder must count its time to
// live from the start of the call. After an error it is unknown whether the leases were
// renewed, and the holder must try again until its time is over.
func (n *Node) KeepAlive(ctx context.Context, leases []catalog.Lease) ([]LostLease, error) {
	if err := n.Err(); err != nil {
		return nil, err
	}
	if len(leases) > maxLeases {
		return nil, &catalog.Error{
			Code: catalog.ErrTooLarge, Limit: maxLeases, Size: uint64(len(leases)),
			Message: fmt.Sprintf("%d leases in one keepalive are above %d", len(leases), maxLeases),
		}
	}
	if n.leading() == nil && n.Leader() == "" {
		return nil, n.notLeader()
	}
	holders := make([]holder, len(leases))
	for i, l := range leases {
		holders[i].lease = l
	}
	ended, err := n.keepalives.renew(ctx, holders)
	if err != nil {
		return nil, err
	}
	var lost []LostLease
	for _, h := range holders {
		if err := ended[h]; err != nil {
			lost = append(lost, LostLease{h.lease, err})
		}
	}
	return lost, nil
}

// RenewClient renews a client, and with it a session, for another time to live, as KeepAlive
// does with leases. It returns catalog.ErrSessionExpired if the client has expired. After any
// other error it is unknown whether the client was renewed.
func (n *Node) RenewClient(ctx context.Context, id catalog.ClientID) error {
	if err := n.Err(); err != nil {
		return err
	}
	if id == 0 {
		return &catalog.Error{Code: catalog.ErrInvalidArgument, Message: "client is 0, want the id of a registration"}
	}
	if n.leading() == nil && n.Leader() == "" {
		return n.notLeader()
	}
	h := holder{client: id}
	ended, err := n.keepalives.renew(ctx, []holder{h})
	if err != nil {
		return err
	}
	return ended[h]
}

// holder is what a keepalive renews: the lease of a tablet server or, if client is not 0, a
// client.
type holder struct {
	lease  catalog.Lease
	client catalog.ClientID
}

// keepalives gathers the keepalives of one interval into one command.
type keepalives struct {
	n  *Node
	mu struct {
		sync.Mutex
		next *renewal // being gathered; nil: nothing waits
	}
}

// renewal holds the keepalives of one command.
type renewal struct {
	holders map[holder]bool
	done    chan struct{} // closed when ended or err is set
	ended   map[holder]error
	err     error
}

// renew adds holders to the next renewal and waits for it. ended has the error of each holder
// that could not be renewed.
func (k *keepalives) renew(ctx context.Context, holders []holder) (ended map[holder]error, err error) {
	r, err := k.join(holders)
	if err != nil {
		return nil, err
	}
	select {
	case <-r.done:
	case <-ctx.Done():
		return nil, outcomeUnknown("keepalive", context.Cause(ctx))
	}
	return r.ended, r.err
}

func (k *keepalives) join(holders []holder) (*renewal, error) {
	k.mu.Lock()
	defer k.mu.Unlock()
	r := k.mu.next
	if r == nil || len(r.holders)+len(holders) > maxLeases {
		r = &renewal{holders: map[holder]bool{}, done: make(chan struct{})}
		if !k.n.replica.Go(func() { k.send(r) }) {
			return nil, ErrClosed
		}
		k.mu.next = r
	}
	for _, h := range holders {
		r.holders[h] = true
	}
	return r, nil
}

// send waits for the end of the interval, renews all gathered holders in one command, and
// then finds in the state which of them had ended.
func (k *keepalives) send(r *renewal) {
	defer close(r.done)
	open := k.n.replica.Sleep(renewInterval)
	k.mu.Lock()
	if k.mu.next == r {
		k.mu.next = nil
	}
	k.mu.Unlock()
	if !open {
		r.err = ErrClosed
		return
	}
	var renew catalog.RenewLeases
	for _, h := range slices.SortedFunc(maps.Keys(r.holders), holder.compare) {
		if h.client != 0 {
			renew.Clients = append(renew.Clients, h.client)
		} else {
			renew.Leases = append(renew.Leases, h.lease)
		}
	}
	ctx, cancel := context.WithTimeout(k.n.replica.Context(), renewTimeout)
	defer cancel()
	res, err := k.n.submitInternal(ctx, renew)
	var st *catalog.State
	if err == nil {
		if st, err = k.n.Read(ctx, AtLeast(res.Revision)); err != nil {
			err = partlyApplied("read the result of the renewal at revision %d: %s", res.Revision, err)
		}
	}
	if r.err = err; err != nil {
		return
	}
	r.ended = map[holder]error{}
	for _, l := range renew.Leases {
		if err := st.RenewalError(l, res.Revision); err != nil {
			r.ended[holder{lease: l}] = err
		}
	}
	for _, id := range renew.Clients {
		if err := st.SessionError(id, res.Revision); err != nil {
			r.ended[holder{client: id}] = err
		}
	}
}

func (h holder) compare(o holder) int {
	return cmp.Or(cmp.Compare(h.client, o.client), cmp.Compare(h.lease.ID, o.lease.ID), cmp.Compare(h.lease.Incarnation, o.lease.Incarnation))
}

// expire returns the command that ends expired leases and clients. If no command has written
// the clocks into the log for a while, it returns an empty renewal, which does so: the next
// leader continues from these clocks. Otherwise a silent server or client could live on
// through many changes of leader, and an hour without writes would look like a clock jump.
func expire(st *catalog.State, now catalog.Clocks) (cmd catalog.Command, again bool) {
	if due := st.ExpiredServers(now.Lease, maxLeases); len(due) > 0 {
		return catalog.ExpireServers{Servers: due}, true
	}
	if due := st.ExpiredClients(now.Lease, clientStep); len(due) > 0 {
		return catalog.ExpireClients{Clients: due}, true
	}
	was := st.Cluster()
	lag := now.Lease - was.Lease
	behind := lag >= clockLag || now.Wall-was.Wall >= clockLag || now.Wall < was.Wall
	behind = behind || lag >= graceClockLag && was.Lease < max(was.SessionGrace.Until, was.ServerGrace.Until)
	for v := range st.Servers() {
		behind = behind || v.Live && lag >= v.TTL/clockShare
		if behind {
			break
		}
	}
	for c := range st.Clients() {
		behind = behind || lag >= c.TTL/clockShare
		if behind {
			break
		}
	}
	if !behind {
		return nil, false
	}
	return catalog.RenewLeases{}, false
}
