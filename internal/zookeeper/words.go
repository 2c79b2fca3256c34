package zookeeper

import (
	"bufio"
	"cmp"
	"crypto/tls"
	"fmt"
	"io"
	"iter"
	"maps"
	"net"
	"os"
	"runtime"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/catalog/state"
	"github.com/stavedb/stave/internal/base/admission"
	"github.com/stavedb/stave/internal/base/platform"
	"github.com/stavedb/stave/raftnode"
)

// version is the ZooKeeper version that the server reports. Clients use it to detect features.
const version = "3.9.4-stave"

const notServing = "This ZooKeeper instance is not currently serving requests\n"

// ZooKeeper's four-letter commands.
var (
	openWords = []string{"conf", "envi", "isro", "mntr", "ruok", "srvr", "stat", "wchs"}
	// restrictedWords reveal sessions or paths. They are disabled unless Config.Words lists them.
	restrictedWords  = []string{"cons", "dump", "wchc", "wchp"}
	unsupportedWords = []string{"crst", "dirs", "gtmk", "hash", "srst", "stmk"}
)

// ParseWords returns the value of Config.Words for the entries of ZooKeeper's 4lw.commands.whitelist. As in
// ZooKeeper, "*" stands for all commands, and spaces and empty entries are ignored. An error lists the
// entries that are not commands of ZooKeeper.
func ParseWords(entries []string) (words []string, err error) {
	var unknown []string
	for _, entry := range entries {
		switch word := strings.TrimSpace(entry); {
		case word == "*":
			words = append(words, restrictedWords...)
		case slices.Contains(restrictedWords, word):
			words = append(words, word)
		case word != "" && !slices.Contains(openWords, word) && !slices.Contains(unsupportedWords, word):
			unknown = append(unknown, word)
		}
	}

	if len(unknown) > 0 {
		return nil, fmt.Errorf("has %q, want * or four-letter commands of ZooKeeper, such as %s", unknown,
			strings.Join(restrictedWords, ", "))
	}
	return words, nil
}

// RespondEarly responds to a probe that arrives before the node has opened, so that a liveness probe
// passes while a new cluster waits for its members. It closes the connection within a second.
func RespondEarly(nc net.Conn, config *tls.Config) {
	_ = nc.SetDeadline(time.Now().Add(lingerTimeout))      // the read reports a failure
	c := &conn{raw: &admission.Conn{Conn: nc}, stream: nc} // only for sendLast
	if config != nil {
		c.stream = tls.Server(nc, config)
	}
	defer nc.Close() //nolint:errcheck // the response has been sent
	var word [lengthBytes]byte
	c.in = bufio.NewReader(c.stream)
	if _, err := io.ReadFull(c.in, word[:]); err == nil && isFourLetterWord(string(word[:])) {
		_ = c.sendLast([]byte(statelessOutput(string(word[:])))) // the probe notices
	}
}

// statelessOutput returns the output of a command while the node is not serving.
func statelessOutput(word string) string {
	switch word {
	case "ruok":
		return "imok"
	case "isro":
		return "null"
	default:
		return notServing
	}
}

// isFourLetterWord reports whether the first four bytes of a connection are an administrative
// command rather than a frame length.
func isFourLetterWord(word string) bool {
	return !strings.ContainsFunc(word, func(r rune) bool { return r < 'a' || r > 'z' })
}

// serveWord responds to a four-letter command.
func (c *conn) serveWord(word string) error {
	if word != "stat" && !slices.Contains(c.server.cfg.Words, word) {
		return c.sendLast([]byte(c.server.fourLetterWord(word)))
	}

	// The output has a line for each connection, session or watch, so it costs as much as a large response.
	if err := c.admit(); err != nil {
		return err
	}
	defer c.release()

	var text []byte
	if err := c.compute(true, func() { text = []byte(c.server.fourLetterWord(word)) }); err != nil {
		return err
	}
	if err := c.memory.Grow(int64(max(0, len(text)-smallResponse)), admission.High); err != nil {
		return c.reportFailedWait("overloaded", err)
	}
	return c.sendLast(text)
}

// fourLetterWord returns the output of a four-letter command. The output uses ZooKeeper's format,
// because monitoring tools parse it.
func (s *Server) fourLetterWord(word string) string {
	status := s.node.Status()
	st := s.currentView().state
	switch {
	case word == "envi":
		host, _ := os.Hostname() // the name is left empty
		return fmt.Sprintf("Environment:\nzookeeper.version=%s\nstave.version=%s\nhost.name=%s\nos.name=%s\nos.arch=%s\n",
			versionLine(), raftnode.ReadBuild().Version, host, runtime.GOOS, runtime.GOARCH)
	case word == "conf":
		return s.configuration(status)
	case slices.Contains(restrictedWords, word) && !slices.Contains(s.cfg.Words, word):
		return word + " is not executed because it is not in the whitelist.\n"
	case !slices.Contains(restrictedWords, word) && !slices.Contains(openWords, word):
		return word + " is not supported; use ruok, isro, envi, conf, srvr, stat, mntr or wchs.\n"
	case word == "ruok" && s.isUnhealthy(status):
		return notServing
	case word == "ruok" || !s.isServing(st, status):
		return statelessOutput(word)
	}

	switch word {
	case "isro":
		return "rw"
	case "cons":
		return s.listConnections(true) + "\n"
	case "dump":
		return dump(st)
	case "wchs", "wchc", "wchp":
		return s.listWatches(word)
	}
	return s.report(word, st, status)
}

