package state

import (
	"reflect"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/catalog/internal/tree"
)

// FirstLevel is the lowest feature level.
const FirstLevel catalog.FeatureLevel = 1

// noCoordinator is the coordinator epoch before the first leader is elected.
const noCoordinator catalog.CoordinatorEpoch = -1

// NewTerm starts a leader's term. The leader serves no requests until this command is applied.
// Repeating the command in the same term has no effect. Result.Coordinator is the coordinator epoch.
type NewTerm struct {
	Term   uint64
	Leader string
}

func (tx *Txn) newTerm(c NewTerm) (catalog.Result, *catalog.Error) {
	cl := &tx.state.cluster
	if c.Term <= cl.Term {
		return catalog.Result{Coordinator: max(cl.Coordinator, 0)}, nil
	}
	if err := checkString("leader", c.Leader, maxNameBytes); err != nil {
		return catalog.Result{}, err
	}

	before := tx.clusterRow()
	cl.Term = c.Term
	cl.Leader = c.Leader
	cl.Coordinator++
	tx.state.restore = nil // a leader change aborts any restore in progress
	tx.recordChange(before, tx.clusterRow())
	return catalog.Result{Changed: true, Coordinator: cl.Coordinator}, nil
}

// ActivateIncarnation starts a new incarnation. The cluster's first ActivateIncarnation also sets
// the cluster ID.
type ActivateIncarnation struct {
	ClusterID   string
	Incarnation catalog.Incarnation
	// Level is the initial feature level of a new cluster.
	Level catalog.FeatureLevel
	// Operators lists the first operators of a new cluster. Later incarnations ignore it.
	Operators []string `since:"1"`
	// AwaitRestore makes a new cluster serve no application until a restore. Later incarnations ignore it.
	AwaitRestore bool `since:"1"`
}

func (tx *Txn) activateIncarnation(c ActivateIncarnation) (catalog.Result, *catalog.Error) {
	cl := &tx.state.cluster
	if c.Incarnation == cl.Incarnation && !c.Incarnation.IsZero() {
		return catalog.Result{}, nil
	}
	if c.Incarnation.Number <= cl.Incarnation.Number {
		return catalog.Result{}, conflict(cl.Incarnation.Number,
			"incarnation number %d must be higher than the current %d", c.Incarnation.Number, cl.Incarnation.Number)
	}
	if cl.ID != "" && c.ClusterID != "" && c.ClusterID != cl.ID {
		return catalog.Result{}, reject(catalog.ErrInvalidArgument, "cluster ID %q differs from the current %q", c.ClusterID,
			cl.ID)
	}

	if err := checkString("cluster ID", c.ClusterID, maxNameBytes); err != nil {
		return catalog.Result{}, err
	}

	if err := CheckInitialOperators(c.Operators); err != nil {
		return catalog.Result{}, err
	}

	if cl.Incarnation.IsZero() && !tx.state.HasPrincipals() {
		tx.addInitialOperators(c.Operators)
	}

	before := tx.clusterRow()
	cl.Incarnation = c.Incarnation
	cl.NextClient = max(cl.NextClient, firstClient(c.Incarnation))
	if cl.ID == "" {
		cl.ID = c.ClusterID
		cl.AwaitsRestore = c.AwaitRestore
	}

	cl.Level = max(cl.Level, c.Level)
	tx.recordChange(before, tx.clusterRow())
	return catalog.Result{Changed: true}, nil
}

// Allows returns nil if cmd may enter the log. It returns ErrUnsupportedCommandVersion if the
// cluster has not reached the [RequiredLevel] of cmd, because a member that runs an older version
// could not apply the entry and would stop. The level never decreases, so a command that is allowed
// stays allowed.
func (s *State) Allows(cmd catalog.Command) *catalog.Error {
	// No field of this build is above CurrentLevel, and finding the level of the fields costs an encoding.
	if spec, ok := commandsByType[reflect.TypeOf(cmd)]; ok && s.cluster.Level >= max(spec.level, CurrentLevel) {
		return nil
	}

	level, err := RequiredLevel(cmd)
	if err == nil && level > max(s.cluster.Level, FirstLevel) {
		return reject(catalog.ErrUnsupportedCommandVersion,
			"command %s needs feature level %d, the cluster is at %d; upgrade all members and finalize first",
			cmd.Kind(), level, s.cluster.Level)
	}
	return err
}

// Checksum marks a position in the log at which replicas compare their state hashes.
type Checksum struct{}

// checksum does not change the state. The FSM records the state hash after this command's entry.
func (*Txn) checksum(Checksum) (catalog.Result, *catalog.Error) { return catalog.Result{}, nil }

// FinalizedLevel returns the feature level that applications are ready for. It is below the cluster's if new nodes have
// recovered an older state, because only the operator may finalize an upgrade.
func (s *State) FinalizedLevel() catalog.FeatureLevel {
	if s.cluster.Unfinalized {
		return FirstLevel
	}
	return s.cluster.Level
}

// SetFeatureLevel raises the cluster's feature level. The level never decreases.
type SetFeatureLevel struct{ Level catalog.FeatureLevel }

func (tx *Txn) setFeatureLevel(c SetFeatureLevel) (catalog.Result, *catalog.Error) {
	cl := &tx.state.cluster
	if c.Level <= tx.state.FinalizedLevel() {
		return catalog.Result{}, nil
	}

	for _, m := range tree.All(&tx.state.members) {
		if m.Level < c.Level {
			return catalog.Result{}, reject(catalog.ErrUnsupportedCommandVersion,
				"member %s announced feature level %d, below %d", m.NodeID, m.Level, c.Level)
		}
	}

	before := tx.clusterRow()
	cl.Level = max(cl.Level, c.Level)
	cl.Unfinalized = false
	tx.interruptVersions(uint64(tx.rev)) // no key has been written more often at a lower level
	tx.recordChange(before, tx.clusterRow())
	return catalog.Result{Changed: true}, nil
}

// firstClient returns the first client ID for a cluster that starts with this incarnation. The ID
// has 52 random bits, so that JavaScript numbers can represent client IDs exactly.
func firstClient(i catalog.Incarnation) catalog.ClientID { return catalog.ClientID(1 + i.Random>>12) }

// serverIncarnationAt returns the server incarnation for a tablet server that registers at the given revision.
// The revision alone is not unique enough: a new cluster repeats the old cluster's revisions, so it
// would renew leases that the old cluster granted.
func serverIncarnationAt(i catalog.Incarnation, rev catalog.Revision) catalog.ServerIncarnation {
	return catalog.ServerIncarnation(i.Number*idsPerMilli + uint64(rev))
}
