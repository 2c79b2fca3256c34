package server

import (
	"cmp"
	"fmt"
	"maps"
	"net"
	"reflect"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"golang.org/x/time/rate"
	"google.golang.org/protobuf/encoding/protowire"
	"google.golang.org/protobuf/reflect/protoreflect"

	pb "github.com/stavedb/stave/api/stave/v1"
	"github.com/stavedb/stave/catalog"
)

// Limits for messages of a peer. Limits that an operator may want to change are in Config.
const (
	// headerBytes limits the headers of a request, gRPC or HTTP.
	headerBytes = 64 << 10
	// bodyBytes limits the body of an HTTP request. JSON encodes bytes with a third more.
	bodyBytes = 4 << 20
	// messageValues limits the messages nested in a gRPC message. An empty one takes two bytes on
	// the wire and a hundred in memory. A command that fits into a log entry has fewer.
	messageValues = 256 << 10
	// bodyValues limits the values in an HTTP body, for the same reason. The fields of a message
	// count too, but each takes eight bytes or more with its name.
	bodyValues = bodyBytes / 8
	// messageDepth limits the nesting of a gRPC message, because decoding is recursive.
	messageDepth = 100
	// bodyDepth limits the nesting of an HTTP body. A JSON object becomes up to three messages.
	bodyDepth = 32
	// uncountedBytes is the size up to which nested messages are not counted.
	uncountedBytes = 64 << 10
	// portShare is the part of the process's file descriptors that the connections of one
	// port may take: 1/portShare.
	portShare = 3
)

// checkValues rejects an encoded message with more than messageValues nested messages or
// messageDepth levels.
func checkValues(m protoreflect.MessageDescriptor, b []byte) error {
	if len(b) <= uncountedBytes {
		return nil
	}
	if left := countValues(m, b, messageValues, messageDepth); left < 0 {
		return fmt.Errorf("message of %d bytes has more than %d values or %d levels of nesting", len(b), messageValues, messageDepth)
	}
	return nil
}

// countValues subtracts the number of messages in b from left, and stops when that is negative.
// The result is also negative if b has more than depth levels.
// Malformed data is not counted: decoding it fails.
func countValues(m protoreflect.MessageDescriptor, b []byte, left, depth int) int {
	if depth == 0 {
		return -1
	}
	for len(b) > 0 && left >= 0 {
		number, kind, n := protowire.ConsumeTag(b)
		if n < 0 {
			return left
		}
		b = b[n:]
		if n = protowire.ConsumeFieldValue(number, kind, b); n < 0 {
			return left
		}
		if f := m.Fields().ByNumber(number); f != nil && f.Message() != nil && kind == protowire.BytesType {
			value, _ := protowire.ConsumeBytes(b)
			left = countValues(f.Message(), value, left-1, depth-1)
		}
		b = b[n:]
	}
	return left
}

// maxRates is how many callers rates tracks at a time; further callers are refused.
const maxRates = 10_000

// checkRate returns BUSY if the principal of a request sent more than Config.MaxRequests within a
// second. Without certificates, the address counts. A caller that has not proved its name is not
// counted, since it could use up the limit of another principal.
func (s *Server) checkRate(st *catalog.State, c *caller, req any) error {
	if s.cfg.MaxRequests == 0 || needs[reflect.TypeOf(req)].role == nobody {
		return nil
	}
	if r, ok := req.(*pb.StatusRequest); ok && !r.GetAskMembers() { // clients check with it whether a node answers
		return nil
	}
	if _, err := s.rights(st, c); err != nil {
		return nil //nolint:nilerr // the caller is refused for that
	}
	name := cmp.Or(c.name, hostOf(c.remote))
	if s.requests.allow(name, time.Now()) {
		return nil
	}
	s.metrics.refused("principal_requests")()
	return busy(s.cfg.MaxRequests, "%s sends more than %d requests a second to this node (--max-requests): try again in a moment", name, s.cfg.MaxRequests)
}

// rates limits how often each of many callers does something within a second.
type rates struct {
	limit int
	mu    sync.Mutex
	of    map[string]*rate.Limiter // guarded by mu
}

func newRates(limit int) *rates { return &rates{limit: limit, of: map[string]*rate.Limiter{}} }

// allow counts one event of a caller, and reports whether it is within the limit.
func (r *rates) allow(name string, now time.Time) bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	l := r.of[name]
	if l == nil {
		if len(r.of) >= maxRates { // a limiter that was unused for a second is the same as a new one
			maps.DeleteFunc(r.of, func(_ string, l *rate.Limiter) bool { return l.TokensAt(now) >= float64(l.Burst()) })
		}
		if len(r.of) >= maxRates {
			return false
		}
		l = rate.NewLimiter(rate.Limit(r.limit), r.limit)
		r.of[name] = l
	}
	return l.AllowN(now, 1)
}

// maxConnections is how many connections one port accepts, so that file descriptors remain for the
// log, the snapshots and the other ports.
func maxConnections() int64 {
	var l syscall.Rlimit
	if err := syscall.Getrlimit(syscall.RLIMIT_NOFILE, &l); err != nil {
		l.Cur = 1024
	}
	return int64(min(l.Cur, 1<<30) / portShare)
}

// boundedListener closes connections beyond a limit at once, instead of letting them wait until
// another connection ends.
type boundedListener struct {
	net.Listener
	limit   int64
	open    atomic.Int64
	refused func() // called for each connection that is closed
}

// connectionRefused returns a function that counts the connections that a port refused. It logs
// that at most once a minute.
func (s *Server) connectionRefused(port string) func() {
	count := s.metrics.refused(port + "_connections")
	var logged atomic.Int64 // Unix seconds
	return func() {
		count()
		if last, now := logged.Load(), time.Now().Unix(); now-last >= 60 && logged.CompareAndSwap(last, now) {
			s.cfg.Logger.Warn("too many connections, closing new ones", "port", port, "limit", maxConnections())
		}
	}
}

// Accept implements net.Listener.
func (l *boundedListener) Accept() (net.Conn, error) {
	for {
		c, err := l.Listener.Accept()
		if err != nil {
			return nil, err
		}
		if l.open.Add(1) <= l.limit {
			return &boundedConn{Conn: c, l: l}, nil
		}
		l.open.Add(-1)
		l.refused()
		_ = c.Close() //nolint:errcheck // it was never used
	}
}

type boundedConn struct {
	net.Conn
	l      *boundedListener
	closed atomic.Bool
}

// Close implements net.Conn.
func (c *boundedConn) Close() error {
	if c.closed.CompareAndSwap(false, true) {
		c.l.open.Add(-1)
	}
	return c.Conn.Close()
}