// isUnhealthy reports whether the node has stopped serving although it knows a leader. Liveness probes
// use ruok, and must not restart a node that is waiting for a quorum or is still starting.
func (s *Server) isUnhealthy(status raftnode.Status) bool {
	return s.node.CheckServing() != nil && status.Leader != "" && s.node.HasAge(s.node.State())
}

// isServing reports whether a client could open a session now.
func (s *Server) isServing(st *state.State, status raftnode.Status) bool {
	steppedDown := status.Leader == status.ID && status.Role != "leader"
	return s.acceptsSessions(st) && status.Leader != "" && !steppedDown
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
	conns := s.connections()
	queued := 0
	counts := st.Counts()
	for _, c := range conns {
		queued += int(c.pending.Load())
	}

	fastest, mean, slowest := s.stats.latency()
	received := s.stats.received.Load()
	sent := s.stats.sent.Load()
	if word == "mntr" {
		metrics := []metric{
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
			{"uptime", time.Since(s.started).Milliseconds()},
			{"open_file_descriptor_count", openFiles()},
			{"max_file_descriptor_count", platform.FileLimit()},
		}
		metrics = append(metrics, s.quorumMetrics(status)...)
		for _, v := range metrics {
			fmt.Fprintf(&b, "zk_%s\t%v\n", v.name, v.value)
		}
		return b.String()
	}

	fmt.Fprintf(&b, "Zookeeper version: %s\n", versionLine())
	if word == "stat" {
		b.WriteString("Clients:\n" + s.listConnections(false) + "\n")
	}

	fmt.Fprintf(&b, "Latency min/avg/max: %d/%.4f/%d\nReceived: %d\nSent: %d\nConnections: %d\nOutstanding: %d\n",
		fastest, mean, slowest, received, sent, len(conns), queued)
	fmt.Fprintf(&b, "Zxid: 0x%x\nMode: %s\nNode count: %d\n", st.Zxid(), mode(status), counts.Znodes)
	return b.String()
}

// openFiles returns the number of open file descriptors, or 0 if it is unknown.
func openFiles() int64 {
	if info, err := os.Stat("/proc/self/fd"); err == nil && info.Size() > 0 { // Linux 6.2 and later
		return info.Size()
	}
	entries, _ := os.ReadDir("/dev/fd") // see above
	return int64(len(entries))
}

// metric is a line of mntr, without the prefix zk_.
type metric struct {
	name  string
	value any
}

// followerReport caches the members' progress, so that probes cause at most one query per second.
type followerReport struct {
	mu       sync.Mutex
	expires  time.Time
	progress func() map[string]raftnode.MemberProgress
}

// maxSyncedLag is the number of log entries that a follower may lack and still count as synced.
const maxSyncedLag = 4096

// quorumMetrics returns the metrics that ZooKeeper only has in an ensemble.
func (s *Server) quorumMetrics(status raftnode.Status) []metric {
	voters := 0
	for _, m := range status.Members {
		if m.Suffrage == "voter" {
			voters++
		}
	}
	common := func(peerState string) []metric {
		return []metric{{"peer_state", peerState + " - broadcast"}, {"quorum_size", voters}}
	}

	switch mode(status) {
	case "leader":
		return append(common("leading"), s.leaderMetrics(status)...)
	case "follower":
		return common("following")
	case "observer":
		return common("observing")
	default:
		return nil
	}
}

// leaderMetrics counts the members that follow this node.
func (s *Server) leaderMetrics(status raftnode.Status) []metric {
	progress := s.queryProgress()
	var learners, syncedFollowers, syncedObservers int
	for _, m := range status.Members {
		p := progress[m.ID]
		inContact := p.Reachable && p.LastContact >= 0 && p.LastContact <= 4*s.node.ElectionTimeout()
		if m.ID == status.ID || !inContact {
			continue
		}

		learners++
		if p.LogIndex+maxSyncedLag < status.CommitIndex {
			continue
		}
		if m.Suffrage == "voter" {
			syncedFollowers++
		} else {
			syncedObservers++
		}
	}

	return []metric{
		{"learners", learners},
		{"followers", learners}, // the name before ZooKeeper 3.6
		{"synced_followers", syncedFollowers},
		{"synced_observers", syncedObservers},
	}
}

