// Package admission shares a limited resource, such as memory or connections, among principals.
//
// Each principal's usage is limited to a fixed multiple of the remaining free capacity. As a
// result, no principal can take the whole budget, and competing principals converge on equal shares
// without coordination (Choudhury and Hahne, "Dynamic Queue Length Thresholds for Shared-Memory
// Packet Switches", 1998).
//
// This rule assumes that reservations are eventually released. If unreleased reservations keep a
// principal from getting an equal share, the budget evicts reservations from the principal with the
// highest usage.
package admission

import (
	"cmp"
	"container/list"
	"context"
	"fmt"
	"net/netip"
	"slices"
	"sync"
	"time"
)

// Priority determines how much of a budget a principal may use. The principal's usage is limited to
// the numeric priority multiplied by the remaining free capacity. Each priority leaves room for the
// next higher one, so that work in progress can finish while new work is rejected.
type Priority int64

// At these priorities, a single principal can use one half, two thirds, four fifths and eight ninths of the
// capacity, respectively.
const (
	Low    Priority = 1 // for long-lived reservations, such as connections
	Normal Priority = 2 // for new requests
	High   Priority = 4 // for requests that have already started
	Urgent Priority = 8 // for renewals, which must not fail because of the requests that they overtake
)

// 1/reserveFraction of the capacity is reserved for privileged principals.
const reserveFraction = 8

// starvedAfter is how long a request waits for others to finish before it evicts their reservations.
const starvedAfter = 15 * time.Second

// Principal is the owner of reservations.
type Principal struct {
	Name string
	// If Privileged is true, the principal can also use the last eighth of the capacity. Its
	// reservations are evicted only to make room for other privileged principals.
	Privileged bool
}

// HostName returns the name under which an anonymous client's usage is counted. An IPv6 host can
// choose any address in its /64 network, so those addresses share a name.
func HostName(host string) string {
	if addr, err := netip.ParseAddr(host); err == nil && addr.Unmap().Is6() {
		return netip.PrefixFrom(addr, 64).Masked().String()
	}
	return host
}

// Error reports that a reservation does not fit. All amounts are in the unit of the budget.
type Error struct {
	Principal string
	// Used is the principal's current usage, Need is the additional amount requested, and Limit is
	// the principal's current share.
	Used, Need, Limit int64
	// Permanent is true if the reservation would not fit even into an empty budget. In that case,
	// Used is the size of this reservation, and Limit is its maximum size.
	Permanent bool
}

// Error implements error.
func (e *Error) Error() string {
	return fmt.Sprintf("%s uses %d and needs %d more, but its limit is %d", e.Principal, e.Used, e.Need, e.Limit)
}

// Budget is a resource with a fixed capacity. A Budget and its reservations are safe for concurrent
// use.
type Budget struct {
	capacity int64

	mu       sync.Mutex // protects the fields below, and those of all accounts and reservations
	used     int64
	accounts map[Principal]*account
	queues   map[queueKey]*list.List // each list is non-empty and holds *waiter values in arrival order
	shortage shortage
	// spare holds the reservations of reserveSpare. It counts toward used, but is not one of the accounts.
	spare *account
}

// shortage describes the most recent time that a budget was exhausted.
type shortage struct {
	occurredAt time.Time
	largest    string    // the account with the highest usage
	used       int64     // the usage of that account
	measuredAt time.Time // when all accounts were last compared
}

type account struct {
	Principal
	used int64
	// evicted is the total size of the reservations that have been evicted but not
	// released yet. These reservations still count toward the account's usage.
	evicted      int64
	reservations map[*Reservation]struct{}
}

func newAccount(p Principal) *account {
	return &account{Principal: p, reservations: map[*Reservation]struct{}{}}
}

type queueKey struct {
	account  *account
	priority Priority
}

type waiter struct {
	reservation *Reservation
	need        int64
	granted     chan struct{}
}

