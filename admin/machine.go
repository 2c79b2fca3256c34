package admin

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"

	pb "github.com/stavedb/stave/api/stave/v1"
	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/client"
	"github.com/stavedb/stave/internal/base/plural"
)

// Machine is a node, a tablet server, or one of each that start and stop together. The cluster only knows that
// they belong together if the server uses the node's client; see catalog.Server.Node. CheckStop then includes the server,
// while RemoveMachine and ReplaceMachine fail with ReasonServerUnnamed unless the caller names it.
type Machine struct {
	// Node is the ID of the node, or "" if the machine has none, or if it has been removed already.
	Node string
	// Server is the ID of the tablet server. It is unset if the machine has none, or if it has been removed already.
	Server catalog.Opt[catalog.ServerID]

	// NodeOnly leaves the tablet servers in the node's process alone, for example if only the node's directory is lost.
	NodeOnly bool

	// RaftAddr and NonVoter only apply to the node of a replacement. RaftAddr may be empty if that node is a member,
	// or has the ID and the address of the old one. The replacement of a non-voter is always a non-voter.
	RaftAddr string
	NonVoter bool
}

// RemoveMachine takes a machine out of the cluster, whether it is running or lost. It moves the replicas of its
// tablet server to the other servers, removes its node, waits until its process has been stopped, and unregisters
// the server. Do not call it on the client of that machine's own node.
//
// It never loses rows. It returns catalog.ErrInvalidArgument without a change if the other servers are too few for
// the replication factor of a table; see ReplaceMachine. It returns the same error later if a lost server has the
// only copy of a bucket; see Recover.
//
// The rows of dropped objects and of the sources of reshards move too. If they cannot, it returns
// catalog.ErrInvalidArgument, and can be repeated after catalog.Undrop or catalog.Purge.
func (a *Admin) RemoveMachine(ctx context.Context, m Machine) error {
	old, err := a.inspectMachine(ctx, m, Machine{})
	if err != nil {
		return err
	}
	if err := checkIDs(m, old); err != nil {
		return err
	}
	if err := a.retire(ctx, old, keepAll); err != nil {
		return err
	}
	if !m.Server.Set {
		return nil
	}
	return a.moveAbandoned(ctx)
}

// ReplaceMachine replaces a machine with one that has empty directories, and returns when the new one has its vote
// and its rows.
//
// If the new machine keeps either ID, stop the old one first. A new node does not start while its ID is a member, so
// start it when the call waits to add it, or let a service manager restart it until then. A machine with other IDs
// can be started at any time. The old one may then keep running until it has been removed, as by RemoveMachine, whose
// errors also apply. Dropped or resharded rows never stop the replacement of a machine that is lost.
//
// Until a node that keeps its ID has its role back, the key "stave/replacements/ID" records its address and role.
func (a *Admin) ReplaceMachine(ctx context.Context, m, replacement Machine) error {
	if m.Server.Set && !replacement.Server.Set {
		return invalidf("the replacement of tablet server %d has no tablet server ID", m.Server.V)
	}
	if m.Node != "" && replacement.Node == "" {
		return invalidf("the replacement of node %s has no node ID", m.Node)
	}

	old, err := a.inspectMachine(ctx, m, replacement)
	if err != nil {
		return err
	}

	keepsNodeID := m.Node == replacement.Node
	if keepsNodeID && m.Node != "" {
		old.interrupted, err = a.readIntent(ctx, m.Node, old.node)
		if err != nil {
			return err
		}
	}
	if err := a.checkReplaceable(ctx, m, replacement, old); err != nil {
		return err
	}

	// What keeps its ID is not retired afterward.
	if replacement.Node != "" {
		replacement = old.complete(replacement)
		if err := a.admitNode(ctx, replacement, keepsNodeID, old.interrupted != nil); err != nil {
			return err
		}
	}
	if keepsNodeID {
		old.node = nil
	}
	if !replacement.Server.Set {
		if err := a.retire(ctx, old, keepReachable); err != nil {
			return err
		}
		if m.NodeOnly {
			return nil
		}
		return a.awaitRowsOfNode(ctx, replacement.Node)
	}

	id := replacement.Server.V
	if err := a.awaitRunning(ctx, id); err != nil {
		return err
	}
	keepsServerID := m.Server == replacement.Server
	if keepsServerID {
		old.server = nil
	}
	if err := a.retire(ctx, old, keepReachable); err != nil {
		return err
	}
	if !keepsServerID {
		if err := a.moveAbandoned(ctx); err != nil {
			return err
		}
	}
	return a.awaitRows(ctx, id)
}

