package zkmigrate

import (
	"bytes"
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"net"
	"slices"
	"strings"
	"sync"
	"syscall"
	"time"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/internal/base/dnscache"
	"github.com/stavedb/stave/internal/base/plural"
	"github.com/stavedb/stave/internal/zookeeper/cutover"
)

// probeTimeout is how long an address may be silent before its state is unknown.
const probeTimeout = time.Second

// newNames returns the dialer for ZooKeeper's servers. Lookups do not count toward probeTimeout, and their results
// are kept, so that slow or failing DNS does not hold up a cut-over.
func newNames(lookup func(context.Context, string) ([]string, error)) *dnscache.Cache {
	return dnscache.New(lookup, func(ctx context.Context, addr string) (net.Conn, error) {
		return (&net.Dialer{Timeout: probeTimeout}).DialContext(ctx, "tcp", addr)
	})
}

// portProbe is the result of connecting to an address.
type portProbe struct {
	presence cutover.Presence
	// cause explains cutover.Unknown.
	cause error
}

// probePort takes only a refused connection as evidence that nothing listens.
func probePort(ctx context.Context, names *dnscache.Cache, addr string) portProbe {
	conn, err := names.Dial(ctx, addr)
	switch {
	case err == nil:
		_ = conn.Close() // nothing was sent
		return portProbe{presence: cutover.Up}
	case errors.Is(err, syscall.ECONNREFUSED):
		return portProbe{presence: cutover.Down}
	}
	return portProbe{presence: cutover.Unknown, cause: err}
}

// voterProbe has the state of a voter's ports. It always listens on the election port, and on the quorum port while it
// leads.
type voterProbe struct {
	server
	quorumPort, electionPort portProbe
}

// process returns whether the voter is running. A firewall may leave only the quorum port open.
func (v voterProbe) process() cutover.Presence {
	if v.quorumPort.presence == cutover.Up {
		return cutover.Up
	}
	return v.electionPort.presence
}

func (e ensemble) probeVoters(ctx context.Context, names *dnscache.Cache) []voterProbe {
	voters := make([]voterProbe, len(e.voters))
	var probing sync.WaitGroup
	for i, s := range e.voters {
		voters[i].server = s
		probing.Go(func() { voters[i].quorumPort = probePort(ctx, names, s.quorum) })
		probing.Go(func() { voters[i].electionPort = probePort(ctx, names, s.election) })
	}
	probing.Wait()
	return voters
}

// sourceProbes is what one round of probes has shown. See cutover.Situation.
type sourceProbes struct {
	leader, majority, servers cutover.Presence
	// leaderAddr is the address that has made leader Up.
	leaderAddr string
	// servesClients is set if that is a client address.
	servesClients bool
	// observer is whether the observer's leader has responded to a request. It is Down if there is no link.
	observer cutover.Presence
	// listeners has the IDs of the voters whose quorum port is open.
	listeners []int64
	// running has the IDs of the voters that are Up.
	running []int64
	// silent has the errors that have made a result Unknown.
	silent []error
}

func (p sourceProbes) describeSilence() string {
	if more := len(p.silent) - 1; more > 0 {
		return fmt.Sprintf("%s, and %s", p.silent[0], plural.Count(more, "more error"))
	}
	return p.silent[0].Error()
}

// summarize combines the probes of the voters. If lastLeader is not nil, it is the only voter that can still lead,
// so the silence of the others does not matter.
func summarize(voters []voterProbe, lastLeader *leadership) sourceProbes {
	p := sourceProbes{leader: cutover.Down}
	stopped := 0
	for _, v := range voters {
		mayLead := lastLeader == nil || v.id == lastLeader.id
		switch {
		case v.quorumPort.presence == cutover.Up:
			p.leader = cutover.Up
			p.leaderAddr = v.quorum
			p.listeners = append(p.listeners, v.id)
		case v.quorumPort.presence == cutover.Unknown && mayLead:
			p.silent = append(p.silent, v.quorumPort.cause)
			if p.leader == cutover.Down {
				p.leader = cutover.Unknown
			}
		}

		switch v.process() {
		case cutover.Up:
			p.running = append(p.running, v.id)
		case cutover.Down:
			stopped++
		case cutover.Unknown:
			p.silent = append(p.silent, v.electionPort.cause)
		}
	}

	switch majority := len(voters)/2 + 1; {
	case len(p.running) >= majority:
		p.majority = cutover.Up
	case len(voters)-stopped < majority:
		p.majority = cutover.Down
	}

	switch {
	case len(p.running) > 0:
		p.servers = cutover.Up
	case stopped == len(voters) && p.leader == cutover.Down:
		p.servers = cutover.Down
	}
	return p
}

