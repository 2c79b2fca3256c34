package raftnode

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/catalog/state"
)

const (
	// renewInterval is how long a node collects keepalives before it sends them as a single
	// command. The interval does not depend on the number of servers. A keepalive waits for at most
	// 1/renewShare of its TTL, because its holder loses that time twice: it counts from the request, and
	// learns the result late.
	renewInterval = 250 * time.Millisecond
	renewShare    = 20
	// renewTimeout is the timeout for a renewal command.
	renewTimeout = 10 * time.Second
	// expireInterval is how often the leader checks for expired leases.
	expireInterval = 500 * time.Millisecond
	// clockShare limits how far the lease clock recorded in the log may lag behind the leader's
	// clock. The maximum lag is (shortest lease TTL / clockShare) + expireInterval.
	clockShare = 25
	// clockLag is the maximum amount by which either clock recorded in the log may lag behind the
	// leader's clock.
	clockLag = catalog.Millis(60_000)
	// graceClockLag replaces clockLag during a grace period. It is shorter because each leader
	// change extends the grace period by the current lag.
	graceClockLag = catalog.Millis(2_000)
	// maxLeases limits the number of leases in one keepalive and in one command.
	maxLeases = 20_000
	// extensionPerClient is what each client record adds to an extended TTL. Sessions renew three times per TTL, so
	// together they send at most 200 renewals per second, until the TTL reaches its limit of a minute.
	extensionPerClient = catalog.Millis(15)
)

// LostLease is a lease that a keepalive could not renew. Err is ErrSessionExpired if the lease has
// expired, or ErrFenced if the server has been registered again.
type LostLease struct {
	Lease catalog.Lease
	Err   error
}

// KeepAlive renews tablet server leases. It can be called on any node and returns once the renewal
// is applied, normally within a fraction of a second. The holder must measure its TTL from the
// start of the call. After an error, the leases may or may not have been renewed, and the holder
// must retry until its TTL elapses.
func (n *Node) KeepAlive(ctx context.Context, leases []catalog.Lease) ([]LostLease, error) {
	return n.keepalives.renewLeases(ctx, leases)
}

// renewLeases implements Node.KeepAlive.
func (k *keepalives) renewLeases(ctx context.Context, leases []catalog.Lease) ([]LostLease, error) {
	if err := k.replica.Err(); err != nil {
		return nil, err
	}
	if len(leases) > maxLeases {
		return nil, &catalog.Error{
			Code: catalog.ErrTooLarge, Limit: maxLeases, Size: uint64(len(leases)),
			Message: fmt.Sprintf("keepalive contains %d leases, which exceeds the limit of %d", len(leases), maxLeases),
		}
	}
	if !k.role.isLeading() && k.replica.Leader() == "" {
		return nil, k.notLeader()
	}

	holders := make([]holder, len(leases))
	for i, l := range leases {
		holders[i].lease = l
	}

	errs, err := k.renew(ctx, holders)
	if err != nil {
		return nil, err
	}

	var lost []LostLease
	for _, h := range holders {
		if err := errs[h]; err != nil {
			lost = append(lost, LostLease{Lease: h.lease, Err: err})
		}
	}
	return lost, nil
}

// RenewClient renews a client and its session for another TTL, as KeepAlive does for leases. It
// returns catalog.ErrSessionExpired if the client has expired. After any other error, the client
// may or may not have been renewed.
func (n *Node) RenewClient(ctx context.Context, id catalog.ClientID) error {
	return n.keepalives.renewClient(ctx, id)
}

// ExtendClients makes the next renewal of a client on this node also raise the TTL of all clients, in proportion to
// their number. A node that cannot keep up with the renewals calls it, so that they become rarer and no session expires
// while its renewal waits. It has no effect before feature level 2.
//
// Unstable: only Stave's own packages may use this method.
func (n *Node) ExtendClients() { n.keepalives.extends.Store(true) }

// renewClient implements Node.RenewClient.
func (k *keepalives) renewClient(ctx context.Context, id catalog.ClientID) error {
	if err := k.replica.Err(); err != nil {
		return err
	}
	if id == 0 {
		return &catalog.Error{Code: catalog.ErrInvalidArgument, Message: "client ID is 0; use the ID of a registered client"}
	}
	if !k.role.isLeading() && k.replica.Leader() == "" {
		return k.notLeader()
	}

	h := holder{client: id}
	lost, err := k.renew(ctx, []holder{h})
	if err != nil {
		return err
	}
	return lost[h]
}

// holder identifies what a keepalive renews. If the client field is not 0, the keepalive renews
// that client. Otherwise, it renews a tablet server lease.
type holder struct {
	lease  catalog.Lease
	client catalog.ClientID
}

// keepalives batches the keepalives of each renewInterval into one command.
type keepalives struct {
	*core
	role       *role
	dispatcher *dispatcher
	reader     *reader
	serving    *serving

	extends atomic.Bool // see Node.ExtendClients

	mu struct {
		sync.Mutex
		next *renewal // the batch being collected, or nil if none is pending
	}
}

// renewal is a batch of keepalives that are sent as one command.
type renewal struct {
	holders map[holder]bool
	timer   *time.Timer   // fires at due; protected by keepalives.mu
	due     time.Time     // protected by keepalives.mu
	done    chan struct{} // closed once the lost and err fields are set
	lost    map[holder]error
	err     error
}

