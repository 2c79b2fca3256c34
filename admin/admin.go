package admin

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	pb "github.com/stavedb/stave/api/stave/v1"
	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/client"
	"github.com/stavedb/stave/internal/base/healthcode"
	"github.com/stavedb/stave/internal/base/platform"
	"github.com/stavedb/stave/internal/protocol/health"
)

// stepPause is the pause between two attempts of a step.
const stepPause = 500 * time.Millisecond

// reportInterval is the minimum time between two reports of why a step waits.
const reportInterval = 10 * time.Second

// Admin manages a cluster: its members, backups and placement. Its changes require the operator role, which an
// embedded node's client has.
//
// A method that waits does so until ctx is done, and the client's timeout only limits each attempt. Except for
// Restore, an interrupted call is resumed by calling it again with the same arguments. An Admin is safe for
// concurrent use if Progress is.
type Admin struct {
	// Progress, if set, receives a line of text when a step is done, starts to wait, or waits for another reason.
	Progress func(message string)

	client *client.Client
}

// New returns an Admin that uses c. The caller still owns c.
func New(c *client.Client) *Admin { return &Admin{client: c} }

func (a *Admin) cluster() pb.ClusterClient     { return pb.NewClusterClient(a.client) }
func (a *Admin) placement() pb.PlacementClient { return pb.NewPlacementClient(a.client) }

func (a *Admin) reportf(format string, args ...any) {
	if a.Progress != nil {
		a.Progress(fmt.Sprintf(format, args...))
	}
}

// retry repeats an idempotent step until it succeeds, fails permanently, or ctx is done.
func (a *Admin) retry(ctx context.Context, what string, step func(context.Context) error) error {
	var last error
	var reported string
	var nextReport time.Time
	for {
		attempt, cancel := context.WithTimeout(ctx, a.client.Timeout())
		err := step(attempt)
		cancel()
		if !isTransientStepError(err) {
			return err
		}

		// Do not let the final timeout replace a real cause.
		if last == nil || ctx.Err() == nil {
			last = err
		}
		if a.Progress != nil && !time.Now().Before(nextReport) {
			if cause := a.describeWait(ctx, last); cause != reported {
				a.reportf("waiting to %s: %s", what, cause)
				reported = cause
				nextReport = time.Now().Add(reportInterval)
			}
		}

		if err := platform.Sleep(ctx, stepPause); err != nil {
			return fmt.Errorf("%s: %w", what, last)
		}
	}
}

// describeWait returns why a step waits. If that may be the lack of a quorum, it names the next step.
func (a *Admin) describeWait(ctx context.Context, err error) string {
	if pending, ok := errors.AsType[*pendingError](err); ok {
		return pending.cause.Message
	}

	text := err.Error()
	call, isCallError := errors.AsType[*client.CallError](err)
	wasRejected := errors.Is(err, catalog.ErrBusy) || errors.Is(err, catalog.ErrGracePeriod)
	if !isCallError || wasRejected {
		return text
	}

	// A leader that waits for another node responds with the same code as a node that has no leader.
	if !a.mayLackQuorum(ctx) {
		if response, ok := errors.AsType[*catalog.Error](call.Last); ok {
			return response.Message
		}
		return text
	}
	if strings.Contains(text, healthcode.NoLeaderAction) {
		return text
	}
	return text + "; " + healthcode.NoLeaderAction
}

// mayLackQuorum reports whether a read that needs a quorum fails. A call that has ended proves nothing.
func (a *Admin) mayLackQuorum(ctx context.Context) bool {
	read, cancel := context.WithTimeout(ctx, majorityTimeout)
	defer cancel()

	_, err := a.latestStatus(read, false)
	return err != nil && ctx.Err() == nil
}

// retryValue is Admin.retry for a step with a result.
func retryValue[T any](
	ctx context.Context, a *Admin, what string, step func(context.Context) (T, error),
) (result T, err error) {
	err = a.retry(ctx, what, func(ctx context.Context) (err error) {
		result, err = step(ctx)
		return err
	})
	return result, err
}

func isTransientStepError(err error) bool {
	return errors.Is(err, catalog.ErrUnavailable) || errors.Is(err, catalog.ErrBusy) ||
		errors.Is(err, catalog.ErrOutcomeUnknown) || errors.Is(err, catalog.ErrGracePeriod) ||
		errors.Is(err, context.DeadlineExceeded)
}

// pendingError is the error of a step whose condition does not hold yet.
type pendingError struct{ cause *catalog.Error }

func (e *pendingError) Error() string { return e.cause.Error() }
func (e *pendingError) Unwrap() error { return e.cause }

func notYet(format string, args ...any) error {
	return &pendingError{cause: &catalog.Error{Code: catalog.ErrUnavailable, Message: fmt.Sprintf(format, args...)}}
}

func invalidf(format string, args ...any) error {
	return &catalog.Error{Code: catalog.ErrInvalidArgument, Message: fmt.Sprintf(format, args...)}
}

func (a *Admin) latestStatus(ctx context.Context, queryMembers bool) (*pb.StatusResponse, error) {
	return a.cluster().Status(ctx, &pb.StatusRequest{Consistency: linearizable(), QueryMembers: queryMembers})
}

func linearizable() *pb.Consistency {
	return &pb.Consistency{Level: pb.ConsistencyLevel_CONSISTENCY_LEVEL_LINEARIZABLE}
}

