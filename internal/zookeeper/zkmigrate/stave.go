package zkmigrate

import (
	"context"
	"errors"
	"io"
	"net"

	pb "github.com/stavedb/stave/api/stave/v1"
	"github.com/stavedb/stave/catalog/znode"
	"github.com/stavedb/stave/client"
	"github.com/stavedb/stave/internal/protocol/wire"
	"github.com/stavedb/stave/internal/zookeeper/zkdata"
)

// Stave is a Stave cluster that acts as the target of a copy, import or migration. The Client field must be
// authenticated as a principal that has the operator role.
type Stave struct {
	Client *client.Client
	// Dial, if set, connects to the nodes' ZooKeeper ports instead of TCP.
	Dial func(ctx context.Context, addr string) (net.Conn, error)
}

func (s *Stave) dial(ctx context.Context, addr string) (net.Conn, error) {
	if s.Dial != nil {
		return s.Dial(ctx, addr)
	}
	return new(net.Dialer).DialContext(ctx, "tcp", addr)
}

// listSessions returns the ZooKeeper sessions by ID.
func (s *Stave) listSessions(ctx context.Context) (map[uint64]*pb.Session, error) {
	pages, err := client.Collect[pb.ListSessionsResponse](ctx, s.Client, pb.KV_ListSessions_FullMethodName,
		&pb.ListSessionsRequest{All: true})
	sessions := map[uint64]*pb.Session{}
	for _, page := range pages {
		for _, session := range page.GetSessions() {
			if session.GetZookeeper() != nil {
				sessions[session.GetSessionId()] = session
			}
		}
	}
	return sessions, err
}

func nodeFromProto(p *pb.Znode) *zkdata.Node {
	s := p.GetStat()
	isContainer := p.GetMode() == pb.ZnodeMode_ZNODE_MODE_CONTAINER
	n := &zkdata.Node{
		Data: p.GetData(), ACL: wire.ZnodeACLFromProto(p.GetAcl()),
		Czxid: znode.Zxid(s.GetCzxid()), Mzxid: znode.Zxid(s.GetMzxid()), Pzxid: znode.Zxid(s.GetPzxid()),
		CreateTime: s.GetCreateTimeMs(), UpdateTime: s.GetUpdateTimeMs(),
		Version: s.GetVersion(), ACLVersion: s.GetAclVersion(), Sequence: sequenceOf(s.GetChildVersion(), s.GetChildren()),
		Owner: znode.StoredOwner(int64(s.GetEphemeralOwner()), isContainer, p.GetTtlMs()),
	}
	if n.Data == nil && !p.GetNullData() {
		n.Data = []byte{}
	}
	return n
}

// listZnodes passes all znodes but the root to f in chunks, with their data.
func (s *Stave) listZnodes(ctx context.Context, f func([]*pb.Znode)) error {
	req := &pb.ListZnodesRequest{Recursive: true, WithData: true}
	list, err := pb.NewZnodesClient(s.Client).ListZnodes(ctx, req)
	if err != nil {
		return err
	}

	for {
		chunk, err := list.Recv()
		if errors.Is(err, io.EOF) {
			return nil
		}
		if err != nil {
			return err
		}
		f(chunk.GetZnodes())
	}
}