// awaitRowsOfNode waits for the servers in a new node's process. Once a server has moved there, a caller that repeats the
// replacement no longer finds it with the old node.
func (a *Admin) awaitRowsOfNode(ctx context.Context, node string) error {
	servers, err := retryValue(ctx, a, "read the tablet servers", a.serversIfRestored)
	if err != nil {
		return err
	}
	for _, id := range serversOf(node, servers) {
		if err := a.awaitRunning(ctx, id); err != nil {
			return err
		}
		if err := a.awaitRows(ctx, id); err != nil {
			return err
		}
	}
	return nil
}

// awaitRows waits until a server is in sync in all of its buckets.
func (a *Admin) awaitRows(ctx context.Context, id catalog.ServerID) error {
	err := a.retry(ctx, fmt.Sprint("copy the rows to tablet server ", id), func(ctx context.Context) error {
		err := a.checkReplicated(ctx, func(b *pb.BucketState) bool {
			return slices.Contains(b.GetReplicas(), int32(id)) && !slices.Contains(b.GetIsr(), int32(id))
		})
		if err != nil {
			return err
		}
		return a.checkKeptReplicated(ctx, id)
	})
	if err != nil {
		return err
	}
	a.reportf("tablet server %d is running, and has all of its rows", id)
	return nil
}

// machineState is what remains of a machine. Each part is nil if it has been removed.
type machineState struct {
	node   *Member
	server *catalog.Server
	// interrupted is set if an earlier call has removed the node. The node field then describes its replacement.
	interrupted *replaceIntent
}

// complete returns a replacement with the address and the role that it inherits.
func (s machineState) complete(m Machine) Machine {
	switch {
	case s.interrupted != nil:
		m.RaftAddr = cmp.Or(m.RaftAddr, s.interrupted.RaftAddr)
		m.NonVoter = m.NonVoter || s.interrupted.NonVoter
	case s.node != nil:
		m.NonVoter = m.NonVoter || !s.node.Voter
	}
	return m
}

// inspectMachine returns the state of a machine. It reports the addresses, by which an operator can recognize the IDs
// of two different machines. The replacement is zero for a removal.
func (a *Admin) inspectMachine(ctx context.Context, m, replacement Machine) (machineState, error) {
	if m.Node == "" && !m.Server.Set {
		return machineState{}, invalidf("the machine has neither a node ID nor a tablet server ID")
	}
	members, err := retryValue(ctx, a, "read the members", a.Members)
	if err != nil {
		return machineState{}, err
	}

	var state machineState
	if node, ok := findMember(members, m.Node); ok {
		state.node = &node
	}

	servers, err := retryValue(ctx, a, "read the tablet servers", a.serversIfRestored)
	if err != nil {
		return machineState{}, err
	}
	if err := checkSameProcess(m, replacement, servers); err != nil {
		return machineState{}, err
	}
	if !m.Server.Set {
		return state, nil
	}
	state.server = servers[m.Server.V]

	switch {
	case state.server == nil && state.node == nil:
		a.reportf("tablet server %d is not registered", m.Server.V)
	case state.server != nil && state.node != nil:
		a.reportf("the machine has node %s at %s, and tablet server %d at %s",
			m.Node, state.node.RaftAddr, m.Server.V, strings.Join(state.server.Listeners, ","))
	}
	return state, nil
}

