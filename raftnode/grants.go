package raftnode

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"
	"sync"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/catalog/state"
	"github.com/stavedb/stave/internal/base/codec"
	"github.com/stavedb/stave/internal/base/healthcode"
	"github.com/stavedb/stave/internal/protocol/health"
)

// Feature level 2 requires grants for calls that level 1 allows without them. So that finalizing locks no application
// out, each node remembers who has made such a call. Health names them, and finalizing waits until they have the grant.
//
// A job that runs rarely may have left no trace, so health also advises a review of the writers that could be one. That
// does not hold up finalizing, because most of them only add rows, and must not get more.

// maxMissingGrants limits the grants that a node remembers and reports. Further ones appear once these are given.
const maxMissingGrants = 50

// missingGrants is the set of grants that callers have done without since the node started.
type missingGrants struct {
	*core

	mu     sync.Mutex
	grants map[catalog.Grant]struct{}
}

// NoteMissingGrant records that a call was allowed only because the upgrade is not finalized.
func (m *Monitor) NoteMissingGrant(g catalog.Grant) { m.health.missingGrants.add(g) }

func (m *missingGrants) add(g catalog.Grant) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if len(m.grants) < maxMissingGrants {
		m.grants[g] = struct{}{}
	}
}

// issues reports the grants that have not been given since.
func (m *missingGrants) issues() (out []HealthIssue) {
	st := m.fsm.State()
	if st.HasStrictAccess() {
		return nil
	}
	for g := range st.WritersThatDropped() { // a nightly job need not run during the upgrade
		m.add(g)
	}

	m.mu.Lock()
	defer m.mu.Unlock()
	maps.DeleteFunc(m.grants, func(g catalog.Grant, _ struct{}) bool {
		p, hasAny := st.Principal(g.Principal)
		if g.Permission == health.ServicePermission {
			return hasAny
		}
		hasLostFormerRole := g.Permission.Database != "" && !p.Allows(catalog.Writer, g.Permission.Database)
		return p.Has(g.Permission) || hasLostFormerRole
	})
	for g := range m.grants {
		out = append(out, HealthIssue{Code: healthcode.MissingGrant, Message: describeMissingGrant(g)})
	}
	out = append(out, m.reviews(st)...)
	slices.SortFunc(out, func(a, b HealthIssue) int { return strings.Compare(a.Message, b.Message) })
	return out
}

// reviews reports the writers that lose the ability to drop partitions, and are not known to use it. The caller must
// hold m.mu.
func (m *missingGrants) reviews(st *state.State) (out []HealthIssue) {
	if announcedLevel(st) <= state.FirstLevel { // such a member would take the code for a problem
		return nil
	}

	for g := range st.WritersThatMayDrop() {
		if _, isKnown := m.grants[g]; isKnown {
			continue
		}
		if len(out) == maxMissingGrants {
			return append(out, HealthIssue{Code: healthcode.GrantReview, Message: "further writers cannot drop " +
				"partitions after the upgrade is finalized; 'stave access list' shows them"})
		}
		out = append(out, HealthIssue{Code: healthcode.GrantReview, Message: fmt.Sprintf(
			"after the upgrade is finalized, %q cannot drop partitions; if it ever does: %s",
			g.Principal, health.GrantCommand(g.Principal, g.Permission))})
	}
	return out
}

func describeMissingGrant(g catalog.Grant) string {
	ability := "drop partitions"
	switch {
	case g.Permission == health.ServicePermission:
		ability = "call your services on the API port"
	case g.Permission.KeyPrefix.Set:
		ability = "use the ZooKeeper port as it does now"
	}
	return fmt.Sprintf("after the upgrade is finalized, %q needs a grant to %s: %s",
		g.Principal, ability, health.GrantCommand(g.Principal, g.Permission))
}

// checkMembers returns an error if a member knows of a caller that the next feature level would lock out.
func (m *missingGrants) checkMembers(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, membersTimeout+m.replica.Slack())
	defer cancel()

	issues := m.issues()
	for reply := range m.replica.Broadcast(ctx, m.replica.Members(), methodActivity, nil) {
		var theirs activityResponse
		if reply.Err != nil || codec.Unmarshal(reply.Data, &theirs) != nil {
			return errNotResponding(reply.Member.ID)
		}
		issues = append(issues, theirs.Activity.Health...)
	}

	var missing []string
	for _, issue := range issues {
		if issue.Code == healthcode.MissingGrant {
			missing = append(missing, issue.Message)
		}
	}
	if len(missing) == 0 {
		return nil
	}

	slices.Sort(missing)
	return &catalog.Error{
		Code: catalog.ErrInvalidArgument, Reason: catalog.ReasonMissingGrant,
		Message: "cannot finalize the upgrade yet: " + strings.Join(slices.Compact(missing), "; "),
	}
}
