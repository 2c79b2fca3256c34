package writequeue

import (
	"cmp"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/stavedb/stave/internal/base/latency"
)

// Times divides the time that a command spends on the leader. The commands of a call have the same times, because they
// get their outcomes together.
type Times struct {
	// Queue is the wait for a place in a log entry.
	Queue time.Duration
	// Replication is the wait until a quorum, including the leader, has synced the entry to disk.
	Replication time.Duration
	// Apply is the wait for the state machine, which also applies the entries that are ahead.
	Apply time.Duration
}

func (t *Times) add(other Times, count int) {
	t.Queue += other.Queue * time.Duration(count)
	t.Replication += other.Replication * time.Duration(count)
	t.Apply += other.Apply * time.Duration(count)
}

// Usage is the sum of the calls of one account, or of all accounts.
type Usage struct {
	Account string
	// Commands includes the commands that were dropped or failed.
	Commands int64
	// Bytes is the size of the commands, and Work is what the scheduler has charged for them.
	Bytes, Work int64
	// Times is summed over the commands.
	Times Times
}

func (u *Usage) add(other *Usage) {
	u.Commands += other.Commands
	u.Bytes += other.Bytes
	u.Work += other.Work
	u.Times.add(other.Times, 1)
}

// Load describes the calls that have recently ended.
type Load struct {
	Period time.Duration
	Total  Usage
	// Busiest has the accounts with the most work, in descending order.
	Busiest []Usage `limit:"10"` // the limit must equal maxBusiest
}

const maxBusiest = 10

// Recorder measures the calls of all terms. It is safe for concurrent use.
type Recorder struct {
	observe func(times Times, commands int)

	mu     sync.Mutex
	recent latency.Window[map[string]*Usage] // by account; protected by mu
}

// NewRecorder returns a Recorder that also passes each call to observe, which must not block.
func NewRecorder(observe func(times Times, commands int)) *Recorder {
	return &Recorder{observe: observe}
}

// record adds a call that has ended.
func (r *Recorder) record(c *Call, now time.Time) {
	commands := len(c.commands) + len(c.dropped)
	r.observe(c.times, commands)

	r.mu.Lock()
	defer r.mu.Unlock()

	accounts := r.recent.Current(now)
	if *accounts == nil {
		*accounts = map[string]*Usage{}
	}
	u := (*accounts)[c.queue.Name]
	if u == nil {
		u = &Usage{Account: c.queue.Name}
		(*accounts)[c.queue.Name] = u
	}

	u.Commands += int64(commands)
	u.Bytes += c.bytes
	u.Work += c.work
	u.Times.add(c.times, commands)
}

// Load returns the recent load. It is empty on a node that has not been the leader recently.
func (r *Recorder) Load() Load {
	parts, period := r.copyRecent()

	load := Load{Period: period}
	accounts := map[string]*Usage{}
	for i := range parts {
		part := &parts[i]
		load.Total.add(part)
		if sum := accounts[part.Account]; sum != nil {
			sum.add(part)
		} else {
			accounts[part.Account] = part
		}
	}

	sorted := slices.SortedFunc(maps.Values(accounts), func(a, b *Usage) int {
		return cmp.Or(cmp.Compare(b.Work, a.Work), cmp.Compare(a.Account, b.Account))
	})
	for _, u := range sorted[:min(len(sorted), maxBusiest)] {
		load.Busiest = append(load.Busiest, *u)
	}
	return load
}

// copyRecent returns up to two elements for each account. It does no more than that, because writes wait for it.
func (r *Recorder) copyRecent() (parts []Usage, period time.Duration) {
	r.mu.Lock()
	defer r.mu.Unlock()

	halves, period := r.recent.Read(time.Now())
	parts = make([]Usage, 0, len(halves[0])+len(halves[1]))
	for _, accounts := range halves {
		for _, u := range accounts {
			parts = append(parts, *u)
		}
	}
	return parts, period
}
