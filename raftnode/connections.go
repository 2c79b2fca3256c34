package raftnode

import (
	"context"
	"fmt"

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

// MaxQueriedSessions is the maximum number of sessions in one call to QueryConnections.
const MaxQueriedSessions = 2048

type connectionsQuery struct {
	Sessions []catalog.ClientID `limit:"2048"` // the limit must equal MaxQueriedSessions
}

// SetConnections registers the function that describes a session's connection to this node, if it has one.
func (n *Node) SetConnections(find func(catalog.ClientID) (Connection, bool)) {
	n.findConnection.Store(&find)
}

func (n *Node) connections(sessions []catalog.ClientID) (out []Connection) {
	if find := n.findConnection.Load(); find != nil {
		for _, id := range sessions {
			if c, ok := (*find)(id); ok {
				out = append(out, c)
			}
		}
	}
	return out
}

// QueryConnections returns the connections of the given sessions to the members that respond within one second.
func (n *Node) QueryConnections(ctx context.Context, sessions []catalog.ClientID) []Connection {
	out := n.connections(sessions)
	req, err := codec.Marshal(&connectionsQuery{sessions})
	if err != nil || len(out) == len(sessions) {
		return out
	}

	ctx, cancel := context.WithTimeout(ctx, membersTimeout+n.replica.Slack())
	defer cancel()

	for a := range n.replica.Broadcast(ctx, n.replica.Members(), methodConnections, req) {
		var theirs []Connection
		if a.Err == nil && codec.Unmarshal(a.Data, &theirs) == nil {
			out = append(out, theirs...)
		}
	}
	return out
}

func (n *Node) serveConnections(_ context.Context, _ consensus.Member, req []byte) ([]byte, error) {
	var q connectionsQuery
	if err := codec.Unmarshal(req, &q); err != nil {
		return nil, fmt.Errorf("connections query: %w", err)
	}
	return codec.Marshal(n.connections(q.Sessions))
}
