package server

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"net"
	"sync/atomic"
	"syscall"
	"time"

	healthpb "google.golang.org/grpc/health/grpc_health_v1"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/internal/admission"
)

// Every connection and call is charged to its principal in one memory budget:
//
//	what                        from                       until
//	a connection                its first call             it is closed
//	a call and its headers      the headers                its last frame is written
//	an encoded request          its length prefix          it is decoded
//	a decoded request           before it is decoded       it has a response
//	a response being built      before, if it can be large it is encoded
//	an encoded response         it is encoded              the peer has read it
//
// The sizes below are estimates in bytes, including goroutine stacks; BenchmarkFootprint measures them.
const (
	connectionBytes = 128 << 10
	callBytes       = 16 << 10
	streamBytes     = 32 << 10
	// itemBytes is for a command or read of a shared stream, with a small response.
	itemBytes = 1 << 10
	// queuedBytes is for a message that gRPC has not written yet, in addition to its payload.
	queuedBytes = 256
	// smallResponse is the size up to which callBytes and streamBytes cover a response.
	smallResponse = 2 << 10
	// objectFactor is the memory of a response's Go objects per encoded byte. Buckets are the worst case.
	objectFactor = 8
)

// anonymousBytes is the budget of one connection for calls that are not authenticated. They share
// nothing, so they cannot lock out health checks. maxPending limits the number of such connections.
const anonymousBytes = 256 << 10

// budgets are the resources that principals share.
type budgets struct {
	memory, connections *admission.Budget
	// perConnection is what a connection is charged.
	perConnection []admission.Charge
	// rejected is the last rejection of an authenticated principal.
	rejected atomic.Pointer[rejection]
}

type rejection struct {
	at        time.Time
	principal string
}

func newBudgets(memory int64) *budgets {
	b := &budgets{
		memory:      admission.NewBudget(memory),
		connections: admission.NewBudget(fileLimit()*2/3 - 2*int64(maxPending())),
	}
	b.perConnection = []admission.Charge{{Budget: b.memory, N: connectionBytes}, {Budget: b.connections, N: 1}}
	return b
}

// fileLimit returns the number of file descriptors that the process may open. Connections may use two
// thirds of them; the rest are left for the log, snapshots and raft.
func fileLimit() int64 {
	var l syscall.Rlimit
	if err := syscall.Getrlimit(syscall.RLIMIT_NOFILE, &l); err != nil {
		l.Cur = 1024
	}
	return int64(min(l.Cur, 1<<30))
}

// maxPending returns how many connections of one port may be without a principal.
func maxPending() int { return int(max(1, min(256, fileLimit()/16))) }

// admit charges a new call to its principal, and its connection if it is the first call. Health checks
// and unauthenticated calls use the budget anonymous instead. conn and anonymous may be nil.
func (s *Server) admit(c *call, conn *admission.Conn, anonymous *admission.Budget, size int64, priority admission.Priority) (err error) {
	c.server = s
	p, known := s.principal(&c.caller)
	if anonymous != nil && (!known || c.method == healthpb.Health_Check_FullMethodName) {
		c.anonymous = true
		if c.memory, err = anonymous.Reserve(admission.Principal{}, size, priority, nil); err == nil || !known {
			return c.overloaded(err)
		}
		c.anonymous = false
	}
	if err := s.admitConnection(conn, p); err != nil {
		return err
	}
	var evict func()
	if conn != nil {
		evict = conn.Abort
	}
	c.memory, err = s.budgets.memory.Reserve(p, size, priority, evict)
	return s.overloaded(err)
}

// overloaded is Server.overloaded for a call. An anonymous call always gets BUSY: its token may be so new
// that the node only accepts it the next time.
func (c *call) overloaded(err error) error {
	if err == nil || !c.anonymous {
		return c.server.overloaded(err)
	}
	c.server.metrics.refused("unauthenticated")()
	return busy(anonymousBytes, "unauthenticated calls on this connection exceed their memory limit of %d bytes: retry later", anonymousBytes)
}