// NewBudget returns an unused budget.
func NewBudget(capacity int64) *Budget {
	return &Budget{
		capacity: capacity, accounts: map[Principal]*account{}, queues: map[queueKey]*list.List{},
		spare: newAccount(Principal{}),
	}
}

// Capacity returns the size of the budget.
func (b *Budget) Capacity() int64 { return b.capacity }

// Used returns the sum of all reservations.
func (b *Budget) Used() int64 {
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.used
}

// Exhausted reports whether a reservation is waiting, or was rejected or delayed within the last
// minute. If so, it returns the name and the usage of the principal that used the most at that
// time. A reservation that could never fit does not count.
func (b *Budget) Exhausted() (largest string, used int64, ok bool) {
	b.mu.Lock()
	defer b.mu.Unlock()
	for key := range b.queues {
		b.recordShortageLocked(key.account)
	}
	if s := b.shortage; !s.occurredAt.IsZero() && time.Since(s.occurredAt) <= time.Minute {
		return s.largest, s.used, true
	}
	return "", 0, false
}

// ReportExhausted makes Exhausted report a consumer that has exhausted a separate limit on the same
// resource.
func (b *Budget) ReportExhausted(consumer string, used int64) {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.shortage = shortage{occurredAt: time.Now(), largest: consumer, used: used}
}

// recordShortageLocked records that an account did not get what it requested. It scans all accounts
// at most once per second, because clients can cause rejections at any rate.
func (b *Budget) recordShortageLocked(starved *account) {
	s := &b.shortage
	s.occurredAt = time.Now()
	if s.occurredAt.Sub(s.measuredAt) >= time.Second {
		s.measuredAt = s.occurredAt
		s.used = -1
		for _, a := range b.accounts {
			if a.used > s.used {
				s.largest = a.Name
				s.used = a.used
			}
		}
	}
	if starved.used > s.used {
		s.largest = starved.Name
		s.used = starved.used
	}
}

// Reservation is a part of a budget. After Release, all of its methods have no effect.
type Reservation struct {
	budget            *Budget
	account           *account
	evict             func()
	size              int64
	evicted, released bool
}

// Reserve returns a reservation of size n, or an *Error. The caller must release the reservation.
// If evict is not nil, the budget may call it once, from any goroutine. The evict function must not
// block, and must cause the reservation to be released.
func (b *Budget) Reserve(p Principal, n int64, priority Priority, evict func()) (*Reservation, error) {
	b.mu.Lock()
	r := b.openLocked(p, evict)
	victims, err := r.growLocked(n, priority)
	if err != nil {
		r.releaseLocked()
	}
	b.mu.Unlock()

	evictAll(victims)
	if err != nil {
		return nil, err
	}
	return r, nil
}

// reserveSpare is like Reserve at the priority Low, for a user that has no claim to a share. It evicts nothing, and
// returns nil if n does not fit. The reservation reduces no principal's share, and is evicted when they need its room.
func (b *Budget) reserveSpare(n int64, evict func()) *Reservation {
	b.mu.Lock()
	defer b.mu.Unlock()

	if b.spare.used+n > b.limit(b.spare, b.used-b.spare.used, Low) {
		return nil
	}

	r := &Reservation{budget: b, account: b.spare, evict: evict}
	b.spare.reservations[r] = struct{}{}
	r.addLocked(n)
	return r
}

// reclaimSpareLocked selects the spare reservations that no longer fit, which the caller must evict after unlocking.
func (b *Budget) reclaimSpareLocked() (victims []*Reservation) {
	if b.used-b.spare.evicted <= b.capacity {
		return nil
	}

	for r := range b.spare.reservations {
		if r.evicted {
			continue
		}
		r.evicted = true
		b.spare.evicted += r.size
		victims = append(victims, r)
		if b.used-b.spare.evicted <= b.capacity {
			break
		}
	}
	return victims
}

