package server

import (
	"cmp"
	"context"
	"strings"

	"google.golang.org/grpc"

	pb "github.com/stavedb/stave/api/stave/v1"
	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/catalog/state"
	"github.com/stavedb/stave/catalog/znode"
	"github.com/stavedb/stave/internal/protocol/wire"
)

// GetZnode implements pb.ZnodesServer.
func (s *service) GetZnode(ctx context.Context, r *pb.GetZnodeRequest) (*pb.GetZnodeResponse, error) {
	check := func(r *pb.GetZnodeRequest) error { return checkZnodePath("path", r.GetPath()) }
	return serveRead(ctx, s.Server, r, check, getZnode)
}

func getZnode(v view, r *pb.GetZnodeRequest) (*pb.GetZnodeResponse, error) {
	z, ok := v.Znode(r.GetPath())
	if !ok {
		return nil, znodeNotFound(r.GetPath())
	}
	limit := uint32(znode.MaxDataBytes)
	if r.DataLimit != nil {
		limit = min(limit, r.GetDataLimit())
	}
	return &pb.GetZnodeResponse{Header: v.header, Znode: znodeToProto(z, int(limit))}, nil
}

func checkZnodePath(field, path string) error {
	if !znode.ValidPath(path) {
		return Reject(catalog.ErrInvalidArgument, "%s is %.128q, want an absolute znode path such as /a/b", field, path)
	}
	return nil
}

func znodeNotFound(path string) error {
	return Reject(catalog.ErrZnodeNotExist, "znode %.128s does not exist", path)
}

// ListZnodes implements pb.ZnodesServer.
func (s *service) ListZnodes(r *pb.ListZnodesRequest, out grpc.ServerStreamingServer[pb.ListZnodesResponse]) error {
	path := cmp.Or(r.GetPath(), "/")
	from := r.GetFrom()
	if err := checkZnodePath("path", path); err != nil {
		return err
	}
	if prefix := strings.TrimSuffix(path, "/") + "/"; from != "" && !strings.HasPrefix(from, prefix) {
		return Reject(catalog.ErrInvalidArgument, "from is %.128q, want a path that starts with %.128s", from, prefix)
	}

	v, err := s.readForList(out.Context(), r.GetConsistency())
	if err != nil {
		return err
	}
	if _, ok := v.Znode(path); !ok && path != "/" { // a cluster that has never used znodes has no root
		return znodeNotFound(path)
	}

	list := chunker[*pb.Znode]{limit: r.GetLimit(), send: func(rows []*pb.Znode, next string) error {
		return out.Send(&pb.ListZnodesResponse{Header: v.header, Znodes: rows, Next: next})
	}}
	dataLimit := 0
	if r.GetWithData() {
		dataLimit = znode.MaxDataBytes
	}

	for z := range v.ZnodeSubtree(path, from) {
		if parent, _ := znode.Parent(z.Path); parent != path && !r.GetRecursive() {
			break
		}
		if !list.add(z.Path, znodeToProto(z, dataLimit)) {
			break
		}
	}
	return list.finish()
}

// znodeToProto converts a znode to its message, and truncates the data to dataLimit bytes. The
// message shares its data with z, so the caller must not modify the data.
func znodeToProto(z *state.Znode, dataLimit int) *pb.Znode {
	acl := z.ACL
	if len(acl) == 0 {
		acl = []znode.ACL{{Permissions: znode.PermAll, Identity: znode.Anyone}}
	}

	s := z.Stat()
	out := &pb.Znode{
		Path: z.Path, Data: z.Data[:min(len(z.Data), dataLimit)], NullData: z.NullData, Acl: wire.ZnodeACLToProto(acl),
		Mode: pb.ZnodeMode_ZNODE_MODE_PERSISTENT, TtlMs: int64(z.TTL),
		Stat: &pb.ZnodeStat{
			Czxid: int64(s.Czxid), Mzxid: int64(s.Mzxid), Pzxid: int64(s.Pzxid), CreateTimeMs: s.CreateTime,
			UpdateTimeMs: s.UpdateTime, Version: s.Version, ChildVersion: s.ChildVersion, AclVersion: s.ACLVersion,
			DataLength: s.DataLength, Children: s.Children, EphemeralOwner: s.Owner,
		},
	}

	switch {
	case z.Owner != 0:
		out.Mode = pb.ZnodeMode_ZNODE_MODE_EPHEMERAL
	case z.Container:
		out.Mode = pb.ZnodeMode_ZNODE_MODE_CONTAINER
	case z.TTL != 0:
		out.Mode = pb.ZnodeMode_ZNODE_MODE_TTL
	}
	return out
}

// GetZnodeImport implements pb.ZnodesServer.
func (s *service) GetZnodeImport(ctx context.Context, r *pb.GetZnodeImportRequest) (*pb.GetZnodeImportResponse, error) {
	v, err := s.read(ctx, r.GetConsistency())
	if err != nil {
		return nil, err
	}

	im := v.Cluster().Import
	return &pb.GetZnodeImportResponse{
		Header: v.header, Phase: pb.ImportPhase(im.Phase), Token: im.Token, Source: im.Source, Zxid: int64(im.Zxid),
		Digest: im.Digest,
	}, nil
}
