package zookeeper

import (
	"slices"
	"strings"

	"github.com/stavedb/stave/catalog/state"
	"github.com/stavedb/stave/catalog/znode"
	"github.com/stavedb/stave/internal/base/admission"
)

// read responds to a request that does not go through the Raft log. The first attempt does little
// work and has only room for a small response. If that is not enough, read reserves memory and
// tries again.
func (c *conn) read(r *request) error {
	need, err := c.readLocked(r, 0, smallResponse)
	for err == nil && need > 0 {
		need, err = c.measure(r)
		if err != nil {
			return err
		}

		var limit int
		limit, err = c.reserveResponse(r, need)
		if err != nil {
			return err
		}
		if r.scans() {
			need, err = c.scan(r, need, limit)
		} else {
			need, err = c.readLocked(r, min(need, limit), limit)
		}
	}
	return err
}

// scans reports whether the request can visit any number of znodes.
func (r *request) scans() bool {
	return r.rejection == 0 && slices.Contains([]opcode{
		opGetChildren, opGetChildren2, opGetAllChildrenNumber, opMultiRead, opGetEphemerals,
	}, r.op)
}

// newReadResponse returns an encoder for a response of about the expected size.
func newReadResponse(r *request, st *state.State, expected, limit int) *encoder {
	zxid := st.Zxid()
	if r.op.restoresWatches() && r.rejection == 0 {
		// More requests may follow. If the connection closes before them, the client must restore the
		// remaining watches from the same point, or it would miss their events.
		zxid = r.restore.seen
	}
	e := newResponse(r.xid, zxid, 0)
	e.limit = limit
	if expected > 0 {
		e.out = slices.Grow(e.out, expected+128) // a Stat may follow
	}
	return e
}

// readLocked queues the response, updates the watches, and returns 0. If the response would exceed
// the limit or take long to compute, readLocked has no effect and returns a lower bound for the
// size of the response.
func (c *conn) readLocked(r *request, expected, limit int) (need int, err error) {
	if err := c.reserveWatch(r); err != nil {
		return 0, err
	}

	isLarge := expected > smallResponse
	err = c.computeWithView(isLarge, func(st *state.State) {
		if r.rejection == 0 && r.op == opGetAllChildrenNumber && hasLargeSubtree(st, r.path) {
			need = 1 // the response is small, but any positive size makes read use scan
			return
		}

		e := newReadResponse(r, st, expected, limit)
		code := r.rejection
		if code == 0 {
			code = c.encodeRead(e, st, r)
		}

		need = e.need
		if need > 0 {
			return
		}
		// An exists request also watches a znode that does not exist yet.
		awaitsCreation := r.op == opExists && code == znode.NoNode
		updatesWatches := code == 0 || awaitsCreation
		if r.rejection == 0 && updatesWatches {
			if failure := c.updateWatches(r); failure != 0 {
				code = failure
			}
		}
		c.respondToRead(r, st, e, code)
	})
	return need, err
}

func (c *conn) respondToRead(r *request, st *state.State, e *encoder, code znode.Code) {
	if code != 0 {
		e = newResponse(r.xid, st.Zxid(), code)
	}
	c.respond(r, e.frame())
}

// hasLargeSubtree reports whether it takes long to count the descendants of a path.
func hasLargeSubtree(st *state.State, path string) bool {
	if path == "/" { // the state has a count of all znodes
		return false
	}
	work := 0
	for z := range st.ZnodeSubtree(path, "") {
		work += 1 + len(z.Path)/128
		if work > heavyItems.Get() {
			return true
		}
	}
	return false
}

// measure returns the current size of a response, or a lower bound if it exceeds maxResponseBytes.
func (c *conn) measure(r *request) (size int, err error) {
	if r.op == opGetAllChildrenNumber {
		return 0, nil
	}
	err = c.compute(r.scans(), func() {
		if st := c.server.currentView().state; st != nil {
			e := newReadResponse(r, st, 0, maxResponseBytes)
			e.measuring = true
			c.encodeRead(e, st, r)
			size = max(e.size(), e.need)
		}
	})
	return size, err
}