// checkIDs rejects IDs that no interrupted removal can explain. A removal tags the server first, and unregisters it
// last. m.Node is empty if the node stays.
func checkIDs(m Machine, state machineState) error {
	if m.Node == "" {
		return nil
	}

	lacksServer := m.Server.Set && state.server == nil
	hasUntouchedServer := state.server != nil && state.server.Tag != catalog.PermanentOffline
	switch {
	case state.node != nil && lacksServer:
		return invalidf("tablet server %d is not registered; check the ID, or omit it if it was removed", m.Server.V)
	case state.node == nil && hasUntouchedServer:
		return invalidf("node %s is not a member; check the ID, or omit it if it was removed", m.Node)
	}
	return nil
}

func (a *Admin) servers(ctx context.Context) (map[catalog.ServerID]*catalog.Server, error) {
	list, _, err := a.client.Servers(ctx)
	byID := map[catalog.ServerID]*catalog.Server{}
	for _, s := range list {
		byID[s.ID] = s
	}
	return byID, err
}

// admitNode makes the node of a replacement a member.
func (a *Admin) admitNode(ctx context.Context, m Machine, replacesSameID, isResumed bool) error {
	members, err := retryValue(ctx, a, "read the members", a.Members)
	if err != nil {
		return err
	}
	member, isMember := findMember(members, m.Node)
	addr := cmp.Or(m.RaftAddr, member.RaftAddr)
	if addr == "" {
		return invalidf("node %s is not a member, so its Raft address is unknown; check the ID, or specify the address",
			m.Node)
	}

	// A node with an empty directory does not respond as the old member, so one that responds is the new member.
	isStarting := isResumed && member.directory == ""
	switch {
	case isMember && member.Reachable:
		a.reportf("node %s is a member and is running, so it is not replaced", m.Node)
	case isMember && isStarting:
		a.reportf("the new node %s has been added; if it is lost too, remove it and repeat the replacement", m.Node)
	case isMember && replacesSameID:
		a.recordIntent(ctx, m.Node, replaceIntent{RaftAddr: addr, NonVoter: m.NonVoter, OldDirectory: member.directory})
		if err := a.RemoveMember(ctx, m.Node); err != nil {
			return err
		}
		a.reportf("removed the old node %s; start the new one now, with an empty directory", m.Node)
	}

	if err := a.AddMember(ctx, m.Node, addr); err != nil {
		return err
	}
	if !m.NonVoter {
		if err := a.PromoteMember(ctx, m.Node); err != nil {
			return err
		}
	}
	if replacesSameID {
		a.deleteIntent(ctx, m.Node)
	}
	return nil
}

// awaitRunning waits until a tablet server registers or renews its lease. A valid lease may be that of a process
// that has just been lost.
func (a *Admin) awaitRunning(ctx context.Context, id catalog.ServerID) error {
	before, err := retryValue(ctx, a, "read the tablet servers", a.servers)
	if err != nil {
		return err
	}
	return a.retry(ctx, fmt.Sprint("use tablet server ", id), func(ctx context.Context) error {
		now, err := a.servers(ctx)
		if err != nil {
			return err
		}
		if !hasRenewed(before[id], now[id]) {
			return notYet("it has not registered or renewed its lease yet")
		}
		return nil
	})
}

// hasRenewed compares two records of a server, each of which may be nil.
func hasRenewed(before, now *catalog.Server) bool {
	if now == nil || !now.Live {
		return false
	}
	return before == nil || now.Incarnation != before.Incarnation || now.RenewTime > before.RenewTime
}

