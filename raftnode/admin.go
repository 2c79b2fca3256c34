package raftnode

import (
	"context"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"sync"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/internal/base/codec"
	"github.com/stavedb/stave/internal/consensus"
)

// Operations that only the leader can execute. The numbers are part of peer protocol v1.
const (
	adminAdd = 1 + iota
	adminPromote
	adminRemove
	adminTransfer
	adminRestore
	adminFinalize
)

// adminRequest is the request for methodAdmin. Any node accepts these operations, because an operator can often
// reach only one node, for example through a port-forward.
type adminRequest struct {
	Op       uint8
	ID, Addr string
	// Upload identifies the snapshot of a restore, which the leader reads with methodReadUpload.
	Upload uint64
	Grace  catalog.Opt[catalog.Millis]
}

type adminResponse struct {
	Result      catalog.Result
	Incarnation catalog.Incarnation
}

// admin executes an operation on the leader. The snapshot is only used by a restore.
func (n *Node) admin(ctx context.Context, r adminRequest, snapshot io.Reader) (catalog.Incarnation, error) {
	leader, remote := n.replica.RemoteLeader()
	if !remote || n.Err() != nil {
		return n.executeAdmin(ctx, r, snapshot)
	}
	if snapshot != nil {
		u := &upload{r: snapshot}
		r.Upload = rand.Uint64()
		n.uploads.Store(r.Upload, u)
		defer n.uploads.Delete(r.Upload)
		defer u.close()
	}

	req, err := codec.Marshal(&r)
	if err != nil {
		return catalog.Incarnation{}, &catalog.Error{Code: catalog.ErrInvalidArgument, Message: err.Error()}
	}

	// Unlike leader.Call, this call survives the change of leader that a transfer or a removal causes.
	data, err := n.replica.Call(ctx, leader.Member, methodAdmin, req)
	if r.Op == adminRemove && r.ID == n.cfg.ID && errors.Is(err, consensus.ErrOutcomeUnknown) && n.awaitRemoval(ctx) {
		return catalog.Incarnation{}, nil
	}

	var out adminResponse
	if errors.Is(err, consensus.ErrUnavailable) { // nothing was executed, and callers wait for the next leader
		return out.Incarnation, n.notLeader()
	} else if err != nil {
		return out.Incarnation, n.callError(err)
	}

	switch err := codec.Unmarshal(data, &out); {
	case err != nil:
		return out.Incarnation, outcomeUnknown("response from "+leader.ID, err)
	case out.Result.Rejection.Code == catalog.ErrNotLeader:
		return out.Incarnation, n.notLeader()
	case out.Result.Rejection.Code == catalog.ErrOutcomeUnknown:
		return out.Incarnation, outcomeUnknown("on "+leader.ID, errors.New(out.Result.Rejection.Message))
	case out.Result.Err() == nil && r.Op != adminRestore && (r.Op != adminRemove || r.ID != n.cfg.ID):
		ctx, cancel := context.WithTimeout(ctx, catchUpTimeout)
		defer cancel()
		_, _ = n.Read(ctx, Linearizable) // best effort, so that this node's status shows the change
	}
	return out.Incarnation, out.Result.Err()
}

// awaitRemoval reports whether this node learns that it was removed. The leader disconnects it before responding.
func (n *Node) awaitRemoval(ctx context.Context) bool {
	ctx, cancel := context.WithTimeout(ctx, catchUpTimeout)
	defer cancel()
	for n.replica.Removed() == "" && n.pause(ctx) == nil {
	}
	return n.replica.Removed() != ""
}

func (n *Node) executeAdmin(
	ctx context.Context,
	r adminRequest,
	snapshot io.Reader,
) (none catalog.Incarnation, _ error) {
	switch r.Op {
	case adminAdd:
		return none, n.addMember(ctx, r.ID, r.Addr)
	case adminPromote:
		return none, n.promoteMember(ctx, r.ID)
	case adminRemove:
		return none, n.removeMember(ctx, r.ID)
	case adminTransfer:
		return none, n.transferLeadership(ctx, r.ID)
	case adminFinalize:
		return none, n.finalizeUpgrade(ctx)
	case adminRestore:
		return n.restore(ctx, snapshot, r.Grace)
	}
	return none, &catalog.Error{Code: catalog.ErrUnknownCommand, Message: fmt.Sprintf("unknown operation %d", r.Op)}
}

// serveAdmin never forwards a request again.
func (n *Node) serveAdmin(ctx context.Context, from consensus.Member, req []byte) ([]byte, error) {
	var r adminRequest
	if err := codec.Unmarshal(req, &r); err != nil {
		return nil, fmt.Errorf("forwarded operation: %w", err)
	}

	var out adminResponse
	var err error
	out.Incarnation, err = n.executeAdmin(ctx, r, &download{fetch: func() ([]byte, error) {
		id, err := codec.Marshal(&r.Upload)
		if err != nil {
			return nil, err
		}
		data, err := n.replica.Call(ctx, from, methodReadUpload, id)
		if err != nil {
			return nil, unavailable("read the snapshot from %s: %s", from.ID, err)
		}
		return data, nil
	}})
	if err != nil && r.Op == adminRestore && !errors.As(err, new(catalog.Code)) && n.Err() == nil {
		out.Result.Rejection = catalog.Error{Code: catalog.ErrCorruptMessage, Message: err.Error()}
	} else if err != nil {
		out.Result = resultOf(err)
	}
	return codec.Marshal(&out)
}

// upload is a snapshot that the leader is reading from this node.
type upload struct {
	mu sync.Mutex
	r  io.Reader // nil once the restore has returned
}

func (u *upload) close() {
	u.mu.Lock()
	defer u.mu.Unlock()
	u.r = nil
}

// serveReadUpload returns the next part of an upload, which is empty at its end.
func (n *Node) serveReadUpload(_ context.Context, _ consensus.Member, req []byte) ([]byte, error) {
	var id uint64
	if err := codec.Unmarshal(req, &id); err != nil {
		return nil, fmt.Errorf("upload ID: %w", err)
	}

	found, _ := n.uploads.Load(id)
	if u, ok := found.(*upload); ok {
		u.mu.Lock()
		defer u.mu.Unlock()
		if u.r != nil {
			return io.ReadAll(io.LimitReader(u.r, partBytes))
		}
	}
	return nil, errors.New("the restore was canceled")
}

// download is the leader's side of an upload.
type download struct {
	fetch func() ([]byte, error)
	part  []byte
}

// Read implements io.Reader.
func (d *download) Read(p []byte) (n int, err error) {
	if len(d.part) == 0 {
		d.part, err = d.fetch()
		if err != nil {
			return 0, err
		} else if len(d.part) == 0 {
			return 0, io.EOF
		}
	}
	n = copy(p, d.part)
	d.part = d.part[n:]
	return n, nil
}