// principal returns the principal that is charged for a caller, or false if the caller is not authenticated.
func (s *Server) principal(c *caller) (admission.Principal, bool) {
	p, err := s.rights(s.node.State(), c)
	if err != nil {
		return admission.Principal{}, false
	}
	return admission.Principal{Name: c.account(), Privileged: p.Allows(catalog.Tablet, catalog.AllDatabases)}, true
}

// admitCertificate charges a connection as soon as its certificate is known, so that it does not
// displace a connection that is still authenticating. Its first call reports a rejection.
func (s *Server) admitCertificate(conn *admission.Conn, t *tls.ConnectionState) {
	c := newCaller(t, "", "")
	if p, ok := s.principal(&c); ok && c.name != "" {
		_ = s.admitConnection(conn, p) //nolint:errcheck // see above
	}
}

func (s *Server) admitConnection(conn *admission.Conn, p admission.Principal) error {
	if conn == nil {
		return nil
	}
	failed, err := conn.Admit(p, s.budgets.perConnection)
	var e *admission.Error
	if !errors.As(err, &e) || s.budgets.perConnection[failed].Budget == s.budgets.memory {
		return s.overloaded(err)
	}
	s.reject("connections", e.Principal)
	return busy(int(e.Limit), "%s has %d connections to node %s, and its current limit is %d: share connections, or retry later", e.Principal, e.Used, s.id, e.Limit)
}

// overloaded converts a memory budget error to BUSY, or to TOO_LARGE if retrying cannot help.
func (s *Server) overloaded(err error) error {
	if err == nil {
		return nil
	}
	var e *admission.Error
	if !errors.As(err, &e) {
		return err
	}
	size := e.Used + e.Need
	if e.Permanent {
		s.metrics.refused("request_size")()
		return tooLarge(int(e.Limit), int(size), "the call needs about %d bytes of memory on node %s, above the limit of %d: send or request less at a time", size, s.id, e.Limit)
	}
	s.reject("memory", e.Principal)
	return &catalog.Error{Code: catalog.ErrBusy, Limit: uint64(e.Limit), Size: uint64(size), Message: fmt.Sprintf(
		"calls of %s need %d bytes of memory on node %s, above its current share of %d: retry later", e.Principal, size, s.id, e.Limit)}
}

func (s *Server) reject(resource, principal string) {
	s.metrics.refused(resource)()
	s.budgets.rejected.Store(&rejection{time.Now(), principal})
}

// overloadCondition returns a condition if a call was rejected within the last minute, or "".
func (s *Server) overloadCondition() string {
	r := s.budgets.rejected.Load()
	if r == nil || time.Since(r.at) > time.Minute {
		return ""
	}
	return fmt.Sprintf("OVERLOADED: %s exceeded its share of memory or connections; calls use %d of %d MiB",
		r.principal, s.budgets.memory.Used()>>20, s.budgets.memory.Capacity()>>20)
}

// charge adds to the memory of a call, or returns BUSY or TOO_LARGE.
func (c *call) charge(n int64, priority admission.Priority) error {
	return c.overloaded(c.memory.Grow(n, priority))
}

// await is like charge, but waits for the memory until ctx is done.
func (c *call) await(ctx context.Context, n int64, priority admission.Priority) error {
	return c.overloaded(c.memory.Wait(ctx, n, priority))
}

// build charges n bytes for a response that is being built. They are released when the call finishes,
// or by built. Only the sending goroutine may call it.
func (c *call) build(n int64) error {
	err := c.charge(n, c.responsePriority())
	if err == nil {
		c.building += n
	}
	return err
}

// built releases what build has charged.
func (c *call) built() {
	c.memory.Shrink(c.building)
	c.building = 0
}

// responsePriority prefers calls that have had an effect or have sent a part of their response.
func (c *call) responsePriority() admission.Priority {
	if c.started {
		return admission.High
	}
	return admission.Normal
}

// listen limits the number of connections without a principal on a port.
func listen(l net.Listener, replaced func()) net.Listener {
	return admission.NewListener(l, maxPending(), replaced)
}
