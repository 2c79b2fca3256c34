package zookeeper

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/stavedb/stave/catalog/state"
	"github.com/stavedb/stave/catalog/znode"
	"github.com/stavedb/stave/internal/base/admission"
	"github.com/stavedb/stave/internal/base/knob"
	"github.com/stavedb/stave/internal/base/platform"
)

// Each account is three principals in the node's memory budget: one for its connections, one for
// its watches, and one for its requests and responses. Exhausting one of them does not affect the
// others. In addition, every connection can always execute one small request at a time. Large
// requests therefore cannot stall an account's other sessions or keep them from reconnecting.
//
// The ways to charge memory differ in what they do when the account's share is used up:
//
//	method           charges for           waits                 if the amount can never fit
//	admit            a connection          no; rejects it        rejects the connection
//	chargeNow        a small frame         no; overdraws         overdraws
//	reserveRequest   an unread request     up to patience        fails the request
//	reserveResponse  an unbuilt response   up to patience        fails the request
//	reserveWatches   new watches           up to stallTimeout    closes the connection
//
// reserveRequest and reserveResponse both wait in awaitMemory. A wait that times out closes the
// connection.

const (
	// connectionBytes is the memory charged for each connection. It covers five goroutines, the
	// buffers, the request queue, and one small request with its response.
	connectionBytes = 64 << 10
	// smallRequest and smallResponse are the largest request and response sizes that
	// connectionBytes covers.
	smallRequest  = 4 << 10
	smallResponse = 16 << 10
	// stallTimeout is how long a client may hold memory that others need without sending or reading,
	// and how long a watch waits for memory.
	stallTimeout = 10 * time.Second
)

var (
	// Work is heavy, and needs a turn at the gate, if it covers more than heavyItems znodes, watches
	// or events, or a request of more than heavyBytes.
	heavyItems = knob.New("zookeeper.heavyItems", 1024, 1)
	heavyBytes = knob.New[int64]("zookeeper.heavyBytes", 256<<10, 1)
)

// requestBytes estimates the memory used by a request of the given size, from its arrival until its
// response is queued. The estimate covers the frame, the decoded request and the encoded command.
func requestBytes(size int64) int64 { return 512 + 4*size }

// patience is how long the server keeps a connection that it delays without any progress.
func (c *conn) patience() time.Duration { return max(c.lease.timeout, time.Minute) }

var errEvicted = errors.New("the client used more than its share of memory, which another client needed")

// admit charges the connection to its account. If admit returns nil, the caller must call the
// release method when the connection is closed.
func (c *conn) admit() error {
	limits := c.server.cfg.Limits
	name := accountName(c.subject, c.host())
	err := c.raw.Admit(admission.Principal{Name: name + " connections"}, limits, connectionBytes)
	if e, ok := errors.AsType[*admission.Error](err); ok && errors.Is(err, admission.ErrTooManyConnections) {
		err = fmt.Errorf("%s has %d connections, limit %d: raise the open file limit of this node", name, e.Used, e.Limit)
	}
	if err != nil {
		c.server.reportRejection("overloaded", c, explainMemory(err))
		return err
	}

	c.account = c.server.openAccount(name)
	c.memory = c.openReservation("requests")
	c.watchMemory = c.openReservation("watches")
	return nil
}

func (c *conn) openReservation(purpose string) *admission.Reservation {
	p := admission.Principal{Name: c.account.name + " " + purpose}
	return c.server.cfg.Limits.Memory.Open(p, func() { c.close(errEvicted) })
}

func (c *conn) release() {
	c.memory.Release()
	c.watchMemory.Release()
	c.server.closeAccount(c.account)
}

// explainMemory rewrites an error from the memory budget so that the message includes units and a
// suggested fix.
func explainMemory(err error) error {
	if e, ok := errors.AsType[*admission.Error](err); ok {
		return fmt.Errorf("%s use %d bytes of memory and need %d more, but their current limit is %d: "+
			"use more nodes, or give the node more memory", e.Principal, e.Used, e.Need, e.Limit)
	}
	return err
}

