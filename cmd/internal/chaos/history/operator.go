package history

import (
	"context"
	"errors"
	"fmt"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"

	"github.com/stavedb/stave/admin"
	pb "github.com/stavedb/stave/api/stave/v1"
	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/catalog/state"
	"github.com/stavedb/stave/client"
	"github.com/stavedb/stave/cmd/internal/chaos/cluster"
	"github.com/stavedb/stave/internal/testing/tabletserver"
)

// recoverTimeout is the time limit of RunRecover, which may have to wait for the grace period of a restore.
const recoverTimeout = isrTimeout + time.Duration(state.MinRecoveryGrace)*time.Millisecond

// Recovery is a run of 'stave recover'. The zero value is the command without arguments.
type Recovery struct {
	admin.Recovery
	// Options configure the command's client.
	Options []client.Option
	// Drop, if set, is the choice for a table or partition with a reused ID. The partition is empty for a table.
	// Otherwise, the orphans are deleted.
	Drop func(ctx context.Context, cl *client.Client, table, partition string) error
	// PrefersSources gives up the successors of undecided reshards, if their sources have not been deleted.
	PrefersSources bool
	// DropsEmpty drops what has lost its rows, if its workload does not need it. Otherwise, that restarts empty.
	DropsEmpty bool

	cluster *cluster.Cluster
	history *History
	// dropped has the subjects that were dropped again. Once is enough, because their load may keep undropping them.
	dropped []*Subject
}

// These patterns find what the messages of the command name.
var (
	startServerStep = regexp.MustCompile(`tablet server (\d+) has not registered yet; if it is not running, start it`)
	reusedObject    = regexp.MustCompile(`(?:partition (\S+) of )?table (\S+) on tablet servers`)
	keepSourceStep  = regexp.MustCompile(`whose ID the cluster has issued again .* keep the source`)
	emptySource     = regexp.MustCompile(`(?:partition (\S+) of )?table (\S+) may have lost rows from before its reshard`)
)

// RunRecover runs 'stave recover' until it succeeds, and takes the steps that its messages name. It only excuses the
// rows that a step gives up explicitly, so the checkers report any others that it loses.
func RunRecover(ctx context.Context, c *cluster.Cluster, h *History, r Recovery) error {
	r.cluster = c
	r.history = h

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

func (r *Recovery) runOnce(ctx context.Context) error {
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
	}, r.Options...)
	return errors.Join(err, startErr)
}

