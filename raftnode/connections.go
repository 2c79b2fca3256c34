package raftnode

import (
	"context"
	"fmt"
	"sync/atomic"
	"time"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/internal/base/codec"
	"github.com/stavedb/stave/internal/consensus"
)

// Connection is what only the connected node knows about a ZooKeeper session. The format is part of peer
// protocol v1.
type Connection struct {
	Session catalog.ClientID
	Node    string
	// Identities has at most 512 bytes.
	Identities string
	Watches    uint64
}

// MaxQueriedSessions is the maximum number of sessions in one call to ConnectionQuery.Find.
const MaxQueriedSessions = 2048

type connectionsQuery struct {
	Sessions []catalog.ClientID `limit:"2048"` // the limit must equal MaxQueriedSessions
}

// connectionFinder locates the connections of ZooKeeper sessions on all members.
type connectionFinder struct {
	*core

	findConnection atomic.Pointer[func(catalog.ClientID) (Connection, bool)] // see Monitor.SetConnections
}

// SetConnections registers the function that describes a session's connection to this node, if it has one.
func (m *Monitor) SetConnections(find func(catalog.ClientID) (Connection, bool)) {
	m.connections.findConnection.Store(&find)
}

func (f *connectionFinder) findLocal(sessions []catalog.ClientID) (out []Connection) {
	if find := f.findConnection.Load(); find != nil {
		for _, id := range sessions {
			if c, ok := (*find)(id); ok {
				out = append(out, c)
			}
		}
	}
	return out
}

// ConnectionQuery finds the connections for one list of sessions, a part at a time. It is not safe for
// concurrent use.
type ConnectionQuery struct {
	finder *connectionFinder
	// remaining is how long the query may still wait for each of the other members.
	remaining map[consensus.Member]time.Duration
}

// QueryConnections starts a query.
func (m *Monitor) QueryConnections() *ConnectionQuery {
	q := &ConnectionQuery{finder: m.connections, remaining: map[consensus.Member]time.Duration{}}
	for _, member := range m.replica.Members() {
		if member.ID != m.cfg.ID {
			q.remaining[member] = membersTimeout + m.replica.Slack()
		}
	}
	return q
}

// Find returns the connections of the given sessions to the members that respond. Each member has about
// one second for all parts together.
func (q *ConnectionQuery) Find(ctx context.Context, sessions []catalog.ClientID) []Connection {
	f := q.finder
	out := f.findLocal(sessions)
	req, err := codec.Marshal(&connectionsQuery{Sessions: sessions})
	if err != nil || len(out) == len(sessions) {
		return out
	}

	start := time.Now()
	replies := make(chan consensus.Response)
	for m, timeout := range q.remaining {
		go func() {
			ctx, cancel := context.WithTimeout(ctx, timeout)
			defer cancel()
			data, err := f.replica.Call(ctx, m, methodConnections, req)
			replies <- consensus.Response{Member: m, Data: data, Err: err}
		}()
	}

	for range len(q.remaining) {
		reply := <-replies
		if reply.Err != nil {
			delete(q.remaining, reply.Member)
			continue
		}

		q.remaining[reply.Member] -= time.Since(start)
		var theirs []Connection
		if codec.Unmarshal(reply.Data, &theirs) == nil {
			out = append(out, theirs...)
		}
	}
	return out
}

func (f *connectionFinder) serveConnections(_ context.Context, _ consensus.Member, req []byte) ([]byte, error) {
	var q connectionsQuery
	if err := codec.Unmarshal(req, &q); err != nil {
		return nil, fmt.Errorf("connections query: %w", err)
	}
	return codec.Marshal(f.findLocal(q.Sessions))
}
