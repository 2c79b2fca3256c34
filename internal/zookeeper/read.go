package zookeeper

import (
	"cmp"
	"errors"
	"fmt"
	"strings"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/internal/admission"
)

var errWatchMemory = errors.New("the host's watches have used up their share of memory: give the node more memory")

// read responds to a request that does not go through the Raft log. If the response turns out to be
// large, this method releases the view's lock, reserves memory for the response, and tries again.
func (c *conn) read(r *request) error {
	for limit := smallResponse; ; {
		need := 0
		if err := c.server.withView(func(st *catalog.State) { need = c.tryRead(st, r, limit) }); err != nil || need == 0 {
			return err
		}
		// Release the memory from the previous attempt first. If connections held memory while
		// waiting for more, they could deadlock.
		held := int64(limit - smallResponse)
		c.memory.Shrink(held)
		r.reserved -= held
		more := min(max(need+smallResponse, 2*limit), maxResponseBytes) - smallResponse
		limit = smallResponse
		err := fmt.Errorf("the response has at least %d bytes, limit %d", need, maxResponseBytes)
		if need <= maxResponseBytes {
			err = c.reserve(int64(more), admission.High)
		}
		if err == nil {
			limit, r.reserved = limit+more, r.reserved+int64(more)
		} else if c.ctx.Err() == nil {
			c.server.rejected("response_size", c, err)
			r.rejected = catalog.ZnodeQuotaExceeded
		} else {
			return err
		}
	}
}

// tryRead queues the response, sets any requested watch, and returns 0. If the response would
// exceed the limit, tryRead has no effect and returns a lower bound for the size of the response.
func (c *conn) tryRead(st *catalog.State, r *request, limit int) (need int) {
	e, code := newResponse(r.xid, st.Zxid(), 0), r.rejected
	e.limit = limit
	if code == 0 {
		code = c.encodeRead(e, st, r)
	}
	if e.need > 0 {
		return e.need
	}
	if r.rejected == 0 && (code == 0 || r.op == opExists && code == catalog.ZnodeNoNode) {
		code = cmp.Or(c.updateWatches(st, r), code)
	}
	if code != 0 {
		e = newResponse(r.xid, st.Zxid(), code)
	}
	c.respond(r, e.frame())
	return 0
}

// updateWatches adds, checks, removes or restores the connection's watches, as specified by the
// request.
func (c *conn) updateWatches(st *catalog.State, r *request) catalog.ZnodeCode {
	table, added := &c.server.watches, true
	switch {
	case r.op == opCheckWatches, r.op == opRemoveWatches:
		if !table.check(c, r.path, r.watches, r.op == opRemoveWatches) {
			return codeNoWatcher
		}
	case r.op == opAddWatch:
		added = table.add(c, r.path, r.watches)
	case r.restore != nil:
		if added = c.restoreWatches(st, r.restore); !added {
			c.close(errWatchMemory) // clients ignore an error in this response, so they would miss events
		}
	case r.watch && (r.op == opExists || r.op == opGetData):
		added = table.add(c, r.path, watchData)
	case r.watch:
		added = table.add(c, r.path, watchChildren)
	}
	if !added {
		c.server.rejected("watches", c, errWatchMemory)
		return catalog.ZnodeQuotaExceeded
	}
	return 0
}

// encodeRead appends the body of the response, or returns an error code.
func (c *conn) encodeRead(e *encoder, st *catalog.State, r *request) catalog.ZnodeCode {
	ids := *c.identities.Load()
	switch r.op {
	case opExists, opGetData, opGetChildren, opGetChildren2, opGetAllChildrenNumber:
		if r.op == opExists && strings.Contains(r.path, "\x00") {
			return catalog.ZnodeBadArguments
		}
		z, code := st.AccessZnode(r.path, catalog.ZnodeRead, catalog.NewZnodeCaller(ids))
		if code == 0 {
			e.znode(st, r.op, z)
		}
		return code
	case opGetACL:
		z, code := st.AccessZnode(r.path, catalog.ZnodeRead|catalog.ZnodeAdmin, catalog.NewZnodeCaller(ids))
		if code == 0 {
			e.acl(z.ACL, catalog.ZnodeAllows(z.ACL, catalog.ZnodeAdmin, ids))
			e.stat(z.Stat())
		}
		return code
	case opMultiRead:
		e.multiRead(st, r.reads, ids)
	case opGetEphemerals:
		prefix := r.path
		if trimmed := strings.TrimSpace(prefix); trimmed == "" || trimmed == "/" {
			prefix = ""
		}
		e.strings(st.Ephemerals(c.session, prefix))
	case opSync:
		e.string(r.path)
	case opAddWatch:
		e.int32(0)
	case opWhoAmI:
		e.identities(ids)
	default: // the response has no body
	}
	return 0
}

// znode encodes the result of reading z.
func (e *encoder) znode(st *catalog.State, op opcode, z *catalog.Znode) {
	switch op {
	case opGetData:
		e.buffer(z.Data, z.NullData)
	case opGetChildren, opGetChildren2:
		e.strings(func(yield func(string) bool) {
			for child := range st.ZnodeChildren(z.Path, "") {
				if !yield(child.Name()) {
					return
				}
			}
		})
	case opGetAllChildrenNumber:
		e.int32(int32(st.ZnodeDescendants(z)))
	default:
	}
	if op != opGetChildren && op != opGetAllChildrenNumber {
		e.stat(z.Stat())
	}
}

// multiRead encodes the results of a multiRead request. Each part succeeds or fails independently.
func (e *encoder) multiRead(st *catalog.State, reads []readOp, ids []catalog.ZnodeIdentity) {
	for _, part := range reads {
		if !e.fits(0) {
			return
		}
		if z, code := st.AccessZnode(part.path, catalog.ZnodeRead, catalog.NewZnodeCaller(ids)); code != 0 {
			e.failedPart(code)
		} else {
			e.partHeader(part.op, 0)
			e.znode(st, part.op, z)
		}
	}
	e.endOfParts()
}

// acl encodes an ACL. Only a client with the admin permission receives the password digests.
func (e *encoder) acl(acl []catalog.ZnodeACL, admin bool) {
	if acl == nil {
		acl = []catalog.ZnodeACL{{Permissions: catalog.ZnodeAll, Identity: catalog.Anyone}}
	}
	e.int32(int32(len(acl)))
	for _, entry := range acl {
		id := entry.Identity
		if !admin && id.Scheme == catalog.SchemeDigest {
			id.ID = userName(id) + ":x"
		}
		e.int32(int32(entry.Permissions))
		e.string(id.Scheme)
		e.string(id.ID)
	}
}

func (e *encoder) identities(ids []catalog.ZnodeIdentity) {
	e.int32(int32(len(ids)))
	for _, id := range ids {
		e.string(id.Scheme)
		e.string(userName(id))
	}
}

// userName returns the ID of an identity. For a digest identity, it omits the password digest.
func userName(id catalog.ZnodeIdentity) string {
	if id.Scheme != catalog.SchemeDigest {
		return id.ID
	}
	user, _, _ := strings.Cut(id.ID, ":")
	return user
}
