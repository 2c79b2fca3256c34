package server

import (
	"maps"
	"reflect"
	"sync"
	"time"

	"golang.org/x/time/rate"

	pb "github.com/stavedb/stave/api/stave/v1"
	"github.com/stavedb/stave/catalog"
)

// Limits for messages of a peer. Limits that an operator may want to change are in Config.
const (
	// headerBytes limits the headers of a request, gRPC or HTTP.
	headerBytes = 64 << 10
	// messageBytes limits a gRPC message.
	messageBytes = 4 << 20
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
)

// maxRates is how many callers rates tracks at a time; further callers are refused.
const maxRates = 10_000

// checkRate returns BUSY if the principal of a request sent more than Config.MaxRequests within a
// second. Without certificates, the address counts. A caller that has not proved its name is not
// counted, since it could use up the limit of another principal.
func (s *Server) checkRate(st *catalog.State, c *caller, req any) error {
	if s.cfg.MaxRequests == 0 || needs[reflect.TypeOf(req)].role == nobody {
		return nil
	}
	if r, ok := req.(*pb.StatusRequest); ok && !r.GetQueryMembers() { // clients check with it whether a node answers
		return nil
	}
	if _, err := s.rights(st, c); err != nil {
		return nil //nolint:nilerr // the caller is refused for that
	}
	name := c.account()
	if s.requests.allow(name, time.Now()) {
		return nil
	}
	s.metrics.refused("principal_requests")()
	return withReason(catalog.ReasonRateLimit, busy(s.cfg.MaxRequests, "%s exceeded the limit of %d requests per second on this node: retry later", name, s.cfg.MaxRequests))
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
