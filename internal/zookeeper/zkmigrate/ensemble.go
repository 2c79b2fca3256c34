package zkmigrate

import (
	"context"
	"fmt"
	"net"
	"slices"
	"strconv"
	"strings"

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
	// wildcard is the ID of the server that has a wildcard address, or nil.
	wildcard *int64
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
			e.wildcard = &id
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

func (e ensemble) quorumAddrs() (addrs []string) {
	for _, s := range e.voters {
		addrs = append(addrs, s.quorum)
	}
	return addrs
}

func (e ensemble) voterAddrs() (addrs []string) {
	for _, s := range e.voters {
		addrs = append(addrs, s.election, s.quorum)
	}
	return addrs
}

// findWildcardHost returns the host by which the other voters know the server with the wildcard address, or "" if there
// is none or they do not say. The host that the text came from may be a service that only forwards the client port.
func (e ensemble) findWildcardHost(ctx context.Context, names *dnscache.Cache) string {
	if e.wildcard == nil {
		return ""
	}

	for _, peer := range e.voters {
		if peer.id == *e.wildcard {
			continue
		}
		text, err := queryConfig(ctx, names, peer)
		if err != nil {
			continue
		}

		theirs, _ := parseEnsemble(text, "") // it has the lines before an error
		for _, s := range slices.Concat(theirs.voters, theirs.observers) {
			if host, _, _ := net.SplitHostPort(s.quorum); s.id == *e.wildcard && host != "" {
				return host
			}
		}
	}
	return ""
}