// retire removes what remains of a machine. The server goes last, and keeps its tag until then, because a running
// server that is unregistered comes back without it.
func (a *Admin) retire(ctx context.Context, m machineState, policy keptPolicy) error {
	if m.server != nil {
		if err := a.tagForRemoval(ctx, m.server); err != nil {
			return err
		}
	}

	// A lost node endangers the quorum during the rebalance. A running one is needed by its own tablet server.
	removeNode := func() error {
		if m.node == nil {
			return nil
		}
		return a.RemoveMember(ctx, m.node.ID)
	}
	if m.node != nil && !m.node.Reachable {
		if err := removeNode(); err != nil {
			return err
		}
	}
	if m.server == nil {
		return removeNode()
	}

	if err := a.evacuate(ctx, m.server.ID); err != nil {
		return err
	}
	abandons, err := a.settleKeptRows(ctx, m.server.ID, policy)
	if err != nil {
		return err
	}
	if err := removeNode(); err != nil {
		return err
	}
	return a.unregisterWhenStopped(ctx, m.server.ID, abandons)
}

// tagForRemoval keeps new replicas off a server, if the others can take its replicas.
func (a *Admin) tagForRemoval(ctx context.Context, s *catalog.Server) error {
	if err := a.checkCapacityWithout(ctx, s.ID); err != nil {
		return err
	}
	if err := a.setTag(ctx, s.ID, catalog.PermanentOffline); err != nil {
		return err
	}

	// Another operator may have passed the same check. With too few untagged servers, no partition can be created.
	err := a.checkCapacityWithout(ctx, s.ID)
	if errors.Is(err, catalog.ErrInvalidArgument) {
		return errors.Join(err, a.setTag(ctx, s.ID, s.Tag))
	}
	return err
}

// setTag replaces the tag of a server, unless it has been unregistered.
func (a *Admin) setTag(ctx context.Context, id catalog.ServerID, tag catalog.ServerTag) error {
	return a.retry(ctx, fmt.Sprint("tag tablet server ", id), func(ctx context.Context) error {
		servers, err := a.servers(ctx)
		if err != nil {
			return err
		}
		s := servers[id]
		if s == nil || s.Tag == tag {
			return nil
		}

		ids := []catalog.ServerID{id}
		if s.Tag != catalog.NoTag {
			if _, err := a.client.Do(ctx, catalog.TagServer{IDs: ids, Tag: s.Tag, Remove: true}); err != nil {
				return err
			}
		}
		if tag == catalog.NoTag {
			return nil
		}
		_, err = a.client.Do(ctx, catalog.TagServer{IDs: ids, Tag: tag})
		return err
	})
}

func (a *Admin) checkCapacityWithout(ctx context.Context, id catalog.ServerID) error {
	servers, err := retryValue(ctx, a, "read the tablet servers", a.servers)
	if err != nil {
		return err
	}
	others := int32(0)
	for _, s := range servers {
		if s.ID != id && s.Live && s.Tag == catalog.NoTag { // a tagged server gets no replicas
			others++
		}
	}

	tables, err := retryValue(ctx, a, "read the tables", func(ctx context.Context) ([]*catalog.Table, error) {
		tables, _, err := a.client.Tables(ctx, "")
		return tables, err
	})
	if err != nil {
		return err
	}
	for _, t := range tables {
		if t.Replication > others {
			return invalidf("table %s has a replication factor of %d, but only %d other tablet servers are running "+
				"without a tag; replace the machine instead, or lower the factor", t.Path, t.Replication, others)
		}
	}
	return nil
}

// evacuate moves all replicas off a tagged server.
func (a *Admin) evacuate(ctx context.Context, id catalog.ServerID) error {
	for {
		moves, err := a.Rebalance(ctx, RebalanceOptions{})
		if err != nil {
			return fmt.Errorf("move the replicas off tablet server %d: %w", id, err)
		}

		plan, err := retryValue(ctx, a, "count the replicas", func(ctx context.Context) (*pb.PlanRebalanceResponse, error) {
			return a.placement().PlanRebalance(ctx, &pb.PlanRebalanceRequest{MaxMoves: 1})
		})
		if err != nil {
			return err
		}
		remaining := int32(0)
		for _, load := range plan.GetLoad() {
			if load.GetServerId() == int32(id) {
				remaining = load.GetReplicas()
			}
		}

		switch {
		case remaining == 0:
			return nil
		case moves == 0:
			return invalidf("%s cannot be moved off tablet server %d, because buckets without a leader need it; "+
				"start it, or run 'stave recover'", plural.Count(remaining, "replica"), id)
		}
	}
}

