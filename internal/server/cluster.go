package server

import (
	"context"
	"slices"
	"sync"
	"time"

	"google.golang.org/protobuf/proto"

	pb "github.com/stavedb/stave/api/stave/v1"
	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/internal/base/healthcode"
	"github.com/stavedb/stave/internal/base/plural"
	"github.com/stavedb/stave/internal/protocol/health"
	"github.com/stavedb/stave/internal/protocol/wire"
	"github.com/stavedb/stave/raftnode"
)

// Status implements pb.ClusterServer. By default it reads this node's local state. It therefore
// works even if the cluster has no leader, or if this node has been removed or fenced. The
// conditions in the response report these cases.
func (s *service) Status(ctx context.Context, r *pb.StatusRequest) (*pb.StatusResponse, error) {
	want := r.GetConsistency()
	if want.GetLevel() == pb.ConsistencyLevel_CONSISTENCY_LEVEL_UNSPECIFIED {
		want = &pb.Consistency{
			Level: pb.ConsistencyLevel_CONSISTENCY_LEVEL_STALE, MinRevision: want.GetMinRevision(),
			Incarnation: want.GetIncarnation(), MaxAgeMs: want.GetMaxAgeMs(),
		}
	}

	if r.GetQueryMembers() {
		s.awaitAge(ctx)
	}
	v, err := s.statusView(ctx, want)
	if err != nil {
		return nil, err
	}

	out := s.clusterStatus(ctx, v)
	if r.GetQueryMembers() { // plain liveness probes must not scan all databases
		s.addVerdict(ctx, v, out)
	} else {
		out.Conditions = s.redactConditions(ctx, s.id, out.GetConditions())
	}
	if r.GetQueryBackups() {
		out.Backup = s.queryBackups(ctx, v.State)
	}
	return out, nil
}

// addVerdict completes a status with the conditions of the data and of all members, and with what follows from them.
func (s *service) addVerdict(ctx context.Context, v view, out *pb.StatusResponse) {
	out.DatabaseUsage = databaseUsage(ctx, v.State)
	out.Counts.ServersWithOrphans = uint64(v.ServersWithOrphans())
	out.Counts.ServersWithWarnings = uint64(v.ServersWithWarnings())
	backlog := s.node.Monitor().LakeBacklog(v.State)
	out.Counts.PendingRescales = uint64(len(backlog.PendingRescales))
	out.Counts.UntieredPartitions = uint64(backlog.Untiered)
	out.Counts.OverduePartitions = uint64(backlog.Overdue)
	out.DataConditions = slices.Concat(
		diskConditions(v.State),
		rackConditions(v.State),
		placementConditions(ctx, v.State, s.node.Monitor().Violations(v.State)),
		keptConditions(v.KeptRisks()),
		heldConditions(v.HeldDrops()),
		lakeConditions(ctx, backlog),
		reshardConditions(ctx, s.node.Monitor().StalledReshards(v.State)),
		undecidedConditions(ctx, v.UndecidedReshards()),
		doubtConditions(ctx, s.node.Monitor().Doubts(v.State)),
	)

	var advice []*pb.Condition
	var query sync.WaitGroup // a silent leader delays both queries, so run them in parallel
	query.Go(func() { advice = s.sizeConditions(ctx, v.State) })
	s.queryMembers(ctx, out)
	query.Wait()

	out.DataConditions = append(out.DataConditions, advice...)
	out.Majority = proto.Bool(reachesMajority(out))
	if n := backlog.Untiered - backlog.Overdue; n > 0 {
		action := plural.Count(n, "expired partition") + " will be dropped after the lake has all rows"
		out.PlannedActions = append(out.PlannedActions, action)
	}

	out.Conditions = s.redactConditions(ctx, s.id, out.GetConditions())
	for _, m := range out.GetMembers() {
		m.Conditions = s.redactConditions(ctx, m.GetMember().GetNodeId(), m.GetConditions())
	}
	out.Verdict = health.Evaluate(out)

	// The state of a restarted node lacks whatever its log has not replayed yet, so it is no evidence of health.
	if out.GetVerdict().GetHealthy() && !s.node.HasAge(v.State) {
		out.Conditions = append(out.Conditions, &pb.Condition{
			Code: healthcode.SlowNode, Message: "it has not caught up with a leader since it started; try again",
		})
		out.Verdict = health.Evaluate(out)
	}
}