// Open returns an empty reservation. Unlike Reserve, it succeeds even if the principal is above its share.
func (b *Budget) Open(p Principal, evict func()) *Reservation {
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.openLocked(p, evict)
}

func (b *Budget) openLocked(p Principal, evict func()) *Reservation {
	a := b.accounts[p]
	if a == nil {
		a = newAccount(p)
		b.accounts[p] = a
	}
	r := &Reservation{budget: b, account: a, evict: evict}
	a.reservations[r] = struct{}{}
	return r
}

// Grow adds n to the reservation, or returns an *Error. To avoid overtaking earlier requests, it
// fails while any call to Wait is blocked for the same principal and priority.
func (r *Reservation) Grow(n int64, priority Priority) error {
	r.budget.mu.Lock()
	victims, err := r.growLocked(n, priority)
	r.budget.mu.Unlock()

	evictAll(victims)
	if err != nil {
		return err
	}
	return nil
}

// Wait is like Grow, but blocks until the amount is granted or ctx is done. If the amount can never
// fit, Wait immediately returns an *Error whose Permanent field is true.
func (r *Reservation) Wait(ctx context.Context, n int64, priority Priority) error {
	b := r.budget
	b.mu.Lock()
	victims, err := r.growLocked(n, priority)
	if err == nil {
		b.mu.Unlock()
		evictAll(victims)
		return nil
	}
	if err.Permanent {
		b.mu.Unlock()
		return err
	}

	key := queueKey{account: r.account, priority: priority}
	w := &waiter{reservation: r, need: n, granted: make(chan struct{})}
	if b.queues[key] == nil {
		b.queues[key] = list.New()
	}

	queued := b.queues[key].PushBack(w)
	b.mu.Unlock()
	evictAll(victims)

	for ctx.Err() == nil {
		select {
		case <-w.granted:
			return nil
		case <-ctx.Done():
		case <-time.After(starvedAfter):
			victims = b.victimsFor(key, queued)
			evictAll(victims)
		}
	}

	b.mu.Lock()
	defer b.mu.Unlock()

	select {
	case <-w.granted:
		return nil
	default:
	}

	b.queues[key].Remove(queued)
	b.wakeLocked()
	return err
}

// Force adds n to the reservation regardless of the limits. Use it to account for memory that is
// already allocated and is limited by other means.
func (r *Reservation) Force(n int64) {
	r.budget.mu.Lock()
	defer r.budget.mu.Unlock()
	r.addLocked(n)
}

// Shrink reduces the reservation by n and returns that amount to the budget.
func (r *Reservation) Shrink(n int64) {
	if n == 0 {
		return
	}
	r.budget.mu.Lock()
	defer r.budget.mu.Unlock()
	r.addLocked(-min(n, r.size))
	r.budget.wakeLocked()
}

// Release returns the whole reservation to the budget.
func (r *Reservation) Release() {
	r.budget.mu.Lock()
	defer r.budget.mu.Unlock()
	r.releaseLocked()
	r.budget.wakeLocked()
}

func (r *Reservation) releaseLocked() {
	if r.released {
		return
	}
	r.addLocked(-r.size)
	r.released = true
	delete(r.account.reservations, r)
	if len(r.account.reservations) == 0 && r.account != r.budget.spare {
		delete(r.budget.accounts, r.account.Principal)
	}
}

func (r *Reservation) addLocked(n int64) {
	if r.released {
		return
	}
	r.size += n
	r.account.used += n
	r.budget.used += n
	if r.evicted {
		r.account.evicted += n
	}
}

