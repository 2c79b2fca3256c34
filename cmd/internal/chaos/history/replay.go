package history

import (
	"cmp"
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/hashicorp/raft"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/catalog/state"
	"github.com/stavedb/stave/fsm"
	"github.com/stavedb/stave/internal/base/opcode"
	"github.com/stavedb/stave/internal/syscmd"
)

// Entry pairs a command in the log with the results of replaying it.
type Entry struct {
	Revision catalog.Revision
	Term     uint64
	Client   catalog.ClientID
	Sequence uint64
	Command  catalog.Command
	Result   catalog.Result
	Repeat   bool // true if the same (client, sequence) pair was executed before
	Changes  int  // number of changed rows in the watch event, or 0 if there is no event
	Prefixed int  // number of changed keys under watchPrefix
	Hash     uint64
}

// Replay is the result of executing the whole log.
type Replay struct {
	Entries  []Entry // indexed by revision, starting at 1
	Final    *state.State
	Repeats  int
	Events   int
	problems []string
}

// stateCheck is a check to run against the state at a revision.
type stateCheck struct {
	revision catalog.Revision
	do       func(*state.State)
}

// errRestored means that the log cannot serve as the reference, because a restore starts a new range
// of revisions.
var errRestored = errors.New("the reference log contains a restore")

// replay applies a log from its first entry and runs each check at its revision. The checks must be
// sorted by revision.
func replay(logs []*raft.Log, readChecks []stateCheck) (*Replay, error) {
	if len(logs) == 0 || logs[0].Index != 1 {
		return nil, errors.New("the log does not start at entry 1: the archive received a snapshot")
	}

	r := &Replay{Entries: make([]Entry, 0, len(logs)+1)}
	r.Entries = append(r.Entries, Entry{})
	var decoder fsm.Decoder
	executed := map[writeID]bool{}
	tx := state.New().Begin()
	for i, l := range logs {
		if l.Index != uint64(i)+1 {
			return nil, fmt.Errorf("log has a gap: entry %d follows entry %d", l.Index, i)
		}
		if l.Type != raft.LogCommand {
			continue
		}

		list, err := decoder.Decode(l.Data)
		if err != nil {
			return nil, fmt.Errorf("entry %d: %w", l.Index, err)
		}

		var work int64
		for k, s := range list {
			if work >= fsm.MaxEntryWork.Get() {
				break // the nodes do not execute the rest of the entry either
			}

			for len(readChecks) > 0 && readChecks[0].revision <= tx.View().Revision() {
				readChecks[0].do(tx.View())
				readChecks = readChecks[1:]
			}

			env := s.Envelope
			cmd := s.Command
			if cmd.Kind() == opcode.CommitRestore {
				return nil, errRestored
			}

			e := Entry{
				Revision: tx.View().Revision() + 1, Term: l.Term, Client: env.Client, Sequence: env.Sequence, Command: cmd,
			}
			key := writeID{client: env.Client, sequence: env.Sequence}
			e.Repeat = env.Client != 0 && executed[key]
			if e.Repeat {
				r.Repeats++
			}

			executed[key] = true
			r.execute(&e, tx, env, cmd)
			e.Hash = tx.View().Hash()
			work += decoder.Work(k) + tx.Work()
			r.Entries = append(r.Entries, e)
		}

		if i%2000 == 0 {
			if err := tx.Publish().Check(); err != nil {
				r.failf("invariant violated after entry %d: %v", l.Index, err)
			}
		}
	}

	for _, a := range readChecks {
		a.do(tx.View())
	}

	r.Final = tx.Publish()
	if err := r.Final.Check(); err != nil {
		r.failf("invariant violated at the end of the log: %v", err)
	}
	return r, nil
}

func (r *Replay) failf(format string, args ...any) {
	if len(r.problems) < 50 {
		r.problems = append(r.problems, fmt.Sprintf(format, args...))
	}
}

// execute applies a command, and checks it against rules that are written independently of the state machine.
func (r *Replay) execute(e *Entry, tx *state.Txn, env state.Envelope, cmd catalog.Command) {
	leased := leasedServers(tx.View(), env, cmd)
	expirable := expirableClients(tx.View(), env, cmd)
	fenced := staleChanges(tx.View(), cmd)
	var event *catalog.Event
	e.Result, event = tx.Apply(e.Revision, env, cmd)
	if x, ok := cmd.(state.ExpireClients); ok {
		for _, c := range x.Clients {
			if _, there := tx.View().Client(c.ID); !there && !expirable[c.ID] {
				r.failf("revision %d expired client %d before its TTL had elapsed", e.Revision, c.ID)
			}
		}
	}

	for _, i := range fenced {
		if i < len(e.Result.Buckets) && e.Result.Buckets[i] == catalog.Done && !e.Repeat {
			r.failf("revision %d changed the ISR of bucket %d with stale epochs", e.Revision, i)
		}
	}

	for _, id := range leased {
		if v, ok := tx.View().Server(id); ok && !v.Live {
			r.failf("revision %d expired tablet server %d while its lease was still valid", e.Revision, id)
		}
	}

	if event != nil {
		r.checkLiveISRs(tx.View())
		r.Events++
		for _, c := range event.Changes {
			if isWatched(cmp.Or(c.After, c.Before)) && !isOnlyAboutKeptReplicas(c) {
				e.Changes++
			}
			if hasWatchPrefix(c.After) || hasWatchPrefix(c.Before) {
				e.Prefixed++
			}
		}
	}
}

