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

// Fixed limits on incoming messages. Configurable limits are in Config.
const (
	// headerBytes limits the size of the headers of a gRPC or HTTP request.
	headerBytes = 64 << 10
	// maxStreams limits the number of gRPC streams per connection. It also limits the number of
	// watches per connection, whether or not they share streams.
	maxStreams = 16_384
	// messageBytes limits the size of a gRPC message.
	messageBytes = 4 << 20
	// bodyBytes limits the size of an HTTP request body. Note that base64 makes binary values a
	// third larger in JSON.
	bodyBytes = 4 << 20
	// messageValues limits the number of messages nested in a gRPC message. An empty message takes
	// two bytes on the wire but about a hundred in memory. Any command that fits in a log entry is
	// below this limit.
	messageValues = 256 << 10
	// bodyValues limits the number of values in an HTTP body, for the same reason as messageValues.
	// The limit is higher because JSON fields also count as values. Each field takes at least eight
	// bytes, including its name.
	bodyValues = bodyBytes / 8
	// messageDepth limits the nesting of a gRPC message, because decoding is recursive.
	messageDepth = 100
	// bodyDepth limits the nesting depth of an HTTP body. It is lower than messageDepth because one
	// JSON object decodes to as many as three nested messages.
	bodyDepth = 32
)

// maxRates is the maximum number of callers that a rateLimiter tracks. Additional callers are
// rejected.
const maxRates = 10_000

// checkRate returns BUSY if the caller has sent more than Config.MaxRequests requests within a
// second. Requests are counted per principal, or per client address if TLS is off. Unauthenticated
// requests are not counted, because a caller could otherwise exhaust a principal's limit by
// claiming that principal's name.
func (s *Server) checkRate(st *state.State, c *caller, req any) error {
	if s.cfg.MaxRequests == 0 || requirements[reflect.TypeOf(req)].role == unauthenticated {
		return nil
	}
	if r, ok := req.(*pb.StatusRequest); ok && !r.GetQueryMembers() { // clients use this request as a liveness probe
		return nil
	}
	if _, err := s.permissions(st, c); err != nil {
		return nil //nolint:nilerr // authorization rejects the caller
	}
	name := c.account()
	if s.requests.allow(name, time.Now()) {
		return nil
	}
	s.metrics.rejected("principal_requests")()
	return withReason(catalog.ReasonRateLimit, busy(s.cfg.MaxRequests,
		"%s exceeded the limit of %d requests per second on this node: retry later", name, s.cfg.MaxRequests))
}

// rateLimiter limits the number of events per second separately for each caller.
type rateLimiter struct {
	limit int
	mu    sync.Mutex
	of    map[string]*rate.Limiter // guarded by mu
}

func newRateLimiter(limit int) *rateLimiter {
	return &rateLimiter{limit: limit, of: map[string]*rate.Limiter{}}
}

// allow records an event for the named caller and reports whether it is within the limit.
func (r *rateLimiter) allow(name string, now time.Time) bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	l := r.of[name]
	if l == nil {
		if len(r.of) >= maxRates { // a limiter that has been idle for a second is equivalent to a new one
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
