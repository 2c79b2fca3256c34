package rpc

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"net"
	"strings"

	healthpb "google.golang.org/grpc/health/grpc_health_v1"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/internal/base/admission"
	"github.com/stavedb/stave/internal/base/healthcode"
	"github.com/stavedb/stave/internal/base/platform"
	"github.com/stavedb/stave/internal/server"
	"github.com/stavedb/stave/raftnode"
)

// Every connection and call is charged to its principal in a single memory budget:
//
//	resource                 charged from               charged until
//	connection               its first call             it is closed
//	call and its headers     the headers arrive         its last frame is written
//	encoded request          its length prefix arrives  it is decoded
//	decoded request          just before decoding       it has a response
//	large response objects   just before building       the response is encoded
//	encoded response         it is encoded              the peer has read it
//
// The sizes below are estimates in bytes, including goroutine stacks. BenchmarkFootprint measures
// them.
const (
	connectionBytes = 32 << 10
	callBytes       = 16 << 10
	streamBytes     = 32 << 10
	// tlsBytes is the additional charge for a connection with TLS. Most of it is for the buffer of the largest
	// record, which package tls never releases.
	tlsBytes = 24 << 10
	// watchBytes covers the heap and the two stacks of a gRPC watch; see BenchmarkWatch_Memory.
	watchBytes = 20 << 10
	// queuedBytes is the overhead of a message that gRPC has not written yet.
	queuedBytes = 256
	// smallResponse is the size up to which a response needs no additional charge. The fixed
	// callBytes or streamBytes charge already covers such a response.
	smallResponse = 2 << 10
)

// anonymousBytes is the memory budget for the unauthenticated calls on one connection. Each
// connection has its own budget, so one connection cannot block the health checks on another.
// maxPending limits the number of unauthenticated connections.
const anonymousBytes = 256 << 10

// budgets are the resources that principals share.
type budgets struct {
	memory, connections *admission.Budget
}

func newBudgets(memory, files int64) *budgets {
	return &budgets{memory: admission.NewBudget(memory), connections: admission.NewBudget(maxConnections(files))}
}

// Limits returns the server's budgets, so that the node's other listeners can share them.
func (s *Server) Limits() admission.Limits {
	return admission.Limits{
		Memory: s.budgets.memory, Connections: s.budgets.connections, Turnstile: s.turnstile, MaxPending: maxPending(),
	}
}

// maxConnections returns how many of the process's file descriptors are available to admitted connections. The
// rest are for the pending connections of three ports, and for the log, snapshots and Raft.
func maxConnections(files int64) int64 {
	reserved := min(files/3, max(2048, files/8))
	return files - reserved - 3*int64(maxPending())
}

// maxPending returns the maximum number of unauthenticated connections per port.
func maxPending() int { return int(max(1, min(256, platform.FileLimit()/16))) }

// admit charges a new call to its principal. For the first call on a connection, it also charges
// the principal for the connection. Health checks and unauthenticated calls are charged to the
// connection's anonymous budget instead. The conn and anonymous arguments may be nil.
func (s *Server) admit(
	c *Call, conn *admission.Conn, anonymous *admission.Budget, size int64, priority admission.Priority,
) (err error) {
	p, err := s.principal(&c.Caller)
	authenticated := err == nil
	prefersAnonymous := !authenticated || c.Method == healthpb.Health_Check_FullMethodName
	if anonymous != nil && prefersAnonymous {
		if conn != nil {
			conn.RequirePlace()
		}
		c.anonymous = true
		c.memory, err = anonymous.Reserve(admission.Principal{}, size, priority, nil)
		if err == nil {
			return nil
		}
		if !authenticated {
			return c.rejectOverBudget(err)
		}
		c.anonymous = false // an authenticated health check falls back to its principal's budget
	}

	if err := s.admitConnection(conn, p); err != nil {
		return err
	}

	var evict func()
	if conn != nil {
		evict = conn.Abort
	}

	c.memory, err = s.budgets.memory.Reserve(p, size, priority, evict)
	return s.rejectOverBudget(err)
}

// rejectOverBudget is like Server.rejectOverBudget, except that an anonymous call always fails with BUSY. Such
// a call may carry a new token that this node does not know yet, so a retry can succeed.
func (c *Call) rejectOverBudget(err error) error {
	if err == nil || !c.anonymous {
		return c.server.rejectOverBudget(err)
	}
	c.server.handlers.Rejected("unauthenticated")()
	return server.Busy(anonymousBytes,
		"unauthenticated calls on this connection exceed their memory limit of %d bytes: retry later", anonymousBytes)
}

// principal returns the principal that is charged for a caller, or an error if the caller is not
// authenticated.
func (s *Server) principal(c *server.Caller) (admission.Principal, error) {
	p, err := s.handlers.Authenticate(c)
	if err != nil {
		return admission.Principal{}, err
	}
	return admission.Principal{Name: c.Account(), Privileged: p.Allows(catalog.Tablet, catalog.AllDatabases)}, nil
}

