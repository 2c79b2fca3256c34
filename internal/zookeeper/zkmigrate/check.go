package zkmigrate

import (
	"bytes"
	"cmp"
	"context"
	"crypto/sha1"
	"encoding/base64"
	"errors"
	"fmt"
	"maps"
	"net"
	"slices"
	"strings"
	"time"

	pb "github.com/stavedb/stave/api/stave/v1"
	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/catalog/state"
	"github.com/stavedb/stave/catalog/znode"
	"github.com/stavedb/stave/internal/syscmd"
	"github.com/stavedb/stave/internal/zookeeper"
	"github.com/stavedb/stave/internal/zookeeper/jute"
)

const (
	// shortTimeout is the session timeout below which a client may not reconnect in time.
	shortTimeout = 10 * time.Second
	// rehearsalTimeout limits a connection to one port.
	rehearsalTimeout = 5 * time.Second
	// firstSafeCurator is the first release that keeps its chroot when it follows /zookeeper/config.
	firstSafeCurator = "5.6"
)

// CheckOptions configure the checks that precede a copy, an import and a migration. Each Allow field turns some problems
// into warnings.
type CheckOptions struct {
	// Credentials are those with which the command and ZooKeeper's clients connect.
	Credentials Credentials
	// AllowUnusableACLs accepts ACL entries that a client of Stave may be unable to satisfy.
	AllowUnusableACLs bool
	// AllowUnreachable accepts nodes to which a client of ZooKeeper may be unable to connect.
	AllowUnreachable bool
	// AllowAdvertised accepts that Curator clients start to follow /zookeeper/config.
	AllowAdvertised bool
}

// inventory has the facts about a source that decide whether Stave can take it over.
type inventory struct {
	// size is the number of bytes that count toward the znode quota.
	size int64
	// invalid has a message for each znode that Stave cannot store.
	invalid []string
	// hasSkipped is true if there are znodes below /zookeeper that not every server has.
	hasSkipped bool
	// firstPaths has the lowest path whose ACL names each identity.
	firstPaths map[znode.Identity]string
	sessions   int
	// shortSessions is the number of sessions with a timeout below shortTimeout.
	shortSessions int

	// servers has the client addresses of the source, if it is running.
	servers []string
	// publishesAddrs is true if its /zookeeper/config has client addresses.
	publishesAddrs bool
	// stopsNow is true if the command leaves the clients without ZooKeeper.
	stopsNow bool
}

func newInventory() *inventory { return &inventory{firstPaths: map[znode.Identity]string{}} }

func (in *inventory) add(z syscmd.ImportedZnode) {
	if err := z.Validate(); err != nil {
		in.invalid = append(in.invalid, withoutCode(err).Error())
		return
	}

	in.size += state.ImportedSize(&z)
	for _, entry := range z.ACL {
		if first, ok := in.firstPaths[entry.Identity]; !ok || z.Path < first {
			in.firstPaths[entry.Identity] = z.Path
		}
	}
}

func (r *replica) takeInventory() *inventory {
	r.mu.Lock()
	defer r.mu.Unlock()

	in := newInventory()
	for path, n := range r.tree.Nodes() {
		if !znode.IsZooKeeperPath(path) {
			in.add(importedNode(r.tree, path, n))
		} else if !znode.IsSystem(path) {
			in.hasSkipped = true
		}
	}

	for _, timeout := range r.tree.Sessions() {
		in.sessions++
		if int64(timeout) < shortTimeout.Milliseconds() {
			in.shortSessions++
		}
	}
	return in
}

// check runs the checks, and logs each warning once.
func (r *replica) check(ctx context.Context, source *inventory, o CheckOptions) error {
	var warnings []string
	err := r.retry(ctx, func() (err error) {
		warnings, err = check(ctx, r.stave, source, o)
		return err
	})

	for _, w := range warnings {
		if !slices.Contains(r.warnings, w) {
			r.Log("warning: %s", w)
		}
	}
	r.warnings = warnings
	return err
}

