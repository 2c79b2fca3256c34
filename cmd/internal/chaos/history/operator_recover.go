package history

import (
	"context"
	"errors"
	"fmt"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/stavedb/stave/admin"
	pb "github.com/stavedb/stave/api/stave/v1"
	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/catalog/state"
	"github.com/stavedb/stave/client"
	"github.com/stavedb/stave/cmd/internal/chaos/cluster"
	"github.com/stavedb/stave/internal/testing/tabletserver"
)

// recoverTimeout is the time limit of a recovery, which may have to wait for the grace period of a restore.
const recoverTimeout = isrTimeout + time.Duration(state.MinRecoveryGrace)*time.Millisecond

// recovery is a run of 'stave recover'.
type recovery struct {
	*Operator
	admin.Recovery
	// options configure the command's client.
	options []client.Option
	// dropsReused drops a table or partition with a reused ID. Otherwise, the orphans are deleted.
	dropsReused bool
	// dropsEmpty drops what has lost its rows, if its workload does not need it. Otherwise, that restarts empty.
	dropsEmpty bool

	// dropped has the subjects that were dropped again. Once is enough, because their load may keep undropping them.
	dropped []*Subject
}

// newRecovery returns the command without arguments.
func (o *Operator) newRecovery() *recovery {
	return &recovery{Operator: o, dropsEmpty: o.cluster.EventCount()%2 == 0}
}

// These patterns find what the messages of the command name.
var (
	startServerStep = regexp.MustCompile(`tablet server (\d+) has not registered yet; if it is not running, start it`)
	reusedObject    = regexp.MustCompile(`(?:partition (\S+) of )?table (\S+) on tablet servers`)
	keepSourceStep  = regexp.MustCompile(`whose ID the cluster has issued again .* keep the source`)
	emptySource     = regexp.MustCompile(`(?:partition (\S+) of )?table (\S+) may have lost rows from before its reshard`)
)

// run repeats the command until it succeeds, and takes the steps that its messages name.
func (r *recovery) run(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, recoverTimeout)
	defer cancel()

	for ; ; cluster.Sleep(ctx, tabletserver.TTL/4) {
		failure := r.runOnce(ctx)
		if failure == nil {
			return nil
		}
		if ctx.Err() != nil {
			return fmt.Errorf("'stave recover' did not finish within %s: %w", recoverTimeout, failure)
		}
		if err := r.follow(ctx, failure); err != nil {
			return fmt.Errorf("'stave recover': %w", err)
		}
	}
}

func (r *recovery) runOnce(ctx context.Context) error {
	c := r.cluster
	var startErr error
	startNamedServer := func(message string) {
		if match := startServerStep.FindStringSubmatch(message); match != nil {
			id, _ := strconv.Atoi(match[1]) // it consists of digits
			startErr = errors.Join(startErr, c.Start(c.Tablets()[id]))
		}
	}

	c.Record("stave-recover", "stave recover")
	err := c.Administer(func(a *admin.Admin) error {
		a.Progress = startNamedServer
		r.AccessConfirmed = true // the run revokes nothing that a recovery could bring back
		r.Restore.WithoutSave = true
		r.Approve = func(plan admin.RecoveryPlan) error { return r.giveUpSuccessors(ctx, plan.Reshards) }
		result, err := a.Recover(ctx, r.Recovery)
		if result.Restore != nil {
			c.Record("restore", "restore")
		}
		return err
	}, r.options...)
	return errors.Join(err, startErr)
}

// follow takes the step that an error of the command names. It returns the error if there is none.
func (r *recovery) follow(ctx context.Context, failure error) error {
	var reason catalog.Reason
	if rejection, ok := errors.AsType[*catalog.Error](failure); ok {
		reason = rejection.Reason
	}

	cl, err := r.cluster.Client(nil)
	if err != nil {
		return err
	}
	defer func() { _ = cl.Close() }()

	// A consent only covers the rows that were examined for it.
	r.AllowEmpty = false
	if r.Reshards == admin.ServeSources {
		r.Reshards = 0
	}

	switch {
	case reason == admin.ReasonReshardUndecided:
		r.decideReshards()
		return nil
	case keepSourceStep.MatchString(failure.Error()):
		r.cluster.Count("successor-id-reused")
		r.serveSources()
		return nil
	case emptySource.MatchString(failure.Error()):
		r.cluster.Count("source-doubted")
		r.serveSources()
		return keepEmptySource(ctx, cl, failure.Error())
	case reason == admin.ReasonNoSurvivingCopy:
		return r.acceptEmpty(ctx, cl, failure)
	case reason == admin.ReasonReusedID:
		return r.giveUpForgottenRows(ctx, cl, failure.Error())
	case strings.Contains(failure.Error(), "repeat the recovery"):
		return nil
	}
	return failure
}

func (r *recovery) decideReshards() {
	mayLackSource := slices.ContainsFunc(r.history.Subjects(), (*Subject).mayLackSources)
	if r.PrefersSources && !mayLackSource {
		r.serveSources()
		return
	}

	r.Reshards = admin.ServeSuccessors
	r.cluster.Record("serve-successors", "serve the successors")
}

func (r *recovery) serveSources() {
	r.Reshards = admin.ServeSources
	r.cluster.Record("serve-sources", "serve the sources")
}

