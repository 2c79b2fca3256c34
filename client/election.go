package client

import (
	"context"
	"iter"

	"github.com/stavedb/stave/catalog"
)

// Election elects one leader at a time from a set of sessions. It is implemented as a lock, and the
// lock's holder publishes a value that other clients can read. Its keys start with "election/NAME/".
type Election struct {
	client *Client
	name   string
}

// Election returns a handle for the named election. It does not contact the cluster.
func (c *Client) Election(name string) Election { return Election{c, name} }

// Leader describes the leader of an election: the value that it passed to Campaign, its session ID
// and its fencing token. Token is 0 if there is no leader.
type Leader struct {
	Value   []byte
	Session catalog.ClientID
	Token   catalog.Revision
}

// Leadership represents the claim that a session holds after it wins an election.
type Leadership struct{ *Claim }

// Campaign blocks until the session becomes the leader, ctx is done or the session expires.
// Sessions are elected in the order in which they called Campaign. Campaign returns the same errors
// as Session.Lock. The context only limits the wait. Lead until the Context of the returned
// Leadership is done.
func (e Election) Campaign(ctx context.Context, s *Session, value []byte) (Leadership, error) {
	c, err := s.claim(ctx, "election", e.name, value, true)
	return Leadership{c}, err
}

// Resign passes leadership to the next session in the queue. Like Lock.Unlock, it returns
// ErrLockLost if the leadership was lost before the call.
func (l Leadership) Resign(ctx context.Context) error { return l.release(ctx) }

// Leader returns the current leader.
func (e Election) Leader(ctx context.Context) (Leader, error) {
	l, _, _, err := e.readLeader(ctx)
	return l, err
}

// readLeader returns the leader, the key prefix to watch for its successor, and the state that was read.
func (e Election) readLeader(ctx context.Context) (l Leader, key string, at Meta, err error) {
	key, err = queuePrefix("election", e.name)
	if err != nil {
		return l, key, at, err
	}
	rows, at, err := readQueue(ctx, e.client, key, 0)
	if err != nil || len(rows) == 0 {
		return l, key, at, err
	}
	head := rows[0]
	return Leader{Value: head.Value, Session: head.Session, Token: head.CreateRevision}, head.Key, at, nil
}

// Observe yields the current leader, and then yields again each time the leader changes or the
// election becomes leaderless. Short-lived leaders may be skipped. The iteration stops when ctx is
// done or after it yields an error.
func (e Election) Observe(ctx context.Context) iter.Seq2[Leader, error] {
	return func(yield func(Leader, error) bool) {
		ctx, cancel := context.WithTimeout(ctx, noTimeout)
		defer cancel()

		err := e.followLeader(ctx, func(l Leader) bool { return yield(l, nil) })
		if err != nil && ctx.Err() == nil {
			yield(Leader{}, err)
		}
	}
}

// followLeader calls deliver for each leader of Observe, until deliver returns false or ctx is done.
func (e Election) followLeader(ctx context.Context, deliver func(Leader) bool) error {
	var previous *Leader
	for ctx.Err() == nil {
		current, key, at, err := e.readLeader(ctx)
		if err != nil {
			return err
		}

		changed := previous == nil || current.Token != previous.Token || current.Session != previous.Session
		if changed {
			if more := deliver(current); !more {
				return nil
			}
		}
		previous = &current

		if err := awaitChange(ctx, e.client, key, at); err != nil {
			return err
		}
	}
	return ctx.Err()
}