// isOnlyAboutKeptReplicas reports whether a change only says where dropped rows are, which a watch omits.
func isOnlyAboutKeptReplicas(c catalog.Change) bool {
	after, ok := c.After.(*catalog.DroppedObject)
	if !ok {
		return false
	}
	before, _ := c.Before.(*catalog.DroppedObject)
	isMove := before != nil && after.IsReplicated && before.Revision == after.Revision
	return isMove || after.Kind() == catalog.DroppedMember
}

// checkLiveISRs checks that no ISR of RowTable has an expired server, once the failover is complete.
func (r *Replay) checkLiveISRs(s *state.State) {
	t, ok := s.Table(RowTable)
	if !ok || t.Placement == nil || s.FailingOver() {
		return
	}
	for i, b := range t.Placement.Buckets() {
		for _, id := range b.ISR {
			if v, ok := s.Server(id); !ok || !v.Live {
				r.failf("at revision %d, the ISR %v of bucket %d has expired tablet server %d", s.Revision(), b.ISR, i, id)
			}
		}
	}
}

// isWatched reports whether a watch without a filter delivers a change of the row. It omits the successor of a
// reshard until the commit.
func isWatched(o catalog.Object) bool {
	switch row := o.(type) {
	case *catalog.Table:
		return !row.Origin.IsPending()
	case *catalog.Partition:
		return !row.Origin.IsPending()
	case *catalog.DroppedObject:
		return !row.Successor
	}
	return true
}

func hasWatchPrefix(o catalog.Object) bool {
	kv, ok := o.(*catalog.KeyValue)
	return ok && kv != nil && strings.HasPrefix(kv.Key, watchPrefix)
}

// leasedServers returns the servers that an ExpireServers command must not expire, because their leases
// are still valid according to the entry's lease clock.
func leasedServers(s *state.State, env state.Envelope, cmd catalog.Command) []catalog.ServerID {
	x, ok := cmd.(state.ExpireServers)
	if !ok {
		return nil
	}
	now := max(s.Cluster().Lease, env.Lease)
	var out []catalog.ServerID
	for _, e := range x.Servers {
		if v, ok := s.Server(e.ID); ok && v.Live && now-v.RenewTime < v.TTL {
			out = append(out, e.ID)
		}
	}
	return out
}

// expirableClients reports, for each client in an ExpireClients command, whether the client may be
// expired. That is the case if the client no longer exists, or if its TTL has elapsed according to
// the entry's lease clock.
func expirableClients(s *state.State, env state.Envelope, cmd catalog.Command) map[catalog.ClientID]bool {
	out := map[catalog.ClientID]bool{}
	x, _ := cmd.(state.ExpireClients)
	now := max(s.Cluster().Lease, env.Lease)
	for _, c := range x.Clients {
		v, ok := s.Client(c.ID)
		out[c.ID] = !ok || now-v.ActiveTime >= s.GrantedTTL(v)
	}
	return out
}

// staleChanges returns the indexes of the stale changes in an AdjustISR command. A change is stale
// if its epochs differ from the current epochs of its bucket. During a failover, the command first
// completes the failover of that bucket, so newer epochs may turn out to be the current ones.
func staleChanges(s *state.State, cmd catalog.Command) []int {
	c, ok := cmd.(syscmd.AdjustISR)
	if !ok {
		return nil
	}
	var out []int
	for i, ch := range c.Changes {
		b, _, ok := s.Bucket(ch.Bucket)
		if !ok {
			continue
		}

		isOlder := ch.LeaderEpoch < b.LeaderEpoch || ch.BucketEpoch < b.BucketEpoch
		isNewer := ch.LeaderEpoch > b.LeaderEpoch || ch.BucketEpoch > b.BucketEpoch
		if isOlder || (isNewer && !s.FailingOver()) {
			out = append(out, i)
		}
	}
	return out
}

// sameResult compares the result fields that callers can rely on.
func sameResult(a, b catalog.Result) bool {
	sameRejection := a.Rejection.Code == b.Rejection.Code && a.Rejection.Existing == b.Rejection.Existing &&
		a.Rejection.Current == b.Rejection.Current
	sameLayout := a.Table == b.Table && a.BucketCount == b.BucketCount && a.LayoutEpoch == b.LayoutEpoch &&
		slices.Equal(a.Partitions, b.Partitions)
	samePlacement := a.ServerIncarnation == b.ServerIncarnation && a.LedBuckets == b.LedBuckets && a.Moves == b.Moves &&
		slices.Equal(a.Buckets, b.Buckets)
	sameKeys := a.Version == b.Version && a.Deleted == b.Deleted
	sameIDs := a.FirstID == b.FirstID && a.Client == b.Client
	return sameRejection && sameLayout && samePlacement && sameKeys && sameIDs
}