// awaitAge lets a node that has just started catch up with its leader, for as long as a probe would wait.
func (s *Server) awaitAge(ctx context.Context) {
	if s.node.Leader() != "" && !s.node.HasAge(s.node.State()) {
		ctx, cancel := beforeDeadline(ctx)
		defer cancel()
		_ = s.checkReady(ctx) // addVerdict reports a failure
	}
}

// reachesMajority reports whether the leader and a majority of the voters responded to queryMembers.
func reachesMajority(r *pb.StatusResponse) bool {
	voters := 0
	reached := 0
	leader := false
	for _, m := range r.GetMembers() {
		if m.GetRole() != pb.MemberRole_MEMBER_ROLE_VOTER {
			continue
		}
		voters++
		if !m.GetReachable() {
			continue
		}
		reached++
		if m.GetLeader() {
			leader = true
		}
	}
	return leader && reached > voters/2
}

// redactConditions returns a node's conditions, redacted for the caller. Condition messages can
// mention tables and clients, so a caller that cannot read all databases gets only the condition
// codes.
func (s *Server) redactConditions(ctx context.Context, node string, conditions []*pb.Condition) []*pb.Condition {
	empty := node == s.id && s.node.State().Revision() == 0 // an empty state has nothing to reveal
	if empty || CallerPermissions(ctx).Allows(catalog.Reader, catalog.AllDatabases) {
		return conditions
	}
	out := make([]*pb.Condition, len(conditions))
	for i, c := range conditions {
		out[i] = newCondition(c.GetCode(), "details require the reader role on all databases")
		out[i].Subject = c.GetSubject()
	}
	return out
}

// statusView is like Server.read, except that a stale read succeeds even if the node is unhealthy.
func (s *Server) statusView(ctx context.Context, want *pb.Consistency) (view, error) {
	c, err := wire.ConsistencyFromProto(want)
	if err != nil {
		return view{}, err
	}
	if c.Level != wire.Stale {
		return s.readView(ctx, c, nodeConsistency(c).Administrative())
	}

	age := s.age(ctx, c.MaxAge)
	st := s.node.State()
	if !c.Incarnation.IsZero() && c.Incarnation != st.Incarnation() {
		return view{}, &catalog.RestoredError{Incarnation: st.Incarnation()}
	}
	v := view{State: st, header: s.header(st)}
	v.header.AgeMs = age
	return v, s.checkAge(v.header.AgeMs, c.MaxAge)
}

// queryMembers adds each member's self-reported status to out. It waits for at most half of the time
// until the deadline, so that the caller can still query another node if this one is in a minority.
func (s *Server) queryMembers(ctx context.Context, out *pb.StatusResponse) {
	if deadline, ok := ctx.Deadline(); ok {
		var cancel context.CancelFunc
		ctx, cancel = context.WithTimeout(ctx, time.Until(deadline)/2)
		defer cancel()
	}

	var activity map[string]raftnode.Activity
	var changes []raftnode.PlannedChange
	var both sync.WaitGroup // each query may take a second, so run them in parallel
	both.Go(func() { changes = s.node.NextChanges(ctx) })
	both.Go(func() { activity = s.node.Monitor().QueryActivity(ctx) })
	responses := s.node.Monitor().QueryMembers(ctx)
	both.Wait()

	out.Conditions = conditionsToProto(activity[s.id].Health) // some are known only by comparing the members
	isOperator := CallerPermissions(ctx).Allows(catalog.Operator, catalog.AllDatabases)
	for _, m := range out.GetMembers() {
		id := m.GetMember().GetNodeId()
		m.Conditions = conditionsToProto(activity[id].Health)
		if a, responded := activity[id]; responded && isOperator {
			m.Zookeeper = &pb.ZooKeeperPorts{Addresses: a.ZooKeeper.Addrs, Identities: a.ZooKeeper.Identities}
		}

		a, requested := responses[id]
		if !requested {
			continue
		}

		m.Reachable = &a.Reachable
		m.AppliedRevision = nil
		m.LastContactMs = nil
		if !a.Reachable {
			continue
		}

		m.AppliedRevision = proto.Uint64(uint64(a.Revision))
		m.LogTerm = &a.LogTerm
		m.LogIndex = &a.LogIndex
		if a.LastContact >= 0 {
			m.LastContactMs = proto.Uint64(uint64(a.LastContact.Milliseconds()))
		}
	}

	out.PlannedActions = plannedActions(changes, out.GetMembers())
	addLoad(ctx, out, activity)
}