// checker collects what would not keep working.
type checker struct {
	CheckOptions
	source *inventory
	target *Stave
	status *pb.StatusResponse
	// serving has the members that have a ZooKeeper port.
	serving            []*pb.MemberStatus
	problems, warnings []string
}

// check returns what will work differently on Stave, and an error that lists what it cannot show to keep working.
func check(ctx context.Context, to *Stave, source *inventory, o CheckOptions) (warnings []string, _ error) {
	status, err := to.readStatus(ctx, true)
	if err != nil {
		return nil, err
	}

	c := &checker{CheckOptions: o, source: source, target: to, status: status, problems: slices.Clone(source.invalid)}
	c.checkMembers()
	c.checkConnections(ctx)
	c.checkACLs()
	c.checkAdvertised()
	c.checkLimits()
	if ctx.Err() != nil {
		return nil, context.Cause(ctx)
	}

	slices.Sort(c.warnings)
	if len(c.problems) == 0 {
		return c.warnings, nil
	}
	slices.Sort(c.problems)
	return c.warnings, rejectf(catalog.ErrInvalidArgument, "Stave cannot take over from this source (%d problems): %s",
		len(c.problems), strings.Join(c.problems[:min(len(c.problems), maxListed)], "; "))
}

// reportUnless records a problem, or a warning if the operator has passed the flag that allows it.
func (c *checker) reportUnless(isAllowed bool, flag, format string, args ...any) {
	text := fmt.Sprintf(format, args...)
	if isAllowed {
		c.warnings = append(c.warnings, text)
	} else {
		c.problems = append(c.problems, text+", or pass "+flag)
	}
}

func (c *checker) reportUnreachable(format string, args ...any) {
	c.reportUnless(c.AllowUnreachable, "--allow-unreachable", format, args...)
}

func (c *checker) checkMembers() {
	var withoutPort []string
	for _, m := range c.status.GetMembers() {
		id := m.GetMember().GetNodeId()
		switch {
		case m.GetZookeeper() == nil:
			c.reportUnreachable("node %s has not responded, so its ZooKeeper port is not checked: start it", id)
		case len(m.GetZookeeper().GetAddresses()) == 0:
			withoutPort = append(withoutPort, id)
		default:
			c.serving = append(c.serving, m)
		}
	}
	if len(withoutPort) == 0 {
		return
	}

	text := "there is no ZooKeeper port on " + strings.Join(withoutPort, ", ") + ": restart Stave with --zookeeper-addr"
	if len(c.serving) == 0 && c.source.stopsNow {
		c.problems = append(c.problems, text)
	} else {
		c.warnings = append(c.warnings, text)
	}
}

// checkConnections connects to every node with the credentials. The command's own are usually stronger than those of the
// applications, so a node must also accept anonymous clients if the source does.
func (c *checker) checkConnections(ctx context.Context) {
	anonymous := c.Credentials.withoutIdentity()
	var requireIdentity []string
	for _, m := range c.serving {
		id := m.GetMember().GetNodeId()
		if err := c.rehearseOn(ctx, m, c.Credentials); err != nil {
			c.reportUnreachable("node %s does not accept a client %s (%s): make its ZooKeeper port match the clients",
				id, c.Credentials.describe(), err)
			continue
		}
		if c.Credentials.hasIdentity() && c.rehearseOn(ctx, m, anonymous) != nil {
			requireIdentity = append(requireIdentity, id)
		}
	}

	if len(requireIdentity) > 0 && anonymous.isAcceptedBy(ctx, c.source.servers) {
		c.reportUnreachable("ZooKeeper accepts clients without a login or a certificate, but Stave does not on %s: make its "+
			"ZooKeeper port match the clients", strings.Join(requireIdentity, ", "))
	}
}