// moveAbandoned rebalances if buckets still list a server that is not registered, as after an interrupted Recover.
func (a *Admin) moveAbandoned(ctx context.Context) error {
	buckets, err := retryValue(ctx, a, "list the buckets", func(ctx context.Context) ([]*pb.Bucket, error) {
		return a.settledBuckets(ctx, &pb.ListBucketsRequest{Leaderless: true, UnderReplicated: true})
	})
	if err != nil {
		return err
	}
	servers, err := retryValue(ctx, a, "read the tablet servers", a.servers)
	if err != nil {
		return err
	}

	isAbandoned := func(id int32) bool { return servers[catalog.ServerID(id)] == nil }
	hasAbandoned := func(b *pb.Bucket) bool { return slices.ContainsFunc(b.GetState().GetReplicas(), isAbandoned) }
	if !slices.ContainsFunc(buckets, hasAbandoned) {
		return nil
	}
	_, err = a.Rebalance(ctx, RebalanceOptions{})
	return err
}

func (a *Admin) unregisterWhenStopped(ctx context.Context, id catalog.ServerID, abandons bool) error {
	return a.retry(ctx, fmt.Sprint("unregister tablet server ", id), func(ctx context.Context) error {
		servers, err := a.servers(ctx)
		if err != nil {
			return err
		}
		s := servers[id]
		if s == nil {
			return nil
		}
		if s.Live {
			return notYet("it has no replicas, but its lease is still valid; stop its machine now")
		}

		_, err = a.client.Do(
			ctx,
			catalog.UnregisterServer{ID: id, Incarnation: catalog.Some(s.Incarnation), Abandon: abandons},
		)
		if errors.Is(err, catalog.ErrServerNotExist) {
			return nil
		}
		return err
	})
}

// checkReplicated returns a transient error while an unhealthy bucket matches, or while some buckets are still
// being updated after a failure.
func (a *Admin) checkReplicated(ctx context.Context, matches func(*pb.BucketState) bool) error {
	buckets, err := a.settledBuckets(ctx, &pb.ListBucketsRequest{Leaderless: true, UnderReplicated: true})
	if err != nil {
		return err
	}
	buckets = slices.DeleteFunc(buckets, func(b *pb.Bucket) bool { return !matches(b.GetState()) })
	leaderless := slices.IndexFunc(buckets, func(b *pb.Bucket) bool { return b.GetState().Leader == nil })
	switch {
	case leaderless >= 0:
		return notYet("%s has no leader; start the tablet servers that have its rows, or run 'stave recover'",
			describeBucket(buckets[leaderless]))
	case len(buckets) > 0:
		return notYet("the replication of %s is not complete yet, such as %s", plural.Count(len(buckets), "bucket"),
			describeBucket(buckets[0]))
	}
	return nil
}

// settledBuckets lists buckets. It returns a transient error while their states may not reflect a failure.
func (a *Admin) settledBuckets(ctx context.Context, req *pb.ListBucketsRequest) ([]*pb.Bucket, error) {
	status, err := a.latestStatus(ctx, false)
	if err != nil {
		return nil, err
	}
	if n := status.GetCounts().GetFailingOverServers(); n > 0 {
		return nil, notYet("the buckets of %s are being updated", plural.Count(n, "tablet server"))
	}

	chunks, err := client.Collect[pb.ListBucketsResponse](ctx, a.client, pb.Placement_ListBuckets_FullMethodName, req)
	if err != nil {
		return nil, err
	}

	var buckets []*pb.Bucket
	for _, chunk := range chunks {
		buckets = append(buckets, chunk.GetBuckets()...)
	}
	return buckets, nil
}
