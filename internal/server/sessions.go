package server

import (
	"strconv"
	"strings"

	"google.golang.org/grpc"

	pb "github.com/stavedb/stave/api/stave/v1"
	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/catalog/state"
)

// maxClaimValueBytes limits how much of a claim's value is listed, so that a session fits in one message.
const maxClaimValueBytes = 256

// ListSessions implements pb.KVServer.
func (s *service) ListSessions(
	r *pb.ListSessionsRequest, out grpc.ServerStreamingServer[pb.ListSessionsResponse],
) error {
	first, err := firstID(r.GetFrom(), 64)
	if err != nil {
		return err
	}
	v, err := s.readForList(out.Context(), r.GetConsistency())
	if err != nil {
		return err
	}
	list := chunker[*pb.Session]{limit: r.GetLimit(), send: func(rows []*pb.Session, next string) error {
		return out.Send(&pb.ListSessionsResponse{Header: v.header, Sessions: rows, Next: next})
	}}
	holders := queueHolders(v.State)
	for c := range v.Clients() {
		keys := v.SessionKeys(c.ID)
		if c.ID < catalog.ClientID(first) || c.ZooKeeper() || len(keys) == 0 && !r.GetAll() {
			continue
		}
		session := &pb.Session{
			SessionId: uint64(c.ID), Name: c.Name, Owner: c.Owner, TtlMs: int64(c.TTL), Keys: keys,
			RemainingMs: int64(max(0, c.ActiveTime+c.TTL-v.Cluster().Lease)),
		}
		for _, key := range keys {
			if q, ok := queueOf(key); ok {
				row, _ := v.KeyValue(key)
				session.Claims = append(session.Claims, &pb.Claim{
					Kind: q.kind, Name: q.name, Key: key, Token: uint64(row.CreateRevision), Held: holders[q] == row,
					Value:        strings.ToValidUTF8(string(row.Value[:min(len(row.Value), maxClaimValueBytes)]), "\uFFFD"),
					UpdateTimeMs: int64(row.UpdateTime),
				})
			}
		}
		if !list.add(strconv.FormatUint(uint64(c.ID), 10), session) {
			break
		}
	}
	return list.finish()
}

// claimQueue identifies a lock or an election. Its keys have the form KIND/NAME/ENTRY; see
// docs/guides/locks.md.
type claimQueue struct{ kind, name string }

var claimKinds = [...]string{"election", "lock"}

func queueOf(key string) (claimQueue, bool) {
	for _, kind := range claimKinds {
		if rest, ok := strings.CutPrefix(key, kind+"/"); ok {
			end := strings.LastIndexByte(rest, '/')
			return claimQueue{kind, rest[:max(end, 0)]}, end > 0
		}
	}
	return claimQueue{}, false
}

// queueHolders returns the oldest key of each queue. That key holds the lock or has won the election.
func queueHolders(st *state.State) map[claimQueue]*catalog.KeyValue {
	holders := map[claimQueue]*catalog.KeyValue{}
	for _, kind := range claimKinds {
		for row := range st.KeyValues(kind + "/") {
			if !strings.HasPrefix(row.Key, kind+"/") {
				break
			}
			if q, ok := queueOf(row.Key); ok && (holders[q] == nil || row.CreateRevision < holders[q].CreateRevision) {
				holders[q] = row
			}
		}
	}
	return holders
}