func (m *migration) probeSource(ctx context.Context) sourceProbes {
	isStopped := m.phase() == cutover.PhaseStopped
	observer := cutover.Down
	hasLinkJustClosed := false
	var lastLeader *leadership
	if isStopped && m.watch != nil {
		lastLeader = m.watch.fencedLeader
		if lastLeader == nil {
			observer = m.probeObserver(ctx)
			hasLinkJustClosed = observer == cutover.Down && !m.watch.hasLostLink
			m.watch.hasLostLink = observer != cutover.Up
		}
	}

	// While the clients are being blocked, block probes their addresses. After the cut-over, these may lead anywhere.
	o := m.currentObservation()
	e := o.ensemble
	var servingAddr string
	var probing sync.WaitGroup
	if isStopped || m.phase() == cutover.PhaseMirroring {
		addrs := m.options.From
		if !m.isManual() {
			addrs = slices.Concat(addrs, e.clientAddrs())
		}
		probing.Go(func() { servingAddr = m.options.Credentials.findServing(ctx, m.names, addrs) })
	}
	var voters []voterProbe
	if hasLinkJustClosed {
		voters = e.probeVotersAfterExit(ctx, m.names, o.followed.id)
	} else {
		voters = e.probeVoters(ctx, m.names)
	}
	probing.Wait()

	p := summarize(voters, lastLeader)
	m.recordRivals(o.followed, p.listeners)

	p.observer = observer
	switch {
	case servingAddr != "":
		p.leader = cutover.Up
		p.leaderAddr = servingAddr
		p.servesClients = true
	case observer == cutover.Up: // the link may still have transactions to deliver
		p.leader = cutover.Up
	case p.leader == cutover.Up && m.cannotFollow():
		p.leader = cutover.Unknown
		p.silent = append(p.silent, m.currentObservation().failure)
	}
	return p
}

// cannotFollow reports whether the observer's last attempt has failed while the clients are being blocked. A leader is
// of no use then.
func (m *migration) cannotFollow() bool {
	o := m.currentObservation()
	return m.phase() == cutover.PhaseBlocking && !o.isJoined && o.failure != nil
}

// probeObserver reports whether the observer is up to date with a leader.
func (m *migration) probeObserver(ctx context.Context) cutover.Presence {
	ctx, cancel := context.WithTimeout(ctx, probeTimeout)
	defer cancel()

	isSynced, err := m.syncOnce(ctx)
	switch {
	case err != nil:
		return cutover.Unknown
	case isSynced:
		return cutover.Up
	}
	return cutover.Down
}

// findServing returns one of the addresses at which a ZooKeeper server accepts sessions, or "" if it finds none. That is
// not evidence that there is none.
func (c Credentials) findServing(ctx context.Context, names *dnscache.Cache, addrs []string) string {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()

	found := make(chan string, len(addrs)+1)
	var probing sync.WaitGroup
	for _, addr := range addrs {
		probing.Go(func() {
			if c.isServing(ctx, names, addr) {
				found <- addr
				cancel()
			}
		})
	}

	probing.Wait()
	found <- ""
	return <-found
}

// isServing sends srvr, which ZooKeeper always permits.
func (c Credentials) isServing(ctx context.Context, names *dnscache.Cache, addr string) bool {
	conn, err := names.Dial(ctx, addr)
	if err != nil {
		return false
	}
	ctx, cancel := context.WithTimeout(ctx, probeTimeout)
	defer cancel()
	context.AfterFunc(ctx, func() { _ = conn.Close() }) // reads and writes then fail

	stream := c.secure(conn, addr)
	if _, err := io.WriteString(stream, "srvr"); err != nil {
		return false
	}
	report, _ := io.ReadAll(io.LimitReader(stream, maxHandshakeBytes)) // a part is enough
	return bytes.Contains(report, []byte("\nMode: ")) && !bytes.Contains(report, []byte("\nMode: read-only"))
}

// secure wraps a connection to addr in TLS, if the credentials use it.
func (c Credentials) secure(conn net.Conn, addr string) net.Conn {
	if c.TLS == nil {
		return conn
	}
	config := c.TLS.Clone()
	config.ServerName, _, _ = net.SplitHostPort(addr) // the address has been dialed
	return tls.Client(conn, config)
}

// checkElectionPorts fails unless a majority of the voters can receive the votes that a fenced ensemble needs.
func (e ensemble) checkElectionPorts(ctx context.Context, names *dnscache.Cache) error {
	var closed []string
	for _, v := range e.probeVoters(ctx, names) {
		if v.electionPort.presence != cutover.Up {
			closed = append(closed, v.election)
		}
	}
	if 2*len(closed) < len(e.voters) {
		return nil
	}
	return rejectf(catalog.ErrUnavailable, "ZooKeeper's election ports %s are unreachable, so an interrupted cut-over "+
		"could be neither finished nor aborted; open them, or pass --manual", strings.Join(closed, ","))
}
