package server

import (
	"maps"
	"reflect"
	"sync"
	"time"

	"golang.org/x/time/rate"

	pb "github.com/stavedb/stave/api/stave/v1"
	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/catalog/state"
)

// maxRates is the maximum number of callers that a rateLimiter tracks. Additional callers are
// rejected.
const maxRates = 10_000

// checkRate returns BUSY if the caller has sent more than Config.MaxRequestsPerSecond requests within a
// second. Requests are counted per principal, or per client address if TLS is off. Unauthenticated
// requests are not counted, because a caller could otherwise exhaust a principal's limit by
// claiming that principal's name.
func (s *Server) checkRate(st *state.State, c *Caller, req any) error {
	if s.cfg.MaxRequestsPerSecond == 0 || requirements[reflect.TypeOf(req)].role == unauthenticated {
		return nil
	}
	if r, ok := req.(*pb.StatusRequest); ok && !r.GetQueryMembers() { // clients use this request as a liveness probe
		return nil
	}
	if _, err := s.permissions(st, c); err != nil {
		return nil //nolint:nilerr // authorization rejects the caller
	}

	name := c.Account()
	if s.requests.allow(name, time.Now()) {
		return nil
	}

	s.Rejected("principal_requests")()
	return withReason(catalog.ReasonRateLimit, Busy(s.cfg.MaxRequestsPerSecond,
		"%s exceeded the limit of %d requests per second on this node: retry later", name, s.cfg.MaxRequestsPerSecond))
}

// rateLimiter limits the number of events per second separately for each caller.
type rateLimiter struct {
	limit    int
	mu       sync.Mutex
	byCaller map[string]*rate.Limiter // protected by mu
}

func newRateLimiter(limit int) *rateLimiter {
	return &rateLimiter{limit: limit, byCaller: map[string]*rate.Limiter{}}
}

// allow records an event for the named caller and reports whether it is within the limit.
func (r *rateLimiter) allow(name string, now time.Time) bool {
	r.mu.Lock()
	defer r.mu.Unlock()

	l := r.byCaller[name]
	if l == nil {
		if len(r.byCaller) >= maxRates { // a limiter that has been idle for a second is equivalent to a new one
			maps.DeleteFunc(r.byCaller, func(_ string, l *rate.Limiter) bool { return l.TokensAt(now) >= float64(l.Burst()) })
		}
		if len(r.byCaller) >= maxRates {
			return false
		}
		l = rate.NewLimiter(rate.Limit(r.limit), r.limit)
		r.byCaller[name] = l
	}
	return l.AllowN(now, 1)
}
