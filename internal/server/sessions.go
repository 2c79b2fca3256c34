package server

import (
	"cmp"
	"context"
	"maps"
	"slices"
	"strconv"
	"strings"

	"google.golang.org/grpc"

	pb "github.com/stavedb/stave/api/stave/v1"
	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/catalog/state"
	"github.com/stavedb/stave/raftnode"
)

// maxClaimValueBytes limits how much of a claim's value is listed, so that a session fits in one message.
const maxClaimValueBytes = 256

// ListSessions implements pb.KVServer.
func (s *service) ListSessions(
	r *pb.ListSessionsRequest, out grpc.ServerStreamingServer[pb.ListSessionsResponse],
) error {
	first, err := parseFirstID(r.GetFrom(), 64)
	if err != nil {
		return err
	}

	ctx := out.Context()
	path := r.GetZnode()
	if path != "" {
		if err := s.RequireOperator(ctx); err != nil {
			return err
		}
		if err := checkZnodePath("znode", path); err != nil {
			return err
		}
	}

	v, err := s.readForList(ctx, r.GetConsistency())
	if err != nil {
		return err
	}

	connections := s.node.Monitor().QueryConnections()
	list := chunker[*pb.Session]{limit: r.GetLimit(), send: func(rows []*pb.Session, next string) error {
		addConnections(ctx, connections, rows)
		return out.Send(&pb.ListSessionsResponse{Header: v.header, Sessions: rows, Next: next})
	}}
	operator := CallerPermissions(ctx).Allows(catalog.Operator, catalog.AllDatabases)
	includeEmpty := r.GetAll() && path == ""
	for c := range v.Clients() {
		hidden := c.ZooKeeper() && !operator
		if c.ID < catalog.ClientID(first) || hidden {
			continue
		}

		session := &pb.Session{
			SessionId: uint64(c.ID), Name: c.Name, Owner: c.Owner, TtlMs: int64(c.TTL),
			RemainingMs: int64(max(0, v.Remaining(c, v.Cluster().Lease))),
		}
		if c.ZooKeeper() {
			session.Zookeeper = zooKeeperSession(v.State, c, cmp.Or(path, "/"))
		} else if path == "" {
			session.Keys = v.SessionKeys(c.ID)
			session.Claims = listClaims(v.State, session.GetKeys())
		}

		empty := len(session.GetKeys()) == 0 && session.GetZookeeper().GetEphemeralCount() == 0
		if empty && !includeEmpty {
			continue
		}
		if !list.add(strconv.FormatUint(uint64(c.ID), 10), session) {
			break
		}
	}
	return list.finish()
}

const listedEphemerals = 16

// zooKeeperSession describes a session, with its ephemeral znodes at or below root.
func zooKeeperSession(st *state.State, c *state.Client, root string) *pb.ZooKeeperSession {
	out := &pb.ZooKeeperSession{Address: strings.TrimPrefix(c.Name, "zookeeper ")}
	for path := range st.Ephemerals(c.ID, root) {
		inSubtree := root == "/" || path == root || path[len(root)] == '/' // /ab is not below /a
		if !inSubtree {
			continue
		}
		out.EphemeralCount++
		if len(out.GetEphemerals()) < listedEphemerals {
			out.Ephemerals = append(out.Ephemerals, path)
		}
		if z, _ := st.Znode(path); out.GetEphemeralCount() == 1 || int64(z.Czxid) < out.GetOldestCzxid() {
			out.OldestCzxid = int64(z.Czxid)
		}
	}
	return out
}

// addConnections adds what the nodes know about the connections of ZooKeeper sessions.
func addConnections(ctx context.Context, query *raftnode.ConnectionQuery, rows []*pb.Session) {
	sessions := map[catalog.ClientID]*pb.ZooKeeperSession{}
	for _, row := range rows {
		if z := row.GetZookeeper(); z != nil {
			sessions[catalog.ClientID(row.GetSessionId())] = z
		}
	}

	for ids := range slices.Chunk(slices.Collect(maps.Keys(sessions)), raftnode.MaxQueriedSessions) {
		for _, c := range query.Find(ctx, ids) {
			if z := sessions[c.Session]; z != nil {
				z.Node = c.Node
				z.Identities = c.Identities
				z.Watches = c.Watches
			}
		}
	}
}

func listClaims(st *state.State, keys []string) (out []*pb.Claim) {
	for _, key := range keys {
		queue, ok := state.QueueOf(key)
		if !ok {
			continue
		}

		kind, name, _ := strings.Cut(strings.TrimSuffix(queue, "/"), "/")
		row, _ := st.KeyValue(key)
		out = append(out, &pb.Claim{
			Kind: kind, Name: name, Key: key, Token: uint64(row.CreateRevision), Held: st.QueueHead(queue) == row,
			Value:        strings.ToValidUTF8(string(row.Value[:min(len(row.Value), maxClaimValueBytes)]), "\uFFFD"),
			UpdateTimeMs: int64(row.UpdateTime),
		})
	}
	return out
}
