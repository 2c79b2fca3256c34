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
	"math"
	"net"
	"slices"
	"strings"
	"time"

	pb "github.com/stavedb/stave/api/stave/v1"
	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/catalog/state"
	"github.com/stavedb/stave/catalog/znode"
	"github.com/stavedb/stave/internal/base/plural"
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
	// AllowAnonymous accepts nodes that serve clients that ZooKeeper rejects.
	AllowAnonymous bool
	// AssumeACLsEnforced is the operator's statement that the source has no skipACL, where requests cannot show that.
	AssumeACLsEnforced bool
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
	// restricted has the znodes whose ACL denies some client anything. A stranger cannot read those in unreadable.
	restricted, unreadable pathSet
	// orphans has the ephemeral znodes without a session, except for those in oldTTLs.
	orphans pathSet
	// oldTTLs has the TTL znodes in the format of ZooKeeper 3.5.3.
	oldTTLs pathSet
	// mayHideTTLs is true if some of the persistent znodes may be TTL znodes.
	mayHideTTLs bool
	sessions    int
	// longestTimeout is the longest timeout of a session.
	longestTimeout time.Duration
	// shortSessions is the number of sessions with a timeout below shortTimeout.
	shortSessions int

	// servers has the client addresses of the source, if it is running.
	servers []string
	// publishesAddrs is true if its /zookeeper/config has client addresses.
	publishesAddrs bool
	// stopsNow is true if the command leaves the clients without ZooKeeper.
	stopsNow bool
}

// pathSet summarizes a set of znodes.
type pathSet struct {
	count  int
	lowest string
}

func (s *pathSet) add(path string) {
	if s.count == 0 || path < s.lowest {
		s.lowest = path
	}
	s.count++
}

func (s pathSet) describe() string {
	if s.count == 1 {
		return "znode " + s.lowest
	}
	return fmt.Sprintf("znode %s and %d more", s.lowest, s.count-1)
}

func newInventory() *inventory { return &inventory{firstPaths: map[znode.Identity]string{}} }

func (in *inventory) add(z syscmd.ImportedZnode) {
	if err := z.Validate(); err != nil {
		in.invalid = append(in.invalid, withoutCode(err).Error())
		return
	}

	in.size += state.ImportedSize(&z)
	if isRestrictive(z.ACL) {
		in.restricted.add(z.Path)
	}
	if !mayGrantStranger(z.ACL, znode.PermRead) {
		in.unreadable.add(z.Path)
	}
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
		if znode.IsZooKeeperPath(path) {
			in.hasSkipped = in.hasSkipped || !znode.IsSystem(path)
			continue
		}

		z := importedNode(r.tree, path, n)
		in.add(z)
		_, hasSession := r.tree.Session(n.Owner)
		switch {
		case z.Owner == 0 || hasSession:
		case n.Owner&^znode.MaxTTL == math.MinInt64:
			in.oldTTLs.add(path)
		default:
			in.orphans.add(path)
		}
	}

	for _, timeout := range r.tree.Sessions() {
		in.sessions++
		in.longestTimeout = max(in.longestTimeout, time.Duration(timeout)*time.Millisecond)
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
	serving []*pb.MemberStatus
	// access has an element for each of the source's servers.
	access             []accessProbe
	problems, warnings []string
}