// chargeNow accounts for a small amount of memory that cannot wait. If it exceeds the account's share,
// the connection stops working ahead of its client; see awaitRoom.
func (c *conn) chargeNow(n int64) {
	if err := c.memory.Grow(n, admission.Low); err != nil {
		c.memory.Force(n)
		c.overdrawn.Store(true)
	}
}

// awaitRoom blocks until the client has read enough for the connection to produce more output.
func (c *conn) awaitRoom() error {
	limit := int64(maxBacklog.Get())
	if c.overdrawn.Swap(false) {
		limit = 0
	}
	// A client that does not read must not keep the space of its stored results.
	if c.writes.acknowledge != nil && c.out.backlog() > limit {
		if err := c.acknowledge(); err != nil {
			return err
		}
	}
	return c.out.awaitRoom(c.ctx, limit)
}

// reserveRequest waits for the memory for a request. A small request waits at most until the
// connection's earlier requests have completed. The writes argument is the number of consecutive
// writes that directly precede the request.
func (c *conn) reserveRequest(op opcode, size int64, writes int) error {
	n := requestBytes(size)
	if size <= smallRequest {
		return c.reserveSmallRequest(n)
	}

	// An earlier read may need memory for its response. It could wait forever if this request took
	// that memory and then queued behind it.
	for int(c.pending.Load()) > writes {
		if err := c.awaitResponse(); err != nil {
			return err
		}
	}

	priority := admission.Normal
	if op.restoresWatches() {
		priority = admission.High
	}
	if err := c.memory.Grow(n, priority); err == nil {
		return nil
	}
	c.pause()
	defer c.resume()
	return c.awaitMemory(n, priority)
}

// reserveSmallRequest takes n bytes from the account's share, or waits until the connection is idle, in
// which case connectionBytes covers the request.
func (c *conn) reserveSmallRequest(n int64) error {
	for c.pending.Load() > 0 {
		if err := c.memory.Grow(n, admission.Low); err == nil {
			return nil
		}
		if err := c.awaitResponse(); err != nil {
			return err
		}
	}
	c.chargeNow(n)
	return nil
}

// awaitResponse pauses reading until a response has been queued.
func (c *conn) awaitResponse() error {
	c.pause()
	defer c.resume()
	select {
	case <-c.responded:
		return nil
	case <-c.ctx.Done():
		return context.Cause(c.ctx)
	}
}

// reserveResponse waits for the memory for a response of about the given size, and returns the
// size that is covered. If the response can never fit, it rejects the request.
func (c *conn) reserveResponse(r *request, size int) (limit int, err error) {
	// Release the memory from the previous attempt first. If connections held memory while waiting
	// for more, they could deadlock.
	c.memory.Shrink(r.reserved - requestBytes(r.size))
	r.reserved = requestBytes(r.size)
	if size <= smallResponse {
		return smallResponse, nil
	}

	most := maxResponseBytes
	for size <= most {
		limit = min(size+size/8, most) // the response may grow in the meantime
		err = c.awaitMemory(int64(limit), admission.High)
		e, ok := errors.AsType[*admission.Error](err)
		if !ok {
			r.reserved += int64(limit)
			return limit, err
		}
		most = int(e.Limit) // the response may still fit with less room to grow
	}

	c.server.reportRejection("response_size", c, fmt.Errorf("the response has at least %d bytes, limit %d", size, most))
	r.rejection = codeMarshallingError
	return smallResponse, nil
}

// awaitMemory waits for n bytes of request memory. It returns an *admission.Error if they can never be
// available. After any other error, the connection must be closed.
func (c *conn) awaitMemory(n int64, priority admission.Priority) error {
	if err := c.memory.Grow(n, priority); err == nil {
		return nil
	}

	// The connection's other requests must not count toward the decision that n can never fit.
	alone := c.openReservation("requests")
	defer alone.Release()

	ctx, cancel := context.WithTimeout(c.ctx, c.patience())
	defer cancel()

	err := alone.Wait(ctx, n, priority)
	if err == nil {
		c.memory.Force(n) // take over the amount before alone is released
		return nil
	}
	if e, ok := errors.AsType[*admission.Error](err); ok && e.Permanent {
		return err
	}
	return c.reportFailedWait("overloaded", err)
}

