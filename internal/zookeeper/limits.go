package zookeeper

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/internal/admission"
)

// Each client host has three accounts in the node's memory budget: one for its connections, one for
// its watches, and one for its requests and responses. Exhausting one account does not affect the
// others. In addition, every connection can always execute one small request at a time. Large
// requests therefore cannot stall a host's other sessions or keep them from reconnecting.

const (
	// connectionBytes is the memory charged for each connection. It covers four goroutines, the
	// buffers, the request queue, and one small request with its response.
	connectionBytes = 64 << 10
	// smallRequest and smallResponse are the largest request and response sizes that
	// connectionBytes covers.
	smallRequest  = 4 << 10
	smallResponse = 16 << 10
	// maxMemoryWait limits how long a large request or response waits for memory before it fails.
	maxMemoryWait = 10 * time.Second
)

// requestBytes estimates the memory used by a request of the given size, from its arrival until its
// response is queued. The estimate covers the frame, the decoded request and the encoded command.
func requestBytes(size int64) int64 { return 512 + 4*size }

// admit charges the connection to the client's host. If admit returns nil, the caller must call the
// release method when the connection is closed.
func (c *conn) admit() error {
	limits := c.server.cfg.Limits
	account := func(of string) admission.Principal {
		return admission.Principal{Name: catalog.ZooKeeperActor + " " + of + " " + c.host()}
	}
	failed, err := c.raw.Admit(account("connections"), []admission.Charge{
		{Budget: limits.Memory, N: connectionBytes}, {Budget: limits.Connections, N: 1},
	})
	if e, ok := errors.AsType[*admission.Error](err); ok && failed == 1 {
		err = fmt.Errorf("the client's host has %d connections, limit %d: raise the open file limit of this node",
			e.Used, e.Limit)
	}
	if err != nil {
		c.server.rejected("overloaded", c, explainMemory("connections", err))
		return err
	}
	c.memory = limits.Memory.Open(account("requests"), c.raw.Abort)
	c.watchMemory = limits.Memory.Open(account("watches"), c.raw.Abort)
	return nil
}

func (c *conn) release() {
	c.memory.Release()
	c.watchMemory.Release()
}

// explainMemory rewrites an error from the memory budget so that the message includes units and a
// suggested fix.
func explainMemory(what string, err error) error {
	if e, ok := errors.AsType[*admission.Error](err); ok {
		return fmt.Errorf("the host's %s use %d bytes of memory and need %d more, but their current limit is %d: "+
			"use more nodes, or give the node more memory", what, e.Used, e.Need, e.Limit)
	}
	return err
}

// reserveRequest reserves the memory for a request. For a small request, the reservation never
// fails, but it may wait until the connection's earlier requests have completed.
func (c *conn) reserveRequest(size int64) error {
	if size > smallRequest {
		return c.reserve(requestBytes(size), admission.Normal)
	}
	for c.pending.Load() > 0 {
		if c.memory.Grow(requestBytes(size), admission.Normal) == nil {
			return nil
		}
		if err := sleep(c.ctx, retryInterval); err != nil {
			return err
		}
	}
	c.memory.Force(requestBytes(size))
	return nil
}

// reserve reserves n bytes of memory, and waits a limited time if they are not available. It polls
// instead of queuing, because a large request at the head of a queue would block all smaller
// requests.
func (c *conn) reserve(n int64, priority admission.Priority) error {
	for deadline := time.Now().Add(min(c.lease.timeout/3, maxMemoryWait)); ; {
		err := c.memory.Grow(n, priority)
		if e, ok := errors.AsType[*admission.Error](err); !ok || e.Permanent || time.Now().After(deadline) {
			return explainMemory("requests and responses", err)
		}
		if sleep(c.ctx, retryInterval) != nil {
			return context.Cause(c.ctx)
		}
	}
}

// exceededLimit returns an error that describes which limit op exceeded, given the error code that
// op failed with. If the failure was not caused by a limit, exceededLimit returns nil.
func exceededLimit(op *catalog.ZnodeOp, code catalog.ZnodeCode, st *catalog.State) error {
	switch {
	case code == catalog.ZnodeQuotaExceeded:
		return fmt.Errorf("znodes use %d bytes of their quota of %d: delete data or raise the quota",
			st.Usage().Znodes, st.ZnodeQuota())
	case len(op.Data) > catalog.MaxZnodeDataBytes:
		return fmt.Errorf("the data has %d bytes, limit %d", len(op.Data), catalog.MaxZnodeDataBytes)
	case len(op.Path) > catalog.MaxZnodePathBytes:
		return fmt.Errorf("the path has %d bytes, limit %d", len(op.Path), catalog.MaxZnodePathBytes)
	case len(op.ACL) > catalog.MaxZnodeACL:
		return fmt.Errorf("the ACL has %d entries, limit %d", len(op.ACL), catalog.MaxZnodeACL)
	}
	for _, entry := range op.ACL {
		if n := len(entry.Identity.ID); n > catalog.MaxZnodeIdentityBytes {
			return fmt.Errorf("an ID in the ACL has %d bytes, limit %d", n, catalog.MaxZnodeIdentityBytes)
		}
	}
	return nil
}