// keepEmptySource gives up the one successor that a message names, and that the plan has excused. Recovery.AllowEmpty
// would also cover buckets that nobody has examined.
func keepEmptySource(ctx context.Context, cl *client.Client, message string) error {
	match := emptySource.FindStringSubmatch(message)
	partition, path := match[1], match[2]
	table, _, err := cl.Table(ctx, path)
	if err != nil {
		return err
	}
	buckets, err := leaderlessBuckets(ctx, cl)
	if err != nil {
		return err
	}

	buckets = slices.DeleteFunc(buckets, func(b *pb.Bucket) bool {
		return b.GetTable() != path || b.GetPartition() != partition || b.GetSuccessorBuckets() == 0
	})
	cancel := catalog.ReshardTable{Table: path, Cancel: true, Buckets: int32(len(buckets))}
	for i, value := range strings.SplitN(partition, "$", len(table.PartitionKeys)) {
		cancel.Partition = append(cancel.Partition, catalog.Property{Key: table.PartitionKeys[i], Value: value})
	}
	_, err = cl.Do(ctx, cancel)
	return err
}

// giveUpSuccessors excuses the rows of the reshards that a plan names.
func (r *recovery) giveUpSuccessors(ctx context.Context, reshards []string) error {
	cl, err := r.cluster.Client(nil)
	if err != nil {
		return err
	}
	defer func() { _ = cl.Close() }()

	for _, subject := range r.history.Subjects() {
		namesSubject := func(name string) bool { return strings.HasSuffix(name, "table "+subject.table) }
		if !slices.ContainsFunc(reshards, namesSubject) {
			continue
		}
		if err := subject.giveUpSuccessor(ctx, cl); err != nil {
			return err
		}
	}
	return nil
}

// acceptEmpty gives up the buckets without a copy. It returns an error if one of them must still have rows.
func (r *recovery) acceptEmpty(ctx context.Context, cl *client.Client, failure error) error {
	buckets, err := leaderlessBuckets(ctx, cl)
	if err != nil {
		return err
	}
	buckets = slices.DeleteFunc(buckets, mayHaveCopy)

	for _, b := range buckets {
		if !r.history.mayLackRows(b) {
			return fmt.Errorf("nobody has given up the rows of %v: %w", b, failure)
		}
	}

	for _, b := range buckets {
		owners := r.history.subjectsOf(b)
		if r.dropsEmpty && len(owners) > 0 && owners[0].isDropped && !slices.Contains(r.dropped, owners[0]) {
			r.dropped = append(r.dropped, owners[0])
			r.cluster.Record("drop-empty", "drop %s again", owners[0])
			return owners[0].drop(ctx, cl)
		}
	}

	for _, b := range buckets {
		for _, s := range r.history.subjectsOf(b) {
			s.mayBeEmptied.Store(true)
		}
	}
	r.AllowEmpty = true
	r.cluster.Record("allow-empty", "allow %d empty buckets", len(buckets))
	return nil
}

// mayHaveCopy is false for a bucket whose replicas have all reported empty logs that prove nothing.
func mayHaveCopy(b *pb.Bucket) bool {
	state := b.GetState()
	isManual := state.GetRecovery() == pb.Recovery_RECOVERY_MANUAL
	isCopy := func(l *pb.LogEnd) bool {
		isTrusted := !isManual && slices.Contains(state.GetSuspect(), l.GetServerId())
		return l.GetOffset() > 0 || isTrusted
	}

	isElecting := !isManual && len(state.GetSuspect()) > 0 && len(state.GetLogs()) < len(state.GetReplicas())
	return !state.GetReady() || isElecting || slices.ContainsFunc(state.GetLogs(), isCopy)
}

// mayLackRows reports whether the checkers expect no rows of a bucket.
func (h *History) mayLackRows(b *pb.Bucket) bool {
	if h.currentEra()%2 == 1 {
		return true
	}
	if strings.HasPrefix(b.GetTable(), ProbeTablePrefix) { // a rollback can give it the ID of a deleted table
		return true
	}
	if b.GetTable() == LakeTable {
		isInBucket := func(op Op) bool { return op.Rows.Bucket == b.GetBucket() }
		return !slices.ContainsFunc(h.unreadRows(b.GetPartition()), isInBucket)
	}

	bucket := objectOfBucket(b).Bucket(catalog.BucketID(b.GetBucket()))
	return slices.ContainsFunc(h.subjectsOf(b), func(s *Subject) bool { return s.mayLackRows(bucket) })
}

func objectOfBucket(b *pb.Bucket) catalog.ObjectRef {
	object := catalog.ObjectRef{Table: catalog.TableID(b.GetTableId())}
	if b.PartitionId != nil {
		object.Partition = catalog.Some(catalog.PartitionID(b.GetPartitionId()))
	}
	return object
}

func leaderlessBuckets(ctx context.Context, cl *client.Client) ([]*pb.Bucket, error) {
	request := &pb.ListBucketsRequest{Leaderless: true}
	chunks, err := client.Collect[pb.ListBucketsResponse](ctx, cl, pb.Placement_ListBuckets_FullMethodName, request)
	if err != nil {
		return nil, err
	}

	var buckets []*pb.Bucket
	for _, chunk := range chunks {
		buckets = append(buckets, chunk.GetBuckets()...)
	}
	return buckets, nil
}

// giveUpForgottenRows takes one of the two choices that need no backup.
func (r *recovery) giveUpForgottenRows(ctx context.Context, cl *client.Client, message string) error {
	c := r.cluster
	c.Record("reused-id", "%s", strings.Join(reusedObject.FindAllString(message, -1), ", "))
	if !r.dropsReused {
		return r.DeleteOrphans(ctx, cl)
	}

	for _, match := range reusedObject.FindAllStringSubmatch(message, -1) {
		if err := r.dropReused(ctx, cl, match[2], match[1]); err != nil {
			return err
		}
	}
	return nil
}

// dropReused drops a table or partition that was created after a rollback. Its writer creates another one.
func (r *recovery) dropReused(ctx context.Context, cl *client.Client, table, partition string) error {
	if partition == "" {
		return cl.DropTable(ctx, table)
	}

	r.lake.ExcusePartition(partition)
	return cl.DropPartition(ctx, table, partition)
}