// renew adds holders to the next renewal and waits for the renewal to complete. The returned map
// contains an error for each holder that could not be renewed.
func (k *keepalives) renew(ctx context.Context, holders []holder) (lost map[holder]error, err error) {
	r, err := k.join(holders)
	if err != nil {
		return nil, err
	}
	select {
	case <-r.done:
	case <-ctx.Done():
		return nil, outcomeUnknown("keepalive", context.Cause(ctx))
	}
	return r.lost, r.err
}

func (k *keepalives) join(holders []holder) (*renewal, error) {
	wait := renewInterval
	st := k.fsm.State()
	for _, h := range holders {
		if c, ok := st.Client(h.client); ok {
			wait = min(wait, time.Duration(c.TTL)*time.Millisecond/renewShare)
		} else if s, ok := st.Server(h.lease.ID); ok && h.client == 0 {
			wait = min(wait, time.Duration(s.TTL)*time.Millisecond/renewShare)
		}
	}

	due := time.Now().Add(wait)
	k.mu.Lock()
	defer k.mu.Unlock()

	r := k.mu.next
	if r == nil || len(r.holders)+len(holders) > maxLeases {
		r = &renewal{holders: map[holder]bool{}, done: make(chan struct{}), timer: time.NewTimer(wait), due: due}
		if !k.replica.Go(func() { k.send(r) }) {
			return nil, ErrClosed
		}
		k.mu.next = r
	} else if due.Before(r.due) {
		pending := r.timer.Stop() // otherwise, the batch is about to be sent
		if pending {
			r.due = due
			r.timer.Reset(wait)
		}
	}

	for _, h := range holders {
		r.holders[h] = true
	}
	return r, nil
}

// send waits until the end of the interval and renews all collected holders in one command. It then
// reads the state to find the holders that could not be renewed.
func (k *keepalives) send(r *renewal) {
	defer close(r.done)
	open := true
	select {
	case <-r.timer.C:
	case <-k.replica.Done():
		open = false
	}

	k.mu.Lock()
	if k.mu.next == r {
		k.mu.next = nil
	}
	k.mu.Unlock()
	if !open {
		r.err = ErrClosed
		return
	}

	r.lost, r.err = k.submitRenewal(r.holders)
}

// submitRenewal renews the holders, and returns an error for each one that could not be renewed.
func (k *keepalives) submitRenewal(holders map[holder]bool) (map[holder]error, error) {
	var renew state.RenewLeases
	for _, h := range slices.SortedFunc(maps.Keys(holders), holder.compare) {
		if h.client != 0 {
			renew.Clients = append(renew.Clients, h.client)
		} else {
			renew.Leases = append(renew.Leases, h.lease)
		}
	}

	if extends := k.extends.Swap(false); extends && k.fsm.State().AllowsExtension() {
		renew.ExtendedTTL = extensionPerClient * catalog.Millis(k.fsm.State().Counts().Clients)
	}

	ctx, cancel := context.WithTimeout(k.replica.Context(), renewTimeout)
	defer cancel()

	res, err := k.dispatcher.submitInternal(ctx, renew)
	if err != nil {
		return nil, err
	}

	// The callers' own contexts do not limit this wait if they started while this node was the leader.
	ctx, release := k.serving.bindContext(ctx)
	defer release()
	st, err := k.reader.read(ctx, AtLeast(res.Revision))
	if err != nil {
		return nil, partlyApplied("read the result of the renewal at revision %d: %s", res.Revision, err)
	}

	lost := map[holder]error{}
	for _, l := range renew.Leases {
		if err := st.RenewalError(l, res.Revision); err != nil {
			lost[holder{lease: l}] = err
		}
	}

	for _, id := range renew.Clients {
		if err := st.SessionError(id, res.Revision); err != nil {
			lost[holder{client: id}] = err
		}
	}
	return lost, nil
}

func (h holder) compare(o holder) int {
	return cmp.Or(cmp.Compare(h.client, o.client), cmp.Compare(h.lease.ID, o.lease.ID),
		cmp.Compare(h.lease.Incarnation, o.lease.Incarnation))
}

// expire returns the command that removes expired leases and clients.
//
// If nothing has expired and no command has recorded the clocks in the log recently, expire returns
// an empty renewal, which records them. The next leader resumes from the recorded clocks. If they
// were stale, an unresponsive server or client could survive many leader changes, and an hour
// without writes would look like a clock jump.
func expire(st *state.State, now catalog.Clocks) (cmd catalog.Command, again bool) {
	if due := st.ExpiredServers(now.Lease, maxLeases); len(due) > 0 {
		return state.ExpireServers{Servers: due}, true
	}
	if due := st.ExpiredClients(now.Lease, clientStep.Get()); len(due) > 0 {
		return state.ExpireClients{Clients: due}, true
	}

	if areClocksStale(st, now) {
		return state.RenewLeases{}, false
	}
	return nil, false
}

// areClocksStale reports whether the clocks in the state differ too much from the leader's.
func areClocksStale(st *state.State, now catalog.Clocks) bool {
	recorded := st.Cluster()
	lag := now.Lease - recorded.Lease
	if lag >= clockLag || now.Wall-recorded.Wall >= clockLag || now.Wall < recorded.Wall {
		return true
	}

	inGracePeriod := recorded.Lease < max(recorded.SessionGrace.Until, recorded.ServerGrace.Until)
	if inGracePeriod && lag >= graceClockLag {
		return true
	}

	if st.IsRolledBack() { // records stay live until the restore, but their leases are over
		return false
	}
	for server := range st.Servers() {
		if server.Live && lag >= server.TTL/clockShare {
			return true
		}
	}
	for client := range st.Clients() {
		if lag >= client.TTL/clockShare {
			return true
		}
	}
	return false
}
