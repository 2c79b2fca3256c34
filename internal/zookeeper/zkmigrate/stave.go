package zkmigrate

import (
	"bytes"
	"context"
	"errors"
	"io"
	"net"
	"slices"

	pb "github.com/stavedb/stave/api/stave/v1"
	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/catalog/znode"
	"github.com/stavedb/stave/client"
	"github.com/stavedb/stave/internal/protocol/wire"
	"github.com/stavedb/stave/internal/syscmd"
)

// Stave is a Stave cluster that acts as the target of a copy or migration. The Client field must be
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

func znodeFromProto(p *pb.Znode) *record {
	s := p.GetStat()
	z := &record{
		path: p.GetPath(), data: p.GetData(), acl: wire.ZnodeACLFromProto(p.GetAcl()),
		expires: p.GetMode() == pb.ZnodeMode_ZNODE_MODE_CONTAINER || p.GetMode() == pb.ZnodeMode_ZNODE_MODE_TTL,
		stat: znode.Stat{
			Czxid: znode.Zxid(s.GetCzxid()), Mzxid: znode.Zxid(s.GetMzxid()), Pzxid: znode.Zxid(s.GetPzxid()),
			CreateTime: s.GetCreateTimeMs(), UpdateTime: s.GetUpdateTimeMs(),
			Version: s.GetVersion(), ChildVersion: s.GetChildVersion(), ACLVersion: s.GetAclVersion(),
			DataLength: s.GetDataLength(), Children: s.GetChildren(), Owner: s.GetEphemeralOwner(),
		},
	}
	if z.data == nil && !p.GetNullData() {
		z.data = []byte{}
	}
	return z
}

// get returns one znode, or nil if it does not exist. If content is false, it omits the data.
func (s *Stave) get(ctx context.Context, path string, content bool) (*record, error) {
	req := &pb.GetZnodeRequest{Path: path}
	if !content {
		req.DataLimit = new(uint32)
	}
	r, err := pb.NewZnodesClient(s.Client).GetZnode(ctx, req)
	switch {
	case errors.Is(err, catalog.ErrZnodeNotExist):
		return nil, nil
	case err != nil:
		return nil, withoutCode(err)
	}
	return znodeFromProto(r.GetZnode()), nil
}

// read returns the subtree at root. The result is empty if root does not exist.
func (s *Stave) read(ctx context.Context, root string, p *progress) (*tree, error) {
	t := newTree()
	add := func(z *record) {
		t.add(z)
		p.read(z.path, int(z.stat.Children))
	}
	z, err := s.get(ctx, root, true)
	if z == nil {
		return t, err
	}

	add(z)
	err = s.listDescendants(ctx, root, func(chunk []*pb.Znode) {
		for _, z := range chunk {
			add(znodeFromProto(z))
		}
	})
	if err != nil {
		return nil, withoutCode(err)
	}
	return t, nil
}

