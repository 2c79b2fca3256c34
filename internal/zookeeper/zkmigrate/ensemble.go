package zkmigrate

import (
	"bytes"
	"context"
	"crypto/tls"
	"fmt"
	"io"
	"net"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/internal/base/dnscache"
)

// observerID is the server ID with which the mirror joins the ensemble. The fence's voters have the next
// higher IDs, because only the server with the higher ID can open an election connection.
const observerID = 1_000_000

// ensemble is a parsed ZooKeeper configuration.
type ensemble struct {
	// voters are the real servers that vote.
	voters []server
	// observers are the other real servers.
	observers []server
	// fence consists of voters that have no process.
	fence []server
	// lines describe the real servers.
	lines   []string
	version int64
	// fenceObstacle explains why a reconfiguration cannot be used as a fence, or is empty.
	fenceObstacle string
}

// server has the addresses of a server. The client address is optional.
type server struct {
	id       int64
	quorum   string
	election string
	client   string
}

// parseEnsemble parses the content of /zookeeper/config. A server may know its own host as a wildcard, which
// stands for the host that the text came from.
func parseEnsemble(text, from string) (e ensemble, _ error) {
	for line := range strings.FieldsSeq(text) {
		key, value, _ := strings.Cut(line, "=")
		number, ok := strings.CutPrefix(key, "server.")
		if !ok {
			if key == "version" {
				e.version, _ = strconv.ParseInt(value, 16, 64) // a reconfiguration then fails
			} else {
				e.fenceObstacle = "the ensemble uses hierarchical quorums"
			}
			continue
		}

		value, client, _ := strings.Cut(value, ";")
		value, observer := strings.CutSuffix(strings.TrimSuffix(value, ":participant"), ":observer")
		value, _, _ = strings.Cut(value, "|") // the first of several addresses
		split := strings.LastIndexByte(value, ':')
		host, port, err := net.SplitHostPort(value[:max(split, 0)])
		id, idErr := strconv.ParseInt(number, 10, 64)
		if err != nil || idErr != nil {
			return e, fmt.Errorf("ZooKeeper's configuration has the line %q, want server.ID=HOST:PORT:PORT", line)
		}
		if net.ParseIP(host).IsUnspecified() {
			host = from
			e.fenceObstacle = "a server is configured with a wildcard address, which the others would adopt"
		}

		s := server{id: id, quorum: net.JoinHostPort(host, port), election: net.JoinHostPort(host, value[split+1:])}
		if clientHost, port, err := net.SplitHostPort(client); err == nil {
			s.client = client
			if net.ParseIP(clientHost).IsUnspecified() {
				s.client = net.JoinHostPort(host, port)
			}
		}

		switch {
		case id > observerID && s.quorum == fenceVoter(int(id-observerID-1)).quorum:
			e.fence = append(e.fence, s)
			continue
		case id >= observerID:
			return e, fmt.Errorf("ZooKeeper has the server ID %d, want less than %d", id, observerID)
		case observer:
			e.observers = append(e.observers, s)
		default:
			e.voters = append(e.voters, s)
		}
		e.lines = append(e.lines, line)
	}
	return e, nil
}

// isFenced reports whether the real voters are not a majority.
func (e ensemble) isFenced() bool { return len(e.voters) > 0 && len(e.fence) >= len(e.voters) }

// fenceVoter returns voter i of the fence. Nothing listens on its ports.
func fenceVoter(i int) server {
	return server{
		id: observerID + 1 + int64(i), quorum: fmt.Sprintf("127.0.0.1:%d", 2*i+1),
		election: fmt.Sprintf("127.0.0.1:%d", 2*i+2),
	}
}

// withFence returns the lines of a configuration with a fence, whose voters publish the given client addresses.
func (e ensemble) withFence(clientAddrs []string) []string {
	lines := slices.Clone(e.lines)
	for i := range e.voters {
		s := fenceVoter(i)
		line := fmt.Sprintf("server.%d=%s%s:participant", s.id, s.quorum, s.election[strings.IndexByte(s.election, ':'):])
		if i < len(clientAddrs) {
			line += ";" + clientAddrs[i]
		}
		lines = append(lines, line)
	}
	return lines
}

