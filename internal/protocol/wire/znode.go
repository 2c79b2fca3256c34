package wire

import (
	"math"
	"slices"

	pb "github.com/stavedb/stave/api/stave/v1"
	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/catalog/znode"
	"github.com/stavedb/stave/internal/syscmd"
)

// ZnodeACLToProto converts an access control list.
func ZnodeACLToProto(acl []znode.ACL) []*pb.ZnodeACL { return convertEach(acl, znodeACLToProto) }

// ZnodeACLFromProto converts an access control list.
func ZnodeACLFromProto(acl []*pb.ZnodeACL) []znode.ACL {
	return convertEach(acl, func(p *pb.ZnodeACL) znode.ACL {
		return znode.ACL{
			Permissions: znode.Permissions(p.GetPermissions()),
			Identity:    znode.Identity{Scheme: p.GetScheme(), ID: p.GetId()},
		}
	})
}

func znodeACLToProto(e znode.ACL) *pb.ZnodeACL {
	return &pb.ZnodeACL{Scheme: e.Identity.Scheme, Id: e.Identity.ID, Permissions: int32(e.Permissions)}
}

func importedZnodeFromProto(p *pb.ImportedZnode) syscmd.ImportedZnode {
	return syscmd.ImportedZnode{
		Path: p.GetPath(), Data: p.GetData(), Offset: p.GetOffset(), NullData: p.GetNullData(),
		ACL: ZnodeACLFromProto(p.GetAcl()), Czxid: znode.Zxid(p.GetCzxid()), Mzxid: znode.Zxid(p.GetMzxid()),
		Pzxid: znode.Zxid(p.GetPzxid()), CreateTime: catalog.Millis(p.GetCreateTimeMs()),
		UpdateTime: catalog.Millis(p.GetUpdateTimeMs()), Version: p.GetVersion(), ACLVersion: p.GetAclVersion(),
		Sequence: p.GetSequence(), Container: p.GetContainer(),
		TTL: catalog.Millis(p.GetTtlMs()), Owner: catalog.ClientID(p.GetEphemeralOwner()),
	}
}

func importedZnodeToProto(z syscmd.ImportedZnode) *pb.ImportedZnode {
	return &pb.ImportedZnode{
		Path:           z.Path,
		Data:           slices.Clone(z.Data),
		Offset:         z.Offset,
		NullData:       z.NullData,
		Acl:            convertEach(z.ACL, znodeACLToProto),
		Czxid:          int64(z.Czxid),
		Mzxid:          int64(z.Mzxid),
		Pzxid:          int64(z.Pzxid),
		CreateTimeMs:   int64(z.CreateTime),
		UpdateTimeMs:   int64(z.UpdateTime),
		Version:        z.Version,
		AclVersion:     z.ACLVersion,
		Sequence:       z.Sequence,
		Container:      z.Container,
		TtlMs:          int64(z.TTL),
		EphemeralOwner: uint64(z.Owner),
	}
}

func znodeOpFromProto(p *pb.ZnodeOp) znode.RepairOp {
	op := znode.RepairOp{
		Path: p.GetPath(), Data: p.GetData(), NullData: p.GetNullData(), ACL: ZnodeACLFromProto(p.GetAcl()),
		Version: znode.AnyVersion,
	}
	if t := p.GetType(); t > 0 && t <= math.MaxUint8 {
		op.Type = znode.OpType(t)
	}
	if p != nil && p.ExpectedVersion != nil {
		op.Version = p.GetExpectedVersion()
	}
	return op
}

func znodeOpToProto(op znode.RepairOp) *pb.ZnodeOp {
	p := &pb.ZnodeOp{
		Type: pb.ZnodeOpType(op.Type), Path: op.Path, Data: slices.Clone(op.Data), NullData: op.NullData,
		Acl: ZnodeACLToProto(op.ACL),
	}
	if op.Version != znode.AnyVersion {
		p.ExpectedVersion = &op.Version
	}
	return p
}

func mirrorFromProto(r *pb.MirrorZnodesRequest) syscmd.MirrorZnodes {
	c := syscmd.MirrorZnodes{
		Token: r.GetToken(), Source: r.GetSource(), Zxid: znode.Zxid(r.GetZxid()), Digest: r.GetDigest(),
		Sessions: convertEach(r.GetSessions(), func(s *pb.ImportedSession) znode.ImportedSession {
			return znode.ImportedSession{ID: s.GetSessionId(), TTL: s.GetTtlMs(), PasswordHash: s.GetPasswordHash()}
		}),
		Deletes: r.GetDeletes(), Znodes: convertEach(r.GetZnodes(), importedZnodeFromProto),
		Closed: convertEach(r.GetClosedSessions(), func(id uint64) catalog.ClientID { return catalog.ClientID(id) }),
	}
	if step := r.GetStep(); step > 0 && step <= math.MaxUint8 {
		c.Step = znode.ImportStep(step)
	}
	return c
}

func mirrorToProto(c syscmd.MirrorZnodes) *pb.MirrorZnodesRequest {
	return &pb.MirrorZnodesRequest{
		Step: pb.ImportStep(c.Step), Token: c.Token, Source: c.Source, Zxid: int64(c.Zxid), Digest: c.Digest,
		Sessions: convertEach(c.Sessions, func(s znode.ImportedSession) *pb.ImportedSession {
			return &pb.ImportedSession{SessionId: s.ID, TtlMs: s.TTL, PasswordHash: slices.Clone(s.PasswordHash)}
		}),
		Deletes: slices.Clone(c.Deletes), Znodes: convertEach(c.Znodes, importedZnodeToProto),
		ClosedSessions: convertEach(c.Closed, func(id catalog.ClientID) uint64 { return uint64(id) }),
	}
}
