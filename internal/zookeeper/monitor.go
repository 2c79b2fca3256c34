package zookeeper

import (
	"cmp"
	"fmt"
	"maps"
	"os"
	"runtime"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"golang.org/x/time/rate"

	"github.com/stavedb/stave/catalog/state"
	"github.com/stavedb/stave/internal/admission"
	"github.com/stavedb/stave/raftnode"
)

// version is the ZooKeeper version that the server reports. Clients use it to detect features.
const version = "3.8.4-stave"

// stats counts the server's traffic, for Prometheus and for ZooKeeper's four-letter commands.
type stats struct {
	// These fields count the frames received and sent.
	received, sent atomic.Int64
	reads, writes  prometheus.Observer
	rejections     *prometheus.CounterVec
	// warnings limits the rate at which rejections are logged, because clients can cause rejections
	// at any rate.
	warnings *rate.Limiter

	mu                        sync.Mutex // guards the fields below
	completed                 int64
	fastest, slowest, elapsed time.Duration
}

func newStats(s *Server) (*stats, error) {
	duration := prometheus.NewHistogramVec(prometheus.HistogramOpts{
		Name:    "stave_zookeeper_request_duration_seconds",
		Help:    "Time from receiving a ZooKeeper request to queuing its response, for reads and for writes.",
		Buckets: prometheus.ExponentialBuckets(0.0001, 2.5, 14),
	}, []string{"type"})
	st := &stats{
		reads: duration.WithLabelValues("read"), writes: duration.WithLabelValues("write"),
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
		"cluster_id": status.ClusterID, "node": status.ID,
	}, s.cfg.Registerer)
	for _, c := range []prometheus.Collector{
		duration, st.rejections,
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
func (st *stats) observe(r *request) {
	took := time.Since(r.received)
	if r.isWrite() {
		st.writes.Observe(took.Seconds())
	} else {
		st.reads.Observe(took.Seconds())
	}
	st.mu.Lock()
	defer st.mu.Unlock()
	if st.completed++; st.completed == 1 {
		st.fastest = took
	}
	st.fastest, st.slowest, st.elapsed = min(st.fastest, took), max(st.slowest, took), st.elapsed+took
}

// latency returns the minimum, mean and maximum duration of the requests in milliseconds.
func (st *stats) latency() (fastest int64, mean float64, slowest int64) {
	st.mu.Lock()
	defer st.mu.Unlock()
	return st.fastest.Milliseconds(), 1000 * st.elapsed.Seconds() / float64(max(st.completed,
		1)), st.slowest.Milliseconds()
}

// rejected counts and logs a connection or request that failed because of a limit or an unsupported
// feature. The protocol has no error messages, so only the log can explain the failure.
func (s *Server) rejected(reason string, c *conn, err error) {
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

// isFourLetterWord reports whether the first four bytes of a connection are an administrative
// command rather than a frame length.
func isFourLetterWord(word string) bool {
	return !strings.ContainsFunc(word, func(r rune) bool { return r < 'a' || r > 'z' })
}

// serveWord responds to a four-letter command.
func (c *conn) serveWord(word string) error {
	if word != "stat" {
		return c.sendLast([]byte(c.server.fourLetterWord(word)))
	}
	// The output has a line for each connection, so it costs as much as a large response.
	if err := c.admit(); err != nil {
		return err
	}
	defer c.release()
	var text []byte
	if err := c.compute(true, func() { text = []byte(c.server.fourLetterWord(word)) }); err != nil {
		return err
	}
	if err := c.memory.Grow(int64(max(0, len(text)-smallResponse)), admission.High); err != nil {
		return c.gaveUp("overloaded", err)
	}
	return c.sendLast(text)
}

// fourLetterWord returns the output of a four-letter command. The output uses ZooKeeper's format,
// because monitoring tools parse it.
func (s *Server) fourLetterWord(word string) string {
	status, st := s.node.Status(), s.currentView().state
	switch {
	case word == "ruok":
		return "imok"
	case word == "envi":
		host, _ := os.Hostname() //nolint:errcheck // the name is left empty
		return fmt.Sprintf("Environment:\nzookeeper.version=%s\nstave.version=%s\nhost.name=%s\nos.name=%s\nos.arch=%s\n",
			versionLine(), raftnode.ReadBuild().Version, host, runtime.GOOS, runtime.GOARCH)
	case !slices.Contains([]string{"isro", "srvr", "stat", "mntr"}, word):
		return word + " is not supported; use ruok, isro, envi, srvr, stat or mntr.\n"
	case word == "isro" && s.serving(st, status):
		return "rw"
	case word == "isro":
		return "null"
	case !s.serving(st, status):
		return "This ZooKeeper instance is not currently serving requests\n"
	}
	return s.report(word, st, status)
}

// serving reports whether a client could open a session now.
func (s *Server) serving(st *state.State, status raftnode.Status) bool {
	return s.acceptsSessions(st) && status.Leader != "" && (status.Leader != status.ID || status.Role == "leader")
}

// versionLine returns the version and the build time in the format that ZooKeeper's tools parse.
func versionLine() string {
	built, err := time.Parse(time.RFC3339, raftnode.ReadBuild().Date)
	if err != nil {
		built = time.Unix(0, 0)
	}
	return version + ", built on " + built.UTC().Format("01/02/2006 15:04 MST")
}

// mode returns the node's role in ZooKeeper's terms.
func mode(status raftnode.Status) string {
	switch {
	case len(status.Members) == 1:
		return "standalone"
	case status.Role == "leader":
		return "leader"
	case slices.ContainsFunc(status.Members, func(m raftnode.MemberStatus) bool {
		return m.ID == status.ID && m.Suffrage != "voter"
	}):
		return "observer"
	}
	return "follower"
}

// report returns the output of srvr, stat or mntr.
func (s *Server) report(word string, st *state.State, status raftnode.Status) string {
	var b strings.Builder
	conns, queued, counts := s.connections(), 0, st.Counts()
	for _, c := range conns {
		queued += len(c.requests)
	}
	fastest, mean, slowest := s.stats.latency()
	received, sent := s.stats.received.Load(), s.stats.sent.Load()
	if word == "mntr" {
		for _, v := range []struct {
			name  string
			value any
		}{
			{"version", versionLine()},
			{"server_state", mode(status)},
			{"avg_latency", fmt.Sprintf("%.4f", mean)},
			{"max_latency", slowest},
			{"min_latency", fastest},
			{"packets_received", received},
			{"packets_sent", sent},
			{"num_alive_connections", len(conns)},
			{"outstanding_requests", queued},
			{"znode_count", counts.Znodes},
			{"watch_count", s.watches.len()},
			{"ephemerals_count", counts.Ephemerals},
			{"global_sessions", counts.ZooKeeperSessions},
			{"approximate_data_size", st.Usage().Znodes},
		} {
			fmt.Fprintf(&b, "zk_%s\t%v\n", v.name, v.value)
		}
		return b.String()
	}
	fmt.Fprintf(&b, "Zookeeper version: %s\n", versionLine())
	if word == "stat" {
		b.WriteString("Clients:\n")
		slices.SortFunc(conns, func(x, y *conn) int { return cmp.Compare(x.session, y.session) })
		for _, c := range conns {
			fmt.Fprintf(&b, " /%s[1](queued=%d,recved=%d,sent=%d)\n", c.raw.RemoteAddr(), len(c.requests),
				c.received.Load(), c.sent.Load())
		}
		b.WriteString("\n")
	}
	fmt.Fprintf(&b, "Latency min/avg/max: %d/%.4f/%d\nReceived: %d\nSent: %d\nConnections: %d\nOutstanding: %d\n",
		fastest, mean, slowest, received, sent, len(conns), queued)
	fmt.Fprintf(&b, "Zxid: 0x%x\nMode: %s\nNode count: %d\n", st.Zxid(), mode(status), counts.Znodes)
	return b.String()
}