// rehearseOn succeeds if one of a member's ports accepts the credentials.
func (c *checker) rehearseOn(ctx context.Context, m *pb.MemberStatus, credentials Credentials) error {
	var failures []string
	for _, addr := range clientAddrsOf(m) {
		err := credentials.rehearse(ctx, c.target, addr)
		if err == nil {
			return nil
		}
		failures = append(failures, fmt.Sprintf("%s: %s", addr, err))
	}
	return errors.New(strings.Join(failures, "; "))
}

// clientAddrsOf returns the addresses at which clients reach a member's ZooKeeper ports.
func clientAddrsOf(m *pb.MemberStatus) (addrs []string) {
	member := m.GetMember()
	if advertised := member.GetZookeeperAddress(); advertised != "" {
		return []string{advertised}
	}

	for _, addr := range m.GetZookeeper().GetAddresses() {
		host, port, _ := net.SplitHostPort(addr) // the node listens on it
		if host == "" || net.ParseIP(host).IsUnspecified() {
			host, _, _ = net.SplitHostPort(cmp.Or(member.GetApiAddress(), member.GetRaftAddress()))
		}
		addrs = append(addrs, net.JoinHostPort(host, port))
	}
	return addrs
}

// rehearse logs in to a port of Stave without opening a session. See zookeeper.RehearsalPassword.
func (c Credentials) rehearse(ctx context.Context, to *Stave, addr string) error {
	deadline := time.Now().Add(rehearsalTimeout)
	ctx, cancel := context.WithDeadline(ctx, deadline)
	defer cancel()

	conn, err := to.dial(ctx, addr)
	if err != nil {
		return err
	}
	defer conn.Close() //nolint:errcheck // it has no session
	if err := conn.SetDeadline(deadline); err != nil {
		return err
	}

	const noVersion, noZxid, noSession = int32(0), int64(0), int64(0)
	password := []byte(zookeeper.RehearsalPassword)
	request := jute.Encode(noVersion, noZxid, int32(sessionTimeout.Milliseconds()), noSession, password)
	client := &authConn{Conn: c.secure(conn, addr), dialer: &dialer{Credentials: c}, deadline: deadline}
	if _, err := client.Write(jute.AppendBuffer(nil, request)); err != nil {
		return err
	}

	response, err := client.handshake()
	if err == nil && !bytes.Contains(response, password) {
		return errors.New("the server is not Stave")
	}
	return err
}

// isAcceptedBy reports whether a running source serves a client with these credentials.
func (c Credentials) isAcceptedBy(ctx context.Context, servers []string) bool {
	if len(servers) == 0 {
		return false
	}

	ctx, cancel := context.WithTimeout(ctx, rehearsalTimeout)
	defer cancel()
	k, err := DialZooKeeper(ctx, servers, c)
	if err != nil {
		return false
	}
	defer k.Close()

	_, _, err = k.conn.Exists(configPath)
	return err == nil
}

// checkACLs rejects each entry that a client may be unable to satisfy. One is enough, because the other entries usually
// grant less, or belong to other applications.
func (c *checker) checkACLs() {
	// Many users can have the same problem, and their digests must not be printed.
	digestPath := ""
	for _, id := range slices.SortedFunc(maps.Keys(c.source.firstPaths), compareIdentities) {
		path := c.source.firstPaths[id]
		if id.Scheme == znode.SchemeDigest && !hasSHA1Digest(id) {
			digestPath = cmp.Or(digestPath, path)
		}
		if problem := c.findIdentityProblem(id); problem != "" {
			c.reportUnless(c.AllowUnusableACLs, "--allow-unusable-acls", "znode %s has the ACL entry %q: %s",
				path, id.Scheme+":"+id.ID, problem)
		}
	}

	if digestPath != "" {
		c.reportUnless(c.AllowUnusableACLs, "--allow-unusable-acls", "znode %s has a digest ACL entry that is not a SHA-1 "+
			"hash, as with ZooKeeper's digestAlg: Stave only computes SHA-1, so add SHA-1 entries and remove these", digestPath)
	}
}

