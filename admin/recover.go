package admin

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	pb "github.com/stavedb/stave/api/stave/v1"
	"github.com/stavedb/stave/catalog"
)

// Recovery describes a loss that the cluster cannot repair by itself. The zero value is valid.
type Recovery struct {
	// Sources are the states that have survived. Pass all of them, because any one may be the most recent. They are
	// empty if the nodes have kept their quorum, or if only the nodes' own backups are left.
	Sources []Source
	// SkipBackups does not compare Sources with the backups in the nodes' destination, which may be more recent.
	SkipBackups bool
	// Restore applies if a state is restored. AsCopy must be false.
	Restore RestoreOptions

	// Lost lists the tablet servers whose disks are gone. Listing a server accepts the loss of the rows that no
	// other server has. Its replacement may have the same ID. If the nodes have kept their quorum and the lost server
	// had the only copy of a bucket, tablet.Start fails with that ID until Recover has abandoned the server.
	Lost []catalog.ServerID
	// AllowEmpty lets buckets restart empty if no surviving server has a copy, or their rows were deleted after the restored
	// state. A copy that has escaped the deletion is used, although it may lack rows.
	// Otherwise, Recover stops before it changes any bucket, because that is also what a wrong ID in Lost looks like.
	AllowEmpty bool
	// Reshards decides which rows are served if a table or partition was resharded after the restored state. Without a
	// choice, Recover names them, and stops before it changes any bucket.
	Reshards ReshardChoice

	// AccessConfirmed says that the operator has reviewed RecoveryPlan.Access, because a restored state lacks the
	// revocations that followed it. Otherwise, Recover restores no state that has permissions.
	AccessConfirmed bool
	// Revoke lists principals and token IDs of RecoveryPlan.Access that are never valid in the recovered cluster.
	Revoke []string
	// Operator, if set, is a principal that gets the operator role. It is needed to revoke the last one.
	Operator string

	// Approve, if set, is called once, before anything is changed. If it returns an error, Recover returns that error.
	Approve func(RecoveryPlan) error
}

// RecoveryPlan describes what Recover will restore.
type RecoveryPlan struct {
	// Compared has Recovery.Sources, and the backup that they were compared with.
	Compared []Source
	// Restore is the state that will be restored, or nil if only buckets are recovered. Its Snapshot is nil if it is
	// the cluster's own state.
	Restore *Source
	// Access lists who can use the cluster after the restore, unless Recovery.Revoke names them.
	Access []Access
	// Reshards names the tables and partitions whose successors ServeSources gives up, as far as the cluster knows them.
	Reshards []string
	// Notes are sentences that explain the choice.
	Notes []string
}

// RecoveryResult describes what a call of Recover has done.
type RecoveryResult struct {
	// Restore is nil if the call has restored no state.
	Restore *RestoreResult
	// Elected buckets continue from their most recent surviving log. They lack any rows that were acknowledged
	// while that replica was out of sync. Emptied buckets have lost all rows.
	Elected, Emptied int
}

// The reasons with which Recover stops before it loses data that it might keep. The code is catalog.ErrInvalidArgument.
const (
	// ReasonAccessUnconfirmed is overridden by Recovery.AccessConfirmed.
	ReasonAccessUnconfirmed catalog.Reason = "ACCESS_UNCONFIRMED"
	// ReasonOperatorUnnamed is overridden by Recovery.Operator.
	ReasonOperatorUnnamed catalog.Reason = "OPERATOR_UNNAMED"
	// ReasonBackupMayBeNewer is overridden by Recovery.SkipBackups.
	ReasonBackupMayBeNewer catalog.Reason = "BACKUP_MAY_BE_NEWER"
	// ReasonNoSurvivingCopy is overridden by Recovery.AllowEmpty.
	ReasonNoSurvivingCopy catalog.Reason = "NO_SURVIVING_COPY"
	// ReasonReusedID means that a replica is offline, because its storage has the rows of another table or partition
	// with the same ID. The error names the choices. Recover has done everything else, and can be repeated.
	ReasonReusedID catalog.Reason = "REUSED_ID"
	// ReasonReshardUndecided is overridden by Recovery.Reshards.
	ReasonReshardUndecided = catalog.ReasonReshardUndecided
)

