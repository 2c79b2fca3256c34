package cli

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
)

// advice wraps an error with a hint about which flag or command to use next.
type advice struct {
	err  error
	text string
}

func (e *advice) Error() string { return e.err.Error() + "; " + e.text }
func (e *advice) Unwrap() error { return e.err }

func advise(err error, format string, args ...any) error {
	return &advice{err: apiError(err), text: fmt.Sprintf(format, args...)}
}

// reasonHints maps a rejection reason to a hint that names the flag or command to use. The CLI adds
// these hints because server messages refer only to the API.
var reasonHints = map[catalog.Reason]string{
	catalog.ReasonTokenLimit:         "use 'stave access revoke PRINCIPAL --token ID'",
	catalog.ReasonOperatorRequired:   "use 'stave access grant PRINCIPAL operator'",
	catalog.ReasonPermissionRequired: "use 'stave access grant PRINCIPAL ROLE DATABASE'",
	catalog.ReasonAbandonRequired:    "to abandon replicas, use 'stave tablet unregister ID --abandon'",
	catalog.ReasonDataLoss:           "to elect it anyway and lose those rows, add --accept-data-loss",
	catalog.ReasonLakeNotRescaled:    "after rescaling the lake table, rerun this command with --no-propagate",
	catalog.ReasonRateLimit:          "the limit is set by 'stave server --max-requests-per-second'",
	catalog.ReasonNodeCertRequired:   "set --certs-dir to the certificate directory of a node",
}

// withHint appends the command-line hint for err, if there is one.
func withHint(err error) error {
	var rejected *catalog.Error
	switch {
	case errors.Is(err, catalog.ErrSecurityDisabled):
		return advise(err, "create certificates with 'stave cert ca', and start all nodes with --certs-dir")
	case errors.Is(err, catalog.ErrBucketMaxNum), errors.Is(err, catalog.ErrPartitionMaxNum):
		return advise(err, "use 'stave cluster limits' to raise the limit")
	case errors.As(err, &rejected) && reasonHints[rejected.Reason] != "":
		return advise(err, "%s", reasonHints[rejected.Reason])
	}
	return err
}

// withEndpointHint rewrites the error from a call that did not reach any node. The new error
// reports where the endpoints came from and how to override them.
func (a *app) withEndpointHint(err error) error {
	var call *client.CallError
	var noNode *client.NoNodeError
	if !errors.As(err, &call) || call.Attempts > 0 || !errors.As(err, &noNode) {
		return err
	}
	if call.Code == catalog.ErrAuthenticate { // a node responded, so the endpoints are correct
		return &catalog.Error{Code: call.Code, Message: call.Last.Error()}
	}

	endpoints, from := a.addresses()
	if len(a.endpoints) == 0 && from == "--endpoints" {
		from = "default"
	}

	plain := &catalog.Error{Code: call.Code, Message: noNode.Error()}
	if errors.Is(noNode, client.ErrTLSRequired) {
		return advise(plain, "set --certs-dir or STAVE_CERTS_DIR")
	}
	if !noNode.DialFailed() {
		return plain
	}

	return advise(plain,
		"tried %s (%s): specify the cluster's nodes with --endpoints HOST:PORT,... or STAVE_ENDPOINTS, "+
			"or start a cluster with 'stave dev'", strings.Join(endpoints, ","), from)
}

// recoverAdvice is the hint for errors caused by a missing leader.
const recoverAdvice = "run 'stave recover plan' to see which nodes are reachable and how to recover"

// withRecoverHint adds recoverAdvice to err if the responding nodes do not know a leader.
func withRecoverHint(err error) error {
	var given *advice
	if exitCode(err) != exitUnavailable || errors.As(err, &given) || !noLeaderKnown(err) {
		return err
	}
	return advise(err, recoverAdvice)
}

// noLeaderKnown reports whether a node rejected a call because it does not know a leader.
func noLeaderKnown(err error) bool {
	var notLeader *catalog.NotLeaderError
	if errors.As(err, &notLeader) && notLeader.Leader == "" {
		return true
	}
	var call *client.CallError
	if !errors.As(err, &call) {
		return false
	}
	return slices.ContainsFunc(call.AddressErrors, func(r client.AddressError) bool {
		return errors.As(r.Err, &notLeader) && notLeader.Leader == ""
	})
}

// hasCondition reports whether the responding node has the condition with the given code.
func hasCondition(st *pb.StatusResponse, code string) bool {
	return slices.ContainsFunc(st.GetConditions(), func(c *pb.Condition) bool { return c.GetCode() == code })
}

// withQuorumHint adds a hint to err if too few voters are reachable to form a quorum. The hint
// explains how to save a snapshot from a stopped node.
func (s *connection) withQuorumHint(ctx context.Context, err error, file string) error {
	ctx, cancel := context.WithTimeout(ctx, 5*time.Second)
	defer cancel()

	r, serr := s.cluster.Status(ctx, &pb.StatusRequest{QueryMembers: true})
	if serr != nil {
		return err
	}

	voters, reachable := countReachableVoters(r)
	if 2*reachable > voters {
		return err
	}

	return advise(err, "%d of %d voters are reachable: if the others are permanently lost, "+
		"stop the remaining nodes and run 'stave snapshot save %s --data-dir DIR' to save the state from a data directory",
		reachable, voters, file)
}