// plannedActions omits the changes that are out of date, because a member that the leader missed in its last poll
// has just responded and is healthy.
func plannedActions(changes []raftnode.PlannedChange, members []*pb.MemberStatus) (out []string) {
	for _, change := range changes {
		hasReturned := slices.ContainsFunc(members, func(m *pb.MemberStatus) bool {
			return m.GetMember().GetNodeId() == change.Unreachable && m.GetReachable() && len(m.GetConditions()) == 0
		})
		if !hasReturned {
			out = append(out, change.Message)
		}
	}
	return out
}

// conditions returns the health issues that the node does not detect itself.
func (s *Server) conditions() (out []raftnode.HealthIssue) {
	if err := s.auditErr.Load(); err != nil {
		out = append(out, raftnode.HealthIssue{
			Code: healthcode.TaskFailed, Message: "cannot write the audit log, records are being lost: " + (*err).Error(),
		})
	}
	if s.cfg.Conditions != nil {
		out = append(out, s.cfg.Conditions()...)
	}
	return out
}

func newCondition(code, message string) *pb.Condition {
	return &pb.Condition{Code: code, Message: message, Advice: healthcode.Table[code] == healthcode.Advice}
}

func conditionsToProto(issues []raftnode.HealthIssue) (out []*pb.Condition) {
	for _, h := range issues {
		condition := newCondition(h.Code, h.Message)
		condition.Subject = h.Subject
		out = append(out, condition)
	}
	return out
}

func (s *Server) clusterStatus(ctx context.Context, v view) *pb.StatusResponse {
	st := s.node.Status()
	cl := v.Cluster()
	n := v.Counts()
	if !CallerPermissions(ctx).Allows(catalog.Reader, catalog.AllDatabases) {
		cl.Rollback.Reporter = ""
	}
	cl.Group = st.GroupID // the state may be empty if the node started without a quorum
	out := &pb.StatusResponse{
		Header: v.header, NodeId: st.ID, Cluster: wire.ClusterToProto(&cl), CommitIndex: st.CommitIndex,
		AppliedIndex: st.AppliedIndex,
		DirectoryId:  st.DirectoryID,
		Unavailable:  s.node.CheckServing() != nil,
		Usage:        &pb.Usage{UsedBytes: uint64(v.QuotaUsed()), QuotaBytes: uint64(v.Quota())},
		ZnodeUsage:   &pb.Usage{UsedBytes: uint64(v.Usage().Znodes), QuotaBytes: uint64(v.ZnodeQuota())},
		Counts: &pb.StateCounts{
			Databases: uint64(n.Databases), Tables: uint64(n.Tables), Partitions: uint64(n.Partitions),
			Servers: uint64(n.Servers),
			Clients: uint64(n.Clients), Keys: uint64(n.Keys), Unassigned: uint64(n.Unassigned),
			LeaderlessBuckets: uint64(n.Unhealthy.Leaderless), UnderReplicatedBuckets: uint64(n.Unhealthy.UnderReplicated),
			BelowMinIsrBuckets: uint64(n.Unhealthy.BelowMinISR), ExpiredServers: uint64(n.ExpiredServers),
			FailingOverServers: uint64(n.FailingServers),
		},
	}
	if CallerPermissions(ctx).Allows(catalog.Operator, catalog.AllDatabases) {
		out.Counts.Znodes = uint64(n.Znodes)
		out.Counts.ZookeeperSessions = uint64(n.ZooKeeperSessions)
	}

	out.Conditions = conditionsToProto(st.Health)
	out.ZookeeperImporting = v.Cluster().Import.Active()
	for _, m := range st.Members {
		out.Members = append(out.Members, memberStatus(v, st, m))
	}
	return out
}

// memberStatus returns what this node already knows about a member. It does not query the member.
func memberStatus(v view, st raftnode.Status, m raftnode.MemberStatus) *pb.MemberStatus {
	out := &pb.MemberStatus{
		Member: &pb.Member{NodeId: m.ID, RaftAddress: m.RaftAddr}, Leader: m.Leader,
		Role: pb.MemberRole_MEMBER_ROLE_NON_VOTER,
	}
	if row, ok := v.Member(m.ID); ok {
		out.Member = wire.MemberToProto(row)
	}
	if m.Suffrage == "voter" {
		out.Role = pb.MemberRole_MEMBER_ROLE_VOTER
	}
	if m.ID == st.ID {
		out.Reachable = proto.Bool(true)
		out.AppliedRevision = proto.Uint64(uint64(st.Revision))
	}
	return out
}
