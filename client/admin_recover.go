package client

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"maps"
	"slices"

	"golang.org/x/sync/errgroup"

	pb "github.com/stavedb/stave/api/stave/v1"
	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/internal/protocol/health"
)

// maxConcurrentElections lets the client batch the elections of a recovery, each of which is one command.
const maxConcurrentElections = 128

// Recovery describes the permanent loss of more machines than a cluster tolerates.
type Recovery struct {
	// Snapshot is the state of the lost cluster, from stave.BackupDirectory or a backup. It is restored with the
	// options in Restore. It is nil if the nodes have kept their quorum.
	Snapshot io.ReadSeeker
	Restore  RestoreOptions
	// LostGroup is the ID of the snapshot's Raft group, from stave.DirectoryBackup.GroupID. It is optional, and only
	// completes the messages that say how to start the tablet servers.
	LostGroup string
	// Lost lists the tablet servers whose disks are gone. Listing a server accepts the loss of the rows that no
	// other server has. Its replacement may have the same ID. If there is no snapshot and the lost server had the only
	// copy of a bucket, tablet.Start fails with that ID until Recover has abandoned the server.
	Lost []catalog.ServerID
	// AllowEmpty lets buckets restart empty if no surviving server has a copy. Otherwise, Recover stops before it
	// changes any bucket, because that is also what a wrong ID in Lost looks like.
	AllowEmpty bool
}

// RecoveryResult counts the buckets that a call of Recover has brought back.
type RecoveryResult struct {
	// Elected buckets continue from their most recent surviving log. They lack any rows that were acknowledged
	// while that replica was out of sync. Emptied buckets have lost all rows.
	Elected, Emptied int
}

// Recover brings the rows back after machines were lost for good, and returns when every bucket has all of its
// replicas again. If a majority of the nodes was lost, first stop the survivors, save the most recent node directory
// with stave.BackupDirectory, and start all machines with empty node directories and Config.AwaitRestore. The
// surviving tablet servers keep their directories, and need tablet.Config.AdoptFrom set to the ID of the lost Raft
// group. With TLS, a new cluster only accepts the snapshot from a node's embedded client or certificate.
//
// Recover restores the snapshot, and waits for the grace period and for every server that is not listed as lost. It
// then elects the most recent log of each bucket that has no leader, abandons the lost servers that have not come
// back, and waits for their replacements to copy the rows.
//
// It returns catalog.ErrInvalidArgument if there is a snapshot but the cluster was not created for a restore, or as
// described for AllowEmpty.
func (a *Admin) Recover(ctx context.Context, r Recovery) (RecoveryResult, error) {
	if r.Snapshot != nil {
		if err := a.restoreOnce(ctx, r.Snapshot, r.Restore); err != nil {
			return RecoveryResult{}, err
		}
		a.reportf("%s", health.AdoptStep(r.LostGroup))
	}

	before, err := retryValue(ctx, a, "read the tablet servers", a.servers)
	if err != nil {
		return RecoveryResult{}, err
	}
	for _, id := range r.Lost {
		if before[id] == nil {
			a.reportf("tablet server %d is not registered", id)
		}
	}
	plan, err := retryValue(ctx, a, "compare the logs", func(ctx context.Context) (recoveryPlan, error) {
		return a.planRecovery(ctx, r, before)
	})
	if err != nil {
		return RecoveryResult{}, err
	}
	if n := len(plan.withoutCopy); n > 0 && !r.AllowEmpty {
		return RecoveryResult{}, invalidf("no surviving tablet server has a copy of %d buckets, such as %s, and no bucket "+
			"was changed; check that exactly the servers %v are lost, and then allow empty buckets",
			n, describeBucket(plan.withoutCopy[0]), r.Lost)
	}

	if err := a.electSurvivors(ctx, plan.elections); err != nil {
		return RecoveryResult{}, err
	}
	result := RecoveryResult{Elected: plan.withCopy, Emptied: len(plan.withoutCopy)}
	a.reportf("%d buckets continue from a surviving log, and %d restart empty", result.Elected, result.Emptied)

	for _, id := range r.Lost {
		if err := a.abandonIfDown(ctx, id); err != nil {
			return result, err
		}
	}
	return result, a.replicateAll(ctx)
}

