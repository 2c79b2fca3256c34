package client

import (
	"context"
	"iter"

	"github.com/stavedb/stave/catalog"
)

// Election chooses one leader at a time among sessions. It is a lock with a value that other
// clients can read.
type Election struct {
	c    *Client
	name string
}

// Election returns the election with a name. It makes no call.
func (c *Client) Election(name string) Election { return Election{c, name} }

// Leader is the current leader: the value that it campaigned with, its session and its token. Token
// is 0 if there is no leader.
type Leader struct {
	Value   []byte
	Session catalog.ClientID
	Token   catalog.Revision
}

// Leadership is an election that a session won.
type Leadership struct{ *Claim }

// Campaign waits until the session leads, or ctx or the session ends. Sessions lead in the order
// in which they campaigned. Errors: those of Session.Lock.
func (e Election) Campaign(ctx context.Context, s *Session, value []byte) (Leadership, error) {
	c, err := s.claim(ctx, "election", e.name, value)
	return Leadership{c}, err
}

// Resign gives the leadership to the next session in the queue. An error says that ctx ended first;
// the client continues to resign in the background.
func (l Leadership) Resign(ctx context.Context) error { return l.release(ctx) }

// Leader returns the current leader.
func (e Election) Leader(ctx context.Context) (Leader, error) {
	l, _, _, err := e.leader(ctx)
	return l, err
}

func (e Election) leader(ctx context.Context) (l Leader, key string, at Meta, err error) {
	key, err = claimsOf("election", e.name)
	if err != nil {
		return l, key, at, err
	}
	rows, at, err := claimsIn(ctx, e.c, key)
	for _, r := range rows {
		if l.Token == 0 || r.CreatedAt < l.Token {
			l, key = Leader{Value: r.Value, Session: r.Session, Token: r.CreatedAt}, r.Key
		}
	}
	return l, key, at, err
}

// Observe yields the current leader, and then every change: a new leader, or none. It ends with
// ctx, or after it has yielded an error. Leaders that follow each other quickly may be left out.
func (e Election) Observe(ctx context.Context) iter.Seq2[Leader, error] {
	return func(yield func(Leader, error) bool) {
		ctx, cancel := context.WithTimeout(ctx, unhurried)
		defer cancel()
		for last, first := (Leader{}), true; ; first = false {
			now, key, at, err := e.leader(ctx)
			if err == nil && (first || now.Token != last.Token || now.Session != last.Session) && !yield(now, nil) {
				return
			}
			if last = now; err == nil {
				err = changed(ctx, e.c, key, at)
			}
			switch {
			case ctx.Err() != nil:
				return
			case err != nil:
				yield(Leader{}, err)
				return
			}
		}
	}
}