func compareIdentities(a, b znode.Identity) int {
	return cmp.Or(strings.Compare(a.Scheme, b.Scheme), strings.Compare(a.ID, b.ID))
}

func hasSHA1Digest(id znode.Identity) bool {
	_, hash, _ := strings.Cut(id.ID, ":")
	sum, err := base64.StdEncoding.DecodeString(hash)
	return err == nil && len(sum) == sha1.Size
}

// findIdentityProblem returns why a client of Stave may be unable to have an identity and what to do, or "" if it can.
func (c *checker) findIdentityProblem(id znode.Identity) string {
	switch id.Scheme {
	case znode.SchemeIP:
		return "a client may reach Stave from another address; replace the entry"
	case znode.SchemeX509:
		if nodes := c.findNodesWithout(id.Scheme); nodes != "" {
			return "Stave does not verify certificates of ZooKeeper clients on " + nodes + "; give it a TLS port with their CA"
		}
	case znode.SchemeSASL:
		nodes := c.findNodesWithout(id.Scheme + ":" + id.ID)
		if nodes != "" && strings.Contains(id.ID, "@") {
			return "Stave has no such SASL user, and does not support Kerberos; replace the entry"
		}
		if nodes != "" {
			return "Stave has no such SASL user on " + nodes + "; add the user to its --zookeeper-jaas-file"
		}
	}
	return ""
}

// findNodesWithout names the nodes that cannot authenticate an identity, or returns "" if all can.
func (c *checker) findNodesWithout(identity string) string {
	if len(c.serving) == 0 {
		return "any node"
	}

	var nodes []string
	for _, m := range c.serving {
		if !slices.Contains(m.GetZookeeper().GetIdentities(), identity) {
			nodes = append(nodes, m.GetMember().GetNodeId())
		}
	}
	return strings.Join(nodes, ", ")
}

// advertisedAddrs returns the addresses in Stave's /zookeeper/config, which only has any if all members have one.
func advertisedAddrs(status *pb.StatusResponse) (addrs []string) {
	for _, m := range status.GetMembers() {
		addr := m.GetMember().GetZookeeperAddress()
		if addr == "" {
			return nil
		}
		addrs = append(addrs, addr)
	}
	return addrs
}

// checkAdvertised needs the operator's word, because a server can see neither a client's library nor its chroot.
func (c *checker) checkAdvertised() {
	if len(advertisedAddrs(c.status)) == 0 || c.source.publishesAddrs || c.AllowAdvertised {
		return
	}
	c.problems = append(c.problems, "Stave publishes client addresses in /zookeeper/config and ZooKeeper does not, so "+
		"Curator before "+firstSafeCurator+" would drop the chroot of its connect string, and write outside of it after its "+
		"next session expiry: start Stave without --advertise-zookeeper, or pass --allow-advertised if no such client has a "+
		"chroot")
}

func (c *checker) checkLimits() {
	source := c.source
	if source.hasSkipped {
		c.warnings = append(c.warnings, "ZooKeeper's quotas and other znodes below /zookeeper are not imported")
	}
	if source.shortSessions > 0 {
		c.warnings = append(c.warnings, fmt.Sprintf(
			"%d sessions have a timeout below %s; their clients may give up during the pause", source.shortSessions,
			shortTimeout))
	}

	if quota := c.status.GetZnodeUsage().GetQuotaBytes(); quota > 0 && uint64(source.size) > quota {
		c.problems = append(c.problems, fmt.Sprintf("the znodes need %d bytes, but Stave's znode quota is %d: raise it with "+
			"'stave cluster limits --znode-quota-bytes'", source.size, quota))
	}
	if source.sessions > state.MaxZooKeeperSessions {
		c.problems = append(c.problems,
			fmt.Sprintf("ZooKeeper has %d sessions, limit %d", source.sessions, state.MaxZooKeeperSessions))
	}
}