// restoreOnce restores a snapshot into a cluster that awaits one, unless an earlier call has done so.
func (a *Admin) restoreOnce(ctx context.Context, snapshot io.ReadSeeker, opts RestoreOptions) error {
	awaitsRestore := func(c *pb.Condition) bool { return c.GetCode() == "AWAITING_RESTORE" }
	status, err := retryValue(ctx, a, "reach the new cluster", func(ctx context.Context) (*pb.StatusResponse, error) {
		return a.latestStatus(ctx, false)
	})
	if err != nil {
		return err
	}

	hasReplacedCluster := status.GetCluster().GetClusterId() != status.GetCluster().GetGroupId()
	switch {
	case slices.ContainsFunc(status.GetConditions(), awaitsRestore):
		restored, err := a.Restore(ctx, snapshot, opts)
		if err != nil {
			return err
		}
		a.reportf("restored the snapshot; tablet servers can register in %s", restored.ServerGrace)
		return nil
	case hasReplacedCluster:
		a.reportf("the cluster has been restored already, so the snapshot is ignored")
		return nil
	}
	return invalidf("the cluster does not await a restore, and nothing was changed; if it is the new cluster, " +
		"start its nodes again with empty directories and let them await a restore; otherwise, omit the snapshot")
}

// recoveryPlan has the decisions for the buckets that have no leader.
type recoveryPlan struct {
	elections   []catalog.ElectLeaders
	withCopy    int
	withoutCopy []*pb.Bucket
}

// planRecovery returns a transient error until every log that may still exist has been reported. The records in
// before are from the start of the recovery.
func (a *Admin) planRecovery(
	ctx context.Context, r Recovery, before map[catalog.ServerID]*catalog.Server,
) (recoveryPlan, error) {
	servers, err := a.servers(ctx)
	if err != nil {
		return recoveryPlan{}, err
	}
	if err := checkAccountedFor(r, before, servers); err != nil {
		return recoveryPlan{}, err
	}
	buckets, err := a.settledBuckets(ctx, &pb.ListBucketsRequest{Leaderless: true})
	if err != nil {
		return recoveryPlan{}, err
	}

	// After a restore, a bucket can wait for a server that joined after the snapshot, and has no record yet.
	mustReport := func(state *pb.BucketState, id int32) bool {
		if s := servers[catalog.ServerID(id)]; s != nil {
			return s.Live
		}
		return slices.Contains(state.GetSuspect(), id) && !slices.Contains(r.Lost, catalog.ServerID(id))
	}

	var plan recoveryPlan
	for _, b := range buckets {
		state := b.GetState()
		if !state.GetReady() {
			continue // an earlier call has abandoned its replicas
		}
		for _, id := range state.GetReplicas() {
			hasReported := slices.ContainsFunc(state.GetLogs(), func(l *pb.LogEnd) bool { return l.GetServerId() == id })
			if mustReport(state, id) && !hasReported {
				return recoveryPlan{}, notYet("tablet server %d has not reported its log of %s", id, describeBucket(b))
			}
		}
		plan.add(b)
	}
	return plan, nil
}

// checkAccountedFor returns a transient error until each server is known to be running, or is both lost and expired.
func checkAccountedFor(r Recovery, before, now map[catalog.ServerID]*catalog.Server) error {
	adoption := ""
	if r.Snapshot != nil || r.LostGroup != "" {
		adoption = "; " + health.AdoptStep(r.LostGroup)
	}

	anyRunning := false
	for _, id := range slices.Sorted(maps.Keys(now)) {
		isLost := slices.Contains(r.Lost, id)
		switch {
		case isLost && mayHaveDied(before[id], now[id]):
			return notYet("tablet server %d is listed as lost, but its lease has not expired yet", id)
		case hasRenewed(before[id], now[id]):
			anyRunning = true
		case now[id].Live:
			return notYet("tablet server %d has not renewed its lease yet", id)
		case !isLost:
			return notYet("tablet server %d has not registered; if it is running, it does so after the grace period; "+
				"otherwise start it, or list it as lost if its disk is gone%s", id, adoption)
		}
	}

	if len(now) > 0 && !anyRunning {
		return notYet("no tablet server is running%s", adoption)
	}
	return nil
}

// mayHaveDied reports whether a server has a valid lease that could stem from a renewal which a dead process had in
// flight. As for a tablet server's predecessor, only renewals that continue for over a TTL are a sign of life.
func mayHaveDied(before, now *catalog.Server) bool {
	isSameProcess := before != nil && before.Incarnation == now.Incarnation
	return isSameProcess && now.Live && now.RenewTime-before.RenewTime <= now.TTL
}

