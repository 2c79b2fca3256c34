package admin

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"time"

	"golang.org/x/sync/errgroup"

	pb "github.com/stavedb/stave/api/stave/v1"
	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/internal/base/plural"
	"github.com/stavedb/stave/internal/protocol/health"
)

// maxConcurrentElections lets the client batch the elections of a recovery, each of which is one command.
const maxConcurrentElections = 128

// recoverRows gives every bucket a leader and all of its replicas. It returns the number of buckets that continue from
// a surviving log, and of those that restart empty. lostGroup is the Raft group that this one has replaced, if any.
func (a *Admin) recoverRows(
	ctx context.Context, r Recovery, reshards *reshardDecision, lostGroup string,
) (elected, emptied int, err error) {
	before, err := retryValue(ctx, a, "read the tablet servers", a.servers)
	if err != nil {
		return 0, 0, err
	}
	for _, id := range r.Lost {
		if before[id] == nil {
			a.reportf("tablet server %d is not registered", id)
		}
	}

	plan, err := retryValue(ctx, a, "compare the logs", func(ctx context.Context) (bucketPlan, error) {
		return a.planBuckets(ctx, r, reshards, lostGroup, before)
	})
	if err != nil {
		return 0, 0, err
	}

	elected = plan.withCopy
	emptied = len(plan.withoutCopy)
	if missing := slices.Concat(plan.withoutCopy, plan.outdated); len(missing) > 0 && !r.AllowEmpty {
		message := fmt.Sprintf("no surviving tablet server has a complete copy of %s, such as %s, "+
			"and no bucket was changed; %s",
			plural.Count(len(missing), "bucket"), describeBucket(missing[0]), explainNoCopy(missing[0], r.Lost))
		return 0, 0, &catalog.Error{Code: catalog.ErrInvalidArgument, Reason: ReasonNoSurvivingCopy, Message: message}
	}

	if err := a.electSurvivors(ctx, plan.elections); err != nil {
		return 0, 0, err
	}
	if elected+emptied > 0 {
		a.reportf("%s continued from a surviving log, and %d restarted empty", plural.Count(elected, "bucket"), emptied)
	}

	for _, id := range r.Lost {
		if err := a.abandonIfDown(ctx, id); err != nil {
			return elected, emptied, err
		}
	}

	if len(plan.reused) > 0 {
		return elected, emptied, plan.reused.err()
	}
	if err := a.replicateAll(ctx); err != nil {
		return elected, emptied, err
	}
	if err := a.reportHeld(ctx); err != nil {
		return elected, emptied, err
	}
	return elected, emptied, a.reviewOrphans(ctx)
}

// explainNoCopy returns the next step for a bucket that has no complete replica.
func explainNoCopy(b *pb.Bucket, lost []catalog.ServerID) string {
	if b.GetState().GetRecovery() == pb.Recovery_RECOVERY_MANUAL {
		return "its rows were deleted after the state that was restored, or were lost while it was dropped; " +
			"drop it again if it is not needed"
	}
	return fmt.Sprintf("check that the survivors have their directories, and that exactly the servers %v are lost", lost)
}

// bucketPlan has the decisions for the buckets that have no leader.
type bucketPlan struct {
	elections   []catalog.ElectLeaders
	withCopy    int
	withoutCopy []*pb.Bucket
	// outdated has the buckets of withCopy whose rows were deleted, except on some servers.
	outdated []*pb.Bucket
	// reused explains the buckets that have no decision, because a report that they need will never arrive.
	reused reusedIDs
}

// planBuckets returns a transient error until every log that may still exist has been reported. The records in
// before are from the start of the recovery.
func (a *Admin) planBuckets(
	ctx context.Context, r Recovery, reshards *reshardDecision, lostGroup string,
	before map[catalog.ServerID]*catalog.Server,
) (bucketPlan, error) {
	cluster, err := a.checkNotRolledBack(ctx)
	if err != nil {
		return bucketPlan{}, err
	}
	servers, err := a.servers(ctx)
	if err != nil {
		return bucketPlan{}, err
	}
	if len(servers) > 0 {
		if err := checkGraceOver(cluster, lostGroup); err != nil {
			return bucketPlan{}, err
		}
	}
	if err := checkAccountedFor(r, lostGroup, before, servers); err != nil {
		return bucketPlan{}, err
	}
	buckets, err := a.settledBuckets(ctx, &pb.ListBucketsRequest{Leaderless: true})
	if err != nil {
		return bucketPlan{}, err
	}

	reused, err := a.findReusedIDs(ctx, servers)
	if err != nil {
		return bucketPlan{}, err
	}

	reports := logReports{servers: servers, lost: r.Lost, reused: reused}
	if err := a.decideReshards(ctx, buckets, reports, reshards); err != nil {
		return bucketPlan{}, err
	}

	plan := bucketPlan{reused: reused}
	for _, b := range buckets {
		isComplete, err := reports.areComplete(b)
		if err != nil {
			return bucketPlan{}, err
		}
		if isComplete {
			plan.add(b)
		}
	}
	return plan, a.dropExpired(
		ctx,
		slices.Concat(plan.withoutCopy, plan.outdated),
		catalog.Millis(cluster.GetWallClockMs()),
	)
}

// logReports knows which servers will report their logs.
type logReports struct {
	servers map[catalog.ServerID]*catalog.Server
	lost    []catalog.ServerID
	reused  reusedIDs
}