// Member is a node of the cluster.
type Member struct {
	ID            string
	Voter, Leader bool
	// Reachable reports whether the member responded to another node's query within about a second.
	Reachable bool
	// The addresses are empty until the member has announced itself, or if it has no such port.
	RaftAddr, APIAddr, HTTPAddr string

	directory string
}

// Members returns the current members, ordered by ID. It needs a leader, and does not wait beyond the client's
// timeout.
func (a *Admin) Members(ctx context.Context) ([]Member, error) {
	status, err := a.latestStatus(ctx, true)
	if err != nil {
		return nil, err
	}
	return membersOf(status), nil
}

func membersOf(status *pb.StatusResponse) (members []Member) {
	for _, m := range status.GetMembers() {
		record := m.GetMember()
		members = append(members, Member{
			ID: record.GetNodeId(), Voter: m.GetRole() == pb.MemberRole_MEMBER_ROLE_VOTER, Leader: m.GetLeader(),
			Reachable: m.GetReachable(),
			RaftAddr:  record.GetRaftAddress(), APIAddr: record.GetApiAddress(), HTTPAddr: record.GetHttpAddress(),
			directory: record.GetDirectoryId(),
		})
	}
	slices.SortFunc(members, func(a, b Member) int { return strings.Compare(a.ID, b.ID) })
	return members
}

func findMember(members []Member, id string) (Member, bool) {
	for _, m := range members {
		if m.ID == id {
			return m, true
		}
	}
	return Member{}, false
}

// AddMember waits until a node with an empty data directory runs at a Raft address, and adds it as a non-voter.
// It has no effect on a member that already has that address.
func (a *Admin) AddMember(ctx context.Context, id, raftAddr string) error {
	return a.retry(ctx, "add "+id+"="+raftAddr, func(ctx context.Context) error {
		_, err := a.cluster().AddMember(ctx, &pb.AddMemberRequest{NodeId: id, RaftAddress: raftAddr})
		return err
	})
}

// PromoteMember waits until a member has caught up, and makes it a voter.
func (a *Admin) PromoteMember(ctx context.Context, id string) error {
	return a.retry(ctx, "promote "+id, func(ctx context.Context) error {
		_, err := a.cluster().PromoteMember(ctx, &pb.PromoteMemberRequest{NodeId: id})
		return err
	})
}

// RemoveMember removes a node permanently. It has no effect if the node is not a member, and returns
// catalog.ErrInvalidArgument if too few reachable voters would remain. If the node's machine also runs a tablet
// server, use RemoveMachine instead.
func (a *Admin) RemoveMember(ctx context.Context, id string) error {
	return a.retry(ctx, "remove "+id, func(ctx context.Context) error {
		status, err := a.latestStatus(ctx, false)
		if err != nil {
			return err
		}
		if _, isMember := findMember(membersOf(status), id); !isMember {
			return nil // an earlier attempt may have succeeded
		}
		_, err = a.cluster().RemoveMember(ctx, &pb.RemoveMemberRequest{NodeId: id})
		return err
	})
}

// Health is what "stave health" reports.
type Health struct {
	// Problems is empty if the nodes, tablet servers and buckets are all healthy.
	Problems []Problem
	// Advice lists improvements, such as a rebalance, that a healthy cluster can do without.
	Advice []Problem
	// FailureTolerance is the number of further voters that can fail before writes stop.
	FailureTolerance int
	// PlannedActions describes what the cluster will do by itself, and the next step of an upgrade.
	PlannedActions []string
	// ServedBy is the node whose view this is.
	ServedBy string
}

// Problem is one reason why a cluster is unhealthy, or one piece of advice.
type Problem struct {
	// Code is a stable name, such as UNREACHABLE or LEADERLESS_BUCKETS.
	Code string
	// Node is empty if the problem does not concern one node.
	Node    string
	Message string
}

// majorityTimeout is how long to look for a majority, if there is reason to doubt that it exists.
const majorityTimeout = 3 * time.Second

// Health checks the nodes, tablet servers and buckets. It prefers the view of a node that reaches a majority. If
// it finds none, it returns another node's view, with the problem NO_LEADER. It fails only if no node
// responds with a verdict.
func (a *Admin) Health(ctx context.Context) (Health, error) {
	status, err := a.cluster().Status(ctx, &pb.StatusRequest{QueryMembers: true})
	if err != nil {
		return Health{}, err
	}
	if !status.GetMajority() {
		ctx, cancel := context.WithTimeout(ctx, majorityTimeout)
		defer cancel()
		if latest, err := a.latestStatus(ctx, true); err == nil {
			status = latest
		}
	}

	if err := health.CheckVerdict(status); err != nil {
		return Health{}, err
	}

	verdict := status.GetVerdict()
	h := Health{
		FailureTolerance: int(verdict.GetFailureTolerance()),
		PlannedActions:   status.GetPlannedActions(),
		ServedBy:         status.GetNodeId(),
	}
	for _, f := range verdict.GetFindings() {
		problem := Problem{Code: f.GetCode(), Node: f.GetNodeId(), Message: f.GetMessage()}
		if health.IsProblem(f) {
			h.Problems = append(h.Problems, problem)
		} else {
			h.Advice = append(h.Advice, problem)
		}
	}
	return h, nil
}