// AdmitCertificate charges a connection to its principal as soon as the client certificate is
// known. From then on, the connection does not count toward the limit on unauthenticated
// connections. If admission fails, the connection's first call reports the error.
func (s *Server) AdmitCertificate(conn *admission.Conn, t *tls.ConnectionState) {
	c := newCaller(t, "", "")
	if p, err := s.principal(&c); err == nil && c.Name != "" {
		_ = s.admitConnection(conn, p) // the connection's first call reports the error
	}
}

// connectionSize returns the memory that is charged for a connection.
func (s *Server) connectionSize() int64 {
	if s.node.TLS() != nil {
		return connectionBytes + tlsBytes
	}
	return connectionBytes
}

func (s *Server) admitConnection(conn *admission.Conn, p admission.Principal) error {
	if conn == nil || conn.Admitted() {
		return nil
	}

	err := conn.Admit(p, s.Limits(), s.connectionSize())
	var e *admission.Error
	if !errors.As(err, &e) || !errors.Is(err, admission.ErrTooManyConnections) {
		return s.rejectOverBudget(err)
	}
	s.handlers.Rejected("connections")()
	return server.Busy(int(e.Limit),
		"%s has %d connections to node %s, and its current limit is %d: share connections, or retry later", e.Principal,
		e.Used, s.id, e.Limit)
}

// rejectOverBudget converts a memory budget error to BUSY, or to TOO_LARGE if retrying cannot
// help.
func (s *Server) rejectOverBudget(err error) error {
	if err == nil {
		return nil
	}

	var e *admission.Error
	if !errors.As(err, &e) {
		return err
	}

	size := e.Used + e.Need
	if e.Permanent {
		s.handlers.Rejected("request_size")()
		return server.TooLarge(int(e.Limit), int(size),
			"the call needs about %d bytes of memory on node %s, above the limit of %d: send or request less at a time",
			size, s.id, e.Limit)
	}

	s.handlers.Rejected("memory")()
	return &catalog.Error{Code: catalog.ErrBusy, Limit: uint64(e.Limit), Size: uint64(size), Message: fmt.Sprintf(
		"calls of %s need %d bytes of memory on node %s, above its current share of %d: retry later", e.Principal,
		size, s.id, e.Limit)}
}

// addOverloadCondition returns a function that reports the conditions of others, which may be nil.
// It adds OVERLOADED if a client of any port was rejected or delayed within the last minute.
func (s *Server) addOverloadCondition(others func() []raftnode.HealthIssue) func() []raftnode.HealthIssue {
	return func() (out []raftnode.HealthIssue) {
		var found []string
		if largest, used, ok := s.budgets.memory.Exhausted(); ok {
			found = append(found, fmt.Sprintf("%s used the most request memory when it ran short: %.1f of %d MiB",
				largest, float64(used)/(1<<20), s.budgets.memory.Capacity()>>20))
		}
		if largest, used, ok := s.budgets.connections.Exhausted(); ok {
			found = append(found, fmt.Sprintf("%s had the most connections when they ran short: %d of %d",
				largest, used, s.budgets.connections.Capacity()))
		}
		if found != nil {
			out = append(out, raftnode.HealthIssue{Code: healthcode.Overloaded, Message: strings.Join(found, "; ")})
		}
		if others != nil {
			out = append(out, others()...)
		}
		return out
	}
}

// Charge implements server.Meter.
func (c *Call) Charge(n int64) error { return c.charge(n, c.responsePriority()) }

// Release implements server.Meter.
func (c *Call) Release(n int64) { c.memory.Shrink(n) }

// charge adds n bytes to the call's reservation, or returns BUSY or TOO_LARGE.
func (c *Call) charge(n int64, priority admission.Priority) error {
	err := c.memory.Grow(n, priority)
	return c.rejectOverBudget(err)
}

// tryCharge is like charge, for callers that have a fallback. A failure is not counted as a rejection.
func (c *Call) tryCharge(n int64, priority admission.Priority) bool {
	return c.memory.Grow(n, priority) == nil
}

// awaitCharge is like charge, but waits for the memory until ctx is done.
func (c *Call) awaitCharge(ctx context.Context, n int64, priority admission.Priority) error {
	err := c.memory.Wait(ctx, n, priority)
	return c.rejectOverBudget(err)
}

// requestPriority returns the admission priority for the call itself and its request.
func (c *Call) requestPriority() admission.Priority {
	if c.isRenewal() {
		return admission.Urgent
	}
	return admission.Normal
}

// responsePriority returns the admission priority for the call's response; see Call.mustFinish.
func (c *Call) responsePriority() admission.Priority {
	if c.mustFinish {
		return max(admission.High, c.requestPriority())
	}
	return c.requestPriority()
}

// Listen wraps l to limit its number of unauthenticated connections, and to abort all connections when
// the shutdown deadline has expired.
func Listen(expired context.Context, l net.Listener, replaced func()) *admission.Listener {
	limited := admission.NewListener(l, maxPending(), replaced)
	limited.AbortAfter(expired)
	return limited
}
