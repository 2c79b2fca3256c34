package consensus

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"sync/atomic"
	"time"

	"github.com/stavedb/stave/internal/consensus/raftnet"
)

// Methods of this package. Frozen: peer protocol v1.
const (
	methodTerm     = 0xF0 // response: the current term, in 8 bytes
	methodPosition = 0xF1 // response: a position
	methodCampaign = 0xF2 // request: a position; response: true to stand for election
	methodGreet    = 0xF3 // response: see introduction; also answered to nodes that are no members
)

// probeTimeout, plus Slack, limits a request to all voters. A voter that does not respond in time
// confirms nothing.
const probeTimeout = time.Second

func (r *Replica) handle() {
	r.mux.Handle(methodGreet, func(context.Context, raftnet.Peer, []byte) ([]byte, error) { return r.introduce() })
	own := map[uint8]Handler{methodTerm: r.serveTerm, methodPosition: r.servePosition, methodCampaign: r.serveCampaign}
	for _, handlers := range []map[uint8]Handler{own, r.cfg.Handlers} {
		for method, h := range handlers {
			r.mux.Handle(method, func(ctx context.Context, from raftnet.Peer, req []byte) ([]byte, error) {
				m, ok := r.Member(from.Node)
				if !ok || m.Directory != from.Directory {
					return nil, fmt.Errorf("node %s with directory %s is not a member here", from.Node, from.Directory)
				}
				return h(ctx, m, req)
			})
		}
	}
}

// Answer is what a member answered to Ask.
type Answer struct {
	Member Member
	Data   []byte
	Err    error
}

// Ask sends a request to members other than this one, all at the same time. The channel has
// room for every answer and is closed after the last one: a caller that has enough answers
// can cancel ctx and stop reading.
func (r *Replica) Ask(ctx context.Context, who []Member, method uint8, req []byte) <-chan Answer {
	ch := make(chan Answer, len(who))
	var left atomic.Int64
	left.Store(int64(len(who)) + 1)
	finish := func() {
		if left.Add(-1) == 0 {
			close(ch)
		}
	}
	for _, m := range who {
		if m.ID == r.cfg.ID || !r.Go(func() {
			defer finish()
			data, err := r.Call(ctx, m, method, req)
			ch <- Answer{Member: m, Data: data, Err: err}
		}) {
			finish()
		}
	}
	finish()
	return ch
}

// Call sends a request to one member and returns its answer. ErrUnavailable says that
// the handler did not run or returned an error, which is in the text, and
// ErrOutcomeUnknown that it may have run.
func (r *Replica) Call(ctx context.Context, m Member, method uint8, req []byte) ([]byte, error) {
	data, err := r.mux.Call(ctx, m.Directory, method, req)
	var broken *raftnet.PeerError
	switch {
	case err == nil:
		return data, nil
	case errors.As(err, &broken) && broken.MaybeSent:
		return nil, fmt.Errorf("call %s: %w: %w", m.ID, ErrOutcomeUnknown, err)
	default:
		return nil, unavailable("call %s: %s", m.ID, err)
	}
}

// serveTerm answers a term probe. A voter that answers T was in no later term when it was
// asked, so no candidate of a later term had its vote.
func (r *Replica) serveTerm(context.Context, Member, []byte) ([]byte, error) {
	i := r.current.Load()
	if i == nil {
		return nil, ErrUnavailable
	}
	return binary.BigEndian.AppendUint64(nil, i.raft.CurrentTerm()), nil
}

// ReadIndex returns an index that is at or above every entry acknowledged before the call.
// The caller passes a term that this replica leads and of which it has applied an entry:
// before that, a leader's commit index may lack entries that were acknowledged in an earlier
// term. ReadIndex reads the commit index and then asks every voter of the latest
// configuration for its term. If more than half of them, this replica included if it votes,
// are still in that term, there was no leader of a later term when the index was read.
func (r *Replica) ReadIndex(ctx context.Context, term uint64) (uint64, error) {
	i := r.current.Load()
	leading, ok := r.terms.context(term)
	if i == nil || !ok {
		return 0, ErrNotLeader
	}
	index := i.raft.CommitIndex()
	voters := Voters(i.members())
	have, need := 0, len(voters)/2+1
	if hasMember(voters, r.DirectoryID()) {
		have++
	}
	if have < need {
		ctx, cancel := context.WithTimeout(ctx, probeTimeout+r.Slack())
		defer cancel()
		defer context.AfterFunc(leading, cancel)() // a leader without a majority steps down
		var last error
		for a := range r.Ask(ctx, voters, methodTerm, nil) {
			switch {
			case a.Err != nil:
				last = a.Err
			case len(a.Data) != 8 || binary.BigEndian.Uint64(a.Data) != term:
				last = fmt.Errorf("%s is not in term %d", a.Member.ID, term)
			default:
				have++
			}
			if have == need {
				break
			}
		}
		if have < need && leading.Err() == nil {
			return 0, unavailable("the leader has no majority: %d of %d voters confirmed term %d: %v", have, len(voters), term, last)
		}
	}
	if leading.Err() != nil || i.ledTerm() != term {
		return 0, ErrNotLeader
	}
	return index, nil
}