// scan is like readLocked, but for a request that takes long. It holds the view's lock only to set
// the watch and to reserve the response's position among the events.
//
// If the response has outgrown the limit since it was measured, the watch stays. The client ignores
// an event that precedes the response, and the next attempt sets the watch again.
func (c *conn) scan(r *request, expected, limit int) (need int, err error) {
	if err := c.reserveWatch(r); err != nil {
		return 0, err
	}

	var st *state.State
	var viewErr error
	err = c.compute(true, func() {
		viewErr = c.server.withView(func(view *state.State) {
			st = view
			if _, code := st.AccessZnode(r.path, znode.PermRead, c.caller.Load()); code == 0 {
				c.updateWatches(r)
			}
			c.out.hold()
		})
		if viewErr != nil {
			return
		}

		e := newReadResponse(r, st, expected, limit)
		code := c.encodeRead(e, st, r)
		if e.need == 0 {
			c.respondToRead(r, st, e, code)
		} else {
			need = e.need
			c.out.resume()
		}
	})
	if err != nil {
		return 0, err
	}
	return need, viewErr
}

// addedWatch returns the type of the watch that the request sets if it succeeds, or 0.
func (r *request) addedWatch() watchTypes {
	switch {
	case r.rejection != 0:
		return 0
	case r.op == opAddWatch:
		return r.watches
	case r.watch && (r.op == opExists || r.op == opGetData):
		return watchData
	case r.watch:
		return watchChildren
	}
	return 0
}

func (c *conn) reserveWatch(r *request) error {
	if r.addedWatch() == 0 {
		return nil
	}
	return c.reserveWatches(1, admission.Low)
}

// updateWatches adds, checks or removes the connection's watches, as specified by the request.
func (c *conn) updateWatches(r *request) znode.Code {
	if typ := r.addedWatch(); typ != 0 {
		c.server.watches.add(c, r.path, typ)
		return 0
	}
	if r.op != opCheckWatches && r.op != opRemoveWatches {
		return 0
	}

	remove := r.op == opRemoveWatches
	if found := c.server.watches.check(c, r.path, r.watches, remove); !found {
		return codeNoWatcher
	}
	return 0
}

// encodeRead appends the body of the response, or returns an error code.
func (c *conn) encodeRead(e *encoder, st *state.State, r *request) znode.Code {
	caller := c.caller.Load()
	switch r.op {
	case opExists, opGetData, opGetChildren, opGetChildren2, opGetAllChildrenNumber:
		if r.op == opExists && strings.Contains(r.path, "\x00") {
			return znode.BadArguments
		}
		z, code := st.AccessZnode(r.path, znode.PermRead, caller)
		if code == 0 {
			e.znode(st, r.op, z)
		}
		return code
	case opGetACL:
		z, code := st.AccessZnode(r.path, znode.PermRead|znode.PermAdmin, caller)
		if code == 0 {
			e.acl(z.ACL, z.Access().Allows(znode.PermAdmin, caller))
			e.stat(z.Stat())
		}
		return code
	case opMultiRead:
		e.multiRead(st, r.reads, caller)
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
		e.identities(caller.Identities())
	default: // the response has no body
	}
	return 0
}

// znode encodes the result of reading z.
func (e *encoder) znode(st *state.State, op opcode, z *state.Znode) {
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
func (e *encoder) multiRead(st *state.State, reads []readOp, caller *znode.Caller) {
	for _, part := range reads {
		if !e.fits(0) {
			return
		}
		if z, code := st.AccessZnode(part.path, znode.PermRead, caller); code != 0 {
			e.failedPart(code)
		} else {
			e.partHeader(part.op, 0)
			e.znode(st, part.op, z)
		}
	}
	e.endOfParts()
}

// acl encodes an ACL. Only a client with the admin permission receives the password digests.
func (e *encoder) acl(acl []znode.ACL, admin bool) {
	if acl == nil {
		acl = []znode.ACL{{Permissions: znode.PermAll, Identity: znode.Anyone}}
	}

	e.int32(int32(len(acl)))
	for _, entry := range acl {
		id := entry.Identity
		if !admin && id.Scheme == znode.SchemeDigest {
			id.ID = userName(id) + ":x"
		}
		e.int32(int32(entry.Permissions))
		e.string(id.Scheme)
		e.string(id.ID)
	}
}

func (e *encoder) identities(ids []znode.Identity) {
	e.int32(int32(len(ids)))
	for _, id := range ids {
		e.string(id.Scheme)
		e.string(userName(id))
	}
}

// userName returns the ID of an identity. For a digest identity, it omits the password digest.
func userName(id znode.Identity) string {
	if id.Scheme != znode.SchemeDigest {
		return id.ID
	}
	user, _, _ := strings.Cut(id.ID, ":")
	return user
}
