package consensus

import (
	"context"
	"fmt"
	"time"

	"github.com/stavedb/stave/internal/base/codec"
)

// probeTimeout is the timeout for a term probe, before Slack is added. A voter that does not
// respond in time does not count toward the quorum.
const probeTimeout = time.Second

// serveTerm responds to a term probe. A response of term T proves that the voter had not reached a
// later term when the probe arrived, and therefore had not voted in a later term.
func (r *Replica) serveTerm(context.Context, Member, []byte) ([]byte, error) {
	i := r.current.Load()
	if i == nil {
		return nil, ErrUnavailable
	}
	return codec.Marshal(new(i.raft.CurrentTerm()))
}

func confirmsTerm(response []byte, term uint64) bool {
	var current uint64
	err := codec.Unmarshal(response, &current)
	return err == nil && current == term
}

// NotifyCommit sends the commit index to a follower now instead of with the next entry. Call it when
// a request on that follower is waiting for a committed entry. It does not block, and has no effect
// unless this replica is the leader.
func (r *Replica) NotifyCommit(follower Member) {
	if i := r.current.Load(); i != nil {
		i.trans.NotifyCommit(follower.Directory)
	}
}

// ReadIndex returns an index that covers every entry acknowledged before the call. It implements
// the protocol in section 6.4 of the Raft dissertation.
//
// This replica must be the leader of the given term and must have applied an entry from that term.
// Until then, its commit index may not cover entries that were acknowledged in an earlier term.
//
// ReadIndex reads the commit index and then queries the term of every voter in the latest
// configuration. If a quorum is still in the given term, no later term had a leader when the index
// was read. This replica counts toward the quorum if it is a voter.
func (r *Replica) ReadIndex(ctx context.Context, term uint64) (uint64, error) {
	i := r.current.Load()
	leading, ok := r.terms.context(term)
	if i == nil || !ok {
		return 0, ErrNotLeader
	}

	index := i.raft.CommitIndex()
	voters := Voters(i.members())
	have := 0
	need := len(voters)/2 + 1
	if hasMember(voters, r.DirectoryID()) {
		have++
	}
	if have < need {
		ctx, cancel := context.WithTimeout(ctx, probeTimeout+r.Slack())
		defer cancel()
		stop := context.AfterFunc(leading, cancel) // stop waiting if the leader steps down for lack of a quorum
		defer stop()

		var last error
		for a := range r.Broadcast(ctx, voters, methodTerm, nil) {
			switch {
			case a.Err != nil:
				last = a.Err
			case !confirmsTerm(a.Data, term):
				last = fmt.Errorf("%s is not in term %d", a.Member.ID, term)
			default:
				have++
			}
			if have == need {
				break
			}
		}

		if have < need && leading.Err() == nil {
			return 0, unavailable("the leader cannot reach a quorum: %d of %d voters confirmed term %d: %v", have,
				len(voters), term, last)
		}
	}
	if leading.Err() != nil || i.leaderTerm() != term {
		return 0, ErrNotLeader
	}
	return index, nil
}