// check returns what will work differently on Stave, and an error that lists what it cannot show to keep working.
func check(ctx context.Context, to *Stave, source *inventory, o CheckOptions) (warnings []string, _ error) {
	status, err := to.readStatus(ctx, true)
	if err != nil {
		return nil, err
	}

	c := &checker{CheckOptions: o, source: source, target: to, status: status, problems: slices.Clone(source.invalid)}
	c.access = o.Credentials.probeAccess(ctx, source.servers, source.unreadable.lowest)
	c.checkMembers()
	c.checkConnections(ctx)
	c.checkACLs()
	c.checkEnforcement()
	c.checkAdvertised()
	c.checkLimits()
	c.listUnchecked()
	if ctx.Err() != nil {
		return nil, context.Cause(ctx)
	}

	slices.Sort(c.warnings)
	if len(c.problems) == 0 {
		return c.warnings, nil
	}
	slices.Sort(c.problems)
	return c.warnings, rejectf(catalog.ErrInvalidArgument, "Stave cannot take over from this source (%s): %s",
		plural.Count(len(c.problems), "problem"), strings.Join(c.problems[:min(len(c.problems), maxListed)], "; "))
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

func (c *checker) warnf(format string, args ...any) {
	c.warnings = append(c.warnings, fmt.Sprintf(format, args...))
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
// applications, so a node must also treat anonymous clients as the source does.
func (c *checker) checkConnections(ctx context.Context) {
	var requireIdentity, acceptAnonymous []string
	for _, m := range c.serving {
		id := m.GetMember().GetNodeId()
		timeout, err := c.rehearseOn(ctx, m, c.Credentials)
		if err != nil {
			c.reportUnreachable("node %s does not accept a client %s (%s): make its ZooKeeper port match the clients",
				id, c.Credentials.describe(), err)
			continue
		}
		if timeout < c.source.longestTimeout {
			c.warnf("a session has a timeout of %s, which node %s shortens to %s; see --zookeeper-max-session-timeout",
				c.source.longestTimeout, id, timeout)
		}

		if !c.Credentials.hasIdentity() {
			continue
		}
		if _, err := c.rehearseOn(ctx, m, c.Credentials.withoutIdentity()); err != nil {
			requireIdentity = append(requireIdentity, id)
		} else {
			acceptAnonymous = append(acceptAnonymous, id)
		}
	}

	isSourceOpen := slices.ContainsFunc(c.access, func(p accessProbe) bool { return p.acceptsAnonymous })
	if isSourceOpen && len(requireIdentity) > 0 {
		c.reportUnreachable("ZooKeeper accepts clients without a login or a certificate, but Stave does not on %s: make its "+
			"ZooKeeper port match the clients", strings.Join(requireIdentity, ", "))
	}

	isSourceClosed := !isSourceOpen && slices.ContainsFunc(c.access, func(p accessProbe) bool { return p.requiresLogin })
	if isSourceClosed && len(acceptAnonymous) > 0 {
		c.reportUnless(c.AllowAnonymous, "--allow-anonymous", "ZooKeeper requires a login or a certificate, but Stave "+
			"serves anonymous clients on %s: restart it with --zookeeper-require-auth", strings.Join(acceptAnonymous, ", "))
	}
}

// rehearseOn succeeds if one of a member's ports accepts the credentials. It requests the source's longest session
// timeout, and returns the one that the port grants.
func (c *checker) rehearseOn(ctx context.Context, m *pb.MemberStatus, credentials Credentials) (time.Duration, error) {
	var failures []string
	for _, addr := range clientAddrsOf(m) {
		granted, err := credentials.rehearse(ctx, c.target, addr, max(c.source.longestTimeout, sessionTimeout))
		if err == nil {
			return granted, nil
		}
		failures = append(failures, fmt.Sprintf("%s: %s", addr, err))
	}
	return 0, errors.New(strings.Join(failures, "; "))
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

// rehearse logs in to a port of Stave without opening a session, and returns the session timeout that the port would
// grant. See zookeeper.RehearsalPassword.
func (c Credentials) rehearse(
	ctx context.Context, to *Stave, addr string, timeout time.Duration,
) (time.Duration, error) {
	deadline := time.Now().Add(rehearsalTimeout)
	ctx, cancel := context.WithDeadline(ctx, deadline)
	defer cancel()

	conn, err := to.dial(ctx, addr)
	if err != nil {
		return 0, err
	}
	defer conn.Close() //nolint:errcheck // it has no session
	if err := conn.SetDeadline(deadline); err != nil {
		return 0, err
	}

	const noVersion, noZxid, noSession = int32(0), int64(0), int64(0)
	password := []byte(zookeeper.RehearsalPassword)
	request := jute.Encode(noVersion, noZxid, int32(timeout.Milliseconds()), noSession, password)
	client := &authConn{Conn: c.secure(conn, addr), dialer: &dialer{Credentials: c}, deadline: deadline}
	if _, err := client.Write(jute.AppendBuffer(nil, request)); err != nil {
		return 0, err
	}

	response, err := client.handshake()
	if err != nil {
		return 0, err
	}
	if !bytes.Contains(response, password) {
		return 0, errors.New("the server is not Stave")
	}

	d := jute.NewDecoder(response)
	d.ReadInt32() // the protocol version
	return time.Duration(d.ReadInt32()) * time.Millisecond, nil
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

// checkEnforcement needs evidence that the source enforces its ACLs. Otherwise, nothing shows that the clients
// satisfy them.
func (c *checker) checkEnforcement() {
	servers := map[evidence][]string{}
	for _, p := range c.access {
		servers[p.enforcesACLs] = append(servers[p.enforcesACLs], p.addr)
	}

	skipping := strings.Join(servers[refuted], ", ")
	restricted := c.source.restricted
	switch {
	case skipping != "" && restricted.count == 0:
		c.warnf("ZooKeeper at %s ignores ACLs (skipACL), but Stave will enforce any that clients set later", skipping)
	case skipping != "":
		c.reportUnless(c.AllowUnusableACLs, "--allow-unusable-acls", "ZooKeeper at %s ignores ACLs (skipACL), but Stave "+
			"enforces them, so clients may get NoAuth for %s: give world:anyone all permissions there", skipping,
			restricted.describe())
	case restricted.count == 0 || c.AssumeACLsEnforced:
	case len(servers[confirmed]) == 0:
		c.reportUnless(c.AllowUnusableACLs, "--allow-unusable-acls", "cannot check whether ZooKeeper ignores ACLs, as Stave "+
			"never does, in which case clients may get NoAuth for %s: add --assume-acls-enforced if no server has "+
			"skipACL=yes in its zoo.cfg or JVM options", restricted.describe())
	case len(servers[unproven]) > 0:
		c.warnf("cannot check whether ZooKeeper at %s ignores ACLs (skipACL); its other servers enforce them",
			strings.Join(servers[unproven], ", "))
	}
}

// listUnchecked names the settings of the source that neither its data nor a connection reveals.
func (c *checker) listUnchecked() {
	settings := []string{
		"authentication providers that no ACL names", "local sessions", "the range of session timeouts",
		"large requests (jute.maxbuffer)",
	}
	if c.source.restricted.count > 0 {
		settings = append(settings, "clients that bypass ACLs through superDigest, superUser or letAnySaslUserDoX")
	}
	showsLoginRule := func(p accessProbe) bool { return p.acceptsAnonymous || p.requiresLogin }
	if !slices.ContainsFunc(c.access, showsLoginRule) {
		settings = append(settings, "required authentication")
	}
	c.warnf("these cannot be checked, so compare ZooKeeper's configuration with Stave's: %s", strings.Join(settings, "; "))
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
	if source.orphans.count > 0 {
		c.warnf("Stave deletes ephemeral znodes whose session does not exist: %s", source.orphans.describe())
	}
	if source.mayHideTTLs {
		c.problems = append(c.problems, "ZooKeeper may have TTL znodes (extendedTypesEnabled), which a client cannot "+
			"recognize, so their copies would never expire: use 'stave zookeeper import' or 'migrate', which keep them, "+
			"or pass --allow-lost-ttls if the subtrees have none")
	}
	if source.oldTTLs.count > 0 {
		c.problems = append(c.problems, fmt.Sprintf("Stave would delete %s at once, because it cannot read TTLs in the "+
			"format of emulate353TTLNodes: create them again without that setting", source.oldTTLs.describe()))
	}
	if source.shortSessions > 0 {
		c.warnings = append(c.warnings, fmt.Sprintf(
			"found %s with a timeout below %s; such clients may give up during the pause",
			plural.Count(source.shortSessions, "session"), shortTimeout))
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