// Recover brings back a cluster that has lost a majority of its nodes, all complete replicas of a bucket, or its
// recent history. It returns when every bucket has all of its replicas again. It has two steps.
//
// First, it restores a state if the cluster needs one:
//
//   - A cluster that was created with Config.AwaitRestore gets the most recent one among Recovery.Sources and the
//     backups of its nodes, and takes the lost cluster's ID. With TLS, the client must be a node's embedded client, or
//     have a node's certificate. The surviving tablet servers need tablet.Config.AdoptFrom set to Source.GroupID.
//   - A cluster that reports ROLLED_BACK gets the most recent of Recovery.Sources, or else its own state.
//   - Any other cluster keeps its state. Sources are an error, unless it was restored from them or a later state.
//
// Second, it waits for every tablet server that is not listed as lost, elects the most recent log of each bucket that
// has no leader, abandons the lost servers that have not come back, and waits for their replacements to copy the rows.
// It deletes no orphans, and fails with ReasonReusedID if they keep a replica offline.
func (a *Admin) Recover(ctx context.Context, r Recovery) (RecoveryResult, error) {
	if r.Restore.AsCopy {
		return RecoveryResult{}, invalidf("Recovery.Restore.AsCopy is set, but a copy is created with Admin.Restore")
	}

	if r.Reshards > ServeSources {
		return RecoveryResult{}, invalidf("Recovery.Reshards is %d, want 0, ServeSuccessors or ServeSources", r.Reshards)
	}

	status, err := retryValue(ctx, a, "reach the cluster", func(ctx context.Context) (*pb.StatusResponse, error) {
		return a.cluster().Status(ctx, &pb.StatusRequest{Consistency: linearizable(), QueryBackups: !r.SkipBackups})
	})
	if err != nil {
		return RecoveryResult{}, err
	}

	plan, err := a.planRestore(ctx, status, r)
	if err != nil {
		return RecoveryResult{}, err
	}
	var access accessPlan
	if plan.Restore != nil {
		access, err = a.planAccess(ctx, status.GetCluster(), *plan.Restore)
		if err != nil {
			return RecoveryResult{}, err
		}
		if err := access.checkNames(r); err != nil {
			return RecoveryResult{}, err
		}
		plan.Access = access.principals
	}
	reshards := &reshardDecision{choice: r.Reshards, allowEmpty: r.AllowEmpty}
	if plan.Restore == nil && r.Reshards == ServeSources {
		plan.Reshards, err = a.planReshards(ctx, reshards)
		if err != nil {
			return RecoveryResult{}, err
		}
	}
	if r.Approve != nil {
		if err := r.Approve(plan); err != nil {
			return RecoveryResult{}, err
		}
	}

	var result RecoveryResult
	cluster := status.GetCluster()
	lostGroup := replacedGroup(cluster)
	if plan.Restore != nil {
		source, err := a.confirmAccess(ctx, access, *plan.Restore, r)
		if err != nil {
			return RecoveryResult{}, err
		}
		result.Restore, err = a.restoreSource(ctx, source, r.Restore, cluster.GetAwaitsRestore())
		if err != nil {
			return RecoveryResult{}, err
		}
		if cluster.GetAwaitsRestore() {
			lostGroup = plan.Restore.GroupID
		}
	} else if err := a.repeatAccessChanges(ctx, r); err != nil {
		return RecoveryResult{}, err
	}

	for {
		elected, emptied, err := a.recoverRows(ctx, r, reshards, lostGroup)
		result.Elected += elected
		result.Emptied += emptied

		foundLateReshard := isUndecided(err) && r.Reshards == ServeSuccessors
		if !foundLateReshard {
			return result, err
		}
	}
}

// replacedGroup returns the Raft group that a cluster has replaced, or "" if there is none.
func replacedGroup(c *pb.ClusterState) string {
	if c.GetClusterId() == c.GetGroupId() {
		return "" // a copy also has a previous group
	}
	return c.GetPreviousGroupId()
}

// planRestore decides which state the cluster gets.
func (a *Admin) planRestore(ctx context.Context, status *pb.StatusResponse, r Recovery) (RecoveryPlan, error) {
	cluster := status.GetCluster()
	switch {
	case cluster.GetAwaitsRestore():
		return a.planReplacement(ctx, status, r)
	case cluster.GetRollback() != nil:
		return planAfterRollback(status, r.Sources)
	case len(r.Sources) == 0:
		return RecoveryPlan{}, nil
	}

	return planRepetition(cluster, r.Sources)
}

// planRepetition accepts the sources of a cluster that needs no restore, if an earlier call could have had them.
func planRepetition(cluster *pb.ClusterState, sources []Source) (RecoveryPlan, error) {
	best, err := MostRecent(sources)
	if err != nil {
		return RecoveryPlan{}, err
	}

	restored := Source{Term: cluster.GetSourceTerm(), Revision: catalog.Revision(cluster.GetSourceRevision())}
	isOwnHistory := best.GroupID == cluster.GetGroupId() || best.GroupID == replacedGroup(cluster)
	switch {
	case isOwnHistory && compareSources(best, restored) <= 0:
		note := fmt.Sprintf("The cluster has already been restored from revision %d, so no source is restored again.",
			restored.Revision)
		return RecoveryPlan{Notes: []string{note}}, nil
	case best.GroupID == replacedGroup(cluster):
		return RecoveryPlan{}, invalidf("the cluster was restored from revision %d, but %s is more recent, and nothing was "+
			"changed; to get its writes and discard those since the recovery, run 'stave snapshot restore' with it",
			restored.Revision, best.Name)
	}
	return RecoveryPlan{}, invalidf("the cluster has a quorum and does not await a restore, so nothing was changed; "+
		"if it is meant to replace the cluster of %s, start its nodes again with empty directories and let them await "+
		"a restore; to roll it back, run 'stave snapshot restore'; to recover only buckets, specify no source", best.Name)
}