// add decides how a bucket continues, once all of its live replicas have reported.
func (p *recoveryPlan) add(b *pb.Bucket) {
	state := b.GetState()
	isCopy := func(l *pb.LogEnd) bool {
		return l.GetOffset() > 0 || slices.Contains(state.GetSuspect(), l.GetServerId())
	}
	if slices.ContainsFunc(state.GetLogs(), isCopy) {
		p.withCopy++
	} else {
		p.withoutCopy = append(p.withoutCopy, b)
	}
	if len(state.GetLogs()) == 0 {
		return // it restarts when its replicas are abandoned
	}

	// A server without logs reports an empty one, so among equal logs, the one with the old directory must win.
	rank := func(l *pb.LogEnd) int {
		if isCopy(l) {
			return 1
		}
		return 0
	}
	best := slices.MaxFunc(state.GetLogs(), func(x, y *pb.LogEnd) int {
		return cmp.Or(cmp.Compare(x.GetEpoch(), y.GetEpoch()), cmp.Compare(x.GetOffset(), y.GetOffset()), rank(x)-rank(y))
	})

	ref := catalog.BucketRef{Table: catalog.TableID(b.GetTableId()), Bucket: catalog.BucketID(b.GetBucket())}
	if b.PartitionId != nil {
		ref.Partition = catalog.Some(catalog.PartitionID(b.GetPartitionId()))
	}
	p.elections = append(p.elections, catalog.ElectLeaders{
		Reason: catalog.ElectReplica, Buckets: []catalog.BucketRef{ref}, AcceptDataLoss: true,
		Server: catalog.Some(catalog.ServerID(best.GetServerId())),
	})
}

func describeBucket(b *pb.Bucket) string {
	if b.GetPartition() == "" {
		return fmt.Sprintf("bucket %d of %s", b.GetBucket(), b.GetTable())
	}
	return fmt.Sprintf("bucket %d of partition %s of %s", b.GetBucket(), b.GetPartition(), b.GetTable())
}

// electSurvivors does not retry an election, because its evidence may be outdated by then.
func (a *Admin) electSurvivors(ctx context.Context, elections []catalog.ElectLeaders) error {
	group, ctx := errgroup.WithContext(ctx)
	group.SetLimit(maxConcurrentElections)
	for _, election := range elections {
		group.Go(func() error {
			ctx, cancel := context.WithTimeout(ctx, a.client.cfg.timeout)
			defer cancel()
			if _, err := a.client.Do(ctx, election); err != nil {
				return fmt.Errorf("elect a leader for %s: %w; repeat the recovery", election.Buckets[0], err)
			}
			return nil
		})
	}
	return group.Wait()
}

// abandonIfDown gives up the replicas of a lost server, unless its replacement has registered with the same ID.
func (a *Admin) abandonIfDown(ctx context.Context, id catalog.ServerID) error {
	return a.retry(ctx, fmt.Sprint("abandon tablet server ", id), func(ctx context.Context) error {
		servers, err := a.servers(ctx)
		if err != nil {
			return err
		}
		abandon := catalog.UnregisterServer{ID: id, Abandon: true}
		if s := servers[id]; s != nil {
			if s.Live {
				return nil
			}
			abandon.Incarnation = catalog.Some(s.Incarnation)
		}

		_, err = a.client.Do(ctx, abandon)
		switch {
		case errors.Is(err, catalog.ErrServerNotExist):
			return nil
		case errors.Is(err, catalog.ErrFenced):
			return notYet("it has just registered")
		}
		return err
	})
}

// replicateAll rebalances whenever servers have joined, until every bucket has a leader and a full ISR.
func (a *Admin) replicateAll(ctx context.Context) error {
	return a.retry(ctx, "replicate the buckets to the replacements", func(attempt context.Context) error {
		err := a.checkReplicated(attempt, func(*pb.BucketState) bool { return true })
		if !isTransientStepError(err) {
			return err
		}

		_, moveErr := a.Rebalance(ctx, RebalanceOptions{})
		if errors.Is(moveErr, catalog.ErrInvalidReplicationFactor) {
			return notYet("too few tablet servers are running; start the replacements (%v)", moveErr)
		}
		return cmp.Or(moveErr, err)
	})
}