// activeFence returns the fence voters that the command acts as. With this many, every quorum still contains a
// majority of the real voters, so voters without a disk cannot weaken ZooKeeper's guarantees.
func (e ensemble) activeFence() (out []server) {
	for i := range len(e.voters) - len(e.voters)/2 {
		out = append(out, fenceVoter(i))
	}
	return out
}

// clientAddrs returns the client addresses of the real servers, as far as they are configured.
func (e ensemble) clientAddrs() (addrs []string) {
	for _, s := range slices.Concat(e.voters, e.observers) {
		if s.client != "" {
			addrs = append(addrs, s.client)
		}
	}
	return addrs
}

// probeTimeout is how long an address may be silent before it counts as unreachable.
const probeTimeout = time.Second

// newNames returns the dialer for ZooKeeper's servers. Lookups do not count toward probeTimeout, and their results
// are kept. Otherwise, slow or failing DNS would make a running ensemble look stopped.
func newNames(lookup func(context.Context, string) ([]string, error)) *dnscache.Cache {
	return dnscache.New(lookup, func(ctx context.Context, addr string) (net.Conn, error) {
		return (&net.Dialer{Timeout: probeTimeout}).DialContext(ctx, "tcp", addr)
	})
}

// anyAddr connects to all addresses concurrently, and reports whether test succeeds for one of them.
func anyAddr(ctx context.Context, names *dnscache.Cache, addrs []string, test func(net.Conn, string) bool) bool {
	var found atomic.Bool
	var probes sync.WaitGroup
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()

	for _, addr := range addrs {
		probes.Go(func() {
			conn, err := names.Dial(ctx, addr)
			if err != nil {
				return
			}
			context.AfterFunc(ctx, func() { _ = conn.Close() }) // the probe has ended
			if err := conn.SetDeadline(time.Now().Add(probeTimeout)); err != nil {
				return
			}
			if test(conn, addr) {
				found.Store(true)
				cancel()
			}
		})
	}

	probes.Wait()
	return found.Load()
}

// isServing reports whether a server accepts sessions at one of the addresses. ZooKeeper always permits srvr.
func (c Credentials) isServing(ctx context.Context, names *dnscache.Cache, addrs []string) bool {
	return anyAddr(ctx, names, addrs, func(conn net.Conn, addr string) bool {
		if c.TLS != nil {
			config := c.TLS.Clone()
			config.ServerName, _, _ = net.SplitHostPort(addr) // the address has been dialed
			conn = tls.Client(conn, config)
		}
		if _, err := io.WriteString(conn, "srvr"); err != nil {
			return false
		}
		report, _ := io.ReadAll(io.LimitReader(conn, maxHandshakeBytes)) // a part is enough
		return bytes.Contains(report, []byte("\nMode: ")) && !bytes.Contains(report, []byte("\nMode: read-only"))
	})
}

// checkElectionPorts fails unless a majority of the voters can receive the votes that a fenced ensemble needs.
func (e ensemble) checkElectionPorts(ctx context.Context, names *dnscache.Cache) error {
	var closed []string
	for _, s := range e.voters {
		if !anyAddr(ctx, names, []string{s.election}, func(net.Conn, string) bool { return true }) {
			closed = append(closed, s.election)
		}
	}
	if 2*len(closed) < len(e.voters) {
		return nil
	}
	return rejectf(catalog.ErrUnavailable, "ZooKeeper's election ports %s are unreachable, so an interrupted cut-over "+
		"could be neither finished nor aborted; open them, or pass --manual", strings.Join(closed, ","))
}

// isRunning reports whether the process of any voter is reachable. A voter always listens on its election port,
// but a firewall may only leave the leader's quorum port open.
func (e ensemble) isRunning(ctx context.Context, names *dnscache.Cache) bool {
	return anyAddr(ctx, names, e.voterAddrs(), func(net.Conn, string) bool { return true })
}

func (e ensemble) voterAddrs() (addrs []string) {
	for _, s := range e.voters {
		addrs = append(addrs, s.election, s.quorum)
	}
	return addrs
}