// listDescendants passes the descendants of root to f in chunks, with their data. An empty root stands for "/".
func (s *Stave) listDescendants(ctx context.Context, root string, f func([]*pb.Znode)) error {
	req := &pb.ListZnodesRequest{Path: root, Recursive: true, WithData: true}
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

// importRow converts z to an import row that contains all of the znode's data.
func (j *job) importRow(z *record) syscmd.ImportedZnode {
	parent, _ := znode.Parent(z.path)
	return syscmd.ImportedZnode{
		Path:       z.path,
		Data:       z.data,
		NullData:   z.data == nil,
		ACL:        z.acl,
		Czxid:      z.stat.Czxid,
		Mzxid:      z.stat.Mzxid,
		Pzxid:      z.stat.Pzxid,
		CreateTime: catalog.Millis(z.stat.CreateTime),
		UpdateTime: catalog.Millis(z.stat.UpdateTime),
		Version:    z.stat.Version,
		ACLVersion: z.stat.ACLVersion,
		Sequence:   z.sequence(),
		NewChild:   parent == "/" || j.source.byPath[parent] == nil,
	}
}

// findConflict returns the first property that rules out that a target znode (have) is a partial copy of a
// source znode (want), or "" if there is none.
func findConflict(want, have *record) string {
	w := want.stat
	h := have.stat
	root := have.path == "/"
	if root && h.Version == 0 && h.ACLVersion == 0 {
		return "" // every server has a root, and nobody has written this one
	}

	// Large data is written in parts. The root also counts the children that the target has created.
	dataIsPrefix := bytes.HasPrefix(want.data, have.data) && (want.data == nil) == (have.data == nil)
	samePzxid := root || w.Pzxid == h.Pzxid
	sameSequence := root || want.sequence() == have.sequence()
	switch {
	case !dataIsPrefix:
		return "data"
	case !slices.Equal(want.acl, have.acl):
		return "ACL"
	case w.Version != h.Version, w.ACLVersion != h.ACLVersion:
		return "version"
	case w.Czxid != h.Czxid, w.Mzxid != h.Mzxid, !samePzxid:
		return "zxids"
	case w.CreateTime != h.CreateTime, w.UpdateTime != h.UpdateTime:
		return "times"
	case !sameSequence:
		return "sequence counter"
	case have.expires, h.Owner != 0:
		return "mode"
	}
	return ""
}

// findDifference returns the first property in which a copied znode (have) differs from its source (want), or ""
// if the copy is complete.
func findDifference(want, have *record) string {
	w := want.stat
	h := have.stat
	if have.path == "/" && h.Pzxid >= w.Pzxid && h.ChildVersion >= w.ChildVersion {
		// The root's values also include earlier changes in the target.
		h.Pzxid = w.Pzxid
		h.ChildVersion = w.ChildVersion
	}

	switch {
	case !want.sameData(have):
		return "data"
	case !slices.Equal(want.acl, have.acl):
		return "ACL"
	case w != h:
		return "Stat"
	}
	return ""
}

const (
	// batchBytes limits the estimated size of an import command. A data chunk of this size still
	// fits in a log entry, even with the longest path and the largest ACL.
	batchBytes = 512 << 10
	// rowBytes is an upper bound on the encoded size of a row's fixed-size fields.
	rowBytes = 128
	// aclEntryBytes is the same bound for an ACL entry.
	aclEntryBytes = 32
)

// write writes everything that is missing from the target, and returns the number of znodes that it changed.
func (s *Stave) write(ctx context.Context, j *job) (written int, err error) {
	var rows []syscmd.ImportedZnode
	for _, z := range slices.Concat(j.ancestors, j.source.list) {
		if row, missing := j.missingPart(z); missing {
			rows = append(rows, row)
		}
	}

	if len(rows) > 0 && rows[0].Path == "/" {
		// Write the root last. Each new child of the root increments the root's sequence counter,
		// so the counter would otherwise end up too high.
		rows = append(rows[1:], rows[0])
	}

	written = len(rows)
	p := j.newProgress("write", written)
	for len(rows) > 0 {
		batch, rest := nextBatch(rows)
		if _, err := s.Client.Do(ctx, syscmd.ImportZnodes{Zxid: j.zxid, Znodes: batch}); err != nil {
			return 0, withoutCode(err)
		}
		p.add(len(rows)-len(rest), 0)
		rows = rest
	}
	return written, nil
}

// missingPart returns a row with what the target lacks of z, or false if it lacks nothing.
func (j *job) missingPart(z *record) (row syscmd.ImportedZnode, missing bool) {
	row = j.importRow(z)
	have := j.existing.byPath[z.path]
	if have == nil {
		return row, true
	}
	if z.path == "/" {
		return row, findDifference(z, have) != ""
	}

	// findConflict has checked that the target has a prefix of the data.
	row.Data = z.data[len(have.data):]
	row.Offset = uint32(len(have.data))
	return row, len(row.Data) > 0
}

// nextBatch splits rows into the batch for the next import command and the remaining rows. A row
// that is too large for one command is split across several batches.
func nextBatch(rows []syscmd.ImportedZnode) (batch, rest []syscmd.ImportedZnode) {
	if first := rows[0]; len(first.Data) > batchBytes {
		rows[0].Data = first.Data[batchBytes:]
		rows[0].Offset = first.Offset + batchBytes
		first.Data = first.Data[:batchBytes]
		return []syscmd.ImportedZnode{first}, rows
	}

	size := 0
	for i, row := range rows {
		size += rowBytes + rowSize(row)
		if i == 0 {
			continue
		}
		full := size > batchBytes || i == syscmd.MaxImportZnodes
		hasPart := row.Offset > 0 || rows[0].Offset > 0 // a part of a znode's data needs a command of its own
		if full || hasPart {
			return rows[:i], rows[i:]
		}
	}
	return rows, nil
}

// rowSize is an upper bound on the encoded size of a row's other fields.
func rowSize(row syscmd.ImportedZnode) int {
	size := len(row.Path) + len(row.Data)
	for _, entry := range row.ACL {
		size += aclEntryBytes + len(entry.Identity.ID)
	}
	return size
}
