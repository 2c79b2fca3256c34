package command

import (
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/stavedb/stave/admin"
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

// Advise appends a hint to the message of err, and keeps its code.
func Advise(err error, format string, args ...any) error {
	return &advice{err: APIError(err), text: fmt.Sprintf(format, args...)}
}

// reasonHints maps a rejection reason to a hint that names the flag or command to use. The CLI adds
// these hints because server messages refer only to the API.
var reasonHints = map[catalog.Reason]string{
	catalog.ReasonTokenLimit:         "use 'stave access revoke PRINCIPAL --token ID'",
	catalog.ReasonOperatorRequired:   "use 'stave access grant PRINCIPAL operator'",
	catalog.ReasonPermissionRequired: "use 'stave access grant PRINCIPAL ROLE DATABASE'",
	catalog.ReasonAbandonRequired:    "if its disk is gone for good, run 'stave recover --lost ID'",
	catalog.ReasonCopyRequired:       "a recovery needs --await-restore and 'stave recover', and a copy needs --as-copy",
	catalog.ReasonTLSRequired:        "start the nodes with --certs-dir, or add --without-access-control",
	catalog.ReasonDataLoss:           "to elect it anyway and lose those rows, add --accept-data-loss",
	catalog.ReasonLakeNotRescaled:    "rerun this command with --prepare",
	catalog.ReasonRateLimit:          "the limit is set by 'stave server --max-requests-per-second'",
	catalog.ReasonMissingGrant:       "to lock these applications out instead, add --force",
	admin.ReasonNotSaved:             "--save-to selects the directory, and --without-save skips the save",
	admin.ReasonOperatorUnnamed:      "add --operator NAME",
	admin.ReasonAccessUnconfirmed:    "add --confirm-access, or name those to leave out with --revoke",
	admin.ReasonBackupMayBeNewer:     "to recover without the backups, add --skip-backups",
	admin.ReasonNoSurvivingCopy:      "to restart those buckets without their rows, add --allow-empty",
	catalog.ReasonReshardUndecided:   "to serve all rows, use 'stave recover --reshards successor'; the other choice is 'source'",
	catalog.ReasonNodeCertRequired:   "set --certs-dir to the certificate directory of a node",
}

// withHint appends the command-line hint for err, if there is one.
func withHint(err error) error {
	var rejected *catalog.Error
	switch {
	case errors.Is(err, catalog.ErrSecurityDisabled):
		return Advise(err, "create certificates with 'stave cert ca', and start all nodes with --certs-dir")
	case errors.Is(err, catalog.ErrBucketMaxNum), errors.Is(err, catalog.ErrPartitionMaxNum):
		return Advise(err, "use 'stave cluster limits' to raise the limit")
	case errors.As(err, &rejected) && rejected.Reason == catalog.ReasonExpiryNotConfirmed:
		return Advise(err, "to confirm, add --max-expired %d", rejected.Size)
	case errors.As(err, &rejected) && reasonHints[rejected.Reason] != "":
		return Advise(err, "%s", reasonHints[rejected.Reason])
	}
	return err
}

// withEndpointHint rewrites the error from a call that did not reach any node. The new error
// reports where the endpoints came from and how to override them.
func (inv *Invocation) withEndpointHint(err error) error {
	var call *client.CallError
	var noNode *client.NoNodeError
	if !errors.As(err, &call) || call.Attempts > 0 || !errors.As(err, &noNode) {
		return err
	}
	if call.Code == catalog.ErrAuthenticate { // a node responded, so the endpoints are correct
		return &catalog.Error{Code: call.Code, Message: call.Last.Error()}
	}

	endpoints, from := inv.ResolveEndpoints()
	if len(inv.Endpoints) == 0 && from == "--endpoints" {
		from = "default"
	}

	plain := &catalog.Error{Code: call.Code, Message: noNode.Error()}
	if errors.Is(noNode, client.ErrTLSRequired) {
		return Advise(plain, "set --certs-dir or STAVE_CERTS_DIR")
	}
	if !noNode.DialFailed() {
		if !noNode.MayBeStarting() { // the error names the cause
			return plain
		}
		return Advise(plain, "if the node is still starting, its log and /readyz say what it is waiting for; "+
			"a new cluster waits for 'stave cluster create DIR'")
	}

	if given, ok := errors.AsType[*advice](err); ok {
		return Advise(plain, "tried %s (%s): check the endpoints, or %s", strings.Join(endpoints, ","), from, given.text)
	}
	if from != "default" {
		return Advise(plain,
			"tried %s (%s): check that those nodes are running, or name others with --endpoints or STAVE_ENDPOINTS",
			strings.Join(endpoints, ","), from)
	}
	return Advise(plain,
		"tried %s (%s): specify the cluster's nodes with --endpoints HOST:PORT,... or STAVE_ENDPOINTS, "+
			"or start a cluster with 'stave dev'", strings.Join(endpoints, ","), from)
}

// RecoverAdvice is the hint for errors caused by a missing leader.
const RecoverAdvice = "run 'stave recover' to see which nodes are reachable and how to recover"

// WithQuorumHint adds RecoverAdvice to any error that a lost quorum can cause. It is for the commands that the error of
// a stopped node names, because that node may not be the only one.
func WithQuorumHint(err error) error {
	if err == nil || ExitCode(APIError(err)) != ExitUnavailable {
		return err
	}
	return Advise(err, RecoverAdvice)
}

// withRecoverHint adds RecoverAdvice to err if the responding nodes do not know a leader.
func withRecoverHint(err error) error {
	var given *advice
	if ExitCode(err) != ExitUnavailable || errors.As(err, &given) || !noLeaderKnown(err) {
		return err
	}
	return Advise(err, RecoverAdvice)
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

// HasCondition reports whether the responding node has the condition with the given code.
func HasCondition(st *pb.StatusResponse, code string) bool {
	return slices.ContainsFunc(st.GetConditions(), func(c *pb.Condition) bool { return c.GetCode() == code })
}
