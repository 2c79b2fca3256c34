package zookeeper

import (
	"fmt"
	"maps"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"golang.org/x/time/rate"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/catalog/znode"
	"github.com/stavedb/stave/raftnode"
)

// stats counts the server's traffic, for Prometheus and for ZooKeeper's four-letter commands.
type stats struct {
	// These fields count the frames received and sent.
	received, sent atomic.Int64
	rejections     *prometheus.CounterVec
	// warnings limits the rate at which rejections are logged, because clients can cause rejections
	// at any rate.
	warnings *rate.Limiter

	mu                        sync.Mutex // protects the fields below
	completed                 int64
	fastest, slowest, elapsed time.Duration
}

func newStats(s *Server) (*stats, error) {
	st := &stats{
		rejections: prometheus.NewCounterVec(prometheus.CounterOpts{
			Name: "stave_zookeeper_rejected_total", Help: "ZooKeeper connections and requests that were rejected, by reason.",
		}, []string{"reason"}),
		warnings: rate.NewLimiter(rate.Every(time.Second), 10),
	}

	gauge := func(name, help string, value func() int) prometheus.Collector {
		return prometheus.NewGaugeFunc(prometheus.GaugeOpts{Name: name, Help: help}, func() float64 {
			return float64(value())
		})
	}
	status := s.node.Status()
	reg := prometheus.WrapRegistererWith(prometheus.Labels{
		"cluster_id": status.GroupID, "node": status.ID,
	}, s.cfg.Registerer)

	for _, c := range []prometheus.Collector{
		st.rejections,
		gauge("stave_zookeeper_connections", "ZooKeeper sessions that are connected to this node.",
			func() int { return len(s.connections()) }),
		gauge("stave_zookeeper_watches", "Watches on this node.", s.watches.len),
		gauge("stave_zookeeper_sessions", "ZooKeeper sessions in the cluster.",
			func() int { return s.node.State().Counts().ZooKeeperSessions }),
		gauge("stave_zookeeper_znodes", "Znodes in the cluster.", func() int { return s.node.State().Counts().Znodes }),
	} {
		if err := reg.Register(c); err != nil {
			return nil, fmt.Errorf("register ZooKeeper metrics: %w", err)
		}
	}
	return st, nil
}

// observe records a request whose response has been queued.
func (s *Server) observe(r *request, code znode.Code) {
	took := time.Since(r.received)
	s.stats.addLatency(took)
	if s.cfg.Observe != nil {
		s.cfg.Observe(r.op.String(), code, took)
	}
}

func (st *stats) addLatency(took time.Duration) {
	st.mu.Lock()
	defer st.mu.Unlock()

	st.completed++
	if st.completed == 1 {
		st.fastest = took
	}

	st.fastest = min(st.fastest, took)
	st.slowest = max(st.slowest, took)
	st.elapsed += took
}

// latency returns the minimum, mean and maximum duration of the requests in milliseconds.
func (st *stats) latency() (fastest int64, mean float64, slowest int64) {
	st.mu.Lock()
	defer st.mu.Unlock()
	mean = 1000 * st.elapsed.Seconds() / float64(max(st.completed, 1))
	return st.fastest.Milliseconds(), mean, st.slowest.Milliseconds()
}

// reportRejection counts and logs a connection or request that failed because of a limit or an unsupported
// feature. The protocol has no error messages, so only the log can explain the failure.
func (s *Server) reportRejection(reason string, c *conn, err error) {
	s.stats.rejections.WithLabelValues(reason).Inc()
	if s.stats.warnings.Allow() {
		s.log.Warn("rejected a ZooKeeper client's request", "remote", c.raw.RemoteAddr().String(), "reason", reason,
			"error", err)
	}
}

// connections returns the connections that have a session.
func (s *Server) connections() []*conn {
	s.mu.RLock()
	defer s.mu.RUnlock()
	return slices.AppendSeq(make([]*conn, 0, len(s.sessions)), maps.Values(s.sessions))
}

// describe returns the connection of a session to this node.
func (s *Server) describe(id catalog.ClientID) (raftnode.Connection, bool) {
	s.mu.RLock()
	c := s.sessions[id]
	s.mu.RUnlock()
	if c == nil {
		return raftnode.Connection{}, false
	}
	return raftnode.Connection{
		Session: id, Node: s.id, Identities: c.principal(), Watches: uint64(s.watches.countOf(c)),
	}, true
}