// areComplete reports whether every log of a bucket that may still exist has been reported. It returns a transient error
// instead of false, unless a reused ID of a server that has not reported explains that.
func (r logReports) areComplete(b *pb.Bucket) (bool, error) {
	state := b.GetState()
	if !state.GetReady() {
		return false, nil // an earlier call has abandoned its replicas
	}

	missing := slices.DeleteFunc(slices.Clone(state.GetReplicas()), func(id int32) bool {
		return hasReported(state, id) || !r.isExpected(state, id)
	})
	if len(missing) == 0 || slices.ContainsFunc(missing, r.reused.affects) {
		return len(missing) == 0, nil
	}
	return false, notYet("tablet server %d has not reported its log of %s%s",
		missing[0], describeBucket(b), silenceHint(r.servers[catalog.ServerID(missing[0])]))
}

func (r logReports) isExpected(state *pb.BucketState, id int32) bool {
	if s := r.servers[catalog.ServerID(id)]; s != nil {
		return s.Live
	}
	// After a restore, a bucket can wait for a server that joined after the snapshot, and has no record yet.
	return slices.Contains(state.GetSuspect(), id) && !slices.Contains(r.lost, catalog.ServerID(id))
}

func hasReported(state *pb.BucketState, server int32) bool {
	return slices.ContainsFunc(state.GetLogs(), func(l *pb.LogEnd) bool { return l.GetServerId() == server })
}

// checkNotRolledBack returns the cluster's state, or an error if a tablet server has reported a rollback since the
// recovery started. No bucket recovers until a state is restored, and that choice needs a new approval.
func (a *Admin) checkNotRolledBack(ctx context.Context) (*pb.ClusterState, error) {
	status, err := a.latestStatus(ctx, false)
	if err != nil {
		return nil, err
	}
	if status.GetCluster().GetRollback() != nil {
		return nil, &catalog.Error{
			Code:    catalog.ErrInvalidArgument,
			Reason:  catalog.ReasonRolledBack,
			Message: "a tablet server has reported that the cluster was rolled back; repeat the recovery, which then restores a state",
		}
	}
	return status.GetCluster(), nil
}

// silenceHint returns the end of a message about a server, which may be nil, that has not reported a log.
func silenceHint(s *catalog.Server) string {
	switch {
	case s == nil:
		return "; start it, or list it as lost if its disk is gone"
	case len(s.Warnings) > 0:
		return "; repair it, or stop it and list it as lost if its disk is broken; it warns: " + s.Warnings[0]
	}
	return ""
}

// checkGraceOver returns a transient error while a restore keeps tablet servers from registering.
func checkGraceOver(cluster *pb.ClusterState, lostGroup string) error {
	if left := cluster.GetServerGrace().GetExpireTimeMs() - cluster.GetLeaseClockMs(); left > 0 {
		return notYet("the tablet servers can register in %s, when the old leases have expired%s",
			(time.Duration(left) * time.Millisecond).Round(time.Second), adoptionHint(lostGroup))
	}
	return nil
}

// adoptionHint returns the end of a message about servers that have to register with the group that replaces a lost one.
func adoptionHint(lostGroup string) string {
	if lostGroup == "" {
		return ""
	}
	return "; " + health.AdoptStep(lostGroup)
}

// checkAccountedFor returns a transient error until each server is known to be running, or is both lost and expired.
func checkAccountedFor(r Recovery, lostGroup string, before, now map[catalog.ServerID]*catalog.Server) error {
	adoption := adoptionHint(lostGroup)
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
			return notYet("tablet server %d has not registered yet; if it is not running, start it, "+
				"or list it as lost if its disk is gone%s", id, adoption)
		}
	}

	if len(now) > 0 && !anyRunning && !r.AllowEmpty {
		return notYet("no tablet server is running; start one, or allow empty buckets if all are lost%s", adoption)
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
func (p *bucketPlan) add(b *pb.Bucket) {
	state := b.GetState()
	wasDeleted := state.GetRecovery() == pb.Recovery_RECOVERY_MANUAL
	isCopy := func(l *pb.LogEnd) bool {
		// After a deletion, an empty log does not show that there were no rows.
		isTrusted := !wasDeleted && slices.Contains(state.GetSuspect(), l.GetServerId())
		return l.GetOffset() > 0 || isTrusted
	}
	switch {
	case !slices.ContainsFunc(state.GetLogs(), isCopy):
		p.withoutCopy = append(p.withoutCopy, b)
	case wasDeleted: // the server that has missed the deletion may have missed rows too
		p.withCopy++
		p.outdated = append(p.outdated, b)
	default:
		p.withCopy++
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

	p.elections = append(p.elections, catalog.ElectLeaders{
		Reason: catalog.ElectReplica, Buckets: []catalog.BucketRef{bucketRef(b)}, AcceptDataLoss: true,
		Server: catalog.Some(catalog.ServerID(best.GetServerId())),
	})
}

func bucketRef(b *pb.Bucket) catalog.BucketRef {
	ref := catalog.BucketRef{Table: catalog.TableID(b.GetTableId()), Bucket: catalog.BucketID(b.GetBucket())}
	if b.PartitionId != nil {
		ref.Partition = catalog.Some(catalog.PartitionID(b.GetPartitionId()))
	}
	return ref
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
			ctx, cancel := context.WithTimeout(ctx, a.client.Timeout())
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
		if _, err := a.checkNotRolledBack(attempt); err != nil {
			return err
		}
		if err := a.checkNoReusedIDs(attempt); err != nil {
			return err
		}
		if err := a.checkNoUndecided(attempt); err != nil {
			return err
		}

		_, moveErr := a.Rebalance(ctx, RebalanceOptions{})
		if errors.Is(moveErr, catalog.ErrInvalidReplicationFactor) {
			return notYet("too few tablet servers are running; start the replacements (%v)", moveErr)
		}
		return cmp.Or(moveErr, err)
	})
}