// reserveWatches ensures that the connection has memory for n more watches. After an error, the
// connection must be closed, because most clients would not notice that a watch is missing.
func (c *conn) reserveWatches(n int, priority admission.Priority) error {
	if n <= c.watchCredit {
		return nil
	}

	bytes := int64(n-c.watchCredit) * c.server.watches.cost
	if err := c.awaitWatchMemory(bytes, priority); err != nil {
		return c.reportFailedWait("watches", err)
	}
	c.watchCredit = n
	return nil
}

func (c *conn) awaitWatchMemory(bytes int64, priority admission.Priority) error {
	if err := c.watchMemory.Grow(bytes, priority); err == nil {
		return nil
	}

	ctx, cancel := context.WithTimeout(c.ctx, stallTimeout)
	defer cancel()

	err := c.watchMemory.Wait(ctx, bytes, priority)
	if e, ok := errors.AsType[*admission.Error](err); ok && e.Permanent {
		// The budget does not count this case as a shortage, but the operator must see it.
		c.server.cfg.Limits.Memory.ReportExhausted(e.Principal, e.Used)
	}
	return err
}

// reportFailedWait reports a failed wait for memory, and returns the reason for closing the connection.
func (c *conn) reportFailedWait(reason string, err error) error {
	if c.ctx.Err() != nil {
		return context.Cause(c.ctx)
	}
	err = explainMemory(err)
	c.server.reportRejection(reason, c, err)
	return err
}

var errNotReading = errors.New("the client stopped reading while the node was short of memory")

// closeStalledReaders runs until the server is closed. While memory is short, it closes the
// connections that are blocked in the same write for stallTimeout. Otherwise, their responses could
// keep other clients waiting for a whole session timeout.
func (s *Server) closeStalledReaders() {
	var blocked map[*conn]uint64
	for platform.Sleep(s.ctx, stallTimeout) == nil {
		_, _, short := s.cfg.Limits.Memory.Exhausted()
		before := blocked
		blocked = map[*conn]uint64{}
		for _, c := range s.connections() {
			n := c.socketWrites.Load()
			if writing := n%2 == 1; !writing {
				continue
			}

			inSameWrite := before[c] == n
			if short && inSameWrite {
				s.reportRejection("overloaded", c, errNotReading)
				c.close(errNotReading)
			} else {
				blocked[c] = n
			}
		}
	}
}

// exceededLimit returns an error that describes which limit op exceeded, given the error code that
// op failed with. If the failure was not caused by a limit, exceededLimit returns nil.
func exceededLimit(op *znode.Op, code znode.Code, st *state.State) error {
	switch {
	case code == znode.QuotaExceeded:
		return fmt.Errorf("znodes use %d bytes of their quota of %d: delete znodes or raise the quota",
			st.Usage().Znodes, st.ZnodeQuota())
	case len(op.Data) > znode.MaxDataBytes:
		return fmt.Errorf("the data has %d bytes, limit %d", len(op.Data), znode.MaxDataBytes)
	case len(op.Path) > znode.MaxPathBytes:
		return fmt.Errorf("the path has %d bytes, limit %d", len(op.Path), znode.MaxPathBytes)
	case len(op.ACL) > znode.MaxACL:
		return fmt.Errorf("the ACL has %d entries, limit %d", len(op.ACL), znode.MaxACL)
	}

	for _, entry := range op.ACL {
		if n := len(entry.Identity.ID); n > znode.MaxIdentityBytes {
			return fmt.Errorf("an ID in the ACL has %d bytes, limit %d", n, znode.MaxIdentityBytes)
		}
	}
	return nil
}