// planReplacement chooses the state of a cluster that replaces a lost one.
func (a *Admin) planReplacement(ctx context.Context, status *pb.StatusResponse, r Recovery) (RecoveryPlan, error) {
	backups := status.GetBackup()
	if err := checkListed(status); err != nil {
		return RecoveryPlan{}, err
	}
	backup, err := lostBackup(backups.GetLatest(), r.Sources)
	if err != nil {
		return RecoveryPlan{}, err
	}

	plan := RecoveryPlan{Compared: slices.Clone(r.Sources)}
	switch {
	case backup != nil:
		source, err := a.fetchBackup(ctx, backup)
		if rejection, ok := errors.AsType[*catalog.Error](err); ok && rejection.Reason == catalog.ReasonNodeCertRequired {
			return RecoveryPlan{}, err
		}
		if err != nil {
			return RecoveryPlan{}, undecidedf("%s; correct that, or specify an older backup", err)
		}
		plan.Compared = append(plan.Compared, source)
	case backups != nil:
		plan.notef("%s has no backup of the lost Raft group.", backups.GetLocation())
	case !r.SkipBackups:
		plan.notef("Node %s has no backup destination. If the lost cluster had one, also specify its latest backup, "+
			"which may be more recent.", status.GetNodeId())
	}
	if len(r.Sources) == 0 {
		plan.notef("No source was specified. If the data directory of a node has survived, it is probably more recent.")
	}

	best, err := MostRecent(plan.Compared)
	if err != nil {
		return RecoveryPlan{}, err
	}
	plan.Restore = &best
	return plan, nil
}

// planAfterRollback chooses the state of a cluster whose history has forked. The forgotten branch and the current one
// both have acknowledged writes, so neither is restored in place of the other unless the operator has chosen it.
func planAfterRollback(status *pb.StatusResponse, sources []Source) (RecoveryPlan, error) {
	if len(sources) > 0 {
		best, err := MostRecent(sources)
		if err != nil {
			return RecoveryPlan{}, err
		}
		plan := RecoveryPlan{Compared: sources, Restore: &best}
		plan.notef("The cluster was rolled back. The writes that it has accepted since then are discarded.")
		return plan, nil
	}
	if err := checkListed(status); err != nil {
		return RecoveryPlan{}, err
	}

	cluster := status.GetCluster()
	current := Source{
		Name:      "the current state",
		ClusterID: cluster.GetClusterId(),
		GroupID:   cluster.GetGroupId(),
		Term:      cluster.GetTerm(),
		Revision:  catalog.Revision(status.GetHeader().GetRevision()),
		Time:      time.UnixMilli(cluster.GetWallClockMs()),
	}
	for _, b := range status.GetBackup().GetLatest() {
		if b.GetGroupId() == current.GroupID && b.GetRevision() > uint64(current.Revision) {
			return RecoveryPlan{}, undecidedf("the cluster is at revision %d, and has forgotten the writes of the backup "+
				"%s in %s; to get them back and discard the writes since the rollback, specify that backup",
				current.Revision, b.GetName(), status.GetBackup().GetLocation())
		}
	}

	plan := RecoveryPlan{Compared: []Source{current}, Restore: &current}
	plan.notef("The cluster was rolled back. Restoring its own state skips the IDs and epochs that it has forgotten. " +
		"To get the forgotten tables back, specify a backup from just before the rollback instead.")
	return plan, nil
}

// checkListed returns an error if the node has a backup destination, but could not list it.
func checkListed(status *pb.StatusResponse) error {
	if cause := status.GetBackup().GetError(); cause != "" {
		return undecidedf("node %s cannot list the backups, which may be more recent: %s", status.GetNodeId(), cause)
	}
	return nil
}

func (p *RecoveryPlan) notef(format string, args ...any) {
	p.Notes = append(p.Notes, fmt.Sprintf(format, args...))
}

// restoreSource restores the state of a plan. The cluster's own state has no snapshot until now, so that it includes
// the writes that arrived while the plan was being approved.
func (a *Admin) restoreSource(
	ctx context.Context, source Source, opts RestoreOptions, asReplacement bool,
) (*RestoreResult, error) {
	if source.Snapshot == nil {
		var current bytes.Buffer
		if _, err := a.Backup(ctx, &current, BackupOptions{}); err != nil {
			return nil, fmt.Errorf("save the current state: %w", err)
		}
		source.Snapshot = bytes.NewReader(current.Bytes())
		opts.WithoutSave = true // it would be the same state
	}

	restored, err := a.restore(ctx, source.Snapshot, opts, asReplacement)
	if err != nil {
		return nil, err
	}
	a.reportf("restored %s; new locks are delayed by %s, and tablet server leases by %s",
		source.Name, restored.SessionGrace, restored.ServerGrace)
	return &restored, nil
}