// queryProgress returns the members' progress. Callers within the same second share one query.
func (s *Server) queryProgress() map[string]raftnode.MemberProgress {
	r := &s.followers
	r.mu.Lock()
	if now := time.Now(); now.After(r.expires) {
		r.expires = now.Add(time.Second)
		r.progress = sync.OnceValue(func() map[string]raftnode.MemberProgress { return s.node.Monitor().QueryMembers(s.ctx) })
	}
	query := r.progress
	r.mu.Unlock()

	return query()
}

// configuration returns the output of conf. As in ZooKeeper, a disabled port has the number -1.
func (s *Server) configuration(status raftnode.Status) string {
	var plain, secure string
	for _, p := range s.ports {
		_, port, _ := net.SplitHostPort(p.Addr().String()) // the port is left empty
		if p.TLS == nil {
			plain = port
		} else {
			secure = port
		}
	}
	return fmt.Sprintf("clientPort=%s\nsecureClientPort=%s\nminSessionTimeout=%d\nmaxSessionTimeout=%d\nstave.node=%s\n",
		cmp.Or(plain, "-1"), cmp.Or(secure, "-1"), s.cfg.MinTimeout.Milliseconds(),
		s.cfg.MaxTimeout.Milliseconds(), status.ID)
}

func (s *Server) sortedConnections() []*conn {
	conns := s.connections()
	slices.SortFunc(conns, func(x, y *conn) int { return cmp.Compare(x.session, y.session) })
	return conns
}

// listConnections returns a line for each connection, optionally with its session.
func (s *Server) listConnections(sessions bool) string {
	var b strings.Builder
	for _, c := range s.sortedConnections() {
		fmt.Fprintf(&b, " /%s[1](queued=%d,recved=%d,sent=%d", c.raw.RemoteAddr(), c.pending.Load(), c.received.Load(),
			c.sent.Load())
		if sessions {
			fmt.Fprintf(&b, ",sid=0x%x,est=%d,to=%d", c.session, c.established.UnixMilli(), c.lease.timeout.Milliseconds())
		}
		b.WriteString(")\n")
	}
	return b.String()
}

// maxListingBytes limits the output of the commands that list paths.
const maxListingBytes = 16 << 20

// listing is a list of headings, each with indented lines.
type listing struct {
	strings.Builder
	truncated bool
}

// add appends a heading and its lines. It returns false if the listing is full.
func (l *listing) add(heading string, lines iter.Seq[string]) bool {
	l.WriteString(heading + "\n")
	for line := range lines {
		l.truncated = l.Len() > maxListingBytes
		if l.truncated {
			l.WriteString("(truncated)\n")
			break
		}
		l.WriteString("\t" + line + "\n")
	}
	return !l.truncated
}

// dump lists the cluster's sessions and their ephemeral znodes.
func dump(st *state.State) string {
	var all []string
	var owners []catalog.ClientID
	for c := range st.Clients() {
		if c.ZooKeeper() {
			all = append(all, fmt.Sprintf("0x%x\t%dms", c.ID, int64(c.TTL)-expirySlack.Milliseconds()))
		}
		for range st.Ephemerals(c.ID, "") {
			owners = append(owners, c.ID)
			break
		}
	}

	var l listing
	l.add(fmt.Sprintf("SessionTracker dump:\nGlobal Sessions(%d):", len(all)), slices.Values(all))
	fmt.Fprintf(&l.Builder, "ephemeral nodes dump:\nSessions with Ephemerals (%d):\n", len(owners))
	for _, id := range owners {
		if !l.add(fmt.Sprintf("0x%x:", id), st.Ephemerals(id, "")) {
			break
		}
	}
	return l.String()
}

// listWatches returns the output of wchs, wchc or wchp.
func (s *Server) listWatches(word string) string {
	conns := slices.DeleteFunc(s.sortedConnections(), func(c *conn) bool { return s.watches.countOf(c) == 0 })
	if word == "wchs" {
		return fmt.Sprintf("%d connections watching %d paths\nTotal watches:%d\n", len(conns), s.watches.countPaths(),
			s.watches.len())
	}

	var l listing
	sessions := map[string][]string{}
	for _, c := range conns {
		id := fmt.Sprintf("0x%x", c.session)
		paths := s.watches.watchedPaths(c)
		slices.Sort(paths)
		paths = slices.Compact(paths)
		if word == "wchp" {
			for _, path := range paths {
				sessions[path] = append(sessions[path], id)
			}
		} else if !l.add(id, slices.Values(paths)) {
			break
		}
	}

	for _, path := range slices.Sorted(maps.Keys(sessions)) {
		if !l.add(path, slices.Values(sessions[path])) {
			break
		}
	}
	return l.String() + "\n"
}