// follow takes the step that an error of the command names. It returns the error if there is none.
func (r *Recovery) follow(ctx context.Context, failure error) error {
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

func (r *Recovery) decideReshards() {
	mayLackSource := slices.ContainsFunc(r.history.Subjects(), (*Subject).mayLackSources)
	if r.PrefersSources && !mayLackSource {
		r.serveSources()
		return
	}

	r.Reshards = admin.ServeSuccessors
	r.cluster.Record("serve-successors", "serve the successors")
}

func (r *Recovery) serveSources() {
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
func (r *Recovery) giveUpSuccessors(ctx context.Context, reshards []string) error {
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
func (r *Recovery) acceptEmpty(ctx context.Context, cl *client.Client, failure error) error {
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
		if r.DropsEmpty && len(owners) > 0 && owners[0].isDropped && !slices.Contains(r.dropped, owners[0]) {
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
func (r *Recovery) giveUpForgottenRows(ctx context.Context, cl *client.Client, message string) error {
	c := r.cluster
	c.Record("reused-id", "%s", strings.Join(reusedObject.FindAllString(message, -1), ", "))
	if r.Drop == nil {
		return DeleteOrphans(ctx, c, cl)
	}

	for _, match := range reusedObject.FindAllStringSubmatch(message, -1) {
		if err := r.Drop(ctx, cl, match[2], match[1]); err != nil {
			return err
		}
	}
	return nil
}

// DeleteOrphans calls tablet.Server.DeleteOrphans on each live server for which 'stave tablet list' shows orphans.
func DeleteOrphans(ctx context.Context, c *cluster.Cluster, cl *client.Client) error {
	records, _, err := cl.Servers(ctx)
	if err != nil {
		return err
	}

	servers := tabletserver.NewClient(c.Dial)
	defer servers.Close()

	for _, record := range records {
		if !record.Live || len(record.Orphans) == 0 {
			continue
		}

		host := c.Tablets()[record.ID]
		if err := servers.DeleteOrphans(ctx, c.APIAddr(host)); err != nil {
			return fmt.Errorf("delete the orphans of %s: %w", host, err)
		}
		c.Record("delete-orphans", "delete-orphans %s", host)
	}
	return nil
}

// RecoverIfStranded calls RunRecover if a bucket of a healed cluster waits for the operator. These may do so:
//
//   - The source of an undecided reshard.
//   - A restored bucket that has all reports, if several servers have lost their directories since the backup, which a
//     sequence of rounds can cause.
//   - A bucket whose rows have been given up.
//
// Any other bucket must get its leader by itself.
func RecoverIfStranded(ctx context.Context, c *cluster.Cluster, h *History, cl *client.Client) error {
	buckets, err := leaderlessBuckets(ctx, cl)
	if err != nil {
		return err
	}

	isStranded := func(b *pb.Bucket) bool {
		state := b.GetState()
		hasAllReports := len(state.GetLogs()) == len(state.GetReplicas())
		isRestored := state.GetRecovery() == pb.Recovery_RECOVERY_RESTORED && hasAllReports
		isGivenUp := state.GetRecovery() == pb.Recovery_RECOVERY_MANUAL && h.mayLackRows(b)
		return b.GetSuccessorBuckets() > 0 || isRestored || isGivenUp
	}
	if !slices.ContainsFunc(buckets, isStranded) {
		return nil
	}
	return RunRecover(ctx, c, h, Recovery{DropsEmpty: c.EventCount()%2 == 0})
}

// RecoverMachines runs 'stave recover' for tablet servers whose disks are gone, and starts their replacements once it
// has abandoned them.
func RecoverMachines(ctx context.Context, c *cluster.Cluster, h *History, lost []string) error {
	ctx, cancel := context.WithTimeout(ctx, time.Minute)
	defer cancel()

	cl, err := c.Client(nil)
	if err != nil {
		return err
	}
	defer func() { _ = cl.Close() }()

	var ids []catalog.ServerID
	for _, host := range lost {
		ids = append(ids, catalog.ServerID(slices.Index(c.Tablets(), host)))
	}

	var recoverErr error
	var recovery sync.WaitGroup
	recovery.Go(func() { recoverErr = RunRecover(ctx, c, h, Recovery{Recovery: admin.Recovery{Lost: ids}}) })

	abandonErr := cluster.Until(ctx, time.Minute, func(ctx context.Context) string {
		cluster.Sleep(ctx, tabletserver.TTL/4)
		records, _, err := cl.Servers(ctx)
		if err != nil {
			return err.Error()
		}
		if slices.ContainsFunc(records, func(s *catalog.Server) bool { return slices.Contains(ids, s.ID) }) {
			return "a lost server has not been abandoned"
		}
		return ""
	})
	startErr := c.Start(lost...)

	recovery.Wait()
	return errors.Join(recoverErr, abandonErr, startErr)
}

// replaceRejected calls RecoverMachines for a server that has lost its disk, and cannot start because that had the only
// copy of a bucket. Only an object whose rows the checkers do not expect may get there.
func replaceRejected(ctx context.Context, c *cluster.Cluster, h *History, cl *client.Client, host string) error {
	buckets, err := leaderlessBuckets(ctx, cl)
	if err != nil {
		return err
	}

	id := int32(slices.Index(c.Tablets(), host))
	buckets = slices.DeleteFunc(buckets, func(b *pb.Bucket) bool {
		state := b.GetState()
		return !slices.Equal(slices.Concat(state.GetIsr(), state.GetEligible(), state.GetSuspect()), []int32{id})
	})
	if len(buckets) == 0 {
		return fmt.Errorf("%s was rejected, but has the only copy of no bucket", host)
	}
	for _, b := range buckets {
		if !h.mayLackRows(b) {
			return fmt.Errorf("%s had the only copy of %v", host, b)
		}
	}

	c.AcceptRejection(host)
	c.Record("sole-copy-lost", "%s had the only copy of %v", host, buckets[0])
	if err := c.Kill(host); err != nil {
		return err
	}
	return RecoverMachines(ctx, c, h, []string{host})
}

// awaitRegistered waits until all tablet servers of a healed cluster have registered, and replaces rejected ones.
func awaitRegistered(ctx context.Context, c *cluster.Cluster, h *History) error {
	return pollTablets(ctx, c, recoverTimeout, func(ctx context.Context, cl *client.Client, started []bool) error {
		for _, host := range c.RejectedTablets() {
			if err := replaceRejected(ctx, c, h, cl, host); err != nil {
				return err
			}
		}

		if i := slices.Index(started, false); i >= 0 {
			return fmt.Errorf("tablet server %d has not started", i)
		}
		return nil
	})
}