// growLocked adds n to the reservation if the amount fits, and returns an error otherwise. In both cases, it
// returns any reservations that the caller must evict after unlocking.
func (r *Reservation) growLocked(n int64, priority Priority) ([]*Reservation, *Error) {
	b := r.budget
	a := r.account
	limit := b.limit(a, b.usedByOthers(a), priority)
	fits := a.used+n <= limit
	grantable := fits && b.queues[queueKey{account: a, priority: priority}] == nil
	if r.released || grantable {
		r.addLocked(n)
		return b.reclaimSpareLocked(), nil
	}
	if most := b.limit(a, 0, priority); r.size+n > most {
		return nil, &Error{Principal: a.Name, Used: r.size, Need: n, Limit: most, Permanent: true}
	}

	b.recordShortageLocked(a)
	err := &Error{Principal: a.Name, Used: a.used, Need: n, Limit: limit}
	if fits { // only earlier waiters are in the way
		return nil, err
	}
	return b.victimsLocked(a, n), err
}

// usedByOthers returns the usage of all other principals. The caller holds mu.
func (b *Budget) usedByOthers(a *account) int64 { return b.used - b.spare.used - a.used }

// limit returns how much the account may use, given the total usage of all other accounts. The
// result is the largest x that satisfies x <= priority * (available - x).
func (b *Budget) limit(a *account, others int64, priority Priority) int64 {
	available := b.capacity - others
	if !a.Privileged {
		available -= b.capacity / reserveFraction
	}
	return max(0, available) * int64(priority) / (int64(priority) + 1)
}

// wakeLocked grants waiting requests that now fit, oldest first.
func (b *Budget) wakeLocked() {
	if len(b.queues) == 0 {
		return
	}

	now := time.Now()
	for key, queue := range b.queues {
		b.shortage.occurredAt = now
		a := key.account
		for queue.Len() > 0 {
			w := queue.Front().Value.(*waiter)
			if !w.reservation.released && a.used+w.need > b.limit(a, b.usedByOthers(a), key.priority) {
				break
			}
			w.reservation.addLocked(w.need)
			queue.Remove(queue.Front())
			close(w.granted)
		}

		if queue.Len() == 0 {
			delete(b.queues, key)
		}
	}
}

// victimsLocked selects reservations to evict if the starved account cannot get even half of an
// equal share.
func (b *Budget) victimsLocked(starved *account, n int64) []*Reservation {
	share := (b.capacity - b.capacity/reserveFraction) / int64(len(b.accounts))
	if starved.used+n > share/2 {
		return nil
	}
	return b.trimLargestLocked(starved, share)
}

// victimsFor selects reservations to evict for a waiter that has starved. Connections and watches are
// never released by themselves, so a large request could otherwise wait forever. No account is
// reduced below what the waiter's account would have.
func (b *Budget) victimsFor(key queueKey, queued *list.Element) []*Reservation {
	b.mu.Lock()
	defer b.mu.Unlock()
	if queue := b.queues[key]; queue == nil || queue.Front() != queued {
		return nil
	}
	return b.trimLargestLocked(key.account, key.account.used+queued.Value.(*waiter).need)
}

// trimLargestLocked selects reservations of the account with the highest usage, starting with the
// largest one, until that account is down to the given share.
func (b *Budget) trimLargestLocked(starved *account, share int64) []*Reservation {
	var largest *account
	for _, a := range b.accounts {
		if a.evicted > 0 {
			return nil // an earlier eviction is in progress
		}
		evictable := starved.Privileged || !a.Privileged
		isLargest := largest == nil || a.used > largest.used
		if evictable && isLargest {
			largest = a
		}
	}

	if largest == nil {
		return nil
	}

	var candidates []*Reservation
	for r := range largest.reservations {
		if r.evict != nil {
			candidates = append(candidates, r)
		}
	}

	slices.SortFunc(candidates, func(x, y *Reservation) int { return cmp.Compare(y.size, x.size) })
	for i, r := range candidates {
		if largest.used-largest.evicted <= share {
			return candidates[:i]
		}
		r.evicted = true
		largest.evicted += r.size
	}
	return candidates
}

func evictAll(victims []*Reservation) {
	for _, r := range victims {
		r.evict()
	}
}
